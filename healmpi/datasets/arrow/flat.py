"""Hands a table of Arrow to the reader of tables, with one value in each cell.

A list of numbers becomes a column for each entry, a list of labels a text such as `rain|wind`, and
a ClassLabel of Hugging Face its name. Labels stay numbers, so that classes keep their order.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.tables.columns import CsvSettings, listed
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.table import Block, Coded, Request, Table
from healmpi.datasets.targets import FLAGS, TOKENS
from healmpi.text_tables.dialect import Line, TableError, mark_in

_HEAD_ROWS = 200  # with the names, as for a csv file
_HEAD_CELLS, _CELLS_AT_ONCE = 2**17, 2**21

Cells = Callable[[int, int], np.ndarray | Coded]
"""Returns the cells of a column, given the first row and the number of rows."""


class Flat:
    """The columns of a piece.

    - names: their names
    """

    def __init__(self, piece: Piece, settings: CsvSettings, wanted: str):
        """Raises Undecided if columns have nested values."""
        self.names: list[str] = []
        self._piece, self._columns = piece, list[Cells]()
        labels = listed(settings.label)
        self._dropped, self._wanted, nested = {*settings.drop}, wanted, {}
        for name, column in zip(piece.table.column_names, piece.table.columns, strict=True):
            is_label = not {name or None, len(self.names) + 1}.isdisjoint(labels)
            classes = piece.classes(name)
            if values.is_single(column.type):
                self._add(name, functools.partial(_single, name, column, classes, is_label))
            elif name in settings.drop:
                self._add(name, _nothing)
            elif is_label and wanted == FLAGS and lists_labels(column, classes):
                self._add(name, functools.partial(_joined, name, column, classes))
            elif width := _width(column):
                self._add_entries(name, column, width)
            else:
                if is_label:
                    way = "with task.name = 'multi-label' they can be lists of labels"
                    raise settings.unusable(f"the labels in {name} are {_what(column)}; {way}")
                if len(self.names) + 1 not in settings.drop:
                    nested[name] = _what(column)
                self._add(name, _nothing)
        # Beside texts that are learnt from, all other columns are left out.
        if nested and settings.text == "" and wanted != TOKENS:
            raise undecided(settings, *(_question(settings, *one) for one in nested.items()))

    def table(self, decimal: str) -> Table:
        """The table. decimal: the decimal mark of numbers in texts; '': detect it."""
        piece = self._piece
        most = max(20, min(_HEAD_ROWS - piece.has_names, _HEAD_CELLS // max(1, len(self.names))))
        count, columns = min(most, len(piece.table)), []
        first = [read(0, count) for read in self._columns]
        decimal = decimal or self._mark(first)
        for found in first:
            mark = "." if isinstance(found, Coded) else decimal
            columns.append([text.replace(".", mark) for text in values.texts(found)])
        head = [Line(self._rows[0] - 1 if count else 0, self.names)] * piece.has_names
        head += map(Line, self._rows, map(list, zip(*columns, strict=True)))
        head = head if self.names else []
        return Table(tuple(head), self._blocks, decimal, has_names=piece.has_names)

    def _mark(self, columns: Sequence[np.ndarray | Coded]) -> str:
        """The decimal mark in the texts of the columns that are used. Raises DoubtfulNumbers."""
        if self._wanted == FLAGS:
            return "."  # 1,2 may list labels
        return mark_in(
            cell
            for number, (name, column) in enumerate(zip(self.names, columns, strict=True), 1)
            if isinstance(column, Coded) and self._dropped.isdisjoint({name, number})
            for cell in values.texts(column)
        )

    @property
    def _rows(self) -> Any:
        return self._piece.rows or range(1, len(self._piece.table) + 1)

    def _blocks(self, request: Request) -> Iterator[Block]:
        if request.width != len(self.names):
            raise TableError(f"{request.width} columns; there are {len(self.names)}")
        step = max(1, _CELLS_AT_ONCE // request.width)
        for first in range(0, len(self._rows), step):
            rows = self._rows[first : first + step]
            yield Block.of(request, rows, functools.partial(self._cells, first, len(rows)))

    def _cells(self, first: int, count: int, place: int) -> np.ndarray | Coded:
        return self._columns[place](first, count)

    def _add(self, name: str, cells: Cells) -> None:
        self.names.append(name)
        self._columns.append(cells)

    def _add_entries(self, name: str, column: Any, width: int) -> None:
        @functools.lru_cache(maxsize=1)
        def block(first: int, count: int) -> np.ndarray:
            lists = values.plain(column.slice(first, count))
            entries = values.cells(lists.flatten())
            if isinstance(entries, Coded):
                entries = np.array([float(one or "nan") for one in entries.names])[entries.codes]
            found = np.full((count, width), np.nan)
            found[values.lengths(lists) >= 0] = entries.reshape(-1, width)
            return found

        def entry(at: int, first: int, count: int) -> np.ndarray:
            return block(first, count)[:, at]

        for at in range(width):
            self._add(f"{name}[{at}]", functools.partial(entry, at))


def spread_of(piece: Piece, wanted: str) -> dict[str, list[str]]:
    """For each column with records or lists of numbers, the names of the columns it can become."""
    widths = zip(piece.table.column_names, map(_width, piece.table.columns), strict=True)
    found = {name: [f"{name}[{at}]" for at in range(width)] for name, width in widths if width}
    if wanted == FLAGS:
        listing = [one for one in found if lists_labels(piece.table[one], piece.classes(one))]
        found = {name: one for name, one in found.items() if name not in listing}
    names = dict.fromkeys(piece.table.column_names)
    for name in names:
        if (record := name.rpartition(".")[0]) and record not in names:
            found.setdefault(record, []).extend(found.get(name, [name]))
    return found


def _question(settings: CsvSettings, name: str, what: str) -> Question:
    allowed = "a cell can have a number, a text, a date, or a list of numbers of one length"
    way = (
        f"set data.drop = {json.dumps([*settings.drop, name], ensure_ascii=False)} to leave it out"
    )
    return Question(
        f"the column {name} has {what}", f"{allowed}; {way}", {"drop": (name,)}, "left out"
    )


def class_numbers(name: str, numbers: Any, classes: list[str]) -> np.ndarray:
    """The numbers of a ClassLabel column, with NaN for -1. Raises TableError."""
    if isinstance(numbers, Coded) or (numbers >= len(classes)).any():
        raise TableError(f"numbers below {len(classes)} in {name}, which has so many classes")
    return np.where(numbers < 0, np.nan, numbers)


def named(name: str, column: Any, classes: list[str]) -> np.ndarray | Coded:
    """Like `values.cells`, with the names of the classes if there are any."""
    found = values.cells(column)
    if not classes:
        return found
    codes = np.nan_to_num(class_numbers(name, found, classes), nan=len(classes))
    return Coded([*classes, ""], codes.astype(np.int64))


def listed_labels(name: str, column: Any, classes: list[str]) -> list[list[str] | None]:
    """The labels in each cell of a column of lists; None for an empty cell."""
    lists = values.plain(column)
    labels = iter(values.texts(named(name, lists.flatten(), classes)))
    sizes = values.lengths(lists).tolist()
    return [None if size < 0 else [next(labels) for _ in range(size)] for size in sizes]


def _single(
    name: str, column: Any, classes: list[str], is_label: bool, first: int, count: int
) -> np.ndarray | Coded:
    if str(values.stored(column.type)) == "bool":  # as texts, since they may name classes
        codes = np.nan_to_num(values.floats(values.plain(column.slice(first, count))), nan=2)
        return Coded(["False", "True", ""], codes.astype(np.int64))
    if classes and is_label:
        return class_numbers(name, values.cells(column.slice(first, count)), classes)
    return named(name, column.slice(first, count), classes)


def _joined(name: str, column: Any, classes: list[str], first: int, count: int) -> Coded:
    lists = listed_labels(name, column.slice(first, count), classes)
    # The last bar tells a list without labels from an empty cell.
    return Coded.of(["" if one is None else f"{'|'.join(one)}|" for one in lists])


def _nothing(first: int, count: int) -> np.ndarray:
    return np.full(count, np.nan)


def _width(column: Any) -> int:
    """The length of the lists of numbers in a column; 0 if it has others or they differ."""
    if not (
        values.is_list(column.type) and values.is_number(values.stored(column.type).value_type)
    ):
        return 0
    sizes = {size for chunk in column.chunks for size in np.unique(values.lengths(chunk))} - {-1}
    return int(sizes.pop()) if len(sizes) == 1 else 0


def lists_labels(column: Any, classes: list[str]) -> bool:
    """Whether a column has lists of labels, and not a 0 or 1 for each label."""
    if not (
        values.is_list(column.type) and values.is_single(values.stored(column.type).value_type)
    ):
        return False
    if classes or _width(column) < 2:
        return True
    return not {*values.texts(values.cells(values.plain(column).flatten().unique()))} <= {"0", "1"}


def _what(column: Any) -> str:
    """What a nested column has, for messages."""
    kind = values.stored(column.type)
    if not values.is_list(kind):
        return "bytes or mixed values" if "binary" in str(kind)[:18] else "nested values"
    if not values.is_single(kind.value_type):
        return "lists of nested values"
    return "lists of several lengths" if values.is_number(kind.value_type) else "lists of texts"
