"""Lets pyarrow or numpy parse lines of a csv file, if they read them as Python does.

Both round numbers correctly, as `float` does. They are more lenient than Python's csv module about
quotes, and skip empty lines silently. So they get only plain text, and their result is checked.
"""

from __future__ import annotations

import functools
import importlib.util
import itertools
from collections.abc import Sequence

import numpy as np

from healmpi.datasets.tables.table import LARGEST, Coded, Request

Parsed = tuple[np.ndarray, dict[int, Coded]]
"""The columns `Request.numbers` as float64 [rows, columns], and `Request.texts` by column."""

GAPS = ("", "?", "NA", "N/A", "n/a", "#N/A", "nan", "NaN", "null", "NULL", "\\N")
"""The usual spellings of `dialect.MISSING`."""

_ARROW_CHARACTERS = 2**19
_ARROW_ROWS = 100
"""The least text for pyarrow, which is slow to import and takes some time for each column."""

_CACHED_BYTES = 2**18
_BYTES_PER_COLUMN = 2**12
"""How much pyarrow parses at once. It is half again as fast if that fits into the cache."""

_LINE_FEED, _RETURN, _QUOTE = b'\n\r"'


def parsed(part: str, separator: str, decimal: str, request: Request) -> Parsed | None:
    """The cells of whole lines, a row for each; None if anything about them is unusual."""
    if separator == " ":
        part = _single_spaced(part)
    if not part or part.startswith(("\ufeff", "sep=")) or "\0" in part or not separator.isascii():
        return None
    raw = (part if part.endswith("\n") else part + "\n").encode()
    if not (rows := _plain_lines(raw, separator)):
        return None
    try:
        if len(raw) >= _ARROW_CHARACTERS and suits_arrow(rows):
            numbers, texts = _by_arrow(raw, separator, decimal, request)
        else:
            numbers, texts = _by_numpy(part, separator, decimal, request)
    except ValueError:
        return None
    # There are fewer rows if a line is empty.
    if len(numbers) != rows or _may_have_empty_line(numbers, texts):
        return None
    largest = np.fmax.reduce(numbers, None, initial=0)
    least = np.fmin.reduce(numbers, None, initial=0)
    if largest > LARGEST or least < -LARGEST:
        return None
    for place, (names, codes) in texts.items():
        # Python skips the spaces before a cell, but not those inside quotes.
        if separator != "\t" and any(name[:1] == " " for name in names):
            if '"' in part:
                return None
            texts[place] = Coded([name.lstrip(" ") for name in names], codes)
    return numbers, texts


def suits_arrow(rows: int) -> bool:
    """Whether pyarrow parses large blocks of so many rows. numpy reads no gaps or decimal commas."""
    return rows >= _ARROW_ROWS and _has_arrow()


@functools.cache
def _has_arrow() -> bool:
    return importlib.util.find_spec("pyarrow") is not None


def _single_spaced(part: str) -> str:
    """Lines with one space between their cells and none around them; '' if that is not safe."""
    if not part.isascii() or any(letter in part for letter in '"\v\f\x1c\x1d\x1e\x1f'):
        return ""
    part = part.replace("\t", " ")
    while "  " in part:
        part = part.replace("  ", " ")
    return part.replace("\n ", "\n").replace(" \n", "\n").replace(" \r", "\r").strip(" ")


def _plain_lines(raw: bytes, separator: str) -> int:
    """The number of lines; 0 unless all end with a line feed, and quotes enclose one-line cells."""
    letters = np.frombuffer(raw, np.uint8)
    is_end = letters == _LINE_FEED
    if _RETURN in raw and (letters[np.flatnonzero(letters == _RETURN) + 1] != _LINE_FEED).any():
        return 0
    if _QUOTE in raw:
        quotes = np.flatnonzero(letters == _QUOTE)
        is_edge = np.full(256, False)
        is_edge[[ord(separator), _LINE_FEED, _RETURN, _QUOTE]] = True
        # Before the first letter comes the last one, which is a line feed.
        before = letters[quotes[::2] - 1]
        behind = letters[quotes[1::2] + 1]
        if len(quotes) % 2 or not (is_edge[before].all() and is_edge[behind].all()):
            return 0
        if (np.searchsorted(quotes, np.flatnonzero(is_end)) % 2).any():
            return 0
    return int(np.count_nonzero(is_end)) if raw[0] not in b"\r\n" else 0


def _may_have_empty_line(numbers: np.ndarray, texts: dict[int, Coded]) -> bool:
    """Whether a line may have nothing but separators. Such a line is no sample."""
    rows = np.flatnonzero(np.isnan(numbers[:, :1]).all(axis=1))
    rows = rows[np.isnan(numbers[rows]).all(axis=1)]
    if not len(rows):
        return False
    for names, codes in texts.values():
        rows = rows[np.array([not name.strip() for name in names])[codes[rows]]]
    return len(rows) > 0


def _by_arrow(raw: bytes, separator: str, decimal: str, request: Request) -> Parsed:
    """Raises ValueError."""
    import pyarrow as pa
    from pyarrow import csv

    kinds = dict.fromkeys(map(str, request.numbers), pa.float64())
    kinds |= dict.fromkeys(map(str, request.texts), pa.dictionary(pa.int32(), pa.string()))
    table = csv.read_csv(
        pa.py_buffer(raw),
        csv.ReadOptions(
            use_threads=False,  # the other cores belong to other ranks
            block_size=max(_CACHED_BYTES, _BYTES_PER_COLUMN * request.width),
            column_names=[*map(str, range(request.width))],
        ),
        csv.ParseOptions(delimiter=separator),
        csv.ConvertOptions(
            check_utf8=False,
            column_types=kinds,
            include_columns=[*kinds],
            null_values=GAPS,
            decimal_point=decimal or ".",
        ),
    )
    (batch,) = table.combine_chunks().to_batches()
    count = len(request.numbers)
    numbers = np.empty((len(batch), 0))
    if count:
        own = batch.select(range(count))
        numbers = own.to_tensor(null_to_nan=True, row_major=False).to_numpy()
        if np.count_nonzero(np.isnan(numbers)) != sum(column.null_count for column in own.columns):
            raise ValueError("pyarrow reads 'nan(1)' as a number, but Python does not")
    texts = {}
    for at, place in enumerate(request.texts, count):
        column = batch.column(at)
        # `to_numpy` would import pandas.
        codes = np.frombuffer(column.indices.buffers()[1], np.int32, len(column))
        texts[place] = Coded(column.dictionary.to_pylist(), codes)
    return numbers, texts


def _by_numpy(part: str, separator: str, decimal: str, request: Request) -> Parsed:
    """Raises ValueError."""
    if decimal == "," and request.numbers:
        raise ValueError("numpy does not read decimal commas")
    # All columns are read, since `usecols` would let lines have any width.
    lines = part.split("\n")
    kinds = ["U1"] * request.width
    for kind, places in (("f8", request.numbers), ("O", request.texts)):
        for place in places:
            kinds[place] = kind
    runs = [(kind, len([*run])) for kind, run in itertools.groupby(kinds)]
    record = np.dtype([(str(at), kind, (size,)) for at, (kind, size) in enumerate(runs)])
    records = np.loadtxt(lines, record, comments=None, delimiter=separator, quotechar='"', ndmin=1)

    def columns(kind: str, places: Sequence[int]) -> np.ndarray:
        own = [records[str(at)] for at, (own_kind, _) in enumerate(runs) if own_kind == kind]
        joined = np.hstack([np.empty((len(records), 0), kind), *own])
        return joined if sorted(places) == [*places] else joined[:, np.argsort(np.argsort(places))]

    texts = map(Coded.of, columns("O", request.texts).T.tolist())
    return columns("f8", request.numbers), dict(zip(request.texts, texts, strict=True))
