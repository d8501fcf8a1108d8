"""Decides from the first lines whether a column has numbers, numbers with a unit, or texts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.files.text_tables import dialect
from healmpi.state import record

FEW_TEXTS = 10

_MEASURED = re.compile(r"[^\w]?\s*[+-]?\d")  # starts like 5 kg, 5 %, $5, 5.1.2024

_BOUNDS = frozenset("<>≤≥")

_MOST_SLIPS = 10
"""A column with units counts as numeric if at most one in this many cells is a text."""

_END = r"[$€£]?\s*-?(?:\d[\d.,]*|inf)\s*[kKM%]?"
_RANGE = re.compile(
    rf"['\"]*(?:[\[(]?{_END}\s*(?:-|–|—|to|bis|\.\.)\s*{_END}[\])]?|[\[(]{_END}[,;]\s*{_END}[\])])"
    r"['\"]*\s*[^\W\d]*"
)
"""Such as 20-24, 20 to 24 years, [20-30) and (20.0, 30.0]."""


@record
class Kind(NamedTuple):
    """How a column is read.

    - unit: the unit that all its numbers have
    - doubt: why its texts may not be categories, to follow the column's name; '' if they are
    """

    is_text: bool
    unit: str = ""
    doubt: str = ""


def kind_of(cells: Sequence[str], decimal: str, is_kept: bool) -> Kind:
    """The kind of a column.

    - cells: its first cells that are no gaps
    - is_kept: whether the user accepts any texts as categories
    """
    if with_units := _with_units(cells, decimal, is_kept):
        return with_units
    counts = Counter(cells)
    others = [cell for cell in counts if not dialect.is_number(cell, decimal)]
    texts = sum(counts[cell] for cell in others)
    # A text among numbers is a mistake, unless there are few different ones that occur repeatedly.
    are_like_categories = len(counts) <= FEW_TEXTS and all(counts[cell] > 1 for cell in others)
    if not others or (2 * texts <= len(cells) and not are_like_categories):
        return Kind(False)
    if is_kept:
        return Kind(True)
    has_numbers = len(others) < len(counts)
    if decimal and has_numbers and any(has_other_mark(cell, decimal) for cell in others):
        return Kind(False)  # a mistake, which is reported with its line
    measured = [*filter(_MEASURED.match, others)]
    if len(others) <= FEW_TEXTS or 2 * len(measured) <= len(others):
        return Kind(True)
    return Kind(True, doubt=f"has numbers with units, signs or dates, such as {measured[0]!r}")


def _with_units(cells: Sequence[str], decimal: str, is_kept: bool) -> Kind | None:
    """The kind of a column whose numbers have one unit, or several. None for other columns."""
    by_unit: dict[str, list[str]] = {}
    for cell in cells:
        bare, unit = dialect.quantity(cell)
        unit = unit if unit == "/" or dialect.is_number(bare, decimal) else "text"
        by_unit.setdefault(unit, []).append(cell)
    first = {unit: group[0] for unit, group in by_unit.items()}
    others = by_unit.pop("text", [])
    texts = len(others)
    counts = {unit: len(group) for unit, group in by_unit.items()}
    has_few_texts = 0 < _MOST_SLIPS * texts <= len(cells)
    if has_few_texts and all(cell.casefold() in dialect.NO_NUMBER for cell in others):
        texts = 0
        del first["text"]
    if (
        not any(counts)
        or _MOST_SLIPS * texts > len(cells)
        or all(unit and unit[0] in _BOUNDS for unit in counts)
    ):
        return None  # a column of only bounds, such as <5 and >=5, contains categories
    usual = max(counts, key=lambda unit: counts[unit])
    if len(first) == 1 and usual != "/":
        return Kind(False, usual)
    if is_kept or (not usual and (len({*cells}) > FEW_TEXTS or texts)):
        return None  # a mistake is reported with its line
    if "/" in first:
        why = f"{first['/']!r} can be a fraction, a date or two numbers"
    else:
        why = f"it contains both {first.pop(usual)!r} and {next(iter(first.values()))!r}"
    return Kind(True, doubt=f"has numbers in several units: {why}")


def are_ranges(texts: Sequence[str]) -> bool:
    """Whether most texts are ranges such as 20-24. The others may be open ones, such as 65+."""
    return 2 * sum(bool(_RANGE.fullmatch(text)) for text in texts) > len(texts)


def has_other_mark(text: str, decimal: str) -> bool:
    """Whether a text is a number with the decimal mark that the table does not use."""
    other = "," if decimal != "," else "."
    return text.count(other) == 1 and dialect.is_number(text, other)
