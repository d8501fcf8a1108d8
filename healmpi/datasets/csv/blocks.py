"""Reads a csv file as a Table, a block of lines at a time.

A library parses a block if it is plain (libraries.py). Python's csv module reads all others, and
finds the mistakes. Both get the same lines, so nothing but the time depends on which one ran.
"""

from __future__ import annotations

import functools
import io
import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from healmpi.datasets.csv import libraries
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.tables.table import LARGEST, Block, Coded, OtherWidth, Request, Table
from healmpi.files.text_tables import dialect, packed
from healmpi.files.text_tables.dialect import Line

_CHARACTERS = 2**21
_MOST_CHARACTERS = 2**23
_CHARACTERS_PER_COLUMN = 2**12
"""The size of a block. It is larger for a wide table, where each column takes some time."""

_FEWEST_PARSED = 2**14
"""Python reads a block with fewer characters."""

_COUNTED_BYTES = 2**20
"""So much is read to estimate the number of lines."""

_AS_NAN = dict.fromkeys(libraries.GAPS, "nan")


def table_of(
    path: Path, decimal: str = "", separator: str = "", dropped: Sequence[str | int] = ()
) -> Table:
    """The table in a csv file. The arguments are those of `dialect.opened`. Raises TableError."""
    with dialect.opened(path, decimal, separator, dropped, what_is) as text:
        first = text.head[0].number if text.head else 1
        blocks = functools.partial(_blocks, path, text.separator, text.decimal, first)
        return Table(text.head, blocks, text.decimal, text.separator, text.has_names)


def estimated_lines(paths: Sequence[Path]) -> int:
    """The number of lines in files, judged by the start of the first; 0 if it cannot be read."""
    try:
        with paths[0].open("rb") as raw, packed.unpacked(raw) as stream:
            lines = stream.read(_COUNTED_BYTES).count(b"\n")
            bytes_read = raw.tell()
        return lines * sum(path.stat().st_size for path in paths) // max(1, bytes_read)
    except OSError, packed.ArchiveError:
        return 0


def _blocks(
    path: Path, separator: str, decimal: str, first: int, request: Request
) -> Iterator[Block]:
    """The samples. first: the number of the table's first line, below any titles."""
    size = min(max(_CHARACTERS, _CHARACTERS_PER_COLUMN * request.width), _MOST_CHARACTERS)
    odd = set[int]()  # columns of numbers that the library could not read as numbers
    with dialect.text_of(path, what_is) as text:
        start = list(itertools.islice(dialect.lines_of(text), first))
        above = [0, *(line.number for line in dialect.split(start, separator))]
        before = above[-1] if request.has_header else max(above[:-1], default=0)
        part = "".join(start[before:])
        while part := part + text.read(size) + dialect.line_of(text):
            if block := _by_library(part, before, separator, decimal, request, odd):
                before += len(block.lines)
                yield block
            else:
                own = io.StringIO(part, newline="").readlines()
                # A quoted cell can go on beyond the part.
                more = itertools.chain(own, dialect.lines_of(text))
                lines = list(dialect.split(more, separator, before, until=before + len(own)))
                before = lines.pop().number
                if lines:
                    kept = [line for line in lines if not dialect.is_comment(line, request.width)]
                    block = _by_python(kept, decimal, request, odd)
                    yield block._replace(comments=len(lines) - len(kept))
            part = ""


def _by_library(
    part: str, before: int, separator: str, decimal: str, request: Request, odd: set[int]
) -> Block | None:
    """The block of the lines in `part`, if they are plain. before: the number of lines above."""
    if len(part) < _FEWEST_PARSED:
        return None
    plain = [at for at, place in enumerate(request.numbers) if place not in odd]
    own = request._replace(
        numbers=[request.numbers[at] for at in plain], texts=[*request.texts, *odd]
    )
    if (parsed := libraries.parsed(part, separator, decimal, own)) is None:
        return None
    plain_numbers, texts = parsed
    numbers = plain_numbers
    if odd:
        numbers = np.zeros((len(numbers), len(request.numbers)))
        numbers[:, plain] = plain_numbers
        for at, place in enumerate(request.numbers):
            if place in odd and (values := _floats(texts[place].names, decimal)) is not None:
                numbers[:, at] = values[texts.pop(place).codes]
    return Block(range(before + 1, before + 1 + len(numbers)), numbers, texts)


def _by_python(lines: Sequence[Line], decimal: str, request: Request, odd: set[int]) -> Block:
    """The block of lines that Python has split. Adds to `odd`. Raises OtherWidth."""
    if not lines:
        return Block.of(request, [], lambda place: np.empty(0))
    rows = [line.cells for line in lines]
    width = request.width
    if set(map(len, rows)) != {width}:
        for line in lines:
            if not dialect.has_width(line, width):
                raise OtherWidth(line, width)
    cells = list(zip(*rows, strict=False))
    numbers = set(request.numbers)
    is_strict = not libraries.suits_arrow(len(rows))

    def column(place: int) -> np.ndarray | Coded:
        if place not in numbers:
            return Coded.of(cells[place])
        values = _floats(cells[place], decimal)
        if values is None or (is_strict and (decimal == "," or np.isnan(values).any())):
            odd.add(place)
        return Coded.of(cells[place]) if values is None else values

    return Block.of(request, [line.number for line in lines], column)


def _floats(cells: Sequence[str], decimal: str) -> np.ndarray | None:
    """Cells as float64, if all are plain numbers or gaps; else None."""
    joined = "".join(cells)
    # float() would read 1_2 as 12.
    if "_" in joined or (decimal == "," and "." in joined):
        return None
    if decimal == ",":
        cells = [cell.replace(",", ".") for cell in cells]
    try:
        values = np.fromiter(
            map(float, map(_AS_NAN.get, cells, cells, strict=True)), np.float64, len(cells)
        )
    except ValueError:
        return None
    return None if (np.abs(values) > LARGEST).any() else values
