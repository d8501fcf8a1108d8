"""The moments that scale samples, and the offsets that keep them precise in float32."""

import math
from collections.abc import Callable, Iterator

import numpy as np

from healmpi.datasets import census, lazy_rows
from healmpi.datasets.lazy_rows import Samples, blocks, may_vary, selected
from healmpi.datasets.ranks import ALONE, Peers

_FLOAT32_ROOM = 2.0**12
"""Ratio of a feature's magnitude to its range above which `origins` returns an offset.

At this ratio, half of float32's 24 bits of precision remain for the differences between values.
"""

_ROUNDED_SHARE = 0.01
"""Largest rounding error of a target, relative to the standard deviation of the targets."""

_ROWS_AT_ONCE = 4096  # rows that `moments` converts to float64 at a time
_IMAGES_AT_ONCE = 256  # the same for images of bytes


def moments(x: Samples, per_feature: bool) -> tuple[np.ndarray, np.ndarray]:
    """Mean and standard deviation, float32: [features], or scalars if `per_feature` is false.

    They are computed in float64, a block of rows at a time, since the data set can be large.
    """
    if x.dtype == np.uint8 and not per_feature:
        # These sums are exact, so one pass over all bytes suffices.
        total = squares = 0
        for rows in blocks(x, _IMAGES_AT_ONCE):
            block = rows.ravel().astype(np.float64)
            total += int(block.sum())
            squares += int(block @ block)
        mean = np.asarray(total / x.size)
        std = np.asarray(math.sqrt(x.size * squares - total**2) / x.size)
    else:
        mean = _row_mean(x, lambda block: block, per_feature)
        std = np.sqrt(_row_mean(x, lambda block: (block - mean) ** 2, per_feature))
    return for_scaling(mean, std)


def for_scaling(mean: np.ndarray, std: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Mean and standard deviation as float32, and so that one can divide by the latter."""
    # A constant feature carries no information. Dividing by 1 makes it 0 instead of NaN.
    std = np.where(std.astype(np.float32) > 0, std, 1.0)
    return mean.astype(np.float32), std.astype(np.float32)


def _row_mean(
    x: Samples, term: Callable[[np.ndarray], np.ndarray], per_feature: bool
) -> np.ndarray:
    total = np.zeros(math.prod(x.shape[1:]))
    step = max(1, lazy_rows.BLOCK_VALUES // len(total))
    for group in _groups(x):
        part = np.zeros(len(total))
        for rows in blocks(group, step):
            terms = term(rows.reshape(len(rows), -1).astype(np.float64))
            # numpy adds row after row, so the blocks of a group do not change the bits of its sum.
            terms[0] += part
            part = terms.sum(axis=0)
        total += part
    total /= len(x)
    return total if per_feature else np.asarray(total.mean())


def _groups(x: Samples) -> Iterator[Samples]:
    """The samples in groups that are summed one by one. Fixed lazy ones are not read yet."""
    if may_vary(x):
        return blocks(x, _ROWS_AT_ONCE)
    starts = range(0, len(x), _ROWS_AT_ONCE)
    return (selected(x, slice(start, start + _ROWS_AT_ONCE)) for start in starts)


# Checks for files from users.


def origins(x: np.ndarray, peers: Peers = ALONE) -> np.ndarray:
    """Offsets to subtract from features in float64 before they become float32.

    - x: float64 [samples, features], finite or NaN

    Returns float64 [features], with 0 where float32 is precise enough. A typical case is a time in
    seconds since 1970: float32 would round it to two minutes.
    """
    low = np.fmin.reduce(x, initial=np.inf)
    high = np.fmax.reduce(x, initial=-np.inf)
    # If all values are crowded, so are those of each rank. Only then are extremes revealed.
    is_wide = np.maximum(np.abs(low), np.abs(high)) <= (_FLOAT32_ROOM - 1) * (high - low)
    is_rounded = ~peers.any("checks", is_wide)
    for feature in np.flatnonzero(is_rounded):
        is_rounded[feature] = (np.abs(x[:, feature].astype(np.float32) - x[:, feature]) > 0).any()
    is_rounded = peers.any("checks", is_rounded)
    if not is_rounded.any():
        return np.zeros(x.shape[1])
    own_extremes = np.where(is_rounded, [low, high], 0.0)
    lows, highs = zip(*peers.gather("extremes", own_extremes), strict=True)
    low = np.min(lows, axis=0)
    high = np.max(highs, axis=0)
    magnitude = np.maximum(np.abs(low), np.abs(high))
    is_crowded = (high > low) & (magnitude > _FLOAT32_ROOM * (high - low))
    return np.where(is_crowded, low, 0.0)


def imprecision(y: np.ndarray, peers: Peers = ALONE, files: np.ndarray | None = None) -> str:
    """An error message if float32 cannot distinguish the targets `y`, [samples, ...]; else ''.

    - files: with `data.local`, a number for the file of each sample
    """
    rows = y.reshape(len(y), math.prod(y.shape[1:])).astype(np.float64)
    files = np.zeros(len(y), np.int64) if files is None else files
    for column in rows.T[origins(rows, peers) != 0]:
        _, variance = census.moments(peers, "sums of targets", column, files)
        error = np.abs(column.astype(np.float32) - column)
        if peers.any("checks", (error > _ROUNDED_SHARE * np.sqrt(variance)).any()):
            return "the numbers to predict are too close for float32; subtract the least from all"
    return ""
