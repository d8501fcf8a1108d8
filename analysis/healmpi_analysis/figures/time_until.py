"""Figures of the time to reach a goal of the score, and of the time to recover from a fault.

One panel shows cycles, the other seconds. Events that did not happen are in a separate column,
*never*.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from healmpi_analysis import metrics, statistics
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.figures.style import (
    COLOURS,
    MARKERS,
    chunks,
    name_rows,
    never_column,
    stacked,
)
from healmpi_analysis.formatting import bars, capitalized, file_name, near, to_goal
from healmpi_analysis.groups import Group, score_of
from healmpi_analysis.recovery import BEFORE, NEVER, Recovery, by_episode

MOST_ROWS = 10
MOST_GOALS = 6
"""The figure shows the most difficult goals, the table all of them."""


def _draw_median(
    axes: Axes, y: float, values: Sequence[float], marker: str, colour: str, *, hollow: bool
) -> None:
    """Draw the median of the finite values with its interval, if there are any."""
    if len(statistics.finite(values)):
        axes.plot(statistics.of_median(values)[:2], [y, y], color=colour, linewidth=1.4)
        _draw_mark(axes, statistics.median(values), y, marker, colour, hollow=hollow)


def _draw_mark(axes: Axes, x: float, y: float, marker: str, colour: str, *, hollow: bool) -> None:
    fill = "white" if hollow else colour
    look: dict[str, Any] = {"markerfacecolor": fill, "markersize": 5.5, "clip_on": False}
    axes.plot(x, y, marker, color=colour, zorder=3, **look)


def _legend(
    figure: Figure, axes: Axes, names: Sequence[str], looks: Iterable[tuple[str, str]], columns: int
) -> None:
    """Add a legend below the panels. looks: (marker, colour) of each name."""
    marks = [axes.plot([], [], marker, color=colour)[0] for marker, colour in looks]
    figure.legend(marks, names, loc="outside lower left", ncols=columns)


# Time to a goal.


def time_to_goals(timed: Sequence[Group]) -> Iterator[Picture]:
    """One row per group, one mark per goal."""
    groups = [group for group in timed if any(len(run.main) for run in group.runs)]
    score = score_of(groups)
    goals = metrics.goals_reached([run for group in groups for run in group.runs])
    goals = dict(list(goals.items())[-MOST_GOALS:])
    targets = list(goals.values())
    looks = list(zip(MARKERS, COLOURS, strict=False))[: len(targets)]

    def drawn(piece: Sequence[Group]) -> Picture:
        figure, panels = stacked(2, 0.75 + 0.34 * len(piece), share=False, legend_rows=1)
        for axes, measure, label in (
            (panels[0], metrics.cycles_to, "cycles"),
            (panels[1], metrics.seconds_to, _unit(piece)),
        ):
            rows = [
                [[measure(run, one) for run in group.runs] for one in targets] for group in piece
            ]
            for row, found in enumerate(rows):
                for place, (values, look) in enumerate(zip(found, looks, strict=True)):
                    y = row + 0.08 * (place - (len(targets) - 1) / 2)
                    _draw_arrival(axes, y, values, *look)
            never = never_column(axes, label == "cycles")
            step = 0.018 * axes.get_xlim()[1]
            for row, found in enumerate(rows):
                for place, values in enumerate(found):
                    if statistics.median_time(values)[0] == NEVER:
                        x = never + step * (place - (len(targets) - 1) / 2)
                        axes.plot(x, row, "x", color=COLOURS[place], markersize=5)
            name_rows(axes, [group.label for group in piece])
            axes.set_xlabel(f"{label} until the {score.name} is reached")
        held = metrics.of_held_models([run for group in piece for run in group.runs])
        names = [f"{score.name} {goal}{held}" for goal in goals]
        _legend(figure, panels[0], names, looks, 2 if held else 3)
        counts = [len(values) for found in rows for values in found]
        return Picture(
            figure,
            f"Medians over all runs; {bars(counts)}. A run that did not reach it counts as the "
            "slowest; the mark is then hollow, and its bar ends at the last arrival at the latest. "
            "Crosses: at most half of the runs reached it.",
        )

    pieces = chunks(groups, MOST_ROWS) if targets else []
    name, title = file_name("time_to_{}", score), f"Time {to_goal(score)}"
    return pictures(name, title, pieces, drawn)


def _draw_arrival(axes: Axes, y: float, values: Sequence[float], marker: str, colour: str) -> None:
    """Draw the median time with its bounds, if most runs arrive. A miss is nan."""
    middle, bounds = statistics.median_time(values)
    if middle < NEVER:
        ends = np.minimum([bounds.low, bounds.high], np.nanmax(values))
        axes.plot(ends, [y, y], color=colour, linewidth=1.4)
        _draw_mark(axes, middle, y, marker, colour, hollow=bool(np.isnan(values).any()))


def _unit(groups: Sequence[Group]) -> str:
    simulated = {run.simulated for group in groups for run in group.runs}
    if len(simulated) > 1:
        return "seconds, simulated or real"
    return "simulated seconds" if simulated == {True} else "seconds of the algorithm"


# Recovery after a fault.

_HUBS = ("intended number of hubs", "D", COLOURS[1])
_SCORE = ("{} of the fault-free run", "o", COLOURS[0])
_EARLIER_SCORE = ("last {} before the fault\n(without a fault-free run)", "^", COLOURS[3])

Row = tuple[str, list[Recovery]]


def recovery(timed: Sequence[Group]) -> Iterator[Picture]:
    """One row per group and episode.

    A hollow mark means that only some runs recovered.
    """

    score = score_of(timed)
    held = metrics.of_held_models([run for group in timed for run in group.runs], ",\n")

    def drawn(rows: Sequence[Row]) -> Picture:
        figure, panels = stacked(2, 0.75 + 0.36 * len(rows), share=False, legend_rows=2)
        for axes, unit in zip(panels, ("cycles", "seconds"), strict=True):
            for y, values, look in _marks(rows, unit):
                _draw_median(axes, y, values, *look, hollow=NEVER in values)
            never = never_column(axes, unit == "cycles")
            for y, values, look in _marks(rows, unit):
                _draw_never(axes, never, y, values, look)
            name_rows(axes, [label for label, _ in rows])
            axes.set_xlabel(f"{unit} until recovery")
        of_scores = dict.fromkeys(_look(found) for _, found in rows)
        looks = [_HUBS, *of_scores]
        names = [_HUBS[0], *(text.format(score.name) + held for text, _, _ in of_scores)]
        _legend(figure, panels[0], names, [(marker, colour) for _, marker, colour in looks], 2)
        counts = [len(statistics.finite(values)) for _, values, _ in _marks(rows, "cycles")]
        return Picture(
            figure,
            "Medians over the runs that recovered, from the last cycle of the fault on; "
            f"{bars(counts)}. Hollow marks: not all runs recovered. never: no recovery "
            "before the next fault or the end of the run; 'k of n' gives the number of runs. No "
            f"mark: recovery could not be observed. {capitalized(score.name)} has recovered when it is "
            f"within {near(score)} of the fault-free run in the same cycle. It may "
            f"{'fall' if score.higher_is_better else 'rise'} again, see the table.",
        )

    return pictures("recovery", "Recovery after faults", chunks(_rows(timed), MOST_ROWS), drawn)


def _rows(timed: Sequence[Group]) -> list[Row]:
    found = by_episode(timed)
    # With a single episode, the name of the group already says what happened.
    several = Counter(label for label, _ in {(label, title) for label, title, _ in found})
    return [
        (f"{title}: {label}" if several[label] > 1 else label, mine)
        for (label, title, _), mine in found.items()
    ]


def _look(found: Sequence[Recovery]) -> tuple[str, str, str]:
    return _EARLIER_SCORE if found[0].against == BEFORE else _SCORE


def _marks(rows: Sequence[Row], unit: str) -> Iterator[tuple[float, list[float], tuple[str, str]]]:
    """Yield (height, values, (marker, colour)) for hubs and for the score in each row."""
    for row, (_, found) in enumerate(rows):
        for side, what, (_, *look) in ((-0.08, "hub", _HUBS), (0.08, "score", _look(found))):
            yield row + side, [getattr(one, f"{what}_{unit}") for one in found], (look[0], look[1])


def _draw_never(
    axes: Axes, x: float, y: float, values: Sequence[float], look: tuple[str, str]
) -> None:
    never, observed = list(values).count(NEVER), int((~np.isnan(values)).sum())
    if never:
        _draw_mark(axes, x, y, *look, hollow=never < observed)
    if 0 < never < observed:
        place: dict[str, Any] = {"textcoords": "offset points", "va": "center"}
        axes.annotate(f"{never} of {observed}", (x, y), (6, 0), fontsize=7, **place)
