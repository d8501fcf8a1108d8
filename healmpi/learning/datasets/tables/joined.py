"""Reads several files with the same columns as one table, such as one file per hospital."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.dialect import DoubtfulNumbers, Line, TableError
from healmpi.learning.datasets.tables.columns import is_header
from healmpi.learning.datasets.tables.table import Block, OtherWidth, Request, Table

_HEAD, _LEAST = 1000, 20
"""Number of lines in the head of the joined table, and the minimum taken from each file."""


class JoinedTables:
    """Several files as one table. The header comes from the first file.

    - table_of: reads the head of one file, with a decimal mark or ''
    - rows: number of lines that were read from each file, excluding its header
    """

    def __init__(self, paths: Sequence[Path], table_of: Callable[[Path, str], Table]):
        self.rows = [0] * len(paths)
        self._paths, self._table_of = paths, table_of

    def table(self, decimal: str = "") -> Table:
        """The joined table. The order of columns may differ between files. Raises TableError."""
        heads, decimal = self._heads(decimal)
        orders = self._orders(heads)
        count = max(_LEAST, _HEAD // len(heads))
        first = [
            line
            for place, head in enumerate(heads)
            for line in self._own(place, head.head[:count], orders)
        ]
        blocks = functools.partial(self._blocks, decimal, orders)
        return heads[0]._replace(head=tuple(first), blocks=blocks, decimal=decimal)

    def _heads(self, decimal: str) -> tuple[list[Table], str]:
        """The head of each file, and their common decimal mark."""
        heads, marks, doubt = [], dict[str, str](), None
        for path in self._paths:
            with _naming(path):
                try:
                    heads.append(self._table_of(path, decimal))
                except DoubtfulNumbers as error:
                    doubt = error
                    heads.append(self._table_of(path, ".")._replace(decimal=""))
                if not heads[-1].head:
                    raise TableError("a table; it is empty")
            marks.setdefault(heads[-1].decimal, path.name)
        marks.pop("", None)
        if len(marks) > 1:
            raise TableError(
                f"files with the same decimal mark; {marks['.']} uses points but {marks[',']} uses commas"
            )
        if doubt and not marks:
            raise doubt
        return heads, "".join(marks)

    def _orders(self, heads: Sequence[Table]) -> list[list[int]]:
        """For each file, the positions in it of the first file's columns; empty without headers."""
        names = [[cell.strip() for cell in head.head[0].cells] for head in heads]
        same = all(sorted(one) == sorted(names[0]) for one in names)
        if not same or all(dialect.is_number(name, ".") for name in names[0]):
            named = [is_header(head, one) for head, one in zip(heads, names, strict=True)]
            if not any(named):
                return []
            for path, one in zip(self._paths, names, strict=True):
                if differ := sorted({*one} ^ {*names[0]}):
                    raise TableError(
                        f"files with the same column names in the first line; only one of "
                        f"{self._paths[0].name} and {path.name} has {', '.join(differ)}"
                    )
        if len({*names[0]}) < len(names[0]) and any(one != names[0] for one in names):
            repeated = next(name for name in names[0] if names[0].count(name) > 1)
            raise TableError(
                f"the same order of columns in all files; the column name {repeated!r} occurs "
                "more than once, so columns cannot be matched by name"
            )
        return [
            [*range(len(one))] if one == names[0] else [one.index(name) for name in names[0]]
            for one in names
        ]

    def _blocks(
        self, decimal: str, orders: Sequence[Sequence[int]], request: Request
    ) -> Iterator[Block]:
        """The samples of all files."""
        for place, path in enumerate(self._paths):
            order = orders[place] if orders else ()
            if not _is_moved(order):
                order = range(request.width)
            numbers, texts = ([order[at] for at in one] for one in (request.numbers, request.texts))
            has_header = request.has_header and (bool(orders) or not place)
            back, self.rows[place] = {own: at for at, own in enumerate(order)}, 0
            own = Request(request.width, has_header, numbers, texts)
            with _naming(path):
                for block in self._table_of(path, decimal).blocks(own):
                    self.rows[place] += len(block.lines)
                    moved = {back[at]: one for at, one in block.texts.items()}
                    yield block._replace(texts=moved, file=path.name)

    def _own(
        self, place: int, lines: Sequence[Line], orders: Sequence[Sequence[int]]
    ) -> Iterator[Line]:
        """The lines of a file with the columns in the order of the first file.

        Only the first file keeps its header. The file name is added to each line number.
        """
        name, order = self._paths[place].name, orders[place] if orders else ()
        moved = _is_moved(order)
        for at, (number, cells) in enumerate(lines):
            if moved and len(cells) != len(order):
                raise TableError(f"{len(order)} columns in line {number}; it has {len(cells)}")
            if at or not place or not orders:
                yield Line(f"{number} of {name}", [cells[one] for one in order] if moved else cells)


def _is_moved(order: Sequence[int]) -> bool:
    return [*order] != [*range(len(order))]


@contextlib.contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Context manager: add the file name to the message of a TableError."""
    try:
        yield
    except OtherWidth as error:
        line = Line(f"{error.line.number} of {path.name}", error.line.cells)
        raise OtherWidth(line, error.width) from error
    except TableError as error:
        raise type(error)(f"{error} (in {path.name})") from error
