"""Figures of the main score and of the number of different models.

The score (accuracy, for classification) is shown over cycles, seconds and bytes, on each node's own
data, and by class.

A line is the mean over seeds, and its band the 95 % interval of that mean (seeds.py).
The central baseline with the same data, model and seeds is a dashed line.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from healmpi_analysis import metrics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import BAND, Picture, by_scenario, one_panel_each
from healmpi_analysis.formatting import file_name, heading, with_unit
from healmpi_analysis.groups import Group, baselines_of, is_central, score_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.seeds import Curve, MeanCurve, mean_curve

_MEANS = "Lines: mean over live nodes, then over seeds. Bands: 95 % intervals over seeds."
_FAULTS = (
    "Dashed red line: crash. Red shading: churn or another lasting fault. Values are those at "
    "the end of a cycle."
)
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
    found = [group for group in groups if any(len(run.main) for run in group.runs)]
    return [group for group in found if not is_central(group)] or found


def over_seeds(series: Sequence[pd.Series], score: StoredScore | None) -> MeanCurve:
    """Return the mean of a series for each seed, over their index. score: what they hold."""
    curves = [Curve(values.index.to_numpy(), values.to_numpy()) for values in series]
    return mean_curve(curves, score)


def main_score(
    runs: Sequence[Record], cost_of: Callable[[Record], pd.Series] | None = None
) -> MeanCurve:
    """Return the main score over cycles, or over a cumulative cost with the index `cycle`.

    Runs with the same seed are no independent samples, so together they count as one.
    """

    def curve_of(run: Record) -> Curve:
        x = run.main.index if cost_of is None else cost_of(run)[run.main.index]
        return Curve(x.to_numpy(), run.main.to_numpy())

    score = runs[0].score
    curves = []
    for repeats in by(runs, lambda run: run.seed).values():
        of_seed = mean_curve([curve_of(run) for run in repeats], score)
        curves.append(Curve(of_seed.x, of_seed.mean))
    return mean_curve(curves, score)


def line(axes: Axes, curve: MeanCurve, label: str, look: style.Look, *, band: float = 0.15) -> None:
    """Draw a mean and its interval. band: opacity of the interval."""
    few: dict[str, Any] = {"marker": look.marker, "markersize": 3.5} if len(curve.x) <= 15 else {}
    axes.plot(curve.x, curve.mean, label=label, **look.line, **few)
    if not np.isnan(curve.low).all():
        edge = 8 if len(curve.x) == 1 else 0  # the band of a single point is only its edge
        fill: dict[str, Any] = {"color": look.colour, "alpha": band, "linewidth": edge}
        axes.fill_between(curve.x, curve.low, curve.high, label=f"{BAND}{label}", **fill)


def seeds_of(name: str, group: Group) -> str:
    """Return a name for the legend with the number of seeds."""
    return f"{name} (n={len(group.one_of_each_seed)})"


def _baseline_look(index: int) -> dict[str, Any]:
    """Line style of a central baseline.

    There are several baselines if hyperparameters were varied.
    """
    dashes = _BASELINE_DASHES[index % len(_BASELINE_DASHES)]
    return {"color": "#222222", "linestyle": dashes, "linewidth": 1.3, "zorder": 1.8}


def baseline_lines(
    axes: Axes, groups: Sequence[Group], everything: Sequence[Group], *, level: bool = False
) -> str:
    """Draw the central baselines for these groups, and return a sentence about them.

    level: draw a horizontal line at the final score, because the x axis does not apply to a
    single node: it sends nothing.
    """
    if all(is_central(group) for group in groups):
        return ""
    found = baselines_of(groups, everything)
    for index, one in enumerate(found):
        if level:
            final, _ = metrics.mean_final_score(one.runs)
            axes.axhline(final, label=one.label, **_baseline_look(index))
        else:
            # Stop where the other runs end; a longer baseline would compress them.
            last = max(run.cycles[-1] for group in groups for run in group.runs if len(run.cycles))
            curve = main_score(one.runs)
            curve = curve.where(curve.x <= last)
            axes.plot(curve.x, curve.mean, label=one.label, **_baseline_look(index))
    ending = f", final {score_of(groups).name}." if level else "."
    return f" Dashed black: one node with all data{ending}" if found else ""


def label_score(
    panels: Sequence[Axes], groups: Sequence[Group], text: str = "{}", *, held: bool = False
) -> None:
    """Label the vertical axes with the score of these groups. The panels share that axis.

    An error or a perplexity often falls from a large value to a small one. Its axis is then
    logarithmic.

    held: whether the figure shows held models even for runs that have scores of averaged ones.
    """
    score = score_of(groups)
    runs = [run.held if held else run for group in groups for run in group.runs]
    for axes in panels:
        axes.set_ylabel(text.format(with_unit(score)) + metrics.of_held_models(runs, "\n"))
    low = float(np.min([axes.dataLim.ymin for axes in panels]))
    high = float(np.max([axes.dataLim.ymax for axes in panels]))
    if not score.higher_is_better and low > 0 and LOGARITHMIC_FROM * low < high < np.inf:
        for axes in panels:
            axes.set_yscale("log")
            axes.set_ylabel(f"{axes.get_ylabel()}, logarithmic")
            style.few_numbers(axes.yaxis, low, high)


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


# The score over cycles.


def over_cycles(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario."""
    pieces = by_scenario(evaluated(groups))
    return _over_cycles("{}_cycles", "{} over cycles", groups, pieces, looks, "variant")


def over_scenarios(groups: Sequence[Group]) -> Iterator[Picture]:
    """One figure per algorithm that was run in several scenarios."""
    known = evaluated(groups)
    variants = by(known, lambda group: group.variant).items()
    several = [(name, mine) for name, mine in variants if len(mine) > 1]
    pieces = [(name, piece) for name, mine in several for piece in style.chunks(mine)]
    looks, title = style.Palette([group.scenario for group in known]), "{} over cycles, by scenario"
    return _over_cycles("{}_scenarios", title, groups, pieces, looks, "scenario")


def _over_cycles(
    name: str,
    title: str,
    groups: Sequence[Group],
    pieces: Sequence[tuple[str, Sequence[Group]]],
    looks: style.Palette,
    what: str,
) -> Iterator[Picture]:
    """what: the attribute of a group that names its line, 'variant' or 'scenario'."""

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            label = getattr(group, what)
            line(axes, main_score(group.one_of_each_seed), seeds_of(label, group), looks[label])
        baselines = baseline_lines(axes, mine, groups)
        mark_faults(axes, mine)
        style.label_cycles(axes)
        label_score([axes], mine)
        return f"{_MEANS}{baselines} {_FAULTS}"

    score = score_of(groups)
    return one_panel_each(file_name(name, score), heading(title, score), pieces, draw)


# The score over seconds and bytes.


def over_seconds(timed: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario over real seconds. timed: the groups, split by number of ranks."""
    real = [group for group in timed if not group.runs[0].simulated]
    yield from _over_cost(
        "{}_seconds",
        "{} over seconds",
        real,
        looks,
        lambda run: run.series["elapsed"],
        "seconds of the algorithm",
        "Seconds without evaluation and recording, mean over runs.",
        all_runs=True,
    )


def over_simulated_seconds(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario. Simulated time does not depend on the number of ranks."""
    yield from _over_cost(
        "{}_simulated_seconds",
        "{} over simulated seconds",
        [group for group in groups if group.runs[0].simulated],
        looks,
        lambda run: run.series["elapsed"],
        "simulated seconds",
        "Simulated time: the durations of messages and training follow from the network and "
        "machine profiles.",
    )


def over_bytes(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario, for groups that sent anything."""
    sending = [group for group in groups if any(run.series["bytes"].any() for run in group.runs)]
    central = [group for group in groups if is_central(group)] if sending else []
    return _over_cost(
        "{}_bytes",
        "{} over bytes sent",
        [*sending, *central],
        looks,
        lambda run: metrics.link_bytes(run) / 1e6,
        "MB sent by all nodes together",
        "Sent by all nodes until the end of the cycle, including headers; mean over seeds.",
    )


def _over_cost(
    name: str,
    title: str,
    groups: Sequence[Group],
    looks: style.Palette,
    cost_of: Callable[[Record], pd.Series],
    label: str,
    note: str,
    *,
    all_runs: bool = False,
) -> Iterator[Picture]:
    """One figure per scenario of the score over a cumulative cost.

    - cost_of: returns a series with the index `cycle`
    - all_runs: use all runs and not one per seed, because times differ between runs with the same
      seed
    """

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            runs = group.runs if all_runs else group.one_of_each_seed
            curve = main_score(runs, cost_of)
            line(axes, curve, seeds_of(group.variant, group), looks[group.variant])
            _mark_faults_on_line(axes, runs, cost_of, curve)
        baselines = baseline_lines(axes, mine, groups, level=True)
        axes.set(xlabel=label)
        label_score([axes], mine)
        return f"{_MEANS}{baselines} {note} Red triangles: start of a fault."

    score, pieces = score_of(groups), by_scenario(evaluated(groups))
    return one_panel_each(file_name(name, score), heading(title, score), pieces, draw)


def _mark_faults_on_line(
    axes: Axes, runs: Sequence[Record], cost_of: Callable[[Record], pd.Series], curve: MeanCurve
) -> None:
    """Mark the start of each fault on a line, at the mean of what the runs had spent by then."""
    starts = []
    for run in runs:
        cost = cost_of(run)
        ends = np.concatenate([[cost.index[0] - 1.0], cost.index.to_numpy(np.float64)])
        spent = np.concatenate([[0.0], cost.to_numpy()])
        starts.append([np.interp(episode.begins, ends, spent) for episode in episodes(run)])
    # A run with a long period can end before a fault.
    for x in pd.DataFrame([dict(enumerate(of_run)) for of_run in starts]).mean():
        if (curve.x >= x).any():
            y = np.interp(x, curve.x, curve.mean)
            axes.plot(x, y, marker="v", markersize=6, color=style.FAULT, linestyle="none", zorder=4)


# Non-IID data. These figures need the tables own_accuracy and class_accuracy of /cycles, which
# exist only for the models that nodes held.


def on_own_data(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario: the score on a node's own data and, as thin lines, on all data."""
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
            f"{how}; mean over evaluated live nodes, then over seeds. A model that knows only its own "
            f"{what} is good here and bad on all {what}."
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


# Different models.


def distinct_models(groups: Sequence[Group], looks: style.Palette) -> Iterator[Picture]:
    """One figure per scenario: the number of different models, as a proxy for their distance.

    Results files contain only checksums of models. Models that differ in a single bit count as
    different. The figure shows whether nodes agree, not how far apart their models are.
    """

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            # If only a sample of nodes was evaluated, only these have checksums.
            shares = [
                run.series["distinct_models"] / run.series["models_seen"].replace(0, np.nan)
                for run in group.one_of_each_seed
            ]
            curve = over_seeds([100 * share.dropna() for share in shares], None)
            label = seeds_of(group.variant, group)
            axes.plot(curve.x, curve.mean, label=label, **looks[group.variant].line)
        style.label_cycles(axes)
        axes.set(ylabel="different models,\n% of evaluated models", ylim=(0, 105))
        series = [run.series for group in mine for run in group.one_of_each_seed]
        sampled = any(one["models_seen"].between(1, one["live"] - 1).any() for one in series)
        note = " In some runs only a sample of the nodes was evaluated (evaluation.nodes)."
        return (
            "Percentage of different checksums among the evaluated models of live nodes at the end "
            "of the cycle. It shows whether models are equal, not how far apart they are."
            f"{note * sampled}"
        )

    known = [group for group in groups if group.runs[0].series["distinct_models"].notna().any()]
    title = "Different models (a proxy of consensus)"
    return one_panel_each("distinct_models", title, by_scenario(known), draw, 2.6)
