"""Figures of one task with one panel per fault and one line per algorithm: cost and recovery.

All panels have the same axes. In figures that are aligned at a fault, x = 0 is the last cycle
before it.
"""

from collections.abc import Callable, Iterator, Sequence

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from healmpi_analysis import metrics, statistics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.learning import (
    baseline_lines,
    evaluated,
    label_score,
    line,
    main_score,
    on_seeds,
    over_seeds,
)
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.formatting import extent, heading
from healmpi_analysis.groups import Group, is_central, of_full_length, score_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.scenario import FAULT_FREE

MOST_PANELS = 6
_AROUND = (-5, 20)
"""Range of cycles shown around a fault."""

_SILENT = " At 0: final {} of algorithms that send nothing."

Draw = Callable[[Axes, list[Group]], set[str]]
"""Draws the groups of a scenario, and returns sentences for the caption."""


def _one_panel_per_fault(
    name: str,
    title: str,
    groups: Sequence[Group],
    draw: Draw,
    labels: tuple[str, str],
    caption: str,
) -> Iterator[Picture]:
    """Draw figures over a cost, with a limited number of panels and lines.

    - labels: labels of the x and y axes; {} is replaced by the name of the score
    - caption: {seeds} is replaced by the number of seeds, {lines} by what lines and bands are, and
      {notes} by the results of `draw`
    """

    def drawn(piece: tuple[list[str], list[Group]]) -> Picture:
        scenarios, mine = piece
        lines = len({group.variant for group in mine})
        figure, panels, columns = style.grid(len(scenarios), (2.6, 2.0), 0.14 * lines + 0.45)
        notes: set[str] = set()
        for axes, scenario in zip(panels, scenarios, strict=True):
            notes |= draw(axes, [group for group in mine if group.scenario == scenario])
            axes.set_title(style.wrapped(scenario, 34 if columns > 1 else 60))
        _cost_scale(panels)
        style.label_below(panels, columns, labels[0])
        label_score(panels, mine, labels[1])
        for place, axes in enumerate(panels):
            if place % columns:
                axes.set_ylabel("")
        style.legend_below(figure, panels, columns=0)
        seeds = extent([len(group.one_of_each_seed) for group in mine])
        text = caption.format(
            seeds=f"n={seeds}", lines=on_seeds(mine), notes="".join(sorted(notes))
        )
        return Picture(figure, text)

    return pictures(name, heading(title, score_of(groups)), _pieces(evaluated(groups)), drawn)


def _pieces(groups: Sequence[Group]) -> list[tuple[list[str], list[Group]]]:
    """Return (scenarios, groups) of each figure."""
    found = []
    for variants in style.chunks(
        list(dict.fromkeys(group.variant for group in groups)), style.MOST_LINES
    ):
        mine = [group for group in groups if group.variant in variants]
        scenarios = sorted(
            {group.scenario for group in mine}, key=lambda name: (name != FAULT_FREE, name)
        )
        found += [
            (list(piece), [group for group in mine if group.scenario in piece])
            for piece in style.chunks(scenarios, MOST_PANELS)
        ]
    return found


def _cost_scale(panels: Sequence[Axes]) -> None:
    """Set the same logarithmic axis in all panels.

    If an algorithm sends nothing, the axis begins with 0.
    """
    drawn = [axes.dataLim for axes in panels if np.isfinite(axes.dataLim.minposx)]
    if not drawn:
        return
    low, high = min(one.minposx for one in drawn), max(one.xmax for one in drawn)
    for axes in panels:
        if all(one.xmin > 0 for one in drawn):
            axes.set_xscale("log")
            style.few_numbers(axes.xaxis, low, high)
        else:
            axes.set_xscale("symlog", linthresh=0.7 * low, linscale=0.25)
            style.few_numbers(axes.xaxis, 0.7 * low, 1.5 * high)
            ticks = axes.xaxis.get_major_locator().tick_values(low, high)
            axes.set_xticks([0.0, *(tick for tick in ticks if 0.7 * low <= tick <= 1.5 * high)])
            axes.set_xlim(-0.2 * low, 1.5 * high)


def _band(groups: Sequence[Group]) -> float:
    """Return the opacity of bands: many overlapping bands must not hide the lines."""
    return 0.15 if len(groups) <= 4 else 0.06


# At what cost?


def costs(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """The score over bytes, models and seconds; then the Pareto front of score and bytes."""
    sending = any(run.series["bytes"].any() for group in groups for run in group.runs)
    sent = groups if sending else []
    real = [group for group in groups if not group.runs[0].simulated]
    simulated = [group for group in groups if group.runs[0].simulated]

    def megabytes(run: Record) -> pd.Series:
        return metrics.link_bytes(run) / 1e6

    def models(run: Record) -> pd.Series:
        return run.series["model_messages"].cumsum()

    def elapsed(run: Record) -> pd.Series:
        return run.series["elapsed"]

    wall, other = "wall seconds without evaluation", "simulated seconds"
    for mine, name, what, unit, cost_of in (
        (sent, "bytes", "bytes sent", "MB sent by all nodes", megabytes),
        (sent, "models", "models sent", "models sent by all nodes", models),
        (real, "seconds", wall, wall, elapsed),
        (simulated, "simulated", other, other, elapsed),
    ):
        yield from _over(mine, looks, name, what, unit, cost_of)
    if sending:
        yield from _pareto_front(of_full_length(groups), looks)


def _over(
    groups: Sequence[Group],
    looks: style.Palette,
    name: str,
    what: str,
    unit: str,
    cost_of: Callable[[Record], pd.Series],
) -> Iterator[Picture]:
    def draw(axes: Axes, mine: list[Group]) -> set[str]:
        silent = ""
        for group in mine:
            curve = main_score(group.one_of_each_seed, cost_of)
            has_cost = curve.x > 0
            if has_cost.any():
                look = looks[group.variant]
                line(axes, curve.where(has_cost), group.variant, look, band=_band(mine))
            elif len(curve.x):
                silent = _SILENT.format(score_of(mine).name)
                _mark(axes, (0.0, curve.mean[-1]), group, looks)
        return {silent, baseline_lines(axes, mine, groups)}

    better = "up" if score_of(groups).higher_is_better else "down"
    return _one_panel_per_fault(
        f"cost_{name}",
        f"{{}} over {what}",
        groups,
        draw,
        (f"{unit}, logarithmic", "{}"),
        "{lines} One point per evaluated cycle; "
        f"logarithmic horizontal axis.{{notes}} Better is {better} and to the left.",
    )


def _mark(axes: Axes, point: tuple[float, float], group: Group, looks: style.Palette) -> None:
    look = looks[group.variant].mark
    axes.plot(*point, label=group.variant, markersize=7, clip_on=False, zorder=3, **look)


def _pareto_front(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """Final score against all bytes sent in the run; one mark per algorithm."""
    score = score_of(groups)
    sign, below = (1, "below") if score.higher_is_better else (-1, "above")
    better = "accurate" if score == ACCURACY else "good"

    def draw(axes: Axes, mine: list[Group]) -> set[str]:
        points = []
        for group in mine:
            runs = group.one_of_each_seed
            sent = statistics.mean([float(run.series["link_bytes"].sum()) / 1e6 for run in runs])
            points.append((sent, metrics.mean_final_score(runs)[0]))
            _mark(axes, points[-1], group, looks)
        best = np.array(pareto_optimal([(sent, sign * end) for sent, end in points])) * (1, sign)
        dashes = (0, (3, 2))
        axes.step(
            *best.T, where="post", color=style.GREY, linewidth=1.2, linestyle=dashes, zorder=2
        )
        silent = _SILENT.format(score.name) if any(not sent for sent, _ in points) else ""
        return {silent, baseline_lines(axes, mine, groups)}

    return _one_panel_per_fault(
        "cost_front",
        "final {} against bytes sent",
        groups,
        draw,
        ("MB sent by all nodes in the whole run, logarithmic", "final {}"),
        f"Means over seeds ({{seeds}}). Dashed grey: the Pareto front. For each algorithm {below} it, "
        f"one on the front is at least as {better} and sends no more.{{notes}}",
    )


def pareto_optimal(points: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
    """Return the Pareto-optimal (cost, score), the cheapest first. Higher scores are better."""
    kept: list[tuple[float, float]] = []
    for point in sorted(points, key=lambda one: (one[0], -one[1])):
        if not kept or point[1] > kept[-1][1]:
            kept.append(point)
    return kept


# How does it recover?


def around_the_fault(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """Score and number of hubs around the first fault; one figure per scenario."""
    known = [group for group in evaluated(groups) if not is_central(group)]
    hit = by([group for group in known if episodes(group.runs[0])], lambda group: group.scenario)

    def drawn(piece: tuple[str, Sequence[Group]]) -> Picture:
        scenario, mine = piece
        with_hubs = any(run.series["hubs"].any() for group in mine for run in group.runs)
        score = mine[0].runs[0].held.column()
        names = (score, "hubs") if with_hubs else (score,)
        figure = style.new_figure((3.9 if with_hubs else 2.6) + 0.14 * len(mine))
        heights = [2, 1][: len(names)]
        panels = figure.subplots(len(names), 1, sharex=True, squeeze=False, height_ratios=heights)
        for axes, name in zip(panels[:, 0], names, strict=True):
            for group in mine:
                _around(axes, group, name, looks, _band(mine))
            axes.axvline(0.08, color=style.FAULT, linewidth=1.0, linestyle=(0, (4, 2)), zorder=1)
            axes.set_ylabel(name)
        top, bottom = panels[0, 0], panels[-1, 0]
        label_score([top], mine)
        top.set_title(style.wrapped(scenario))
        style.label_cycles(bottom)
        bottom.set_xlabel("cycles since the last cycle before the fault")
        figure.align_ylabels(panels[:, 0])
        style.legend_below(figure, [top], columns=style.columns_of(group.variant for group in mine))
        hubs = "Hubs: live nodes that consider themselves hubs, and servers." if with_hubs else ""
        return Picture(figure, f"{scenario}. {on_seeds(mine)} Red line: the fault. {hubs}")

    pieces = [(name, piece) for name, mine in hit.items() for piece in style.chunks(mine)]
    return pictures("heal", "Around the fault", pieces, drawn)


def _around(axes: Axes, group: Group, name: str, looks: style.Palette, band: float) -> None:
    found = []
    for run in group.one_of_each_seed:
        series = run.main if name == run.held.column() else run.series[name].dropna()
        if faults := episodes(run):
            series = series.set_axis(series.index - (faults[0].first - 1))
        found.append(series[(series.index >= _AROUND[0]) & (series.index <= _AROUND[1])])
    if name != "hubs" or any(series.any() for series in found):
        curve = over_seeds(found, None if name == "hubs" else score_of([group]))
        line(axes, curve, group.variant, looks[group.variant], band=band)
