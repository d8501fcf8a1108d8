"""Hands a table of Arrow to the reader of tables, with one value in each cell.

A list of numbers becomes a column for each entry, a list of labels a text such as `rain|wind`, and
a ClassLabel of Hugging Face its name. Labels stay numbers, so that classes keep their order.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

import numpy as np

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.table import Block, Coded, Request, Table
from healmpi.datasets.targets import FLAGS, TOKENS
from healmpi.files.text_tables.dialect import Line, TableError, mark_in

_HEAD_ROWS = 200  # with the names, as for a csv file
_FEWEST_HEAD_ROWS = 20
_HEAD_CELLS = 2**17
_CELLS_AT_ONCE = 2**21

Cells = Callable[[int, int], np.ndarray | Coded]
"""Returns the cells of a column, given the first row and the number of rows."""


class Flat:
    """The columns of a piece.

    - names: their names
    """

    def __init__(
        self, piece: Piece, settings: CsvSettings, wanted: str, supplied: Collection[str] = ()
    ):
        """Raises Undecided if columns have nested values.

        - supplied: the columns that arrays.py reads. Beside them, all nested ones are empty here
        """
        self.names: list[str] = []
        self._piece = piece
        self._columns: list[Cells] = []
        self._dropped = set(settings.drop)
        self._may_have_commas = wanted != FLAGS and not supplied  # 1,2 may list labels
        questions = []
        for name, column in zip(piece.table.column_names, piece.table.columns, strict=True):
            number = len(self.names) + 1
            is_label = not {name or None, number}.isdisjoint(settings.columns("label"))
            classes = piece.classes(name)
            if values.is_single(column.type):
                self._add(name, functools.partial(_single, name, column, classes, is_label))
            elif not {name, number}.isdisjoint(settings.columns("text")):
                raise settings.refusal("text", f"expected a text in each cell; {name} is nested")
            elif name in settings.drop or name in supplied:
                self._add(name, _nothing)
            elif (is_label or supplied) and wanted == FLAGS and lists_labels(column, classes):
                self._add(name, functools.partial(_joined, name, column, classes))
            elif not supplied and (width := _width(column)):
                self._add_entries(name, column, width)
            elif is_label and _width(column):
                raise settings.refusal("label", f"expected only {name}, since it has arrays")
            elif is_label:
                way = "with task.name = 'multi-label' they can be lists of labels"
                raise settings.unusable(f"the labels in {name} are {_what(column)}; {way}")
            else:
                self._add(name, _nothing)
                if number not in settings.drop:
                    questions.append(_question(settings, name, _what(column)))
        # Beside texts and whole samples, all other columns are left out.
        if questions and settings.text == "" and wanted != TOKENS and not supplied:
            raise undecided(settings, *questions)

    def table(self, decimal: str) -> Table:
        """The table. decimal: the decimal mark of numbers in texts; '': detect it."""
        piece = self._piece
        if not self.names:
            return Table((), self._blocks)
        most = max(
            _FEWEST_HEAD_ROWS, min(_HEAD_ROWS - piece.has_names, _HEAD_CELLS // len(self.names))
        )
        count = min(most, len(piece.table))
        first_cells = [read(0, count) for read in self._columns]
        decimal = decimal or self._mark(first_cells)
        columns = []
        for cells in first_cells:
            mark = "." if isinstance(cells, Coded) else decimal
            columns.append([text.replace(".", mark) for text in values.texts(cells)])
        head = [Line(self._rows[0] - 1 if count else 0, self.names)] if piece.has_names else []
        head += map(Line, self._rows, map(list, zip(*columns, strict=True)), strict=False)
        return Table(tuple(head), self._blocks, decimal, has_names=piece.has_names)

    def _mark(self, columns: Sequence[np.ndarray | Coded]) -> str:
        """The decimal mark in the texts of the columns that are used. Raises DoubtfulNumbers."""
        if not self._may_have_commas:
            return "."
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
            block = Block.of(request, rows, functools.partial(self._cells, first, len(rows)))
            yield block._replace(row_word="row")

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
                entries = np.array([float(text or "nan") for text in entries.names])[entries.codes]
            rows = np.full((count, width), np.nan)
            rows[values.lengths(lists) >= 0] = entries.reshape(-1, width)
            return rows

        def entry(at: int, first: int, count: int) -> np.ndarray:
            return block(first, count)[:, at]

        for at in range(width):
            self._add(f"{name}[{at}]", functools.partial(entry, at))


def entries_of(piece: Piece, wanted: str) -> dict[str, list[str]]:
    """For each column with records or lists of numbers, the names of the columns it can become."""
    entries = {}
    for name, column in zip(piece.table.column_names, piece.table.columns, strict=True):
        width = _width(column)
        if width and not (wanted == FLAGS and lists_labels(column, piece.classes(name))):
            entries[name] = [f"{name}[{at}]" for at in range(width)]
    names = dict.fromkeys(piece.table.column_names)
    for name in names:
        if (record := name.rpartition(".")[0]) and record not in names:
            entries.setdefault(record, []).extend(entries.get(name, [name]))
    return entries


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
    cells = values.cells(column)
    if not classes:
        return cells
    codes = np.nan_to_num(class_numbers(name, cells, classes), nan=len(classes))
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
    return Coded.of(["" if labels is None else f"{'|'.join(labels)}|" for labels in lists])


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
