"""The samples on which networks and tasks are tried before a run. They are the same on every rank.

With `data.local` no sample is on every rank, so random ones stand in for them.
"""

import numpy as np

from healmpi import streams
from healmpi.datasets.data import Dataset


def trial_samples(data: Dataset, count: int) -> tuple[np.ndarray, np.ndarray]:
    """At most `count` training samples in their stored form, and their targets, as new arrays."""
    if data.census is None:
        return data.train_x[:count].copy(), data.train_y[:count].copy()
    return _made_up(data, min(count, data.sizes[0]))


def trial_test_samples(data: Dataset, count: int) -> np.ndarray:
    """Like `trial_samples`, for test samples without their targets."""
    return data.test_x[:count] if data.census is None else _made_up(data, count)[0]


def _made_up(data: Dataset, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Random samples and targets with the shapes, types and scale of those of the data set."""
    rng = streams.generator(0, "trial samples")
    x, y = ((count, *one.shape[1:]) for one in (data.train_x, data.train_y))
    if data.train_x.dtype == np.float32:
        samples = data.mean + data.std * rng.standard_normal(x, np.float32)
    else:
        samples = rng.integers(256 if data.train_x.dtype == np.uint8 else 2, size=x)
    targets = rng.integers(data.classes or 2, size=y)
    return samples.astype(data.train_x.dtype), targets.astype(data.train_y.dtype)
