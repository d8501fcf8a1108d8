"""Asks what to do with cells that are no numbers, in a column of numbers."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from healmpi.datasets.tables import dates, kinds
from healmpi.datasets.tables.columns import Columns, CsvSettings
from healmpi.datasets.tables.decisions import Question
from healmpi.text_tables import dialect

MOST_MARKS = 5
"""Largest number of different texts in a column that may all be marks for gaps."""

_FEW = 10
"""A text among so few whole numbers is rather a category than a gap, as in 2, 3, 4, more."""

_REPEATED = 3
"""Whole numbers may be codes if they occur this many times on average."""


def question(
    settings: CsvSettings,
    columns: Columns,
    place: int,
    slips: Mapping[str, int | str],
    numbers: np.ndarray,
    decimal: str,
    unit: str,
) -> Question:
    """The question about a column.

    - slips: its first different texts that are no numbers, with their lines
    - numbers: its other cells
    - decimal, unit: how these were read

    Raises UsageError if no option helps.
    """
    text, line = next(iter(slips.items()))
    where = f"line {line}, {columns.title(place)}"
    what = f"a number in {unit} like the others" if unit else "a number"
    if not unit and dialect.is_number(text, decimal):
        what = "finite in float32"
    way = f"set {settings.extended('drop', [place])} to leave out the column"
    way = "set data.label to another column" if place in columns.labels else way
    problem, ways = (
        f"{where}: {text!r} is not {what}",
        f"{way}, or empty the cell to leave out the sample",
    )
    if not unit and kinds.has_other_mark(text, decimal):
        other, this, usual = (",", "comma", "point") if decimal != "," else (".", "point", "comma")
        problem = f"{where}: {text!r} has a decimal {this}"
        ways = f"set data.decimal = {other!r} to read decimal {this}s"
        if not decimal:
            return Question(problem, ways, {"decimal": other}, f"decimal {this}s")
        if not settings.decimal:
            ways = "write all numbers in the same way"
            problem = (
                f"{where}: decimal points and commas are mixed; {text!r} has a decimal {this}, "
                f"other numbers have a decimal {usual}"
            )
    named, there = (columns.named(place),), numbers[~np.isnan(numbers)]
    different = np.inf if unit or (there % 1).any() else len(np.unique(there))
    are_marks, is_label = len(slips) <= MOST_MARKS, place in columns.labels
    if not is_label and not len(there) and all(map(dates.is_date, slips)):
        return Question(problem, ways, {"dates": named}, "dates")  # its first lines are empty
    are_codes = _REPEATED * different <= len(there) and (different <= _FEW or not are_marks)
    if not is_label and are_codes:
        return Question(problem, ways, {"categories": named}, "categories")
    if are_marks:
        return as_gaps(problem, ways, columns, place, [*slips])
    if is_label:
        raise settings.unusable(f"{problem}; {ways}")
    return Question(problem, ways, {"drop": named}, "left out")


def as_gaps(problem: str, ways: str, columns: Columns, place: int, texts: list[str]) -> Question:
    """A question whose answer is that these texts of a column mark gaps."""
    marks = tuple(f"{columns.named(place)}={text}" for text in texts)
    effect = f"{', '.join(map(repr, texts))} as {'gaps' if texts[1:] else 'a gap'}"
    return Question(problem, ways, {"missing": marks}, effect)
