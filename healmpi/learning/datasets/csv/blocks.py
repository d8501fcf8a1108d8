"""Reads a csv file as a Table, a block of lines at a time."""

from __future__ import annotations

import contextlib
import functools
import io
import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.dialect import Line
from healmpi.learning.datasets.tables.table import LARGEST, Block, Coded, OtherWidth, Request, Table

_FIRST_CELLS = 2**18  # of the first block
_CHARACTERS = 2**21  # of each further block


def table_of(path: Path, decimal: str = "") -> Table:
    """The table in a csv file. The arguments are those of `dialect.opened`. Raises TableError."""
    with dialect.opened(path, decimal) as found:
        first = found.head[0].number if found.head else 1
        blocks = functools.partial(_blocks, path, found.separator, found.decimal, first)
        return Table(found.head, blocks, found.decimal, found.separator)


def _blocks(
    path: Path, separator: str, decimal: str, first: int, request: Request
) -> Iterator[Block]:
    """The samples. first: the number of the table's first line, below any titles."""
    with dialect.text_of(path) as text:
        every = (line for line in dialect.split(text, separator) if line.number >= first)
        count = max(1, _FIRST_CELLS // request.width)
        lines = list(itertools.islice(every, request.has_header, request.has_header + count))
        if not lines:
            return
        yield _block_of(lines, request, decimal)
        before = lines[-1].number
        while part := text.read(_CHARACTERS) + dialect.line_of(text):
            own = io.StringIO(part, newline="").readlines()
            # A quoted cell can go on beyond the part.
            more = itertools.chain(own, text)
            lines = list(dialect.split(more, separator, before, until=before + len(own)))
            before = lines.pop().number
            if lines:
                yield _block_of(lines, request, decimal)


def _block_of(lines: Sequence[Line], request: Request, decimal: str) -> Block:
    """The block of lines that Python has split. Raises OtherWidth."""
    rows, width = [line.cells for line in lines], request.width
    if set(map(len, rows)) != {width}:
        for line in lines:
            if len(line.cells) < width or any(map(str.strip, line.cells[width:])):
                raise OtherWidth(line, width)
    cells = list(zip(*rows, strict=False))

    def column(place: int) -> np.ndarray | Coded:
        # float() would read 1_2 as 12.
        if place in numbers and decimal != "," and "_" not in "".join(cells[place]):
            with contextlib.suppress(ValueError):
                values = np.fromiter(map(float, cells[place]), np.float64, len(rows))
                if np.abs(values).max() <= LARGEST:
                    return values
        return Coded.of(cells[place])

    numbers = {*request.numbers}
    return Block.of(request, [line.number for line in lines], column)
