"""A plan says how named columns become a data set: label, owner, split, types and gaps.

It has every decision and no sample. With `data.local` all ranks arrive at equal plans, and each
applies its plan to its own rows (assembly.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.columns import Columns, Key, X, Y

NONE = -1
"""The number of a cell that a Coding does not know."""

TRAIN, TEST = range(2)
"""The numbers of the parts."""

_ROWS_AT_ONCE = 2**15

EMPTY = "(empty)"
"""The category of the gaps in a column of texts."""


@dataclass(frozen=True, slots=True)
class Coding:
    """Gives the cells of a column numbers: those of their classes, owners or parts.

    - values: the cells that it knows, sorted
    - numbers: the number of each
    """

    column: Key
    values: tuple[Any, ...]
    numbers: tuple[int, ...]

    @classmethod
    def of(cls, column: Key, numbers: Mapping[Any, int]) -> Coding:
        """The coding with a number for each of these cells."""
        values = tuple(sorted(numbers))
        return cls(column, values, tuple(numbers[value] for value in values))

    @classmethod
    def counting(cls, column: Key, values: Iterable[Any]) -> Coding:
        """The coding that counts these cells from 0."""
        return cls.of(column, {value: number for number, value in enumerate(values)})

    def numbers_in(self, columns: Columns) -> np.ndarray:
        """The number of each row, or NONE: int64."""
        cells = columns[self.column]
        if not self.values:
            return np.full(len(cells), NONE)
        values = np.array(self.values)
        known = np.array(self.numbers, np.int64)
        numbers = np.empty(len(cells), np.int64)
        for first in range(0, len(cells), _ROWS_AT_ONCE):
            rows = slice(first, first + _ROWS_AT_ONCE)
            nearest = np.searchsorted(values[:-1], cells[rows])
            numbers[rows] = np.where(values[nearest] == cells[rows], known[nearest], NONE)
        return numbers


# Inputs.


@dataclass(frozen=True, slots=True)
class Number:
    """A column that is one feature. origin: what is subtracted first, see `Dataset.origin`."""

    column: int
    name: str
    origin: float = 0.0


@dataclass(frozen=True, slots=True)
class Category:
    """A column that becomes a feature of 0 or 1 for each text. codes: the cell for each text."""

    column: int
    name: str
    texts: tuple[str, ...]
    codes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Time:
    """A column of seconds that becomes the days since `origin`, and two features for each cycle."""

    column: int
    name: str
    cycles: tuple[str, ...]
    origin: float = 0.0


Feature = Number | Category | Time


@dataclass(frozen=True, slots=True)
class Features:
    """A sample is a row of a table. are_named: whether the table has a header."""

    columns: tuple[Feature, ...]
    are_named: bool


@dataclass(frozen=True, slots=True)
class Sentences:
    """A sample is the text in one column, or the pair in two. Cells are objects."""

    columns: tuple[Key, ...]


@dataclass(frozen=True, slots=True)
class WholeSamples:
    """A sample is one cell: an image, a row of tokens, or another array.

    - dtype: the type that it gets in the Dataset; None: it has that already
    - origin: what is subtracted from each feature first; empty: nothing
    - extras: the columns that come with tokens, among `data.EXTRAS`
    """

    column: Key = X
    dtype: type | None = None
    origin: tuple[float, ...] = ()
    extras: tuple[str, ...] = ()


Inputs = Features | Sentences | WholeSamples


# Targets. `names` becomes `Dataset.labels`.


@dataclass(frozen=True, slots=True)
class Classes:
    """A column has the class. A row with another cell is left out.

    - are_exact: see `Dataset.has_exact_labels`
    """

    coding: Coding
    count: int
    names: tuple[str, ...] = ()
    are_exact: bool = False


@dataclass(frozen=True, slots=True)
class OneHot:
    """Each class but the last has a column with 1 for its samples."""

    columns: tuple[int, ...]
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Numbers:
    """Columns with the numbers or flags to predict, or one column with arrays of them."""

    columns: tuple[Key, ...]
    names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ListedLabels:
    """A column lists the labels of each sample. lists: for each cell from 0, indices of `names`."""

    column: int
    lists: tuple[tuple[int, ...], ...]
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NextTokens:
    """A column has a token below `count` for each position.

    - may_be_ignored: whether to look for rows in which no position counts, and leave them out
    """

    count: int
    names: tuple[str, ...] = ()
    column: Key = Y
    may_be_ignored: bool = False


Targets = Classes | OneHot | Numbers | ListedLabels | NextTokens


@dataclass(frozen=True, slots=True)
class Owners:
    """Who owns each row. One without an owner is left out, unless it is public.

    - file_order: if each owner has files of its own, `Sites.order`; else None
    - own_tests: whether the Dataset says who owns each test sample
    """

    coding: Coding
    names: tuple[str, ...]
    file_order: tuple[int, ...] | None = None
    own_tests: bool = True


@dataclass(frozen=True, slots=True)
class Gaps:
    """What becomes of empty cells.

    - required: a row with a gap in one of these columns is left out
    - are_filled: whether other features have gaps, which get the mean of the training samples
    """

    required: tuple[Key, ...] = ()
    are_filled: bool = False


@dataclass(frozen=True, slots=True)
class Plan:
    """How columns become a data set.

    - targets: None if sentences are their own targets
    - split: the share of the rows that is drawn as the test part, or what makes each row TRAIN or
      TEST; None if the two parts come as columns of their own
    - description: the phrases of `Dataset.source`; empty ones are skipped
    - notes: as in Dataset
    """

    inputs: Inputs
    targets: Targets | None
    split: float | Coding | None
    owners: Owners | None = None
    gaps: Gaps = Gaps()
    description: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class Planned(NamedTuple):
    """A plan, and its columns: those of all rows, or of the training part and of the test part."""

    plan: Plan
    parts: Sequence[Columns]
