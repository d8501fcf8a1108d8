"""Means, medians, their 95 % confidence intervals, and tests for differences.

    of_mean, of_median(values)     Bounds: a 95 % interval, or the range of too few values
    difference(values)             of paired samples: interval and p-value from one test
    between, ratio(ones, others)   of two samples that are not paired

The interval of a mean is Student's t. It is accurate for symmetric distributions, even with 2
values, and a little too narrow for skewed ones. With 3 to 10 values it covers the true mean in 92 %
of cases for lognormal ones (sigma 0.5), and in 89 to 91 % for exponential ones. The interval of a
median uses order statistics; it assumes no distribution but needs 6 values. Rates are averaged by
the harmonic mean, which is the total work divided by the total time for runs of equal work.

The distributions are those of scipy.special, which is imported when it is first used. The functions
of scipy.stats give the same numbers, but their import takes four times as long, and they cannot
test against a minimum difference.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import scipy

CONFIDENCE = 0.95

INTERVAL, RANGE = "interval", "range"

FEWEST_FOR_MEDIAN = 6
"""With five values, all lie on the same side of the median in 1 of 16 cases, too often for 95 %."""

FEWEST_SEEDS = 3
"""Number of seeds that a verdict needs."""

_ROUNDING = 1e-12
"""Values whose range is smaller than this, relative to their size, are equal except for
rounding."""


class Bounds(NamedTuple):
    """Bounds of a mean or median.

    kind: INTERVAL; RANGE, the smallest and largest value, if there is no valid interval; or empty,
    with nan bounds, for fewer than two values.
    """

    low: float
    high: float
    kind: str


class Difference(NamedTuple):
    """Mean of n differences, with its interval.

    - p: two-sided p-value
    - least_seen: the smallest mean that would be significant
    """

    n: int
    mean: float
    low: float
    high: float
    p: float
    least_seen: float

    @property
    def seen(self) -> bool:
        return self.p < 1 - CONFIDENCE


def finite(values: Sequence[float] | np.ndarray) -> np.ndarray:
    """Return the finite values as float64."""
    array = np.asarray(values, np.float64)
    return array[np.isfinite(array)]


def evenly(items: np.ndarray, most: int) -> np.ndarray:
    """Return at most `most` items, evenly spaced, including the first and the last."""
    if not len(items):
        return items
    return items[np.unique(np.linspace(0, len(items) - 1, min(len(items), most)).astype(int))]


def mean(values: Sequence[float] | np.ndarray) -> float:
    array = finite(values)
    return float(array.mean()) if array.size else np.nan


def spread(values: Sequence[float]) -> float:
    """Sample standard deviation (n - 1); nan for fewer than two values."""
    array = finite(values)
    return float(array.std(ddof=1)) if array.size > 1 else np.nan


def percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile (share: 0 to 100); nan for fewer than two values."""
    array = finite(values)
    return float(np.percentile(array, share)) if array.size > 1 else np.nan


def median(values: Sequence[float]) -> float:
    array = finite(values)
    return float(np.median(array)) if array.size else np.nan


def harmonic_mean(rates: Sequence[float]) -> float:
    """Harmonic mean of positive rates; nan if there is none, or if one is not positive."""
    array = finite(rates)
    return float(array.size / (1 / array).sum()) if array.size and (array > 0).all() else np.nan


# Confidence intervals.


def of_mean(values: Sequence[float], least: float = -math.inf, most: float = math.inf) -> Bounds:
    """Return Student's t interval of the mean, or the range if all values are equal.

    least, most: limits of possible values.
    """
    array = finite(values)
    if array.size < 2 or _all_equal(array):
        return _range(array)
    middle, reach = float(array.mean()), _reach(_error(array), array.size - 1)
    return Bounds(max(least, middle - reach), min(most, middle + reach), INTERVAL)


def of_median(values: Sequence[float]) -> Bounds:
    """Return the interval of the median by order statistics.

    The number of values below the median is binomial.
    """
    array = np.sort(finite(values))
    if array.size < FEWEST_FOR_MEDIAN or _all_equal(array):
        return _range(array)
    return _of_sorted(array)


def median_time(values: Sequence[float]) -> tuple[float, Bounds]:
    """Return the median time until a target, and its bounds. A miss is nan, and counts as infinite."""
    array = np.sort(np.where(np.isnan(values), np.inf, values))
    middle = float(np.median(array))
    if middle == math.inf:
        return middle, of_median([])
    if array[-1] < math.inf:
        return middle, of_median(values)
    return middle, _range(array) if array.size < FEWEST_FOR_MEDIAN else _of_sorted(array)


def _of_sorted(array: np.ndarray) -> Bounds:
    below = scipy.special.bdtr(np.arange(array.size), array.size, 0.5)
    outside = int(np.searchsorted(below, (1 - CONFIDENCE) / 2, side="right")) - 1
    return Bounds(float(array[outside]), float(array[-1 - outside]), INTERVAL)


def of_harmonic_mean(rates: Sequence[float]) -> Bounds:
    """Return the interval of the harmonic mean of positive rates.

    It is computed from the mean time, the inverse of the rate. Since times are positive, the error
    is applied as a factor.
    """
    array = finite(rates)
    if array.size < 2 or _all_equal(array) or not (array > 0).all():
        return _range(array)
    times = 1 / array
    middle = float(times.mean())
    factor = math.exp(_reach(_error(times) / middle, array.size - 1))
    return Bounds(1 / (middle * factor), factor / middle, INTERVAL)


def _range(array: np.ndarray) -> Bounds:
    if array.size < 2:
        return Bounds(math.nan, math.nan, "")
    return Bounds(float(array.min()), float(array.max()), RANGE)


def _all_equal(array: np.ndarray) -> bool:
    return float(np.ptp(array)) <= _ROUNDING * float(np.abs(array).max())


def _error(array: np.ndarray) -> float:
    """Standard error of the mean."""
    return float(array.std(ddof=1)) / math.sqrt(array.size)


def _reach(error: float, freedom: float) -> float:
    """Return half the width of the t interval for a standard error and degrees of freedom."""
    return error * float(scipy.special.stdtrit(freedom, (1 + CONFIDENCE) / 2))


# Tests for differences.


def difference(values: Sequence[float], nothing: float = 0.0) -> Difference:
    """Test whether the mean of paired differences is zero.

    - values: one difference per pair
    - nothing: largest difference that counts as zero, for example because it disappears when
      rounded

    The mean is significant if its whole interval lies above `nothing` or below `-nothing`, which is
    equivalent to p < 0.05.
    """
    array = finite(values)
    if array.size < 2:
        return Difference(array.size, float(array.sum()) if array.size else np.nan, *(np.nan,) * 4)
    middle, error = float(array.mean()), 0.0 if _all_equal(array) else _error(array)
    reach, beyond = _reach(error, array.size - 1), abs(middle) - nothing
    p = 1.0
    if beyond > 0:
        # If all differences are equal, only `nothing` decides.
        p = 2 * float(scipy.special.stdtr(array.size - 1, -beyond / error)) if error else 0.0
    return Difference(array.size, middle, middle - reach, middle + reach, p, nothing + reach)


def between(
    ones: Sequence[float] | np.ndarray, others: Sequence[float] | np.ndarray
) -> tuple[float, float]:
    """Return Welch's interval of mean(others) - mean(ones).

    nan if a sample has fewer than two values.
    """
    left, right = finite(ones), finite(others)
    if min(left.size, right.size) < 2:
        return np.nan, np.nan
    middle = float(right.mean() - left.mean())
    reach = _welch((_error(left), left.size), (_error(right), right.size))
    return middle - reach, middle + reach


def ratio(ones: Sequence[float], others: Sequence[float]) -> tuple[float, float]:
    """Return the interval of mean(others) / mean(ones) of positive values.

    Welch's method on relative errors.
    """
    left, right = finite(ones), finite(others)
    if min(left.size, right.size) < 2 or not ((left > 0).all() and (right > 0).all()):
        return np.nan, np.nan
    middle = float(right.mean() / left.mean())
    factor = math.exp(
        _welch(*((_error(one) / float(one.mean()), one.size) for one in (left, right)))
    )
    return middle / factor, middle * factor


def _welch(*sides: tuple[float, int]) -> float:
    """Return half the width of Welch's interval.

    sides: (standard error, number of values) of each sample.
    """
    whole = sum(error**2 for error, _ in sides)
    if whole == 0:
        return 0.0
    freedom = whole**2 / sum(error**4 / (size - 1) for error, size in sides)
    return _reach(math.sqrt(whole), freedom)
