"""Reads several csv files with the same columns as one table, such as one file per hospital."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.dialect import DoubtfulNumbers, Line, Table, TableError
from healmpi.learning.datasets.tables.columns import is_header

_HEAD, _LEAST = 1000, 20
"""Number of lines in the head of the joined table, and the minimum taken from each file."""


class JoinedTables:
    """Several files as one table. The header comes from the first file.

    - rows: number of lines that were read from each file, excluding its header
    """

    def __init__(self, paths: Sequence[Path]):
        self.rows = [0] * len(paths)
        self._paths = paths

    @contextlib.contextmanager
    def opened(self, decimal: str = "") -> Iterator[Table]:
        """Context manager: like `dialect.opened`. The order of columns may differ between files.

        Raises TableError, also while lines are read.
        """
        heads, decimal = self._heads(decimal)
        orders = self._orders(heads)
        count = max(_LEAST, _HEAD // len(heads))
        first = [
            line
            for place, head in enumerate(heads)
            for line in self._own(place, head.head[:count], orders)
        ]
        yield Table(heads[0].separator, decimal, tuple(first), self._lines(decimal, orders))

    def _heads(self, decimal: str) -> tuple[list[Table], str]:
        """The head of each file, and their common decimal mark."""
        heads, marks, doubt = [], dict[str, str](), None
        for path in self._paths:
            with _naming(path):
                try:
                    with dialect.opened(path, decimal) as table:
                        heads.append(table)
                except DoubtfulNumbers as error:
                    doubt = error
                    with dialect.opened(path, ".") as table:
                        heads.append(table._replace(decimal=""))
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

    def _lines(self, decimal: str, orders: Sequence[Sequence[int]]) -> Iterator[Line]:
        """The lines of all files, starting with the header if there is one."""
        for place, path in enumerate(self._paths):
            with _naming(path), dialect.opened(path, decimal) as table:
                for line in self._own(place, table.lines, orders):
                    self.rows[place] += 1
                    yield line
            if orders and not place:
                self.rows[0] -= 1

    def _own(
        self, place: int, lines: Iterable[Line], orders: Sequence[Sequence[int]]
    ) -> Iterator[Line]:
        """The lines of a file with the columns in the order of the first file.

        Only the first file keeps its header. The file name is added to each line number.
        """
        name, order = self._paths[place].name, orders[place] if orders else ()
        moved = [*order] != [*range(len(order))]
        for at, (number, cells) in enumerate(lines):
            if moved and len(cells) != len(order):
                raise TableError(f"{len(order)} columns in line {number}; it has {len(cells)}")
            if at or not place or not orders:
                yield Line(f"{number} of {name}", [cells[one] for one in order] if moved else cells)


@contextlib.contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Context manager: add the file name to the message of a TableError."""
    try:
        yield
    except TableError as error:
        raise type(error)(f"{error} (in {path.name})") from error
