"""Keeps a rank from holding more samples than those of its nodes. Uses only numpy.

All samples keep their indices, so shards, owners and classes stay as they are.
"""

from dataclasses import replace
from typing import Any

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import FixedRows, extremes, unread


def left_on_disk(data: Dataset) -> Dataset:
    """The data with lazy rows for large memory maps, so that learners do not copy them."""
    names = ("train_x", "test_x", *(("train_y", "test_y") if data.has_position_targets else ()))
    found = {name: unread(getattr(data, name)) for name in names}
    if all(one is getattr(data, name) for name, one in found.items()):
        return data
    return replace(data, **found)


def with_only(data: Dataset, rows: np.ndarray) -> Dataset:
    """A copy that holds only these training samples. Reading another one raises KeyError.

    - rows: int64, ascending and distinct
    """
    y = _only(data.train_y, rows) if data.has_position_targets else data.train_y
    extras = {name: _only(one, rows) for name, one in data.train_extras.items()}
    # A part can be a view of an array that has the other one, too.
    test: dict[str, Any] = {
        name: one.copy()
        for name in ("test_x", "test_y")
        if isinstance(one := getattr(data, name), np.ndarray) and one.base is not None
    }
    return replace(data, train_x=_only(data.train_x, rows), train_y=y, train_extras=extras, **test)


def _only(x: Any, rows: np.ndarray) -> Any:
    if not isinstance(x, np.ndarray):
        return x
    own = x[rows]

    def source(indices: np.ndarray) -> np.ndarray:
        places = np.minimum(np.searchsorted(rows, indices), len(rows) - 1)
        if (rows[places] != indices).any():
            raise KeyError("these training samples belong to the nodes of another rank")
        return own[places]

    # A backdoor's trigger depends on the largest values of all samples.
    return FixedRows(source, range(len(x)), x.shape[1:], x.dtype, extremes(x))
