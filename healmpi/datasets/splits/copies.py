"""Keeps copies of a sample on one side of a split. Uses only numpy.

Equal samples are copies, as after oversampling, unless chance explains them: with three features
of yes and no, every sample has many equals, and a model should be tested on all of them.
"""

import math

import numpy as np

from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.lazy_rows import Samples, gathered, selected
from healmpi.datasets.splits.overlap import are_among

FEWEST_DIFFERENT = 20
"""With fewer different samples, all repeats count as chance."""

_EXPECTED_EQUALS = 0.1
"""Repeats are copies if independent features would give a sample fewer equals than this."""

_COUNTED_VALUES = 2**21
"""So many values show how frequent each is."""


def keys_of(x: Samples, y: Samples) -> np.ndarray:
    """A hash of each sample with its target: uint64 [samples]."""
    width = math.prod(x.shape[1:]) + math.prod(y.shape[1:])
    factors = np.random.default_rng(0).integers(2**63, size=width, dtype=np.uint64) * 2 + 1

    def of_block(*arrays: np.ndarray) -> np.ndarray:
        return np.hstack([*map(_bits, arrays)], dtype=np.uint64) @ factors

    return gathered(of_block, x, y) if len(y) else np.zeros(0, np.uint64)


def without_chance(x: Samples, keys: np.ndarray) -> np.ndarray:
    """For each sample, the index of its first copy: its own unless it is one of an earlier one."""
    _, firsts, groups, sizes = np.unique(
        keys, return_index=True, return_inverse=True, return_counts=True
    )
    is_copied = (sizes > 1) & (len(firsts) >= FEWEST_DIFFERENT)
    if is_copied.any():
        chances = _chances(x, firsts[is_copied])
        is_copied[is_copied] = len(keys) * chances < _EXPECTED_EQUALS
    return np.where(is_copied[groups], firsts[groups], np.arange(len(keys)))


def regrouped(
    x: Samples | None,
    keys: np.ndarray,
    owners: np.ndarray | None,
    train: np.ndarray,
    test: np.ndarray,
) -> tuple[np.ndarray, np.ndarray]:
    """A drawn split, changed for each owner that has copies of a sample in both parts.

    - x: the samples; None if all equal keys are copies
    - train, test: indices, in the order in which they were drawn
    """
    drawn = np.concatenate([test, train])
    is_test = np.arange(len(drawn)) < len(test)
    of_drawn = np.zeros(len(drawn), np.int64) if owners is None else owners[drawn]
    for _, places in rows_by_owner(of_drawn):
        rows = drawn[places]
        count = is_test[places].sum()
        if not (count and are_among(keys[rows[count:]], keys[rows[:count]]).any()):
            continue
        if x is None:
            _, firsts, groups = np.unique(keys[rows], return_index=True, return_inverse=True)
            groups = firsts[groups]
        else:
            groups = without_chance(selected(x, rows), keys[rows])
        # Samples follow their first copy, and the test part ends with a whole group.
        order = np.argsort(groups, kind="stable")
        count = np.searchsorted(groups[order], min(groups[order[count - 1]] + 1, groups.max()))
        if count:
            drawn[places] = rows[order]
            is_test[places] = np.arange(len(rows)) < count
    return drawn[~is_test], drawn[is_test]


def _chances(x: Samples, rows: np.ndarray) -> np.ndarray:
    """How likely some of the samples are, if all features are independent."""
    width = math.prod(x.shape[1:])
    counted = np.unique(np.linspace(0, len(x) - 1, max(100, _COUNTED_VALUES // width)).astype(int))
    features = np.arange(width, dtype=np.uint64) << np.uint64(32)
    values, counts = np.unique(_bits(x[counted]) + features, return_counts=True)

    def of_block(block: np.ndarray) -> np.ndarray:
        sought = _bits(block) + features
        places = np.searchsorted(values[:-1], sought)
        return (np.where(values[places] == sought, counts[places], 1) / len(counted)).prod(axis=1)

    return gathered(of_block, selected(x, rows))


def _bits(block: np.ndarray) -> np.ndarray:
    """The values of samples as uint32 [samples, values]."""
    rows = block.reshape(len(block), -1)
    return rows.view(np.uint32) if rows.dtype == np.float32 else rows.astype(np.uint32)
