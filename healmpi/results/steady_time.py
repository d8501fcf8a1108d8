"""Estimates the usual time of a repeated step, once the times have become steady.

The warm-up is the beginning whose removal leaves the smallest standard error of the mean (MSER,
White 1997). The estimate is a trimmed mean, with the interval of Tukey and McLaughlin (1963).

A median would not do. HEAL's clients choose their hubs at random, so with few nodes there are two
or three kinds of cycles, and the median jumps between them.
"""

import math

import numpy as np

TRIMMED = 0.2
"""The share of the times that a trimmed mean leaves out at each end."""

LEAST = 20
"""The fewest times that have an interval."""

STUDENT = 2.2
"""Student's t for 95 %, with the 12 times that trimming leaves of LEAST. More need a little less."""

MOST_CORRELATION = 0.95


def warm_up(seconds: np.ndarray) -> int:
    """Return how many of these successive times precede the steady ones.

    That is at most half of them, and leaves enough for an interval.
    """
    if len(seconds) <= LEAST:
        return 0
    most = min(len(seconds) // 2, len(seconds) - LEAST)
    errors = [seconds[first:].var() / (len(seconds) - first) for first in range(most + 1)]
    return int(np.argmin(errors))


def trimmed_mean(seconds: np.ndarray) -> float:
    """Return the mean without the fastest and the slowest fifth."""
    cut = int(TRIMMED * len(seconds))
    return float(np.sort(seconds)[cut : len(seconds) - cut].mean())


def half_width(seconds: np.ndarray) -> float:
    """Return half the width of the trimmed mean's 95 % interval, as a share of that mean.

    seconds: in the order of measurement. With fewer than LEAST, the result is infinite.
    """
    count = len(seconds)
    if count < LEAST:
        return math.inf
    cut = int(TRIMMED * count)
    ordered = np.sort(seconds)
    clipped = np.clip(seconds, ordered[cut], ordered[-1 - cut])
    error = clipped.std(ddof=1) * math.sqrt(count) / (count - 2 * cut)
    return STUDENT * error * math.sqrt(variance_factor(clipped)) / trimmed_mean(seconds)


def variance_factor(values: np.ndarray) -> float:
    """Return by how much similar neighbours increase the variance of a mean; at least 1.

    The speed of a machine changes slowly. With a correlation r, the factor is (1 + r) / (1 - r).
    """
    centred = values - values.mean()
    squares = float(centred @ centred)
    if squares == 0:
        return 1.0
    correlation = min(MOST_CORRELATION, float(centred[1:] @ centred[:-1]) / squares)
    return max(1.0, (1 + correlation) / (1 - correlation))
