"""Medians with confidence intervals, and a test for differences. No distribution is assumed.

Neighbouring samples are correlated, since the speed of a machine changes slowly. The tests of scipy
do not correct for that, so healmpi does not use scipy, which would also add 140 MB to each
installation, and 0.2 s to the start of each rank.

The confidence interval contains the median in at least 96 % of cases if rounds are independent.
With a correlation of 0.6, that takes 25 rounds.
"""

import functools
import math
from collections.abc import Sequence
from statistics import NormalDist

import numpy as np

from healmpi.results.steady_time import variance_factor

CONFIDENCE = 0.95

LEAST = 6
"""Minimum number of values for an interval.

Five values are all on one side of the median in 1 of 16 cases.
"""

NO_INTERVAL = f"fewer than {LEAST} rounds, so the range of the samples replaces the interval"
"""The remark for a case whose median has no interval."""

MANY = 100
"""Above this number of values, the binomial distribution is approximated by a normal one.

That moves the limits of the interval by at most one position.
"""


@functools.lru_cache(maxsize=4096)
def _outer(count: int) -> int:
    """Return how many sorted values lie outside the median's interval on each side, or -1."""
    if count > MANY:
        return int((count - NormalDist().inv_cdf((1 + CONFIDENCE) / 2) * math.sqrt(count)) / 2) - 1
    below, outside = 1 / 2**count, -1
    while below <= (1 - CONFIDENCE) / 2:
        outside += 1
        below += math.comb(count, outside + 1) / 2**count
    return outside


def interval(values: Sequence[float] | np.ndarray) -> tuple[float, float]:
    """Return the confidence interval of the median by order statistics; nan with too few values.

    The number of values above the median is binomial. Neighbouring values are correlated, so each
    counts as less than one independent value. The interval is never wider than the range.

    values: the values in the order of measurement
    """
    if len(values) < LEAST:
        return math.nan, math.nan
    counted = int(len(values) / variance_factor(_ranks(np.asarray(values))))
    outside = max(0, _outer(counted)) * len(values) // max(1, counted)
    ordered = np.sort(values)
    return float(ordered[outside]), float(ordered[len(ordered) - 1 - outside])


def half_width(values: Sequence[float] | np.ndarray) -> float:
    """Return half the width of the interval relative to the median.

    Returns infinity if there are too few values.
    """
    low, high = interval(values)
    return math.inf if math.isnan(low) else (high - low) / 2 / float(np.median(values))


def p_greater(ones: np.ndarray, others: np.ndarray) -> float:
    """Return the p-value that `ones` are larger than `others`: the Mann-Whitney test.

    The arguments are float64 [n] and [m], in the order of measurement. The test is corrected for
    the correlation of neighbouring values.
    """
    n = len(ones)
    above = float(_ranks(np.concatenate([ones, others]))[:n].sum()) - n * (n + 1) / 2
    factor = max(variance_factor(_ranks(ones)), variance_factor(_ranks(others)))
    return _p(above, n, len(others), factor)


def least_p(n: int, m: int) -> float:
    """Return the smallest p-value that is possible with n and m values."""
    return _p(n * m, n, m, 1.0)


def _p(above: float, n: int, m: int, factor: float) -> float:
    """Return the one-sided p-value of the Mann-Whitney statistic, by the normal approximation.

    - above: number of the n * m pairs in which the first value is larger
    - factor: factor by which the variance is corrected
    """
    deviation = math.sqrt(factor * n * m * (n + m + 1) / 12)
    return 0.5 * math.erfc((above - n * m / 2 - 0.5) / deviation / math.sqrt(2))


def _ranks(values: np.ndarray) -> np.ndarray:
    """Return the ranks of the values, float64 [n], 1 for the smallest.

    Equal values share their mean rank.
    """
    _, where, counts = np.unique(values, return_inverse=True, return_counts=True)
    ends = np.cumsum(counts)
    return (ends - (counts - 1) / 2)[where]


def holm(probabilities: Sequence[float], level: float = 1 - CONFIDENCE) -> list[bool]:
    """Return which p-values are significant after Holm's correction (1979)."""
    found = [False] * len(probabilities)
    for done, place in enumerate(
        sorted(range(len(probabilities)), key=lambda one: probabilities[one])
    ):
        if probabilities[place] > level / (len(probabilities) - done):
            break
        found[place] = True
    return found
