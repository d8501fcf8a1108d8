"""The final score over the epsilon that was spent, with a panel for each unit and observer."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from healmpi_analysis import metrics, statistics
from healmpi_analysis.figures import style
from healmpi_analysis.figures.learning import label_score
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.formatting import extent, file_name, heading
from healmpi_analysis.groups import SEED, Group, group_records, score_of
from healmpi_analysis.records import Record, by, options_of
from healmpi_analysis.results.schema import has_secret_noise

PANELS = {
    ("sample", "epsilon"): "one sample",
    ("node", "epsilon"): "a node, against a hub",
    ("node", "epsilon_global"): "a node, against somebody who sees only global models",
}
"""Unit and figure of merit -> title."""

ALONG_A_LINE = ("privacy.epsilon", "privacy.noise", "privacy.trainings")

CAPTION = (
    "Final score over the largest epsilon that a node has spent in any seed. Mean over n={} seeds; "
    "bars: 95 % intervals. Marks on the right: the same runs without noise."
)

SIMULATED = "{} a simulation of privacy, since the noise follows from a seed that all ranks know."


def over_epsilon(groups: Sequence[Group], algorithms: Collection[str] = ()) -> Iterator[Picture]:
    """Draw a line for each algorithm and fault plan; nothing without private runs.

    algorithms: those of the whole report
    """
    runs = [run for group in groups for run in group.one_of_each_seed if len(run.main)]
    lines = {
        unit: _lines([run for run in runs if run.facts.epsilons and _unit(run) == unit])
        for unit in dict.fromkeys(unit for unit, _ in PANELS)
    }
    every = [line for some in lines.values() for line in some]
    plain = by([run for run in runs if _unit(run) == "none"], _setting)
    originals = {run.path: run for run in runs}
    looks = style.looks_of(every, algorithms)
    scenarios = list(dict.fromkeys(line.scenario for line in every))

    def drawn(labels: Sequence[str]) -> Picture:
        rows = [
            {"panel": title, "line": line.label, **point}
            for (unit, name), title in PANELS.items()
            for line in lines[unit]
            if line.label in labels
            for point in _points(
                [originals[run.path] for run in line.runs],
                plain.get(_setting(line.runs[0]), []),
                name,
            )
        ]
        frame, of_label = pd.DataFrame(rows), {}
        for line in every:
            look, place = looks[line.variant], scenarios.index(line.scenario)
            dash = style.DASHES[place % len(style.DASHES)]
            of_label[line.label] = look._replace(dash=dash) if len(scenarios) > 1 else look
        by_panel = list(frame.groupby("panel", sort=False))
        figure, panels = style.stacked(len(by_panel), 2.1, share=False, legend_rows=len(labels))
        for axes, (title, mine) in zip(panels, by_panel, strict=True):
            _draw(axes, mine, of_label)
            axes.set_title(f"hidden: {title}")
        label_score(panels, groups)
        style.legend_below(figure, panels, columns=0)
        shown = [run for line in every if line.label in labels for run in line.runs]
        caption = CAPTION.format(extent(frame["n"].tolist()))
        return Picture(figure, " ".join([caption, *_on_simulation(shown)]), frame=frame)

    pieces = style.chunks(list(dict.fromkeys(line.label for line in every)))
    name = file_name("{}_epsilon", score_of(groups))
    return pictures(name, heading("{} over epsilon", score_of(groups)), pieces, drawn)


def _unit(run: Record) -> str:
    return str(run.config.get("privacy.unit", "none"))


def _on_simulation(runs: Sequence[Record]) -> list[str]:
    """A sentence if any of these private runs has seeded noise."""
    are_seeded = [not has_secret_noise(run.facts.provenance) for run in runs]
    if not any(are_seeded):
        return []
    return [SIMULATED.format("These runs are" if all(are_seeded) else "Some of these runs are")]


def _setting(run: Record) -> tuple:
    return options_of(run, (SEED, "privacy."))


def _lines(runs: Sequence[Record]) -> list[Group]:
    """Group runs that differ only in their seed and their amount of noise."""
    return group_records(
        [replace(run, config=run.config | dict.fromkeys(ALONG_A_LINE, 0)) for run in runs]
    )


def _points(runs: Sequence[Record], plain: Sequence[Record], name: str) -> list[dict]:
    """Return the points of a line by ascending epsilon, which is infinite for the plain runs."""
    found = []
    for seeds in (*by(runs, lambda run: options_of(run, SEED)).values(), plain):
        if scores := [metrics.final_score(run) for run in seeds]:
            spent = max(run.facts.epsilons.get(name, np.inf) for run in seeds)
            mean, bounds = metrics.mean_final_score(seeds)
            point = {"epsilon": spent, "mean": mean, "std": statistics.spread(scores)}
            found.append(point | {"n": len(scores), "low": bounds.low, "high": bounds.high})
    return sorted(found, key=lambda point: point["epsilon"])


def _bars(points: pd.DataFrame) -> np.ndarray:
    """Return how far the intervals reach below and above the means: float [2, points]."""
    return np.abs([points["mean"] - points["low"], points["high"] - points["mean"]])


def _draw(axes: Axes, points: pd.DataFrame, looks: dict[str, style.Look]) -> None:
    spent = points["epsilon"][np.isfinite(points["epsilon"]) & (points["epsilon"] > 0)]
    low, high = (spent.min(), spent.max()) if len(spent) else (1.0, 1.0)
    step, lines = max(high / low, 4.0) ** 0.03, list(points.groupby("line", sort=False))
    for place, (label, mine) in enumerate(lines):
        look, is_plain = looks[str(label)], np.isinf(mine["epsilon"])
        marks: dict[str, Any] = {"markersize": 4, "capsize": 2, "elinewidth": 0.8}
        marks |= {} if look.dash == "-" else {"markerfacecolor": "white"}
        noisy, plain = mine[~is_plain], mine[is_plain]
        marks_and_line = {"marker": look.marker, **look.line, **marks}
        axes.errorbar(noisy["epsilon"], noisy["mean"], _bars(noisy), label=label, **marks_and_line)
        if len(plain):  # side by side, since their scores are often the same
            axes.errorbar(
                high * step ** (4 + place), plain["mean"], _bars(plain), **look.mark, **marks
            )
    axes.set(xscale="log", xlabel="epsilon, logarithmic")
    style.few_numbers(axes.xaxis, low / step**2, high * step**2)
    axes.set_xlim(low / step**2, high * step**2)
    if np.isinf(points["epsilon"]).any():
        ticks = [tick for tick in axes.get_xticks() if low / step**2 <= tick <= high * step]
        middle = high * step ** (3.5 + len(lines) / 2)
        axes.axvline(high * step**2.5, color=style.GREY, linewidth=0.8, linestyle=(0, (1, 2)))
        axes.set_xticks([*ticks, middle], [*(f"{tick:g}" for tick in ticks), "no noise"])
        axes.set_xlim(low / step**2, high * step ** (5 + len(lines)))
