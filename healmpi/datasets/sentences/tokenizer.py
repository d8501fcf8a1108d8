"""Loads a tokenizer as transformers does, with its special tokens, its padding and its masks."""

import re
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.datasets.pretrained_folders import ADAPTER_CONFIG, CONFIG, TOKENIZER, Folder
from healmpi.settings import UsageError, error_text, installing

OWN = "data.tokenizer"
OF_MODEL = "model.pretrained"

_FILE = "tokenizer.json"


class Tokenizer(NamedTuple):
    """Where a tokenizer is.

    - option: the option that names it, OWN or OF_MODEL
    - place: a folder, a tokenizer.json file or a name on huggingface.co
    """

    option: str
    place: str

    def files(self) -> tuple[Path, ...]:
        """Its files if the user has named a path; else none."""
        folder = self._folder()
        if Path(folder.place).is_file():
            return (Path(folder.place),)
        return tuple(folder.tokenizer_files()) if folder.is_local else ()

    def load(self) -> Any:
        """The tokenizer of transformers. It always has a pad token. Raises UsageError."""
        try:
            import transformers
        except ImportError as error:
            needed = f"a tokenizer needs the package transformers; {installing('language')}"
            raise self.refusal(needed) from error
        folder = self._folder()
        level = transformers.logging.get_verbosity()
        if not folder.is_local and not re.fullmatch(r"\w[\w.-]*(/[\w.-]+)?", self.place):
            raise self.refusal("expected an existing path, or a name on huggingface.co")
        transformers.logging.set_verbosity_error()
        try:
            tokenizer = _loaded(folder, transformers)
        except Exception as error:  # the libraries raise many kinds
            obtained = "read" if folder.is_local else "downloaded"
            allowed = f"expected a tokenizer that can be {obtained} ({error_text(error)})"
            raise self.refusal(allowed) from error
        finally:
            transformers.logging.set_verbosity(level)
        if tokenizer is None:
            advice = f"save one there with save_pretrained, or set {OWN} to one"
            raise self.refusal(f"the texts need a tokenizer, but it has none; {advice}")
        if tokenizer.pad_token is None:
            tokenizer.pad_token = (
                tokenizer.eos_token or tokenizer.unk_token or tokenizer.convert_ids_to_tokens(0)
            )
        return tokenizer

    def refusal(self, allowed: str) -> UsageError:
        """The error for a tokenizer that cannot be used."""
        return UsageError(self.option, self.place, allowed)

    def _folder(self) -> Folder:
        """A tokenizer.json stands for its folder if the configuration lies beside it."""
        folder = Folder.named(self.place)
        path = Path(folder.place)
        if path.name == _FILE and path.with_name("tokenizer_config.json").is_file():
            return Folder(str(path.parent), True)
        return folder


def _loaded(folder: Folder, transformers: Any) -> Any:
    """The tokenizer in a folder, else that of an adapter's base; None if there is none.

    Without files, transformers would make up a tokenizer for the model's family.
    """
    if folder.is_local and Path(folder.place).is_file():
        return transformers.PreTrainedTokenizerFast(tokenizer_file=folder.place)
    if not folder.is_local and not folder.find(CONFIG):
        folder.fetch(CONFIG, ADAPTER_CONFIG)
    base = folder.base()
    if base is not None and not any(map(folder.find, TOKENIZER)):
        folder = base
    names = [name for name in (*TOKENIZER, CONFIG) if folder.find(name)]
    if names == [_FILE]:
        return transformers.PreTrainedTokenizerFast(tokenizer_file=str(folder.find(_FILE)))
    if folder.is_local and names in ([], [CONFIG]):
        return None
    is_here = folder.is_local or _FILE in names
    tokenizer = transformers.AutoTokenizer.from_pretrained(
        folder.place, local_files_only=is_here, trust_remote_code=False
    )
    return tokenizer if any(map(folder.find, TOKENIZER)) else None
