"""Reads several files as one table, such as one file for each hospital.

Columns are matched by their names. With `data.local` the table has only the lines of this rank's
files; the ranks exchange the names of columns, but no other line.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import habits
from healmpi.datasets.tables.habits import Writing
from healmpi.datasets.tables.header import is_header
from healmpi.datasets.tables.table import Block, Coded, OtherWidth, Request, Table
from healmpi.datasets.user_files import UserFiles
from healmpi.files.text_tables import dialect
from healmpi.files.text_tables.dialect import DoubtfulNumbers, Line, TableError

_HEAD_LINES = 1000
_FEWEST_OF_A_FILE = 20
"""Numbers of lines in the head of the joined table."""

Opener = Callable[[Path, str], Table]
"""Reads the head of a file with a decimal mark; '': it is detected."""


class Joined(NamedTuple):
    """The table of all files. of_files: that of each file here by its index, with the same columns."""

    files: UserFiles
    table: Table
    of_files: Mapping[int, Table]


def joined(reading: Reading, files: UserFiles, opener: Opener) -> Joined:
    """Open the files. Raises TableError."""
    if files.is_single:
        table = opener(files.files[0].path, reading.settings.decimal)
        return Joined(files, table, {0: table})

    tables, decimal = _with_own_marks(reading, files, opener)
    headers = (
        _agreed_headers(reading, files, tables) if reading.peers.is_local else _headers(tables)
    )
    names = _all_names(files, headers, reading.settings.drop) if headers else []
    if names and reading.peers.is_local and len(files.owners) == 1:
        # This owner checks its files alone, and may lack what the others drop.
        names += [
            name for name in reading.settings.drop if isinstance(name, str) and name not in names
        ]
    lines_of_each = max(_FEWEST_OF_A_FILE, _HEAD_LINES // len(files.files))
    for index, table in tables.items():
        path = files.files[index].path
        table = table._replace(head=table.head[:lines_of_each])
        if table.decimal == "," and decimal == ".":
            table = habits.with_decimal_points(table, has_header=bool(names))
        if names and headers[index] != names:
            with naming(path):
                table = _rearranged(table, names)
        tables[index] = table._replace(
            head=tuple(Line(f"{line.number} of {path.name}", line.cells) for line in table.head),
            decimal=decimal,
            has_names=bool(names) if reading.peers.is_local else table.has_names,
        )

    first, *others = tables.values()
    further = [line for table in others for line in (table.head[1:] if names else table.head)]
    notes = reading.peers.union(
        "description", (note for table in tables.values() for note in table.notes)
    )
    blocks = functools.partial(_blocks, files, tables, bool(names))
    return Joined(
        files,
        first._replace(head=(*first.head, *further), blocks=blocks, notes=tuple(notes)),
        tables,
    )


@contextlib.contextmanager
def naming(path: Path) -> Iterator[None]:
    """Context manager: add the name of a file to the message of a TableError."""
    try:
        yield
    except OtherWidth as error:
        line = Line(f"{error.line.number} of {path.name}", error.line.cells)
        raise OtherWidth(line, error.width) from error
    except TableError as error:
        error.args = (f"{error} (in {path.name})",)
        raise


def _with_own_marks(
    reading: Reading, files: UserFiles, opener: Opener
) -> tuple[dict[int, Table], str]:
    """The table of each file that is here, and the decimal mark of the joined table."""
    tables = {}
    writings = {}
    doubts = {}
    for index, file in files.here.items():
        with naming(file.path):
            try:
                tables[index] = opener(file.path, "")
                writings[index] = habits.writing_of(tables[index])
            except DoubtfulNumbers as error:
                doubts[index] = error
                tables[index] = opener(file.path, ".")
                writings[index] = Writing(
                    tables[index].separator, "", is_sure=False, is_doubtful=True
                )
            if not tables[index].head:
                raise TableError("a table; it is empty")

    of_all = set(reading.peers.merged("columns", writings).values())
    mixes_formats = len({bool(writing.separator) for writing in of_all}) > 1
    marks = {
        writing: habits.decimal_of(writing, of_all, reading.settings.decimal) for writing in of_all
    }
    for index, file in files.here.items():
        mark = marks[writings[index]]
        with naming(file.path):
            if mark is None:
                raise doubts[index]
            if mark != tables[index].decimal:
                tables[index] = opener(file.path, mark)
        if mixes_formats:
            tables[index] = habits.with_plain_truths(tables[index])
    return tables, next((mark for mark in ".," if mark in marks.values()), "")


def _headers(tables: Mapping[int, Table]) -> list[list[str]]:
    """The first line of each file; empty without headers."""
    lines = [table.first_line() for table in tables.values()]
    are_same = all(sorted(line) == sorted(lines[0]) for line in lines)
    if are_same and not all(dialect.is_number(cell, ".") for cell in lines[0]):
        return lines
    verdicts = [is_header(table, table.first_line()) for table in tables.values()]
    return lines if any(verdicts) else []


def _agreed_headers(
    reading: Reading, files: UserFiles, tables: Mapping[int, Table]
) -> list[list[str]]:
    """Like `_headers`. A first line is sent only if it is known to be a header."""
    lines = {index: table.first_line() for index, table in tables.items()}
    own = {}
    doubt = None
    for index, line in lines.items():
        try:
            with naming(files.files[index].path):
                if reading.settings.named_columns().intersection(line) or is_header(
                    tables[index], line
                ):
                    own[index] = line
        except TableError as error:
            doubt = error
    headers = reading.peers.merged("columns", own)
    if not headers:
        if doubt:
            raise doubt
        return []

    first = min(headers)
    own |= {index: line for index, line in lines.items() if sorted(line) == sorted(headers[first])}
    headers = reading.peers.merged("columns", own)
    if without := [
        file.path.name for index, file in enumerate(files.files) if index not in headers
    ]:
        raise TableError(
            f"files with the same column names in the first line; {files.files[first].path.name} "
            f"has names, but {', '.join(without)} seems to have none"
        )
    return list(headers.values())


def differing_columns(
    first: Sequence[str], other: Sequence[str], optional: Collection[str | int]
) -> list[str]:
    """The names that only one of two headers has. optional: by name, or by number in the first."""
    by_number = [name for number, name in enumerate(first, 1) if number in optional]
    return sorted((set(first) ^ set(other)).difference(optional, by_number))


def _all_names(
    files: UserFiles, headers: Sequence[list[str]], optional: Collection[str | int]
) -> list[str]:
    """The columns of the first file, followed by the optional ones of others."""
    first = headers[0]
    for file, names in zip(files.files, headers, strict=True):
        if differing := differing_columns(first, names, optional):
            raise TableError(
                f"files with the same column names; only one of {files.files[0].path.name} and "
                f"{file.path.name} has {', '.join(differing)}; a column in data.drop may be missing"
            )
        if names != first and len(set(first)) < len(first):
            repeated = next(name for name in first if first.count(name) > 1)
            raise TableError(
                f"the same order of columns in all files; the column name {repeated!r} occurs "
                "more than once, so columns cannot be matched by name"
            )
    return [*first, *sorted(set().union(*headers).difference(first))]


def _rearranged(table: Table, names: list[str]) -> Table:
    """A table with these columns. Those that it lacks are empty."""
    own_names = table.first_line()
    width = len(own_names)
    own_places = {name: place for place, name in enumerate(own_names)}
    if len(own_places) < width:
        raise TableError(
            "a different name for each column, since the files differ in their columns"
        )
    moved = {place: own_places[name] for place, name in enumerate(names) if name in own_places}
    moved_back = {own: place for place, own in moved.items()}

    def present(places: Sequence[int]) -> list[int]:
        return [moved[place] for place in places if place in moved]

    def blocks(request: Request) -> Iterator[Block]:
        own = Request(
            width, True, present(request.numbers), present(request.texts), present(request.verbatim)
        )
        is_present = [place in moved for place in request.numbers]
        for block in table.blocks(own):
            texts = dict.fromkeys(request.texts, Coded([""], np.zeros(len(block.lines), np.int64)))
            texts |= {moved_back[place]: column for place, column in block.texts.items()}
            numbers = block.numbers
            if not all(is_present):
                numbers = np.full((len(block.lines), len(is_present)), np.nan)
                numbers[:, is_present] = block.numbers
            yield block._replace(numbers=numbers, texts=texts)

    head = [Line(table.head[0].number, names)]
    for line in table.head[1:]:
        if not dialect.has_width(line, width):
            raise OtherWidth(line, width)
        cells = [line.cells[moved[place]] if place in moved else "" for place in range(len(names))]
        head.append(Line(line.number, cells))
    return table._replace(head=tuple(head), blocks=blocks)


def _blocks(
    files: UserFiles, tables: Mapping[int, Table], have_headers: bool, request: Request
) -> Iterator[Block]:
    """The samples of all files. have_headers: if not, the first file may still have one."""
    for index, table in tables.items():
        path = files.files[index].path
        has_header = request.has_header and (have_headers or index == 0)
        with naming(path):
            for block in table.blocks(request._replace(has_header=has_header)):
                yield block._replace(file=path.name, file_index=index)
