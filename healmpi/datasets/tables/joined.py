"""Reads several files with the same columns as one table, such as one file per hospital."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path

from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.tables.columns import is_header
from healmpi.datasets.tables.table import Block, OtherWidth, Request, Table
from healmpi.datasets.user_files import UserFiles
from healmpi.text_tables import dialect
from healmpi.text_tables.dialect import DoubtfulNumbers, Line, TableError

_HEAD, _LEAST = 1000, 20
"""Number of lines in the head of the joined table, and the minimum taken from each file."""


class JoinedTables:
    """Several files as one table. The header comes from the first file.

    With `data.local` the table has only the lines of this rank's files. The ranks exchange the
    names of columns, but no other line.

    - table_of: reads the head of one file, with a decimal mark or ''
    - named: the columns that options name; a line that has one of them is a header
    - rows: number of lines that were read from each file, excluding its header
    - heads: with `data.local`, this rank's files by their index, each as a table without blocks
    """

    def __init__(
        self,
        found: UserFiles,
        table_of: Callable[[Path, str], Table],
        peers: Peers = ALONE,
        named: Collection[str | int] = (),
    ):
        self.found, files = found, found.files
        self.rows, self.heads = [0] * len(files), dict[int, Table]()
        self._paths, self._table_of = [one.path for one in files], table_of
        self._here = [place for place, one in enumerate(files) if one.is_here]
        self._peers, self._named = peers, {*named} - {""}

    def table(self, decimal: str = "") -> Table:
        """The joined table. The order of columns may differ between files. Raises TableError."""
        heads, decimal = self._heads(decimal)
        names = self._agreed_names(heads) if self._peers.is_local else self._names(heads)
        orders, count = self._orders(names), max(_LEAST, _HEAD // len(self._paths))
        own = {at: [*self._own(at, head.head[:count], orders)] for at, head in heads.items()}
        start = heads[self._here[0]]
        header = [own[self._here[0]][0]] if orders else []
        bodies = {at: lines[len(header) :] for at, lines in own.items()}
        if self._peers.is_local:
            start = start._replace(has_names=bool(orders))
            self.heads = {
                at: heads[at]._replace(
                    head=(*header, *body), decimal=decimal, has_names=bool(orders)
                )
                for at, body in bodies.items()
            }
        first = itertools.chain(header, *bodies.values())
        blocks = functools.partial(self._blocks, decimal, orders)
        return start._replace(head=tuple(first), blocks=blocks, decimal=decimal)

    def _heads(self, decimal: str) -> tuple[dict[int, Table], str]:
        """The head of each file that is here, and the common decimal mark of all files."""
        heads, doubt = dict[int, Table](), None
        for place in self._here:
            with _naming(path := self._paths[place]):
                try:
                    heads[place] = self._table_of(path, decimal)
                except DoubtfulNumbers as error:
                    doubt = error
                    heads[place] = self._table_of(path, ".")._replace(decimal="")
                if not heads[place].head:
                    raise TableError("a table; it is empty")
        every = self._peers.merged("columns", {at: one.decimal for at, one in heads.items()})
        marks = {mark: self._paths[at].name for at, mark in reversed(every.items()) if mark}
        if len(marks) > 1:
            raise TableError(
                f"files with the same decimal mark; {marks['.']} uses points but {marks[',']} uses commas"
            )
        if doubt and not marks:
            raise doubt
        return heads, "".join(marks)

    def _names(self, heads: Mapping[int, Table]) -> list[list[str]]:
        """The first line of each file; empty without headers."""
        names = [_first_line(head) for head in heads.values()]
        same = all(sorted(one) == sorted(names[0]) for one in names)
        if same and not all(dialect.is_number(name, ".") for name in names[0]):
            return names
        named = [is_header(head, one) for head, one in zip(heads.values(), names, strict=True)]
        return names if any(named) else []

    def _agreed_names(self, heads: Mapping[int, Table]) -> list[list[str]]:
        """Like `_names`. A first line is sent only if it is known to be a header."""
        lines, own, doubt = {at: _first_line(head) for at, head in heads.items()}, {}, None
        for place, line in lines.items():
            try:
                with _naming(self._paths[place]):
                    if not self._named.isdisjoint(line) or is_header(heads[place], line):
                        own[place] = line
            except TableError as error:
                doubt = error
        known = self._peers.merged("columns", own)
        if not known:
            if doubt:
                raise doubt
            return []
        first = min(known)
        own |= {at: line for at, line in lines.items() if sorted(line) == sorted(known[first])}
        known = self._peers.merged("columns", own)
        if without := [path.name for at, path in enumerate(self._paths) if at not in known]:
            raise TableError(
                f"files with the same column names in the first line; {self._paths[first].name} "
                f"has names, but {', '.join(without)} seems to have none"
            )
        return [*known.values()]

    def _orders(self, names: Sequence[list[str]]) -> list[list[int]]:
        """For each file, the positions in it of the first file's columns; empty without headers."""
        if not names:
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
        for place in self._here:
            path, order = self._paths[place], orders[place] if orders else ()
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

        The file name is added to each line number.
        """
        name, order = self._paths[place].name, orders[place] if orders else ()
        moved = _is_moved(order)
        for number, cells in lines:
            if moved and len(cells) != len(order):
                raise TableError(f"{len(order)} columns in line {number}; it has {len(cells)}")
            yield Line(f"{number} of {name}", [cells[one] for one in order] if moved else cells)


def _first_line(table: Table) -> list[str]:
    return [cell.strip() for cell in table.head[0].cells]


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
