"""Fills gaps in features with the mean of the training samples. Uses only numpy.

Unlike the median, the mean follows from each owner's counts and sums.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from healmpi.datasets import census
from healmpi.datasets.census import Sites


def filled(
    train_x: Any, test_x: Any, sites: Sites | None, owners: np.ndarray | None
) -> dict[str, Any]:
    """The fields `train_x`, `test_x` and `train_gaps` of a Dataset whose gaps are filled.

    A feature that no training sample has becomes 0.

    - train_x, test_x: float32 [samples, features]; NaN: gap
    - sites, owners: as in Dataset
    """
    gaps = np.isnan(train_x)

    def sums(rows: Any) -> np.ndarray:
        known = ~gaps[rows]
        return np.stack([known.sum(axis=0), train_x[rows].sum(0, np.float64, where=known)])

    if sites is None or owners is None:
        counts, totals = sums(slice(None))
    else:
        own = {owner: sums(rows) for owner, rows in census.rows_by_owner(owners)}
        counts, totals = np.sum([*sites.peers.merged("sums of features", own).values()], axis=0)
    means = (totals / np.maximum(counts, 1)).astype(np.float32)
    train_x = np.where(gaps, means, train_x)
    test_x = np.where(np.isnan(test_x), means, test_x)
    return {"train_x": train_x, "test_x": test_x, "train_gaps": gaps}
