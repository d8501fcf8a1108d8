"""The main result in one figure: accuracy over cycles when all hubs and servers crash.

It shows the models that nodes held, as the publications do.
The name of each line is at its end. The background is white, so it is readable on dark pages.
"""

from typing import Any

import pandas as pd
from matplotlib.axes import Axes

from healmpi_analysis.figures.learning import line, over_seeds
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.style import FAULT, house_style, label_cycles, look_of, new_figure
from healmpi_analysis.formatting import extent
from healmpi_analysis.published.runs import Library, Run, longest
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.seeds import band_name

WIDTH_IN, HEIGHT_IN, DPI = 7.2, 3.3, 115
LETTERS = 10.5
"""Font size in points; the figure is displayed smaller than it is."""

ROOM = 0.64
"""Fraction of the width for the lines; the rest is for their names."""

LOWEST = 0.4
"""Lowest accuracy shown. Lower values occur only at the start."""


def glance(library: Library) -> Picture | None:
    """Return the figure, or None if a line has no run."""
    data = library.data["glance"]
    found = [
        longest([run for run in library.where(data["task"], one["fields"]) if run.curve])
        for one in data["lines"]
    ]
    if not all(found):
        return None
    with house_style():
        figure = new_figure(HEIGHT_IN, width_in=WIDTH_IN)
        figure.set_layout_engine("none")
        axes = figure.add_axes((0.075, 0.15, ROOM, 0.73))
        ends = [_draw(axes, runs, data["last_cycle"]) for runs in found]
        label_cycles(axes)
        axes.set(ylabel="accuracy of held models", xlim=(0, data["last_cycle"]), ylim=(LOWEST, 1))
        labels = [one["label"] for one in data["lines"]]
        _name_lines(axes, labels, [runs[0].algorithm for runs in found], ends)
        _mark_death(axes, data["death"])
        axes.set_title(data["title"], fontsize=LETTERS + 1, fontweight="bold")
    seeds = [len(runs) for runs in found]
    many = f" and {extent(seeds)} seeds; bands: {band_name(seeds)}."
    caption = f"{data['caption']} Mean over live nodes{many if max(seeds) > 1 else ', one seed.'}"
    return Picture(figure, caption, "glance", data["title"], dpi=DPI)


def _draw(axes: Axes, runs: list[Run], last_cycle: int) -> float:
    """Draw a line and return its last value."""
    curve = over_seeds([pd.Series(run.curve) for run in runs], ACCURACY)
    curve = curve.where(curve.x <= last_cycle)
    name = runs[0].algorithm
    line(axes, curve, name, look_of(name), band=0.2)
    axes.get_lines()[-1].set_linewidth(2.2)
    return float(curve.mean[-1])


def _name_lines(axes: Axes, labels: list[str], algorithms: list[str], ends: list[float]) -> None:
    """Write the name of each line at its end, from top to bottom, without overlap."""
    apart, above = 0.09, 1.1
    for end, label, algorithm in sorted(zip(ends, labels, algorithms, strict=True), reverse=True):
        above = min((end - LOWEST) / (1 - LOWEST), above - apart)
        look: dict[str, Any] = {"color": look_of(algorithm).colour, "fontweight": "bold"}
        axes.text(
            1.02, above, label, transform=axes.transAxes, va="center", fontsize=LETTERS, **look
        )


def _mark_death(axes: Axes, death: dict) -> None:
    """Mark the death of the hubs. death: its cycle and a text."""
    # What happens in cycle 10 is just after the end of cycle 9.
    place = death["cycle"] - 0.92
    axes.axvline(place, color=FAULT, linewidth=1.4, linestyle=(0, (4, 2)), zorder=1)
    axes.text(place + 5.0, LOWEST + 0.03, death["text"], color=FAULT, fontsize=LETTERS)
