"""Numbers words without a vocabulary, by their hashes (Weinberger et al. 2009).

So all owners give a word the same number without telling each other their words.
"""

import functools
import re
import zlib
from collections.abc import Iterable, Sequence

import numpy as np

from healmpi.datasets.lazy_rows import FixedRows

NUMBERS = 2048
"""Words get the numbers from 1 to NUMBERS - 1. 0 is padding."""

_UNSPACED = "\u0e00-\u0e7f\u3040-\u30ff\u3400-\u9fff"  # Thai, Japanese and Chinese
WORD = re.compile(rf"[^\W{_UNSPACED}]+|\S")
"""A word, or any other character but a space."""

RULE = f"1 + zlib.crc32(word.encode()) % {NUMBERS - 1}"


def numbers_of(text: str) -> list[int]:
    """The number of each word of a text."""
    return [*map(_number, WORD.findall(text.lower()))]


@functools.lru_cache(2**16)
def _number(word: str) -> int:
    return 1 + zlib.crc32(word.encode(errors="replace")) % (NUMBERS - 1)


def _places(texts: Sequence[Sequence[int]]) -> np.ndarray:
    """The features that are 1 for a sample with these texts. Each text has NUMBERS of its own."""
    places = [np.array(text, np.int32) % NUMBERS + at * NUMBERS for at, text in enumerate(texts)]
    return np.concatenate(places).astype(np.uint16)


def bags(columns: Sequence[Iterable[Sequence[int]]]) -> FixedRows:
    """Which numbers occur in each text: 0 or 1, float32 [samples, NUMBERS * columns].

    - columns: for each column, the numbers of each text. They are taken modulo NUMBERS
    """
    places = [_places(texts) for texts in zip(*columns, strict=True)]
    width = NUMBERS * len(columns)

    def source(rows: np.ndarray) -> np.ndarray:
        x = np.zeros((len(rows), width), np.float32)
        for at, row in enumerate(rows.tolist()):
            x[at, places[row]] = 1
        return x

    return FixedRows(source, np.arange(len(places)), (width,), np.dtype(np.float32))
