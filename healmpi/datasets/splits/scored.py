"""Limits the number of test samples that are scored."""

import numpy as np

from healmpi import streams
from healmpi.datasets.data import Dataset
from healmpi.settings import UsageError


def limited(data: Dataset, most: int, seed: int) -> Dataset:
    """The data with a random choice of at most so many test samples; 0: all. Raises UsageError."""
    count = len(data.test_y)
    if most and data.census is not None:
        raise UsageError("data.test_samples", most, "expected 0 with data.local")
    if 0 < most < count:
        rows = np.sort(streams.generator(seed, "scored").choice(count, most, replace=False))
        note = f"{most} of the {count} test samples are scored; data.test_samples sets their number"
        return data.tested_on(rows).noting(note)
    return data
