"""Lines of the main score, and its figures on each node's own data and by class.

A line is the mean over seeds, and its band their range or the interval of that mean (seeds.py).
The central baseline with the same data, model and seeds is a dashed line.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from healmpi_analysis import metrics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import BAND, Picture, by_scenario, one_panel_each
from healmpi_analysis.formatting import extent, file_name, heading, with_unit
from healmpi_analysis.groups import Group, baselines_of, is_central, score_of
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.seeds import Curve, MeanCurve, band_name, mean_curve

_THIN: dict[str, Any] = {"linewidth": 1.0, "linestyle": (0, (1, 1.2))}
_BASELINE_DASHES = ((0, (6, 3)), (0, (2, 2)), (0, (6, 2, 1, 2)))

LOGARITHMIC_FROM = 2.5
"""The axis of an error is logarithmic if the largest value exceeds the smallest by this factor."""

MOST_TICKS = 26
"""With at most this many classes, each class gets a labelled tick."""


# Lines, baselines and marks.


def evaluated(groups: Sequence[Group]) -> list[Group]:
    """Return the groups with a score, without central baselines unless there are no others.

    Baselines get separate lines.
    """
    found = [group for group in groups if group.is_scored]
    return [group for group in found if not is_central(group)] or found


def over_seeds(series: Sequence[pd.Series], score: StoredScore | None) -> MeanCurve:
    """Return the mean of a series for each seed, over their index. score: what they hold."""
    curves = [Curve(values.index.to_numpy(), values.to_numpy()) for values in series]
    return mean_curve(curves, score)


def main_score(
    runs: Sequence[Record], cost_of: Callable[[Record], pd.Series] | None = None
) -> MeanCurve:
    """Return the main score of a run for each seed, over cycles or a cost with the index `cycle`."""
    curves = []
    for run in runs:
        scores = run.main
        x = scores.index if cost_of is None else cost_of(run)[scores.index]
        curves.append(Curve(x.to_numpy(), scores.to_numpy()))
    return mean_curve(curves, runs[0].score)


def line(
    axes: Axes, curve: MeanCurve, label: str, look: style.Look, *, band: float = 0.15
) -> Line2D:
    """Draw a mean and its band. band: its opacity."""
    few: dict[str, Any] = {"marker": look.marker, "markersize": 3.5} if len(curve.x) <= 15 else {}
    (drawn,) = axes.plot(curve.x, curve.mean, label=label, **look.line, **few)
    if band and not np.isnan(curve.low).all():
        edge = 8 if len(curve.x) == 1 else 0  # the band of a single point is only its edge
        fill: dict[str, Any] = {"color": look.colour, "alpha": band, "linewidth": edge}
        axes.fill_between(curve.x, curve.low, curve.high, label=f"{BAND}{label}", **fill)
    return drawn


def band_of(groups: Sequence[Group]) -> str:
    """Say what the bands of these groups are; '' if they have none."""
    return band_name([len(group.one_of_each_seed) for group in groups])


def on_seeds(groups: Sequence[Group]) -> str:
    """Return the sentences of a caption on the seeds and bands of these groups."""
    seeds = extent([len(group.one_of_each_seed) for group in groups])
    if seeds == "1":
        return "Means over live nodes, with one seed."
    return f"Means over live nodes and {seeds} seeds. Bands: {band_of(groups)}."


def seeds_of(name: str, group: Group) -> str:
    """Return a name for the legend with the number of seeds."""
    return f"{name} (n={len(group.one_of_each_seed)})"


def _baseline_look(index: int) -> dict[str, Any]:
    """Line style of a central baseline.

    There are several baselines if hyperparameters were varied.
    """
    dashes = _BASELINE_DASHES[index % len(_BASELINE_DASHES)]
    return {"color": "#222222", "linestyle": dashes, "linewidth": 1.3, "zorder": 1.8}


def baseline_lines(axes: Axes, groups: Sequence[Group], everything: Sequence[Group]) -> str:
    """Draw the final scores of the central baselines across a panel, and return a sentence on them."""
    baselines = [] if all(map(is_central, groups)) else baselines_of(groups, everything)
    for index, baseline in enumerate(baselines):
        final, _ = metrics.mean_final_score(baseline.runs)
        axes.axhline(final, label=baseline.label, **_baseline_look(index))
    sentence = f" Dashed black: one node with all data, final {score_of(groups).name}."
    return sentence if baselines else ""


def label_score(
    panels: Sequence[Axes], groups: Sequence[Group], text: str = "{}", *, held: bool = False
) -> None:
    """Label and scale the vertical axes, which the panels share, for the score of these groups.

    held: whether the figure shows held models even for runs that have scores of averaged ones.
    """
    score = score_of(groups)
    runs = [run.held if held else run for group in groups for run in group.runs]
    label = text.format(with_unit(score)) + metrics.of_held_models(runs, "\n")
    if scale_score(panels, score):
        label += ", logarithmic"
    for axes in panels:
        axes.set_ylabel(label)


def scale_score(panels: Sequence[Axes], score: StoredScore) -> bool:
    """Make the axis logarithmic if an error or a perplexity falls far. Returns whether it is."""
    low = float(np.min([axes.dataLim.ymin for axes in panels]))
    high = float(np.max([axes.dataLim.ymax for axes in panels]))
    if score.higher_is_better or not 0 < LOGARITHMIC_FROM * low < high < np.inf:
        return False
    for axes in panels:
        axes.set_yscale("log")
        style.few_numbers(axes.yaxis, low, high)
    return True


def mark_faults(axes: Axes, groups: Sequence[Group]) -> None:
    """Mark the fault episodes of the first run of each group, without duplicates.

    On the horizontal axis, the value c is the end of cycle c, so cycle 12 lies between 11 and 12.
    """
    found = {(one.begins, one.ends): one for group in groups for one in episodes(group.runs[0])}
    for (begins, ends), one in found.items():
        if one.lasts:
            axes.axvspan(begins, ends, color=style.FAULT, alpha=0.08, linewidth=0, zorder=0)
        else:
            axes.axvline(begins, color=style.FAULT, linewidth=1.0, linestyle=(0, (4, 2)), zorder=1)


# Non-IID data. These figures need the tables own_accuracy and class_accuracy of /cycles, which
# exist only for the models that nodes held.


def on_own_data(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario: the score on a node's own data and, as thin lines, on all data."""
    groups = [replace(one, runs=tuple(run.judged_by("") for run in one.runs)) for one in groups]
    score, what = score_of(groups), "labels"
    how = "The test set is weighted by the labels of each node's training shard"
    if any(group.runs[0].has_owners for group in groups):
        what, how = "samples", "On the test samples of each node's owners"

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            look = looks[group.variant]
            own = [run.own for run in group.one_of_each_seed]
            line(axes, over_seeds(own, score), seeds_of(group.variant, group), look)
            everywhere = main_score([run.held for run in group.one_of_each_seed])
            axes.plot(everywhere.x, everywhere.mean, color=look.colour, **_THIN)
        label = f"thin dotted line: the same models on all {what}"
        axes.plot([], [], color=style.GREY, label=label, **_THIN)
        mark_faults(axes, mine)
        style.label_cycles(axes)
        label_score([axes], mine, f"{{}} on own {what}", held=True)
        return (
            f"{how}. {on_seeds(mine)} A model that knows only its own {what} is good here and bad "
            f"on all {what}."
        )

    known = [group for group in evaluated(groups) if any(len(run.own) for run in group.runs)]
    name, title = file_name("{}_own", score), heading(f"{{}} on a node's own {what}", score)
    return one_panel_each(name, title, by_scenario(known), draw)


def by_class(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario: final accuracy by class."""
    found = {
        group.label: values
        for group in evaluated(groups)
        if (values := metrics.group_class_accuracy(group.one_of_each_seed)).size
    }

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            look, values = looks[group.variant], found[group.label]
            marks: dict[str, Any] = {"marker": look.marker, "markersize": 4.5, "linewidth": 0.7}
            label = seeds_of(group.variant, group)
            axes.plot(range(len(values)), values, label=label, **look.line, **marks)
        for place, one in enumerate(baselines_of(mine, groups)):
            values = metrics.group_class_accuracy(one.runs)
            axes.plot(range(len(values)), values, label=one.label, **_baseline_look(place))
        most = max(len(found[group.label]) for group in mine)
        if most <= MOST_TICKS:
            axes.set_xticks(range(most))
        axes.set(xlabel="class", ylabel="accuracy of held models", ylim=(-0.03, 1.03))
        return (
            "On the test samples of each class, last evaluated cycle; mean over evaluated nodes, "
            "then over seeds."
        )

    pieces = by_scenario([group for group in evaluated(groups) if group.label in found])
    return one_panel_each("accuracy_classes", "Accuracy by class", pieces, draw, 2.9)
