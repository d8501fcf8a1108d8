"""Reads the cells of a table: numbers, numbers with a unit, and texts."""

from __future__ import annotations

import itertools
import unicodedata
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import agreement, kinds, slips
from healmpi.datasets.tables.decisions import Question
from healmpi.datasets.tables.header import other_width
from healmpi.datasets.tables.joined import Joined
from healmpi.datasets.tables.layout import Layout
from healmpi.datasets.tables.table import LARGEST, Block, Coded, OtherWidth, Request, Table
from healmpi.datasets.targets import FLAGS, NUMBERS
from healmpi.files.text_tables.dialect import MISSING, NO_NUMBER
from healmpi.settings import UsageError

_MOST_LABELS = 100_000
"""Reading stops with an error if there are more distinct labels than this."""


class Types(NamedTuple):
    """Columns whose type says that they have categories, and those whose texts are exact."""

    categorical: Collection[str]
    exact: Collection[str]


class Texts:
    """The different texts of a column, numbered in the order in which they occur.

    - names: the texts
    - lines: where each occurs first, such as 'line 5'
    - are_exact: whether texts stay as they are, so that only '' is a gap
    """

    def __init__(self, are_exact: bool = False) -> None:
        self.are_exact = are_exact
        self.names: list[str] = []
        self.lines: list[str] = []
        self._codes: dict[str, float] = {}

    def codes(self, column: Coded, block: Block) -> np.ndarray:
        """The index of each cell's text in `names`, float64; NaN for an empty cell."""
        codes = np.zeros(len(column.names))
        for in_block, row in _first_rows(column):
            cell = column.names[in_block]
            codes[in_block] = (
                self._codes[cell] if cell in self._codes else self._add(cell, block.line(row))
            )
        return codes[column.codes]

    def sizes(self, column: np.ndarray) -> dict[str, int]:
        """The number of cells with each text, in a column of what `codes` returns."""
        counts = np.bincount(column[~np.isnan(column)].astype(np.int64), minlength=len(self.names))
        return dict(zip(self.names, counts.tolist(), strict=True))

    def rename(self, column: np.ndarray, names: Sequence[str], empty: str = "") -> None:
        """Give each text a new name, and change the column to match. Equal names are joined.

        - names: the new names; '' makes a text an empty cell
        - empty: the name that empty cells get
        """
        lines = self.lines
        self.names = []
        self.lines = []
        self._codes = {}
        codes = list(map(self._add, names, lines, strict=True))
        column[:] = looked_up(column, codes, self._add(empty, "a gap"))

    def adopt(self, column: np.ndarray, lines: Mapping[str, str]) -> None:
        """Number the texts as all ranks do, and change the column to match.

        - lines: the texts of all ranks, and where each occurs
        """
        self._codes = {name: code for code, name in enumerate(lines)}
        column[:] = looked_up(column, [self._codes[name] for name in self.names], np.nan)
        self.names = list(lines)
        self.lines = list(lines.values())

    def _add(self, cell: str, line: str) -> float:
        # Differences in spaces and in the encoding of accents are not visible.
        name = cell if self.are_exact else " ".join(unicodedata.normalize("NFC", cell).split())
        if not name or (name.casefold() in MISSING and not self.are_exact):
            self._codes[name] = np.nan
        elif name not in self._codes:
            self._codes[name] = len(self.names)
            self.names.append(name)
            self.lines.append(line)
        self._codes[cell] = self._codes[name]
        return self._codes[cell]


def looked_up(column: np.ndarray, values: Sequence[object], of_gaps: object) -> np.ndarray:
    """For each cell of a column of texts, the value for its text."""
    return np.array([*values, of_gaps])[np.nan_to_num(column, nan=-1).astype(np.int64)]


class CellReader:
    """Reads all samples of a table. `read` fills these attributes:

    - texts: the Texts of each column of texts; the label is one, unless its numbers are the targets
    - units: the unit of each column that has one
    - marks: for each mark of a gap, such as '-', the number of cells that contain it
    - doubts: `kinds.Kind.doubt` by column
    - questions: those about cells that are no numbers
    - rows, comments: the numbers of samples and of comment lines, by the index of their file
    """

    def __init__(self, reading: Reading, source: Joined, layout: Layout, types: Types):
        self._reading = reading
        self._settings = reading.settings
        self._source = source
        self._table = source.table
        self._layout = layout
        self._types = types
        self._slips: dict[int, dict[str, str]] = {}
        self.texts: dict[int, Texts] = {}
        self.units: dict[int, str] = {}
        self.marks: Counter[str] = Counter()
        self.doubts: dict[int, str] = {}
        self.questions: list[Question] = []
        self.rows = [0] * len(source.files.files)
        self.comments: Counter[int] = Counter()

    def read(self) -> np.ndarray:
        """float64 [samples, `Layout.places`]: numbers, indices of texts, and NaN for gaps."""
        self._find_kinds()
        try:
            matrix = self._matrix()
        except OtherWidth as error:
            problem = other_width(error.line, error.width, self._table.separator)
            raise self._settings.unusable(problem) from error
        for place, column in zip(self._layout.places, matrix.T, strict=True):
            if place in self._layout.missing:
                self._empty_marks(place, column)
            if place in self._slips:
                faulty = slips.Faulty(
                    place,
                    self._slips[place],
                    column,
                    self._table.decimal,
                    self.units.get(place, ""),
                )
                self.questions.append(slips.question(self._settings, self._layout, faulty))
        return matrix

    def _find_kinds(self) -> None:
        """Decide from the first lines which columns have texts, and which a unit."""
        layout = self._layout
        wanted = self._reading.wanted
        declared = {layout.owner, layout.part, *layout.categories, *layout.dates}
        if wanted != NUMBERS and len(layout.labels) == 1:
            declared.add(layout.label)
        self.texts = {
            place: Texts(layout.name(place) in self._types.exact)
            for place in layout.places
            if place in declared
        }

        for place, kind in self._kinds(
            [place for place in layout.places if place not in declared]
        ).items():
            if not kind.is_text and self._has_categories_by_type(place):
                self.texts[place] = Texts()
            elif kind.unit:
                self.units[place] = kind.unit
            elif kind.is_text and place in layout.labels:
                raise self._no_targets(place)
            elif kind.is_text:
                self.texts[place] = Texts()
                self.doubts[place] = kind.doubt

    def _kinds(self, places: Sequence[int]) -> dict[int, kinds.Kind]:
        if self._reading.peers.is_local:
            heads = {
                file: {place: self._head(table, place) for place in places}
                for file, table in self._source.of_files.items()
            }
            return agreement.kinds_of(self._reading, self._source, self._layout, heads)
        return {
            place: kinds.kind_of(
                self._head(self._table, place), self._table.decimal, place in self._layout.kept
            )
            for place in places
        }

    def _has_categories_by_type(self, place: int) -> bool:
        if place in self._layout.labels or self._layout.name(place) not in self._types.categorical:
            return False
        corrections.record(corrections.CATEGORIES)
        return True

    def _head(self, table: Table, place: int) -> list[str]:
        """The first cells of a column that are no gaps."""
        return [cell for cell in self._layout.head(table, place) if not self._is_mark(place, cell)]

    def _is_mark(self, place: int, cell: str) -> bool:
        """Whether `data.missing` says that a cell is a gap."""
        marks = self._layout.missing.get(place)
        return marks is not None and (
            " ".join(cell.casefold().split()) in marks
            or (self._table.is_number(cell) and self._table.number(cell) in marks)
        )

    def _empty_marks(self, place: int, column: np.ndarray) -> None:
        """Empty the cells of a column that `data.missing` names, and count them."""
        if texts := self.texts.get(place):
            marked = {
                name: size
                for name, size in texts.sizes(column).items()
                if self._is_mark(place, name)
            }
            texts.rename(column, ["" if name in marked else name for name in texts.names])
            self.marks.update(marked)
        else:
            column[marked_numbers(column, self._layout.missing[place], self.marks)] = np.nan

    def _matrix(self) -> np.ndarray:
        layout = self._layout
        index_of = {place: index for index, place in enumerate(layout.places)}
        request = Request(
            width=layout.width,
            has_header=bool(layout.names),
            numbers=[
                place for place in index_of if place not in self.texts and place not in self.units
            ],
            texts=[*self.texts, *self.units],
            # Among labels, 1,2 is a list.
            verbatim=layout.labels
            if self._reading.wanted == FLAGS and layout.label in self.texts
            else (),
        )
        runs = _runs([index_of[place] for place in request.numbers])
        matrix = np.empty((0, len(index_of)))
        count = 0
        for block in self._table.blocks(request):
            self.comments[block.file_index] += block.comments
            self.rows[block.file_index] += len(block.lines)
            rows = slice(count, count + len(block.lines))
            count = rows.stop
            if count > len(matrix):
                # Resize in place: the system then moves memory pages instead of copying them.
                matrix.resize((max(count, len(matrix) * 9 // 8), len(index_of)), refcheck=False)
            for in_block, in_matrix in runs:
                matrix[rows, in_matrix] = block.numbers[:, in_block]
            for place in sorted(block.texts, key=index_of.__getitem__):
                convert = self._codes if place in self.texts else self._numbers
                matrix[rows, index_of[place]] = convert(place, block)
        matrix.resize((count, len(index_of)), refcheck=False)
        return matrix

    def _no_targets(self, place: int) -> UsageError:
        """The error for a column of texts that was taken for numbers to predict."""
        texts = (
            repr(cell) for cell in self._head(self._table, place) if not self._table.is_number(cell)
        )
        return self._settings.unusable(
            f"{self._layout.title(place)} should hold the numbers to predict, but contains "
            f"{next(texts, 'texts')}; set data.label to another column, or set "
            "task.name = 'classification' to predict text labels"
        )

    def _codes(self, place: int, block: Block) -> np.ndarray:
        codes = self.texts[place].codes(block.texts[place], block)
        if place == self._layout.label and len(self.texts[place].names) > _MOST_LABELS:
            raise self._settings.unusable(
                f"{self._layout.title(place)} is used as the label column, but has more than "
                f"{_MOST_LABELS} different values; set data.label to another column"
            )
        return codes

    def _numbers(self, place: int, block: Block) -> np.ndarray:
        """The numbers of a column that a block has as texts. Other cells are marks, or slips."""
        column = block.texts[place]
        unit = self.units.get(place, "")
        values = np.full(len(column.names), np.nan)
        sizes = np.bincount(column.codes)
        for code, row in _first_rows(column):
            cell = column.names[code]
            try:
                value = self._table.number(cell, unit)
            except ValueError:
                value = np.inf
            is_unusable = abs(value) > LARGEST
            if not is_unusable:
                values[code] = value
            elif cell.strip().casefold() in NO_NUMBER or self._is_mark(place, cell):
                self.marks[cell.strip()] += int(sizes[code])
            elif len(self._slips.setdefault(place, {})) <= slips.MOST_MARKS:
                self._slips[place].setdefault(cell.strip(), block.line(row))
        return values[column.codes]


def marked_numbers(
    numbers: np.ndarray, marks: Sequence[str | float], counts: Counter[str]
) -> np.ndarray:
    """Which numbers are marks for gaps: bool. They are added to `counts`."""
    is_marked = np.zeros(numbers.shape, bool)
    for mark in dict.fromkeys(marks):
        if isinstance(mark, float) and (is_equal := _are_equal(numbers, mark)).any():
            counts[repr(mark).removesuffix(".0")] += int(is_equal.sum())
            is_marked |= is_equal
    return is_marked


def _are_equal(numbers: np.ndarray, mark: float) -> np.ndarray:
    """A column that was stored as float32 has the mark rounded."""
    is_equal = numbers == mark
    if abs(mark) > LARGEST or float(np.float32(mark)) == mark:
        return is_equal
    is_rounded = numbers == float(np.float32(mark))
    if is_rounded.any():
        corrections.record(corrections.TABLE_OPTIONS)
    return is_equal | is_rounded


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
