"""Splits running texts into tokens: their characters, or those of a Hugging Face tokenizer."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.plan import NextTokens
from healmpi.datasets.ranks import Peers
from healmpi.datasets.reading import Reading
from healmpi.plugins.finding import path_of
from healmpi.settings import error_text, installing

_TOKENIZER = "tokenizer.json"

_PART = 100_000
"""Minimum number of characters per call of the tokenizer, except at the end of a text."""

_BETWEEN_LINES = re.compile(r"(?<=\S\n)(?=\S)")


class Tokenized(NamedTuple):
    """Texts as int64 tokens, their vocabulary, and a phrase that says what a token is."""

    texts: list[np.ndarray]
    vocabulary: NextTokens
    description: str


def tokenize(reading: Reading, texts: Iterable[str]) -> Tokenized:
    """The tokens of texts, which are read one at a time. Raises UsageError."""
    if not reading.settings.tokenizer:
        return _characters(texts, reading.peers)
    tokenizer = _tokenizer(reading.settings)
    return Tokenized(
        texts=[_tokens(tokenizer, text) for text in texts],
        vocabulary=NextTokens(tokenizer.get_vocab_size()),
        description=f"tokens of {reading.settings.tokenizer}",
    )


def _characters(texts: Iterable[str], peers: Peers) -> Tokenized:
    """Each character that any rank has is a token."""
    coded_texts = [np.frombuffer(text.encode("utf-32-le"), "<u4") for text in texts]
    own_alphabet = np.unique(np.concatenate([np.unique(codes) for codes in coded_texts]))
    alphabet = np.unique(np.concatenate(peers.gather("characters", own_alphabet)))
    token_of_code = np.zeros(int(alphabet.max(initial=0)) + 1, np.int64)
    token_of_code[alphabet] = np.arange(len(alphabet))
    return Tokenized(
        texts=[token_of_code[codes] for codes in coded_texts],
        vocabulary=NextTokens(len(alphabet), names=tuple(map(chr, alphabet))),
        description="characters",
    )


def tokenizer_file(settings: Any) -> Path | None:
    """The file of the tokenizer; None if the option is empty or is a Hugging Face name.

    Raises UsageError.
    """
    name = settings.tokenizer
    path = path_of(name)
    if not name or not path.exists():
        if name and not re.fullmatch(r"[\w.-]+(/[\w.-]+)?", name):
            raise settings.refusal(
                "tokenizer",
                "expected an existing file or folder, or the name of a Hugging Face tokenizer",
            )
        return None
    file = path / _TOKENIZER if path.is_dir() else path
    if not file.is_file():
        raise settings.refusal(
            "tokenizer",
            f"expected a folder with the file {_TOKENIZER}, which save_pretrained writes for fast "
            "tokenizers",
        )
    return file


def _tokenizer(settings: Any) -> Any:
    """The tokenizer that `data.tokenizer` names. Raises UsageError."""
    file = tokenizer_file(settings)
    lacks_package = settings.refusal(
        "tokenizer",
        "a tokenizer needs Hugging Face's package tokenizers, below version 1; "
        f"{installing('language')}. Without a tokenizer each character is a token",
    )
    try:
        from tokenizers import Tokenizer
    except ImportError as error:
        raise lacks_package from error
    if not hasattr(Tokenizer, "no_truncation"):  # version 1 has other methods
        raise lacks_package
    name = settings.tokenizer
    try:
        tokenizer: Any = Tokenizer.from_file(str(file)) if file else Tokenizer.from_pretrained(name)
    except Exception as error:  # the package raises many kinds
        obtained = "read" if file else "downloaded"
        raise settings.refusal(
            "tokenizer",
            f"expected a Hugging Face tokenizer that can be {obtained} ({error_text(error)})",
        ) from error
    # The tokenizer's file may enable truncation to the length that a model accepts.
    tokenizer.no_truncation()
    tokenizer.no_padding()
    return tokenizer


def _tokens(tokenizer: Any, text: str) -> np.ndarray:
    tokens: list[int] = []
    # The package needs 200 bytes of memory per character passed in one call.
    for part in _in_parts(text):
        (encoded,) = tokenizer.encode_batch_fast([part], add_special_tokens=False)
        tokens += encoded.ids
    return np.array(tokens, np.int64)


def _in_parts(text: str) -> Iterator[str]:
    """Split a text into parts at line ends, which are usually token boundaries too."""
    first = 0
    while first < len(text):
        line_end = _BETWEEN_LINES.search(text, first + _PART)
        end = line_end.end() if line_end else len(text)
        yield text[first:end]
        first = end
