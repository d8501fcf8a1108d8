"""Types a column of one file from all its values, and sums that up without a cell. Uses numpy."""

import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.sentences.words import WORD
from healmpi.datasets.tables import dates
from healmpi.datasets.user_files import part_of
from healmpi.files.text_tables import numbers
from healmpi.state import record

LARGEST = float(np.finfo(np.float32).max)
FEW = 10
"""So many different cells are categories, even if some are numbers or dates."""

MOSTLY = 0.9
"""Share of the cells that must differ in a column of ids, or follow each other in a counter."""

_TRIED = 50
"""So many different texts show whether a column has dates, sentences or measurements."""

_MEASURED = re.compile(r"\W?[\d.,]+ ?\D{1,8}|[\d.,]+ ?/ ?\d+")


class Coded(NamedTuple):
    """A column of texts. codes: the index of each cell in `texts`; '' stands for an empty cell."""

    texts: list[str]
    codes: np.ndarray

    def tolist(self) -> list[str]:
        return [self.texts[code] for code in self.codes.tolist()]


Cells = np.ndarray | Coded
"""A column of a file. Numbers are float64, with NaN for an empty cell."""


@record
class Summary(NamedTuple):
    """What a column contains. Those of several files are added up; most fields count cells.

    - texts, words: filled cells that are no numbers, and those that are no marks for gaps either
    - truths, fractions: numbers that are true or false, and that are not whole
    - dates, sentences, measured, parts: cells in columns of dates, of sentences, of numbers with an
      unknown unit, and of the words train and test
    - counted, ordered: cells in columns that count in steps of one size, and that only rise or fall
    - serials: cells in columns whose numbers may be the days of a spreadsheet
    - doubtful: numbers with two meanings
    - different, different_texts: different cells in each file, unless they are fractions
    - varied: cells in files in which nearly all differ
    - most_different: in one file
    """

    filled: int = 0
    texts: int = 0
    words: int = 0
    truths: int = 0
    fractions: int = 0
    dates: int = 0
    sentences: int = 0
    measured: int = 0
    parts: int = 0
    counted: int = 0
    ordered: int = 0
    serials: int = 0
    doubtful: int = 0
    different: int = 0
    different_texts: int = 0
    varied: int = 0
    most_different: int = 0
    units: tuple[str, ...] = ()

    @classmethod
    def of_all(cls, summaries: Sequence[Summary]) -> Summary:
        """The summary of a column, from those of its files."""
        *counts, _, most, units = zip(*summaries, strict=True)
        varied = sum(summary.filled for summary in summaries if summary.is_varied)
        all_units = tuple(sorted(set().union(*units)))
        return cls._make([*map(sum, counts), varied, max(most), all_units])

    def mostly(self, count: int) -> bool:
        """Whether so many are more than half of the filled cells."""
        return 2 * count > self.filled

    @property
    def has_few_texts(self) -> bool:
        """Whether texts recur among few different cells, as in 2, 3, 4, more."""
        return self.most_different <= FEW and self.texts >= 2 * self.different_texts > 0

    @property
    def has_numbers(self) -> bool:
        """Whether it is a column of numbers. Its words are then slips."""
        are_rare = not self.words or 2 * self.different_texts <= self.different
        return self.filled > self.texts and are_rare and not self.has_few_texts

    @property
    def is_varied(self) -> bool:
        """Whether nearly all cells differ, so that they tell the samples apart."""
        return self.different >= max(FEW, 0.75 * self.filled)


class Typed:
    """A column of one file.

    - cells: with tidy texts, in which '' stands for all gaps but NA, which can be a category
    - written: the cells as they are in the file
    - marks: how many cells have each mark for a gap, such as -999
    - slips: the codes of the texts that are neither numbers nor gaps
    - doubt: a sentence on a number with two meanings; '' if there is none
    """

    def __init__(self, cells: Cells, missing: Collection[str], is_exact: bool = False):
        """missing: the marks of `data.missing`. is_exact: whether only blank texts are gaps."""
        self.marks: Counter[str] = Counter()
        self.slips = np.zeros(0, np.int64)
        self.doubt = ""
        self.written = cells
        self.cells = cells
        self._values = np.zeros(0)
        self._readings = np.zeros((0, 2))  # of each text, with a decimal point and with a comma
        if isinstance(cells, Coded) or np.fmax.reduce(np.abs(cells), initial=0) > LARGEST:
            self._read_texts(coded(cells), missing, is_exact)
        else:
            self.cells = without_marks(cells, missing, self.marks)

    def _read_texts(self, cells: Coded, missing: Collection[str], is_exact: bool) -> None:
        self._sizes = np.bincount(cells.codes, minlength=len(cells.texts))
        texts = [" ".join(unicodedata.normalize("NFC", text).split()) for text in cells.texts]
        readings = [numbers.readings(text) for text in texts]
        self._units = [unit for _, _, unit in readings]
        self._readings = np.array([[reading[at] for reading in readings] for at in (0, 1)]).T
        self._readings[np.isinf(self._readings)] = np.nan
        unmarked = without_marks(self._readings, missing, Counter())
        is_marked = (np.isnan(unmarked) & ~np.isnan(self._readings)).any(axis=1)
        if missing:
            is_marked |= np.array([text.casefold() in missing for text in texts], bool)
        for code in np.flatnonzero(is_marked & (self._sizes > 0)).tolist():
            self.marks[texts[code]] += int(self._sizes[code])
        usual = {""} if is_exact else numbers.MISSING
        is_gap = np.array([text.casefold() in usual and text != "NA" for text in texts], bool)
        is_gap |= is_marked | (self._sizes == 0)
        for code in np.flatnonzero(is_gap).tolist():
            texts[code] = ""
        self._readings[is_gap] = np.nan
        self.cells = Coded(texts, cells.codes)

    def sure_marks(self) -> set[str]:
        """The decimal marks that some numbers surely have."""
        is_nan = np.isnan(self._readings)
        return {mark for at, mark in enumerate(".,") if (is_nan[:, 1 - at] & ~is_nan[:, at]).any()}

    def numbers(self) -> np.ndarray:
        """The number in each row, or NaN."""
        return self._values[self.cells.codes] if isinstance(self.cells, Coded) else self.cells

    def summary(self, decimal: str, separator: str) -> Summary:
        """Read the numbers. decimal: the mark of the file, for cells that show none; or ''."""
        if not isinstance(self.cells, Coded):
            return _of_numbers(self.cells)
        texts = self.cells.texts
        self._read_numbers(texts, decimal, separator)
        is_text = np.isnan(self._values)
        known = np.flatnonzero(~is_text).tolist()
        others = [
            code for code in np.flatnonzero(is_text).tolist() if texts[code] not in ("", "NA")
        ]
        slips = [code for code in others if texts[code].casefold() not in numbers.NO_NUMBER]
        self.slips = np.array(slips, int)
        of_numbers = _of_numbers(self.numbers())
        count = int(self._sizes[others].sum())
        different_texts = len({texts[code] for code in others})
        different = len({texts[code] for code in known}) + different_texts
        tried = [texts[code] for code in slips[:_TRIED]]

        def cells_if(test: Callable[[str], object], share: float = 0.5) -> int:
            passed = sum(bool(test(text)) for text in tried)
            return count if passed > share * len(tried) else 0

        return of_numbers._replace(
            filled=of_numbers.filled + count,
            texts=count,
            words=int(self._sizes[slips].sum()),
            truths=sum(texts[code].casefold() in numbers.TRUTHS for code in known),
            dates=cells_if(dates.is_date, 0.8),
            sentences=cells_if(_is_sentence),
            measured=cells_if(_MEASURED.fullmatch),
            parts=cells_if(part_in, 1 - 1 / _TRIED),
            doubtful=bool(self.doubt),
            different=different,
            different_texts=different_texts,
            most_different=different,
            units=tuple(sorted({self._units[code] for code in known})),
        )

    def _read_numbers(self, texts: Sequence[str], decimal: str, separator: str) -> None:
        own = self.sure_marks()
        decimal = own.pop() if len(own) == 1 else decimal
        with_point, with_comma = self._readings.T
        usual, other = (with_comma, with_point) if decimal == "," else (with_point, with_comma)
        values = np.where(np.isnan(usual), other, usual)
        self._values = np.where(np.abs(values) <= LARGEST, values, np.nan)
        if not decimal:
            doubtful = np.flatnonzero((with_point < with_comma) | (with_point > with_comma))
            self.doubt = numbers.two_meanings(
                (texts[code] for code in doubtful.tolist()), separator
            )


def number_text(number: float) -> str:
    """A number as a text, a whole one without a decimal point; '' for NaN."""
    return "" if number != number else repr(float(number)).removesuffix(".0")


def coded(cells: Cells) -> Coded:
    """Any cells as texts."""
    if isinstance(cells, Coded):
        return cells
    values, codes = np.unique(cells, return_inverse=True)
    return Coded([*map(number_text, values.tolist())], codes)


def part_in(text: str) -> str:
    """'train', 'test' or 'val' for a cell that names a part; else ''."""
    return part_of(re.sub(r"[\W\d_]", "", text[:20]))


def without_marks(values: np.ndarray, missing: Collection[str], counts: Counter[str]) -> np.ndarray:
    """Numbers with NaN for those among the marks, which are added to `counts`."""
    for mark in missing:
        number = float(np.fmin(*numbers.readings(mark)[:2]))
        if abs(number) <= LARGEST and mark not in numbers.TRUTHS:
            # A column that was stored as float32 has the mark rounded.
            is_marked = (values == number) | (values == float(np.float32(number)))
            if is_marked.any():
                counts[number_text(number)] += int(is_marked.sum())
                values = np.where(is_marked, np.nan, values)
    return values


def _of_numbers(column: np.ndarray) -> Summary:
    is_gap = np.isnan(column)
    values = column[~is_gap] if is_gap.any() else column
    count = len(values)
    if not count:
        return Summary()
    first, last = dates.SERIALS
    are_serials = first <= values[0] < last and first <= values.min() and values.max() < last
    summary = Summary(count, serials=count if are_serials else 0, units=("",))
    if (values[:_TRIED] % 1).any() or (values != np.floor(values)).any():
        is_even = count >= FEW and _is_even(np.diff(values[:_TRIED])) and _is_even(np.diff(values))
        summary = summary._replace(fractions=count, counted=count if is_even else 0)
        return summary._replace(different=count, most_different=count)
    distinct = np.unique(values)
    summary = summary._replace(different=len(distinct), most_different=len(distinct))
    if count < FEW or len(distinct) < MOSTLY * count:
        return summary
    steps = np.diff(values)
    is_ordered = max((steps > 0).mean(), (steps < 0).mean()) >= MOSTLY
    # Rows may have been shuffled or filtered. Few of them can look so by chance.
    _, repeats = np.unique(np.diff(distinct), return_counts=True)
    is_enough = count >= (2 * FEW if len(distinct) == count else 5 * FEW)
    is_counter = (is_ordered or is_enough) and 2 * repeats.max() >= len(distinct)
    return summary._replace(counted=count if is_counter else 0, ordered=count if is_ordered else 0)


def _is_even(steps: np.ndarray) -> bool:
    usual = np.sort(steps)[len(steps) // 2]
    alike = np.count_nonzero(np.abs(steps - usual) <= 1e-3 * abs(usual))
    return bool(usual and alike >= MOSTLY * len(steps))


def _is_sentence(text: str) -> bool:
    """Whether a text begins with three words, and has more words than numbers."""
    pieces = [piece for piece in WORD.findall(text[:200]) if piece.isalnum()]
    words = sum(map(str.isalpha, pieces))
    return words >= 3 and 2 * words > len(pieces)
