"""Reads the cells of a table: numbers, numbers with a unit, and texts."""

from __future__ import annotations

import itertools
import unicodedata
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets.tables import kinds, slips
from healmpi.datasets.tables.agreement import Heads
from healmpi.datasets.tables.columns import Columns, CsvSettings, other_width
from healmpi.datasets.tables.decisions import Question
from healmpi.datasets.tables.table import LARGEST, Block, Coded, OtherWidth, Request, Table
from healmpi.datasets.targets import CLASSES, FLAGS, NUMBERS
from healmpi.settings import UsageError
from healmpi.text_tables import dialect
from healmpi.text_tables.dialect import MISSING

_MOST_LABELS = 100_000
"""Reading stops with an error if there are more distinct labels than this."""


class Texts:
    """The different texts of a column, numbered in the order in which they occur.

    - names: the texts
    - lines: for each text, the number of its first line
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self.lines: list[int | str] = []
        self._codes: dict[str, int] = {}

    def codes(self, column: Coded, block: Block) -> np.ndarray:
        """The index of each cell's text in `names`, float64; NaN for an empty cell."""
        found = np.zeros(len(column.names))
        for code, row in _first_rows(column):
            cell = column.names[code]
            found[code] = (
                self._codes[cell] if cell in self._codes else self._new(cell, block.line(row))
            )
        found[found < 0] = np.nan
        return found[column.codes]

    def sizes(self, column: np.ndarray) -> dict[str, int]:
        """The number of cells with each text, in a column of what `codes` returns."""
        found = np.bincount(column[~np.isnan(column)].astype(np.int64), minlength=len(self.names))
        return dict(zip(self.names, found.tolist(), strict=True))

    def rename(self, column: np.ndarray, names: Sequence[str], empty: str = "") -> None:
        """Give each text a new name, and change the column to match. Equal names are joined.

        - names: the new names; '' makes a text an empty cell
        - empty: the name that empty cells get
        """
        lines, self.names, self.lines, self._codes = [*self.lines, 0], [], [], {}
        found = np.array([*map(self._new, [*names, empty], lines)], np.float64)
        found[found < 0] = np.nan
        column[:] = found[np.nan_to_num(column, nan=-1).astype(np.int64)]

    def adopt(self, column: np.ndarray, lines: Mapping[str, str]) -> None:
        """Number the texts as all ranks do, and change the column to match.

        - lines: the texts of all ranks, and where each occurs
        """
        self._codes = {name: code for code, name in enumerate(lines)}
        found = np.array([*(self._codes[name] for name in self.names), np.nan])
        column[:] = found[np.nan_to_num(column, nan=-1).astype(np.int64)]
        self.names, self.lines = [*lines], [*lines.values()]

    def _new(self, cell: str, line: int | str) -> int:
        # Differences in spaces and in the encoding of accents are not visible.
        name = " ".join(unicodedata.normalize("NFC", cell).split())
        if name.casefold() in MISSING:
            code = -1
        elif name in self._codes:
            code = self._codes[name]
        else:
            code = self._codes[name] = len(self.names)
            self.names.append(name)
            self.lines.append(line)
        self._codes[cell] = code
        return code


class CellReader:
    """Reads all samples of a table.

    - wanted: the kind of targets, one of `targets.KINDS`
    - doubts: after `read`, `kinds.Kind.doubt` by column
    - questions: after `read`, those about cells that are no numbers
    - comments: after `read`, the sum of `Block.comments` by file
    """

    def __init__(
        self, settings: CsvSettings, table: Table, columns: Columns, wanted: str = CLASSES
    ):
        self.settings, self.table, self.columns = settings, table, columns
        several = wanted == FLAGS and len(columns.labels) > 1
        self.numbers = columns.labels if wanted == NUMBERS or several else []
        self.doubts, self.questions = dict[int, str](), list[Question]()
        self.comments = Counter[str]()
        self._slips: dict[int, dict[str, int | str]] = {}

    def read(
        self, heads: Heads | None = None
    ) -> tuple[np.ndarray, dict[int, Texts], dict[int, str], Counter[str]]:
        """Read all samples.

        - heads: with `data.local`, they decide the kinds of the columns

        Returns four values:

        - float64 [samples, features and labels]; NaN: empty cell
        - the Texts of each text column, whose cells are stored in the array as indices; the label
          column counts as a text column unless its numbers are the targets
        - the unit of each column that has one
        - for each mark of a missing number, such as '-', the number of cells that contain it
        """
        columns, decimal = self.columns, self.table.decimal
        texts, units, marks = dict[int, Texts](), dict[int, str](), Counter[str]()
        declared = {columns.owner, columns.part, *columns.categories, *columns.dates}
        if columns.labels and not self.numbers:
            texts[columns.label] = Texts()
        agreed = self._agreed_kinds(heads, declared) if heads else {}
        for place in [*columns.features, *self.numbers]:
            if place in declared:
                texts[place] = Texts()
                continue
            known = self._head(self.table, place)
            kind = agreed.get(place) or kinds.kind_of(known, decimal, place in columns.kept)
            if kind.unit:
                units[place] = kind.unit
            elif kind.is_text and place in self.numbers:
                raise self._no_targets(place, known)
            elif kind.is_text:
                texts[place], self.doubts[place] = Texts(), kind.doubt
        try:
            values = self._values(texts, units, marks)
        except OtherWidth as error:
            problem = other_width(error.line, error.width, self.table.separator)
            raise self.settings.unusable(problem) from error
        for place, column in zip([*columns.features, *columns.labels], values.T, strict=True):
            if place in columns.missing:
                self._empty_marks(place, column, texts.get(place), marks)
            if found := self._slips.get(place):
                how = found, column, decimal, units.get(place, "")
                self.questions.append(slips.question(self.settings, columns, place, *how))
        return values, texts, units, marks

    def _head(self, table: Table, place: int) -> list[str]:
        """The first cells of a column that are no gaps."""
        return [one for one in self.columns.head(table, place) if not self._is_mark(place, one)]

    def _agreed_kinds(self, heads: Heads, declared: set[int | None]) -> dict[int, kinds.Kind]:
        places = [one for one in (*self.columns.features, *self.numbers) if one not in declared]
        cells = {
            at: {place: self._head(table, place) for place in places}
            for at, table in heads.tables.items()
        }
        return heads.kinds(self.columns, cells)

    def _is_mark(self, place: int, cell: str) -> bool:
        """Whether `data.missing` says that a cell is a gap."""
        marks = self.columns.missing.get(place)
        return marks is not None and (
            " ".join(cell.casefold().split()) in marks
            or (dialect.is_number(cell, self.table.decimal) and self.table.number(cell) in marks)
        )

    def _empty_marks(
        self, place: int, column: np.ndarray, texts: Texts | None, marks: Counter[str]
    ) -> None:
        """Empty the cells of a column that `data.missing` names, and count them in `marks`."""
        if texts is not None:
            found = {one: n for one, n in texts.sizes(column).items() if self._is_mark(place, one)}
            texts.rename(column, ["" if name in found else name for name in texts.names])
            marks.update(found)
            return
        for mark in self.columns.missing[place]:
            if isinstance(mark, float) and (are_gaps := column == mark).any():
                marks[repr(mark).removesuffix(".0")] += int(are_gaps.sum())
                column[are_gaps] = np.nan

    def _values(
        self, texts: dict[int, Texts], units: dict[int, str], marks: Counter[str]
    ) -> np.ndarray:
        """The first result of `read`. Fills `texts` and `marks`."""
        places = [*self.columns.features, *self.columns.labels]
        index = {place: at for at, place in enumerate(places)}
        numbers = [place for place in places if place not in texts and place not in units]
        request = Request(self.columns.width, bool(self.columns.names), numbers, [*texts, *units])
        runs = _runs([index[place] for place in numbers])
        values, count = np.empty((0, len(places))), 0
        for block in self.table.blocks(request):
            self.comments[block.file] += block.comments
            rows = slice(count, count := count + len(block.lines))
            if count > len(values):
                # Resize in place: the system then moves memory pages instead of copying them.
                values.resize((max(count, len(values) * 9 // 8), len(places)), refcheck=False)
            for here, there in runs:
                values[rows, there] = block.numbers[:, here]
            for place in sorted(block.texts, key=index.__getitem__):
                if place in texts:
                    values[rows, index[place]] = texts[place].codes(block.texts[place], block)
                    self._check_texts(place, texts[place])
                else:
                    unit = units.get(place, "")
                    values[rows, index[place]] = self._numbers(place, block, marks, unit)
        values.resize((count, len(places)), refcheck=False)
        return values

    def _no_targets(self, place: int, cells: Sequence[str]) -> UsageError:
        """The error for a column of texts that was taken for numbers to predict."""
        texts = (repr(cell) for cell in cells if not dialect.is_number(cell, self.table.decimal))
        return self.settings.unusable(
            f"{self.columns.title(place)} should hold the numbers to predict, but contains "
            f"{next(texts, 'texts')}; set data.label to another column, or set task.name = 'classification' "
            "to predict text labels"
        )

    def _check_texts(self, place: int, texts: Texts) -> None:
        title, count = self.columns.title(place), len(texts.names)
        if place == self.columns.label:
            self.settings.require(
                count <= _MOST_LABELS,
                f"{title} is used as the label column, but has more than {_MOST_LABELS} different "
                "values; set data.label to another column",
            )

    def _numbers(self, place: int, block: Block, marks: Counter[str], unit: str) -> np.ndarray:
        """The numbers of a column that a block has as texts: float64.

        - marks: counts the cells with a mark for a missing number
        - unit: the unit that all cells must have

        A cell that is no number becomes NaN, and is kept for a question.
        """
        column = block.texts[place]
        values, sizes = np.empty(len(column.names)), np.bincount(column.codes)
        for code, row in _first_rows(column):
            cell = column.names[code]
            try:
                value = self.table.number(cell, unit)
            except ValueError:
                value = np.inf
                if cell.strip().casefold() in dialect.NO_NUMBER or self._is_mark(place, cell):
                    value = np.nan
                    marks[cell.strip()] += int(sizes[code])
            if abs(value) > LARGEST:
                value, found = np.nan, self._slips.setdefault(place, {})
                if self._is_mark(place, cell):
                    marks[cell.strip()] += int(sizes[code])
                elif len(found) <= slips.MOST_MARKS:
                    found.setdefault(cell.strip(), block.line(row))
            values[code] = value
        return values[column.codes]


def _first_rows(column: Coded) -> list[tuple[int, int]]:
    """Each code that a column uses and its first row, in the order of the rows."""
    rows = len(column.codes)
    first = np.full(len(column.names), rows)
    np.minimum.at(first, column.codes, np.arange(rows))
    first = np.sort(first[first < rows])
    return list(zip(column.codes[first].tolist(), first.tolist(), strict=True))


def _runs(places: Sequence[int]) -> list[tuple[slice, slice]]:
    """Runs of consecutive numbers, as slices of the list and of the numbers. They copy fast."""
    starts = [at for at, place in enumerate(places) if not at or places[at - 1] != place - 1]
    return [
        (slice(start, end), slice(places[start], places[end - 1] + 1))
        for start, end in itertools.pairwise([*starts, len(places)])
    ]
