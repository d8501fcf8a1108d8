"""Reads the cells of a table: numbers, numbers with a unit, and texts."""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence

import numpy as np

from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.dialect import MISSING
from healmpi.learning.datasets.tables.columns import Columns, CsvSettings, other_width
from healmpi.learning.datasets.tables.table import LARGEST, Block, Coded, OtherWidth, Request, Table
from healmpi.learning.targets import CLASSES, FLAGS, NUMBERS
from healmpi.settings import UsageError

MOST_TEXTS = 100
"""Largest number of different texts in a feature column."""

_FEW_TEXTS = 10

_MEASURED = re.compile(r"[^\w]?\s*[+-]?\d")  # starts like 5 kg, 5 %, $5, 5.1.2024

_BOUNDS = frozenset("<>≤≥")

_MOST_LABELS = 100_000
"""Reading stops with an error if there are more distinct labels than this."""

_MOST_SLIPS = 10
"""A column with units counts as numeric if at most one in this many cells is a text."""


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
    """

    def __init__(
        self, settings: CsvSettings, table: Table, columns: Columns, wanted: str = CLASSES
    ):
        self.settings, self.table, self.columns = settings, table, columns
        several = wanted == FLAGS and len(columns.labels) > 1
        self.numbers = columns.labels if wanted == NUMBERS or several else []

    def read(self) -> tuple[np.ndarray, dict[int, Texts], dict[int, str], Counter[str]]:
        """Read all samples.

        Returns four values:

        - float64 [samples, features and labels]; NaN: empty cell
        - the Texts of each text column, whose cells are stored in the array as indices; the label
          column counts as a text column unless its numbers are the targets
        - the unit of each column that has one
        - for each mark of a missing number, such as '-', the number of cells that contain it
        """
        body = self.table.head[1:] if self.columns.names else self.table.head
        texts, units, marks = dict[int, Texts](), dict[int, str](), Counter[str]()
        if not self.numbers:
            texts[self.columns.label] = Texts()
        if self.columns.owner is not None:
            texts[self.columns.owner] = Texts()
        for place in [*self.columns.features, *self.numbers]:
            if place in texts:
                continue
            known = [line.cells[place].strip() for line in body if len(line.cells) > place]
            known = [cell for cell in known if cell.casefold() not in MISSING]
            if unit := self._unit(place, known):
                units[place] = unit
            elif self._is_of_texts(place, known):
                if place in self.numbers:
                    raise self._no_targets(place, known)
                texts[place] = Texts()
        try:
            return self._values(texts, units, marks), texts, units, marks
        except OtherWidth as error:
            problem = other_width(error.line, error.width, self.table.separator)
            raise self.settings.unusable(problem) from error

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
        text = next(cell for cell in cells if not dialect.is_number(cell, self.table.decimal))
        return self.settings.unusable(
            f"{self.columns.title(place)} should hold the numbers to predict, but contains "
            f"{text!r}; set data.label to another column, or set task.name = 'classification' "
            "to predict text labels"
        )

    def _unit(self, place: int, cells: Sequence[str]) -> str:
        """The unit that all numbers of a feature column have; empty if there is none.

        Raises UsageError if nearly all cells are numbers, but in different units.
        """
        by_unit: dict[str, list[str]] = {}
        for cell in cells:
            bare, unit = dialect.quantity(cell)
            unit = unit if unit == "/" or dialect.is_number(bare, self.table.decimal) else "text"
            by_unit.setdefault(unit, []).append(cell)
        first = {unit: there[0] for unit, there in by_unit.items()}
        others = by_unit.pop("text", [])
        texts, counts = len(others), {unit: len(there) for unit, there in by_unit.items()}
        if 0 < _MOST_SLIPS * texts <= len(cells) and all(
            cell.casefold() in dialect.NO_NUMBER for cell in others
        ):
            texts = 0
            del first["text"]
        if (
            not any(counts)
            or _MOST_SLIPS * texts > len(cells)
            or all(unit and unit[0] in _BOUNDS for unit in counts)
        ):
            return ""  # a column of only bounds, such as <5 and >=5, contains categories
        usual = max(counts, key=lambda unit: counts[unit])
        if len(first) == 1 and usual != "/":
            return usual
        if not usual and (len({*cells}) > _FEW_TEXTS or texts):
            return ""  # a mistake, which is reported with its line
        if place in self.columns.kept:
            return ""
        if "/" in first:
            why = f"{first['/']!r} can be a fraction, a date or two numbers"
        else:
            why = f"it contains both {first.pop(usual)!r} and {next(iter(first.values()))!r}"
        raise self.settings.unusable(
            f"{self.columns.title(place)} has numbers in several units: {why}; "
            f"set {self.settings.extended('drop', [place])} to leave it out, "
            f"or {self.settings.extended('keep', [place])} to treat its values as categories"
        )

    def _is_of_texts(self, place: int, cells: Sequence[str]) -> bool:
        """Whether a feature column contains texts.

        A text among numbers is a mistake, unless the column has few different texts that occur
        repeatedly.
        """
        counts = Counter(cells)
        others = [cell for cell in counts if not dialect.is_number(cell, self.table.decimal)]
        texts = sum(counts[cell] for cell in others)
        if not others or (
            2 * texts <= len(cells)
            and (len(counts) > _FEW_TEXTS or min(counts[cell] for cell in others) < 2)
        ):
            return False
        if place in self.columns.kept:
            return True
        if self.table.decimal and len(others) < len(counts):
            other = "," if self.table.decimal != "," else "."
            for line in self.table.head:
                cell = line.cells[place].strip() if len(line.cells) > place else ""
                if cell in others and _has_mark(cell, other):
                    raise self._bad_number(place, cell, line.number)
        measured = sum(bool(_MEASURED.match(cell)) for cell in others)
        self.settings.require(
            len(others) <= _FEW_TEXTS or 2 * measured <= len(others),
            f"{self.columns.title(place)} has numbers with units, signs or dates, such as "
            f"{others[0]!r}; set {self.settings.extended('drop', [place])} to leave it out",
        )
        return True

    def _check_texts(self, place: int, texts: Texts) -> None:
        title, count = self.columns.title(place), len(texts.names)
        if place == self.columns.label:
            self.settings.require(
                count <= _MOST_LABELS,
                f"{title} is used as the label column, but has more than {_MOST_LABELS} different "
                "values; set data.label to another column",
            )
        elif place != self.columns.owner:
            self.settings.require(
                count <= MOST_TEXTS,
                f"{title} has more than {MOST_TEXTS} different texts: "
                f"{', '.join(map(repr, texts.names[:3]))} ...; "
                f"set {self.settings.extended('drop', [place])} to leave it out",
            )

    def _numbers(self, place: int, block: Block, marks: Counter[str], unit: str) -> np.ndarray:
        """The numbers of a column that a block has as texts: float64.

        - marks: counts the cells with a mark for a missing number
        - unit: the unit that all cells must have

        Raises UsageError if a cell is not a number.
        """
        column = block.texts[place]
        values, sizes = np.empty(len(column.names)), np.bincount(column.codes)
        for code, row in _first_rows(column):
            cell = column.names[code]
            try:
                value = self.table.number(cell, unit)
            except ValueError:
                value = np.inf
                if cell.strip().casefold() in dialect.NO_NUMBER:
                    value = np.nan
                    marks[cell.strip()] += int(sizes[code])
            if abs(value) > LARGEST:
                raise self._bad_number(place, cell, block.line(row), unit)
            values[code] = value
        return values[column.codes]

    def _bad_number(self, place: int, cell: str, line: int | str, unit: str = "") -> UsageError:
        """The error for a cell that is not a number."""
        where, text = f"line {line}, {self.columns.title(place)}", cell.strip()
        other = "," if self.table.decimal != "," else "."
        if not unit and _has_mark(text, other):
            this, usual = ("comma", "point") if other == "," else ("point", "comma")
            has = f"{text!r} has a decimal {this}"
            if self.table.decimal and not self.settings.decimal:
                return self.settings.unusable(
                    f"{where}: decimal points and commas are mixed; {has}, other numbers have a "
                    f"decimal {usual}; write all numbers in the same way"
                )
            way = f"set data.decimal = {other!r} to read decimal {this}s"
            return self.settings.unusable(f"{where}: {has}; {way}")
        what = f"a number in {unit} like the others" if unit else "a number"
        if not unit and dialect.is_number(cell, self.table.decimal):
            what = "finite in float32"
        if place in self.numbers:
            way = "set data.label to another column"
        else:
            way = f"set {self.settings.extended('drop', [place])} to leave out the column"
        return self.settings.unusable(
            f"{where}: {text!r} is not {what}; {way}, or empty the cell to leave out the sample"
        )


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


def _has_mark(text: str, mark: str) -> bool:
    """Whether a text is a number with this decimal mark, such as 36,7."""
    return text.count(mark) == 1 and dialect.is_number(text, mark)
