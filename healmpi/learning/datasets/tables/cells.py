"""Reads the cells of a csv file: numbers, numbers with a unit, and texts."""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence

import numpy as np

from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.dialect import MISSING, Line, Table
from healmpi.learning.datasets.tables.columns import Columns, CsvSettings, other_width
from healmpi.learning.targets import CLASSES, FLAGS, NUMBERS
from healmpi.settings import UsageError

MOST_TEXTS = 100
"""Largest number of different texts in a feature column."""

_FEW_TEXTS = 10

_MEASURED = re.compile(r"[^\w]?\s*[+-]?\d")  # starts like 5 kg, 5 %, $5, 5.1.2024

_BOUNDS = frozenset("<>≤≥")

_MOST_LABELS = 100_000
"""Reading stops with an error if there are more distinct labels than this."""

_CELLS_AT_ONCE = 2**18

_LARGEST = float(np.finfo(np.float32).max)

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

    def codes(self, cells: Iterable[str], lines: Sequence[Line]) -> list[int]:
        """The index of each cell's text in `names`; -1 for an empty cell."""
        return [
            self._codes[cell] if cell in self._codes else self._new(cell, line)
            for cell, line in zip(cells, lines, strict=True)
        ]

    def _new(self, cell: str, line: Line) -> int:
        # Differences in spaces and in the encoding of accents are not visible.
        name = " ".join(unicodedata.normalize("NFC", cell).split())
        if name.casefold() in MISSING:
            code = -1
        elif name in self._codes:
            code = self._codes[name]
        else:
            code = self._codes[name] = len(self.names)
            self.names.append(name)
            self.lines.append(line.number)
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
        places, width = [*self.columns.features, *self.columns.labels], self.columns.width
        values, count = np.empty((0, len(places))), 0
        lines = itertools.islice(self.table.lines, 1 if self.columns.names else 0, None)
        while block := list(itertools.islice(lines, max(1, _CELLS_AT_ONCE // width))):
            rows = [line.cells for line in block]
            if set(map(len, rows)) != {width}:
                rows = [self._whole_line(line, width) for line in block]
            if count + len(block) > len(values):
                # Resize in place: the system then moves memory pages instead of copying them.
                values.resize((count + max(len(block), count // 8), len(places)), refcheck=False)
            cells: list[tuple[str, ...]] = list(zip(*rows, strict=True))
            for at, place in enumerate(places):
                there = values[count : count + len(block), at]
                if place in texts:
                    there[:] = texts[place].codes(cells[place], block)
                    there[there < 0] = np.nan
                    self._check_texts(place, texts[place])
                else:
                    unit = units.get(place, "")
                    there[:] = self._numbers(place, cells[place], block, marks, unit)
            count += len(block)
        return values[:count], texts, units, marks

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
                    raise self._bad_number(place, cell, line)
        measured = sum(bool(_MEASURED.match(cell)) for cell in others)
        self.settings.require(
            len(others) <= _FEW_TEXTS or 2 * measured <= len(others),
            f"{self.columns.title(place)} has numbers with units, signs or dates, such as "
            f"{others[0]!r}; set {self.settings.extended('drop', [place])} to leave it out",
        )
        return True

    def _whole_line(self, line: Line, width: int) -> list[str]:
        """The cells of a line, without surplus empty ones. Raises UsageError for another width."""
        if len(line.cells) < width or any(cell.strip() for cell in line.cells[width:]):
            raise self.settings.unusable(other_width(line, width, self.table.separator))
        return line.cells[:width]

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

    def _numbers(
        self,
        place: int,
        cells: Sequence[str],
        lines: Sequence[Line],
        marks: Counter[str],
        unit: str = "",
    ) -> np.ndarray:
        """The numbers of a column's cells: float64.

        - marks: counts the cells with a mark for a missing number
        - unit: the unit that all cells must have

        Raises UsageError if a cell is not a number.
        """
        # float() would read 1_2 as 12.
        if not unit and self.table.decimal != "," and "_" not in "".join(cells):
            try:
                values = np.fromiter(map(float, cells), np.float64, len(cells))
                if np.abs(values).max() <= _LARGEST:
                    return values
            except ValueError:
                pass
        values = np.empty(len(cells))
        for at, cell in enumerate(cells):
            try:
                values[at] = self.table.number(cell, unit)
            except ValueError:
                if cell.strip().casefold() in dialect.NO_NUMBER:
                    values[at] = np.nan
                    marks[cell.strip()] += 1
                    continue
                values[at] = np.inf
            if abs(values[at]) > _LARGEST:
                raise self._bad_number(place, cell, lines[at], unit)
        return values

    def _bad_number(self, place: int, cell: str, line: Line, unit: str = "") -> UsageError:
        """The error for a cell that is not a number."""
        where, text = f"line {line.number}, {self.columns.title(place)}", cell.strip()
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


def _has_mark(text: str, mark: str) -> bool:
    """Whether a text is a number with this decimal mark, such as 36,7."""
    return text.count(mark) == 1 and dialect.is_number(text, mark)
