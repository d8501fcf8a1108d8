"""Keeps copies of a sample on one side of a split. Uses only numpy.

Equal samples are copies, as after oversampling, unless chance explains them: with three features
of yes and no, every sample has many equals, and a model should be tested on all of them.
"""

import math

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.census import rows_by_owner
from healmpi.datasets.lazy_rows import LazyRows, Samples, gathered, selected
from healmpi.datasets.splits.overlap import are_among

SAME_PARTS = "the test samples are the training samples; give others, or none"

FEWEST_DIFFERENT = 20
"""With fewer different samples, all repeats count as chance."""

_EXPECTED_EQUALS = 0.1
"""Repeats are copies if independent features would give a sample fewer equals than this."""

_FEW_VALUES = 10
_WIDEST_ANSWERS = 256
"""`_are_crowded` looks at features with so few values, in samples with at most so many features."""

_COUNTED_VALUES = 2**21
_FEWEST_COUNTED = 100
"""So many values, of at least so many samples, show how frequent each is."""


def keys_of(x: Samples, y: Samples) -> np.ndarray:
    """A hash of each sample with its target: uint64 [samples]."""
    if not len(y):
        return np.zeros(0, np.uint64)
    if isinstance(x, LazyRows) and x.hashes is not None:
        x = x.hashes(x.in_source(slice(None)))
    width = math.prod(x.shape[1:]) + math.prod(y.shape[1:])
    factors = _factors(width)

    def of_block(samples: np.ndarray, targets: np.ndarray) -> np.ndarray:
        rows = np.ascontiguousarray(samples).reshape(len(samples), -1)
        if rows.dtype == np.uint8 and rows.shape[1] % 4 == 0:
            rows = rows.view(np.uint32)  # four pixels in one step
        words = np.hstack([_bits(rows), _bits(targets)], dtype=np.uint64)
        return words @ factors[: words.shape[1]]

    return gathered(of_block, x, y)


def first_copies(x: Samples | None, keys: np.ndarray) -> np.ndarray:
    """For each sample, the index of its first copy: its own unless it is one of an earlier one.

    - x: the samples; None if their values do not show how likely they are, as for texts
    """
    _, firsts, groups, sizes = np.unique(
        keys, return_index=True, return_inverse=True, return_counts=True
    )
    is_copied = (sizes > 1) & (len(firsts) >= FEWEST_DIFFERENT)
    if x is not None and is_copied.any() and _are_crowded(x, firsts):
        is_copied[:] = False
    if x is not None and is_copied.any():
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

    - x, keys: as for `first_copies`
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
        leaders = _leaders(x, keys, rows)
        if np.array_equal(leaders < count, is_test[places]):
            continue
        corrections.record(corrections.COPIES)
        order = np.argsort(leaders, kind="stable")
        borders = np.flatnonzero(np.diff(leaders[order])) + 1
        drawn[places] = rows[order]
        is_test[places] = np.arange(len(rows)) < borders[np.abs(borders - count).argmin()]
    return drawn[~is_test], drawn[is_test]


def _leaders(x: Samples | None, keys: np.ndarray, rows: np.ndarray) -> np.ndarray:
    """For each of the drawn rows, the place among them of its copy with the lowest index.

    Not the copy that was drawn first: a class with ten copies of each sample would then be ten
    times as likely to be tested.
    """
    by_index = np.argsort(rows)
    ascending = rows[by_index]
    firsts = first_copies(None if x is None else selected(x, ascending), keys[ascending])
    leaders = np.empty_like(by_index)
    leaders[by_index] = by_index[firsts]
    return leaders


def _are_crowded(x: Samples, rows: np.ndarray) -> bool:
    """Whether most of these samples are equal to another one in all but one answer, such as a vote.

    Samples that come so close to each other also meet by chance. `_chances` does not see that if
    the features depend on each other.
    """
    width = math.prod(x.shape[1:])
    if width > _WIDEST_ANSWERS:
        return False
    values = _bits(x[np.sort(rows)[: _COUNTED_VALUES // width]])
    factors = _factors(width)
    keys, different = np.unique(values @ factors, return_index=True)
    has_neighbour = np.zeros(len(keys), bool)
    for column, factor in zip(values[different].T, factors, strict=True):
        if len(np.unique(column)) <= _FEW_VALUES:
            of_others = keys - column * factor
            _, groups, sizes = np.unique(of_others, return_inverse=True, return_counts=True)
            has_neighbour |= sizes[groups] > 1
    return bool(has_neighbour.mean() > 0.5)


def _factors(width: int) -> np.ndarray:
    """Odd numbers, uint64 [width]. The hash of a row is its product with them."""
    return np.random.default_rng(0).integers(2**63, size=width, dtype=np.uint64) * 2 + 1


def _chances(x: Samples, rows: np.ndarray) -> np.ndarray:
    """How likely some of the samples are, if all features are independent."""
    width = math.prod(x.shape[1:])
    count = min(len(x), max(_FEWEST_COUNTED, _COUNTED_VALUES // width))
    counted = np.arange(count) * len(x) // count
    features = np.arange(width, dtype=np.uint64) << np.uint64(32)
    values, counts = np.unique(_bits(x[counted]) + features, return_counts=True)

    def of_block(block: np.ndarray) -> np.ndarray:
        sought = _bits(block) + features
        places = np.searchsorted(values[:-1], sought)
        frequencies = np.where(values[places] == sought, counts[places], 1)
        return (frequencies / count).prod(axis=1)

    return gathered(of_block, selected(x, rows))


def _bits(block: np.ndarray) -> np.ndarray:
    """The values of samples as uint32 [samples, values]."""
    rows = block.reshape(len(block), -1)
    return rows.view(np.uint32) if rows.dtype == np.float32 else rows.astype(np.uint32)
