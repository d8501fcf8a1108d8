"""The mean of several seeds with its 95 % interval for a final value, and with a band for a curve.

The report, `healmpi.plot` and `healmpi.intervals` all take their numbers from here.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.results.scores import StoredScore

FEWEST_FOR_INTERVAL = 6
"""With fewer seeds, a band is their range. The 95 % interval of three seeds is almost three times as
wide, and hides the lines; from six seeds on it is the narrower one."""


class Curve(NamedTuple):
    """The values y of one run at ascending places x, such as cycles or seconds: float [points]."""

    x: np.ndarray
    y: np.ndarray


class MeanCurve(NamedTuple):
    """The mean of curves, and the edges of its band: float [points]; nan: there is none."""

    x: np.ndarray
    mean: np.ndarray
    low: np.ndarray
    high: np.ndarray

    def where(self, is_kept: np.ndarray) -> MeanCurve:
        """Return some of the points. is_kept: bool [points]."""
        return MeanCurve(*(values[is_kept] for values in self))


def mean_and_bounds(
    values: Sequence[float], score: StoredScore | None
) -> tuple[float, statistics.Bounds]:
    """Return the mean of a value for each seed, and its interval within the possible values.

    If a value is infinite, as after a model has diverged, or unknown, so is the mean.

    score: what the values are; None for anything else, such as a loss or a number of hubs.
    """
    for value in values:
        if not np.isfinite(value):
            return float(value), statistics.Bounds(np.nan, np.nan, "")
    is_error_or_count = score is None or not score.higher_is_better
    is_accuracy = score is not None and score.is_accuracy
    cannot_be_negative = is_accuracy or (is_error_or_count and min(values, default=0) >= 0)
    least = 0.0 if cannot_be_negative else -np.inf
    most = 1.0 if is_accuracy else np.inf
    return statistics.mean(values), statistics.of_mean(values, least, most)


def mean_curve(curves: Sequence[Curve], score: StoredScore | None) -> MeanCurve:
    """Return the mean of a curve for each seed. score: as in `mean_and_bounds`."""
    curves = [curve for curve in curves if len(curve.x)]
    if not curves:
        return MeanCurve(*np.empty((4, 0)))
    x, values_by_seed = _aligned(curves)
    if len(curves) == 1:
        return MeanCurve(x, values_by_seed[0].astype(np.float64), *np.full((2, len(x)), np.nan))
    rows = []
    for values in values_by_seed.T.tolist():
        mean, bounds = mean_and_bounds(values, score)
        if len(values) < FEWEST_FOR_INTERVAL and np.isfinite(mean):
            rows.append((mean, min(values), max(values)))
        else:
            rows.append((mean, bounds.low, bounds.high))
    return MeanCurve(x, *np.reshape(rows, (-1, 3)).T)


def band_name(seeds: Collection[int]) -> str:
    """Say what the bands of a figure are; '' if it has none. seeds: the number for each line."""
    are_few = {count < FEWEST_FOR_INTERVAL for count in seeds if count > 1}
    if len(are_few) > 1:
        return f"95 % interval, or range if fewer than {FEWEST_FOR_INTERVAL} seeds"
    if not are_few:
        return ""
    return "range of seeds" if are_few.pop() else "95 % interval"


def _aligned(curves: Sequence[Curve]) -> tuple[np.ndarray, np.ndarray]:
    """Return common places, float [points], and the values there, float [curves, points].

    Seeds need not share a single evaluated cycle: each draws its own network, and with it the
    length of a cycle. If they were evaluated equally often, their n-th points belong together.
    Otherwise they are interpolated, in the range that all cover, since a mean over fewer seeds is
    not comparable.
    """
    if len({len(curve.x) for curve in curves}) == 1:
        places = np.array([curve.x for curve in curves], np.float64)
        # Unlike a plain mean, this keeps equal places exactly.
        x = places[0] + (places - places[0]).mean(axis=0)
        return x, np.array([curve.y for curve in curves])
    shortest = min(curves, key=lambda curve: curve.x[-1])
    latest_start = max(curve.x[0] for curve in curves)
    x = shortest.x[shortest.x >= latest_start]
    return x, np.array([np.interp(x, curve.x, curve.y) for curve in curves])
