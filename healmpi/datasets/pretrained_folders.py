"""Finds the files of a Hugging Face model or adapter: in a folder, in the cache or on the hub."""

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from healmpi.files.nesting import TooDeep, parse_json
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

if TYPE_CHECKING:
    import torch

CONFIG = "config.json"
ADAPTER_CONFIG = "adapter_config.json"

WEIGHTS = ("model.safetensors", "pytorch_model.bin")
"""Names of the files with the weights. Large models have an index of several files instead."""

ADAPTER_WEIGHTS = ("adapter_model.safetensors", "adapter_model.bin")

TOKENIZER: tuple[str, ...] = ("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json")
TOKENIZER += ("added_tokens.json", "vocab.txt", "vocab.json", "merges.txt", "chat_template.jinja")
TOKENIZER += ("tokenizer.model", "spiece.model", "spm.model", "sentencepiece.bpe.model")


@dataclass(frozen=True, slots=True)
class Folder:
    """The files that `save_pretrained` writes.

    - place: a path, or the name of a model on huggingface.co
    - is_local: whether it is a path
    """

    place: str
    is_local: bool

    @staticmethod
    def named(name: str) -> Folder:
        """The folder that the user has named."""
        path = path_of(name)
        return Folder(str(path), True) if name and path.exists() else Folder(name, False)

    def find(self, file: str) -> Path | None:
        """The path of a file if it is on this machine. Downloads nothing."""
        if self.is_local:
            path = Path(self.place, file)
            return path if path.is_file() else None
        if not self._can_be_downloaded():
            return None
        from huggingface_hub import try_to_load_from_cache

        cached = try_to_load_from_cache(self.place, file)
        return Path(cached) if isinstance(cached, str) else None

    def fetch(self, *files: str) -> Path | None:
        """The path of the first of these files that exists. Downloads it if need be."""
        from transformers.utils import cached_file

        options: dict[str, Any] = {"_raise_exceptions_for_missing_entries": False}
        for file in files:
            if self.is_missing():
                cached_file(self.place, file, **options)
            if path := self.find(file):
                return path
        return None

    def table(self, file: str) -> dict[str, Any]:
        """The content of a JSON file on this machine; empty if it is missing or no table.

        Loading reports a file that is damaged. Raises UsageError if it is nested too deeply.
        """
        path = self.find(file)
        try:
            content = parse_json(path.read_bytes()) if path else {}
        except TooDeep as error:
            raise UsageError(file, str(path), str(error)) from None
        except OSError, ValueError:
            return {}
        return content if isinstance(content, dict) else {}

    def weights(self, names: tuple[str, ...] = WEIGHTS) -> list[Path]:
        """The files with the weights; empty unless all of them are on this machine."""
        for name in names:
            parts = {*self.table(f"{name}.index.json").get("weight_map", {}).values()}
            for files in ([name], sorted(parts)):
                paths = [path for file in files if (path := self.find(file))]
                if files and len(paths) == len(files):
                    return paths
        return []

    def tensors(self, names: tuple[str, ...] = WEIGHTS) -> dict[str, torch.Tensor]:
        """The tensors in `weights(names)`, which are read without executing any code."""
        from transformers.modeling_utils import load_state_dict

        parts = [load_state_dict(str(path), weights_only=True) for path in self.weights(names)]
        return {name: tensor for part in parts for name, tensor in part.items()}

    def is_missing(self) -> bool:
        """Whether the weights must be downloaded."""
        if self.is_local or not self._can_be_downloaded():
            return False
        return not self.weights(ADAPTER_WEIGHTS if self.find(ADAPTER_CONFIG) else WEIGHTS)

    def base(self) -> Folder | None:
        """The model that the adapter in this folder belongs to; None if there is no adapter."""
        if not self.find(ADAPTER_CONFIG):
            return None
        if self.is_local and self.find(CONFIG) and self.weights():
            return self
        name = str(self.table(ADAPTER_CONFIG).get("base_model_name_or_path") or "")
        named = Folder.named(name)
        beside = Path(self.place).absolute().parent / name
        if name and self.is_local and not named.is_local and beside.is_dir():
            return Folder(str(beside), True)
        return named

    def files(self) -> tuple[Path, ...]:
        """The configuration and the files with tensors; empty for a model on the hub."""
        paths = sorted(Path(self.place).glob("*")) if self.is_local else []
        endings = {Path(name).suffix for name in WEIGHTS}
        return tuple(path for path in paths if path.name == CONFIG or path.suffix in endings)

    def tokenizer_files(self) -> list[Path]:
        """The files of the tokenizer that are on this machine, else those of an adapter's base."""
        for folder in (self, self.base() or self):
            if paths := [path for name in TOKENIZER if (path := folder.find(name))]:
                return paths
        return []

    def _can_be_downloaded(self) -> bool:
        try:
            from huggingface_hub.utils import validate_repo_id

            validate_repo_id(self.place)
        except ImportError, ValueError:  # loading reports a missing package
            return False
        return True
