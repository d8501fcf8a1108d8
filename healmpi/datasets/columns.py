"""Named columns with a row for each sample: what a plan is applied to.

A cell is a number, a text, or a whole array such as an image. Choosing rows copies nothing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from healmpi.datasets.lazy_rows import selected

Key = int | str
"""The name of a column. Those of a table go by their places, since its names need not be unique."""

X = "x"
Y = "y"
OWNER = "owner"
PART = "part"
FILE = "file"
"""Usual names: of whole samples, their targets, owners and parts, and the index of their file."""

IS_PUBLIC = "is public"
"""A column that marks test samples which belong to all owners."""


@dataclass(frozen=True, eq=False)
class Columns:
    """Columns of one length.

    - arrays: the columns by name, at least one; they may be lazy
    - matrix: further columns side by side, which is faster if they are many: float64, NaN for a gap
    - in_matrix: the index in `matrix` of each of these
    - rows: the indices of the chosen rows; None: all
    """

    arrays: Mapping[Any, Any]
    matrix: np.ndarray = field(default_factory=lambda: np.empty((0, 0)))
    in_matrix: Mapping[Any, int] = field(default_factory=dict)
    rows: np.ndarray | None = None

    def __len__(self) -> int:
        return len(next(iter(self.arrays.values())) if self.rows is None else self.rows)

    def __contains__(self, name: Key) -> bool:
        return name in self.arrays or name in self.in_matrix

    def __getitem__(self, name: Key) -> Any:
        column = self.arrays[name] if name in self.arrays else self.matrix[:, self.in_matrix[name]]
        return column if self.rows is None else selected(column, self.rows)

    def adding(self, arrays: Mapping[Any, Any]) -> Columns:
        """With further or other columns. They have all rows, not only the chosen ones."""
        return replace(self, arrays={**self.arrays, **arrays})

    def only(self, is_chosen: np.ndarray) -> Columns:
        """Some of the rows. is_chosen: bool [rows]."""
        if is_chosen.all():
            return self
        rows = np.flatnonzero(is_chosen) if self.rows is None else self.rows[is_chosen]
        return replace(self, rows=rows)

    def block(self, rows: slice) -> np.ndarray:
        """Consecutive rows of `matrix`, among the chosen ones."""
        return self.matrix[rows if self.rows is None else self.rows[rows]]

    def gaps(self, names: Sequence[Key]) -> np.ndarray:
        """Which cells are NaN or blank, or are arrays with a NaN: bool [rows, names]."""
        # One pass over the matrix is faster than one for each of its columns, unless they are few.
        if len(names) > 1 and all(name in self.in_matrix for name in names):
            is_nan = np.isnan(self.matrix)
            if not is_nan.any():
                return np.zeros((len(self), len(names)), bool)
            gaps = is_nan.take([self.in_matrix[name] for name in names], axis=1)
            return gaps if self.rows is None else gaps[self.rows]
        gaps = np.empty((len(self), len(names)), bool)
        for index, name in enumerate(names):
            gaps[:, index] = _are_gaps(self[name])
        return gaps

    def are_filled(self, names: Sequence[Key]) -> np.ndarray:
        """Whether each row has no gap in these columns."""
        is_filled = np.ones(len(self), bool)
        is_filled[np.flatnonzero(self.gaps(names)) // len(names)] = False
        return is_filled

    def are_public(self) -> np.ndarray:
        """The column IS_PUBLIC, which is optional."""
        return self[IS_PUBLIC] if IS_PUBLIC in self else np.zeros(len(self), bool)


def _are_gaps(cells: np.ndarray) -> Any:
    if cells.dtype == object:
        return [not text.strip() for text in cells]
    return np.isnan(cells).any(axis=tuple(range(1, cells.ndim)))
