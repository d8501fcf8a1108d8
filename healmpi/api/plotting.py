"""Draws learning curves with matplotlib."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import matplotlib.pyplot as plt
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from healmpi.results.overview import Overview
from healmpi.settings import UsageError

STYLES = ("-", "--", "-.")
"""Line styles, for more runs than there are colours."""


class ShownOnce(Figure):
    """A figure that a notebook does not show again at the end of the cell that has returned it."""

    def _repr_mimebundle_(self, **formats: Any) -> dict[str, Any]:
        if "inline" in plt.get_backend():
            plt.close(self)
        return {}  # the backend adds the picture


def draw(
    runs: Sequence[Overview], labels: Sequence[str], x: str, y: str | None, ax: Axes | None
) -> Figure:
    """The arguments are those of `result.plot`. Raises UsageError."""
    main = f"{runs[0].score}_mean"
    y = y or (main if main in runs[0].curve else "hubs")
    for run, label in zip(runs, labels, strict=True):
        for name, column in (("x", x), ("y", y)):
            if column not in run.curve:
                allowed = f"expected a column that {label} has: {', '.join(run.curve)}"
                raise UsageError(name, column, allowed)
    if ax is None:
        ax = plt.figure(FigureClass=ShownOnce, figsize=(7, 4), layout="constrained").subplots()
    colours = len(plt.rcParams["axes.prop_cycle"])
    lines = [
        _line(ax, run, label, x, y, STYLES[number // colours % len(STYLES)])
        for number, (run, label) in enumerate(zip(runs, labels, strict=True))
    ]
    if any(run.crashes for run in runs):
        lines.append(Line2D([], [], color="0.3", marker="x", linestyle="", label="crash"))
    ax.legend(handles=lines, fontsize="small")
    ax.set_xlabel(x)
    ax.set_ylabel(f"{y.removesuffix('_mean')}, mean of live nodes" if y.endswith("_mean") else y)
    ax.xaxis.set_major_locator(MaxNLocator("auto", steps=[1, 2, 5, 10], integer=x == "cycle"))
    ax.grid(alpha=0.25)
    return ax.figure.figure


def _line(ax: Axes, run: Overview, label: str, x: str, y: str, style: str) -> Line2D:
    """Draw a run: its curve, the band of its nodes, and a cross for each cycle with crashes."""
    curve = run.curve
    # A dollar sign would start a formula, and a legend omits labels that begin with '_'.
    label = label.replace("$", r"\$").lstrip("_") + (" (INVALID)" if run.reasons else "")
    marker = "o" if len(curve[x]) == 1 else ""
    (line,) = ax.plot(curve[x], curve[y], linestyle=style, marker=marker, label=label)
    if y == f"{run.score}_mean":
        low, high = curve[f"{run.score}_min"], curve[f"{run.score}_max"]
        ax.fill_between(curve[x], low, high, color=line.get_color(), alpha=0.12, linewidth=0)
    if run.crashes and (known := ~np.isnan(curve[y])).any():
        cycles = sorted(run.crashes)
        at = np.interp(cycles, curve["cycle"], curve[x])
        height = np.interp(cycles, curve["cycle"][known], curve[y][known])
        ax.scatter(at, height, s=55, marker="x", color=line.get_color(), zorder=3)
    return line
