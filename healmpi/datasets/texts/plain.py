"""Reads plain texts for language models, as characters or with a Hugging Face tokenizer."""

import gzip
import importlib.resources
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.datasets.assembly import Meaning
from healmpi.datasets.data import Dataset
from healmpi.datasets.reading import Reading
from healmpi.datasets.texts import passages
from healmpi.datasets.user_files import UserFile, UserFiles
from healmpi.files.text_tables import dialect, packed
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, error_text, installing

_TOKENIZER = "tokenizer.json"
_CERTAIN_ENCODINGS = ("utf_8", "utf_16", "utf_32")
_PART = re.compile(r"(?s).{100000,}?(?<=\S\n)(?=\S)|.+")
"""What a tokenizer gets at once, since it needs 200 bytes for each character. A line ends it."""


def load(reading: Reading, files: UserFiles) -> Dataset:
    """The data set of a user's texts. Raises UsageError."""
    order = files.file_order(reading) if files.owners else None
    texts = (_text(reading, file.path) for file in files.here.values())
    return _tokenized(reading, files, texts, Meaning(owners=files.owners, file_order=order))


def load_shakespeare(reading: Reading) -> Dataset:
    """The data set of the shipped plays, in which each role is an owner. Raises UsageError."""
    stored = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
    plays = gzip.decompress(stored.read_bytes()).decode("ascii")
    # A line such as '# Hamlet: Polonius' comes before the text of each role.
    _, *roles_and_texts = re.split(r"^# (.+)\n", plays, flags=re.MULTILINE)
    files = UserFiles(tuple(UserFile(Path(role), owner=role) for role in roles_and_texts[::2]))
    meaning = Meaning(owners=files.owners, further={"is_benchmark": True})
    return _tokenized(reading, files, roles_and_texts[1::2], meaning)


def tokenizer_file(settings: Any) -> Path | None:
    """The file of `data.tokenizer`; None if that is empty or a name on the hub. Raises UsageError."""
    path = path_of(settings.tokenizer)
    file = path / _TOKENIZER if path.is_dir() else path
    is_name = not path.exists() and re.fullmatch(r"[\w.-]+(/[\w.-]+)?", settings.tokenizer)
    if not settings.tokenizer or is_name:
        return None
    if not file.is_file():
        allowed = f"expected a file, a folder with {_TOKENIZER}, or a name on huggingface.co"
        raise settings.refusal("tokenizer", allowed)
    return file


def _tokenized(
    reading: Reading, files: UserFiles, texts: Iterable[str], meaning: Meaning
) -> Dataset:
    if name := reading.settings.tokenizer:
        tokenizer = _tokenizer(reading.settings)
        tokens = [_tokens(tokenizer, text) for text in texts]
        meaning = replace(meaning, classes=tokenizer.get_vocab_size(), source=[f"tokens of {name}"])
    else:
        coded = [np.frombuffer(text.encode("utf-32-le"), "<u4") for text in texts]
        own_alphabet = np.unique(np.concatenate([*map(np.unique, coded)]))
        alphabet = np.unique(np.concatenate(reading.peers.gather("characters", own_alphabet)))
        token_of_code = np.zeros(int(alphabet.max(initial=0)) + 1, np.int64)
        token_of_code[alphabet] = np.arange(len(alphabet))
        tokens = [token_of_code[coded.pop(0)] for _ in files.here]
        letters = [*map(chr, alphabet)]
        meaning = replace(meaning, classes=len(letters), labels=letters, source=["characters"])
    return passages.load(reading, files, dict(zip(files.here, tokens, strict=True)), meaning)


def _tokenizer(settings: Any) -> Any:
    file = tokenizer_file(settings)
    try:
        from tokenizers import Tokenizer

        name = settings.tokenizer
        tokenizer: Any = Tokenizer.from_file(str(file)) if file else Tokenizer.from_pretrained(name)
        # The tokenizer's file may enable truncation to the length that a model accepts.
        tokenizer.no_truncation()
        tokenizer.no_padding()
    except (ImportError, AttributeError) as error:  # version 1 has other methods
        needed = "a tokenizer needs Hugging Face's package tokenizers, below version 1"
        raise settings.refusal("tokenizer", f"{needed}; {installing('language')}") from error
    except Exception as error:  # the package raises many kinds
        allowed = f"expected a tokenizer that can be {'read' if file else 'downloaded'}"
        raise settings.refusal("tokenizer", f"{allowed} ({error_text(error)})") from error
    return tokenizer


def _tokens(tokenizer: Any, text: str) -> np.ndarray:
    tokens: list[int] = []
    for part in _PART.finditer(text):
        tokens += tokenizer.encode_batch_fast([part[0]], add_special_tokens=False)[0].ids
    return np.array(tokens, np.int64)


def _text(reading: Reading, path: Path) -> str:
    """The text of a file. Raises UsageError unless its encoding is certain."""
    encoding = reading.settings.encoding
    with reading.peers.privately(path.name):
        try:
            with packed.opened(path) as stream:
                content = stream.read()
            encoding = encoding or dialect.encoding_of(content[:1024], _CERTAIN_ENCODINGS)
            text = content.decode(encoding)
            if "\0" in text:
                raise UnicodeError("it contains NUL bytes")
        except LookupError as error:
            allowed = "expected an encoding that Python knows, such as 'cp1252'"
            raise reading.settings.refusal("encoding", allowed) from error
        except UnicodeError as error:
            advice = "set data.encoding to the file's encoding, such as 'cp1252' or 'utf-16-le'"
            allowed = f"expected text in {encoding} ({error}); {advice}"
            raise UsageError("data file", str(path), allowed) from error
        except (OSError, packed.ArchiveError) as error:
            allowed = f"expected a readable, complete file ({error})"
            raise UsageError("data file", str(path), allowed) from error
    return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
