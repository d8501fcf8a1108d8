"""Figures of time: per rank and phase, and in simulated time."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from matplotlib.axes import Axes

from healmpi_analysis import statistics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.groups import Group

MOST_RANKS = 32
"""Maximum number of ranks shown. If there are more, an evenly spaced sample is shown."""


def per_rank(timed: Sequence[Group], detailed: int) -> Iterator[Picture]:
    """One panel per group with its own scale, one bar per rank, divided into phases."""

    def drawn(groups: Sequence[Group]) -> Picture:
        ranks = [_ranks(group) for group in groups]
        heights = [
            0.75 + 0.2 * len(mine) + 0.16 * style.wrapped(group.label).count("\n")
            for group, mine in zip(groups, ranks, strict=True)
        ]
        figure = style.new_figure(sum(heights) + 0.5)
        panels = figure.subplots(len(groups), 1, squeeze=False, height_ratios=heights)[:, 0]
        for axes, group, mine in zip(panels, groups, ranks, strict=True):
            _draw_ranks(axes, group, mine)
        figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower left", ncols=3)
        return Picture(
            figure,
            "First run of each group; mean over its cycles. wait: for other ranks within a tick. "
            "group: averaging among hubs. harness: recording and other work of the benchmark.",
        )

    groups = [group for group in timed if len(group.runs[0].series)][: 2 * detailed]
    return pictures("time_ranks", "Time per rank and phase", style.chunks(groups, 4), drawn)


def _ranks(group: Group) -> np.ndarray:
    """Return ranks with recorded times, evenly spaced."""
    known = np.flatnonzero(np.isfinite(group.runs[0].rank_seconds).all(axis=1))
    return statistics.evenly(known, MOST_RANKS)


def _draw_ranks(axes: Axes, group: Group, ranks: np.ndarray) -> None:
    run = group.runs[0]
    milliseconds = 1000 * run.rank_seconds[ranks] / len(run.series)
    style.stacked_bars(axes, dict(zip(run.facts.phases, milliseconds.T, strict=True)), 0.7)
    axes.set(xlabel="ms per cycle", xlim=(0, None), ylim=(len(ranks) - 0.4, -0.6))
    axes.set_title(style.wrapped(group.label))
    axes.grid(axis="y", visible=False)
    axes.set_yticks(range(len(ranks)), [f"rank {rank}" for rank in ranks], fontsize=8)


# Simulated time.

# Title of each panel; (column of Record.series, name, marker, colour) of its marks; scale, unit.
# fmt: off
_PANELS = (
    ("time that a node trains", [("working", "a node", "o", 0)], 100, "%"),
    ("time that an uplink sends models",
     [("hub_uplink", "of a hub", "D", 1), ("other_uplink", "of another node", "o", 0)], 100, "%"),
    ("age of the models that a node receives", [("age_s", "since they were sent", "s", 2)], 1, "s"),
)
# fmt: on


def simulated_time(groups: Sequence[Group]) -> Iterator[Picture]:
    """How long nodes train, load of uplinks, and age of models; one row per group."""

    def drawn(mine: Sequence[Group]) -> Picture:
        figure, panels = style.stacked(
            len(_PANELS), 0.75 + 0.34 * len(mine), share=False, legend_rows=2
        )
        for axes, (title, marks, scale, unit) in zip(panels, _PANELS, strict=True):
            for row, group in enumerate(mine):
                for name, label, marker, colour in marks:
                    # Learning starts with cycle 1.
                    means = [run.series.loc[1:, name].mean() for run in group.one_of_each_seed]
                    look: dict[str, Any] = {
                        "color": style.COLOURS[colour],
                        "label": None if row else label,
                    }
                    axes.plot(scale * statistics.mean(means), row, marker, markersize=6, **look)
            style.name_rows(axes, [group.label for group in mine])
            axes.set(xlabel=f"{title}, {unit}", xlim=(0, None))
        style.legend_below(figure, panels, columns=2)
        return Picture(figure, "Mean over live nodes, learning cycles and seeds.")

    pieces = style.chunks([group for group in groups if group.runs[0].simulated], 10)
    title = "Training, uplinks and age of models in simulated time"
    return pictures("simulated_time", title, pieces, drawn)
