"""Limits the number of test samples that are scored."""

import numpy as np

from healmpi import streams
from healmpi.datasets.data import Dataset
from healmpi.settings import UsageError

_MANY_VALUES = 2**24
_MANY_TOKENS = 2**20
"""From these sizes of a test part on, a note says how to score less."""


def limited(data: Dataset, most: int, seed: int) -> Dataset:
    """The data with a random choice of at most so many test samples; 0: all. Raises UsageError."""
    count = len(data.test_y)
    if most and data.census is not None:
        raise UsageError("data.test_samples", most, "expected 0 with data.local")
    if 0 < most < count:
        rows = np.sort(streams.generator(seed, "scored").choice(count, most, replace=False))
        note = f"{most} of the {count} test samples are scored; data.test_samples sets their number"
        return data.tested_on(rows).noting(note)
    many = _MANY_TOKENS if data.has_tokens else _MANY_VALUES
    if not most and data.is_lazy and not data.may_vary and data.test_x.size > many:
        return data.noting(
            f"each evaluation scores {count} test samples, which can take long; "
            "data.test_samples = 1000 scores a random choice of them"
        )
    return data
