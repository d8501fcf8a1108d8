"""The performance profile of a contest (Dolan and Moré, 2002).

For each factor, it shows the share of its races in which an algorithm needs at most that multiple
of the fastest time. A race in which one of its seeds misses the target takes infinitely long.
"""

import math
from collections.abc import Collection

import numpy as np
from matplotlib.ticker import NullLocator, PercentFormatter

from healmpi_analysis.contest.results import Contest
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.style import looks_of, new_figure
from healmpi_analysis.formatting import plural

_MARGIN = 1.25
"""The axis goes on by this factor after the last step, so that the final heights can be read."""


def slowdowns(contest: Contest) -> dict[str, list[float]]:
    """Return the time of each algorithm in each of its races, divided by the fastest there."""
    factors: dict[str, list[float]] = {}
    for result in contest.judged:
        times = {entry.name: entry.mean_s for entry in result.entries if not entry.has_misses}
        for entry in result.entries:
            factor = math.inf if entry.has_misses else entry.mean_s / min(times.values())
            factors.setdefault(entry.name, []).append(factor)
    return factors


def profile_picture(contest: Contest, algorithms: Collection[str] = ()) -> Picture:
    """Draw a line for each algorithm. The legend begins with the best. algorithms: see `looks_of`."""
    factors = {name: np.sort(values) for name, values in slowdowns(contest).items()}
    end = _MARGIN * max(values[values < math.inf].max(initial=2) for values in factors.values())
    races = len(contest.judged)
    looks = looks_of([entry.group for entry in contest.entries], algorithms)
    figure = new_figure(max(3.6, 0.22 * len(factors)), width_in=8)
    axes = figure.subplots()

    for name in sorted(factors, key=lambda name: np.log(factors[name].clip(max=end)).mean()):
        values = factors[name]
        steps = np.unique([1, *values[values < math.inf], end])
        shares = np.searchsorted(values, steps, side="right") / len(values)
        label = name if len(values) == races else f"{name} (ran {len(values)} of {races})"
        (line,) = axes.step(steps, shares, where="post", label=label, **looks[name].line)
        line.set(marker=looks[name].marker, markevery=[0, -1], linewidth=2, clip_on=False)

    ticks = [1, 1.5, 2, 3, 5, 10, 20, 50] if end < 100 else 10 ** np.arange(math.log10(end))
    axes.set_xscale("log")
    axes.set_xticks(ticks, [f"{tick:g}×" for tick in ticks])
    axes.xaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_major_formatter(PercentFormatter(1))
    axes.set(xlim=(1, end), ylim=(-0.03, 1.03))
    axes.set_xlabel("time, as a multiple of the fastest in the race")
    axes.set_ylabel("races finished within that time")
    axes.set_title(f"How close to the fastest? {plural(races, 'race')}; higher is better")
    figure.legend(loc="outside right upper", handlelength=4)
    caption = (
        "If a curve has the value 80% at 2×, that algorithm needs at most twice the fastest time in "
        "80% of the races that it ran. Times are geometric means over the seeds, and infinite if a "
        "seed missed the target. The profile does not show uncertainty."
    )
    return Picture(figure, caption, "contest_profile", "Performance profile", wide=True)
