"""Asks what to do with cells that are no numbers, in a column of numbers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.tables import dates, kinds
from healmpi.datasets.tables.decisions import Question
from healmpi.datasets.tables.layout import Layout
from healmpi.files.text_tables import dialect

MOST_MARKS = 5
"""Largest number of different texts in a column that may all be marks for gaps."""

_FEW = 10
"""A text among so few whole numbers is rather a category than a gap, as in 2, 3, 4, more."""

_REPEATED = 3
"""Whole numbers may be codes if they occur this many times on average."""

_MARK_NAMES = {",": "comma", ".": "point"}


class Faulty(NamedTuple):
    """A column with slips.

    - slips: its first different texts that are no numbers, with their lines
    - numbers: its other cells
    - decimal, unit: how these were read
    """

    place: int
    slips: Mapping[str, str]
    numbers: np.ndarray
    decimal: str
    unit: str


def question(settings: CsvSettings, layout: Layout, column: Faulty) -> Question:
    """The question about a column. Raises UsageError if no option helps."""
    text, line = next(iter(column.slips.items()))
    where = f"{line}, {layout.title(column.place)}"
    if column.unit:
        expected = f"a number in {column.unit} like the others"
    else:
        expected = "finite in float32" if dialect.is_number(text, column.decimal) else "a number"
    problem = f"{where}: {text!r} is not {expected}"
    if column.place in layout.labels:
        ways = "set data.label to another column"
    else:
        ways = f"set {settings.extended('drop', [column.place])} to leave out the column"
    ways += ", or empty the cell to leave out the sample"

    if not column.unit and kinds.has_other_mark(text, column.decimal):
        mark = "." if column.decimal == "," else ","
        name = _MARK_NAMES[mark]
        problem = f"{where}: {text!r} has a decimal {name}"
        ways = f"set data.decimal = {mark!r} to read decimal {name}s"
        if not column.decimal:
            return Question(problem, ways, {"decimal": mark}, f"decimal {name}s")
        if not settings.decimal:
            ways = "write all numbers in the same way"
            problem = (
                f"{where}: decimal points and commas are mixed; {text!r} has a decimal {name}, "
                f"other numbers have a decimal {_MARK_NAMES[column.decimal]}"
            )
    if answered := _answered(problem, ways, layout, column):
        return answered
    raise settings.unusable(f"{problem}; {ways}")


def _answered(problem: str, ways: str, layout: Layout, column: Faulty) -> Question | None:
    """The question with its most likely answer; None if there is none."""
    named = (layout.named(column.place),)
    are_marks = len(column.slips) <= MOST_MARKS
    gaps = as_gaps(problem, ways, layout, column.place, list(column.slips)) if are_marks else None
    if column.place in layout.labels:
        return gaps
    numbers = column.numbers[~np.isnan(column.numbers)]
    if not len(numbers) and all(map(dates.is_date, column.slips)):
        return Question(problem, ways, {"dates": named}, "dates")  # its first lines are empty
    different = np.inf if column.unit or (numbers % 1).any() else len(np.unique(numbers))
    if _REPEATED * different <= len(numbers) and (different <= _FEW or not are_marks):
        return Question(problem, ways, {"categories": named}, "categories")
    return gaps or Question(problem, ways, {"drop": named}, "left out")


def as_gaps(problem: str, ways: str, layout: Layout, place: int, texts: list[str]) -> Question:
    """A question whose answer is that these texts of a column mark gaps."""
    marks = tuple(f"{layout.named(place)}={text}" for text in texts)
    effect = f"{', '.join(map(repr, texts))} as {'gaps' if len(texts) > 1 else 'a gap'}"
    return Question(problem, ways, {"missing": marks}, effect)
