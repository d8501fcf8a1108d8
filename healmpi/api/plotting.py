"""Draws learning curves with matplotlib."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import matplotlib.pyplot as plt
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.font_manager import FontProperties
from matplotlib.lines import Line2D
from matplotlib.ticker import MaxNLocator

from healmpi.api.groups import Group, compared_column, described
from healmpi.results.overview import Overview
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi_analysis.seeds import MeanCurve

STYLES = ("-", "--", "-.", ":", (0, (7, 2)), (0, (4, 1, 1, 1, 1, 1)), (0, (2, 3)))
"""Line styles. They tell lines apart in black and white, and if there are more than colours."""


class ShownOnce(Figure):
    """A figure that a notebook does not show again at the end of the cell that has returned it."""

    def _repr_mimebundle_(self, **formats: Any) -> dict[str, Any]:
        if "inline" in plt.get_backend():
            plt.close(self)
        return {}  # the backend adds the picture


def draw(groups: Sequence[Group], x: str, y: str | None, ax: Axes | None) -> Figure:
    """The arguments are those of `result.plot`. Raises UsageError."""
    y = y or compared_column(groups) or "hubs"
    _check(groups, x, y)
    if ax is None:
        ax = plt.figure(FigureClass=ShownOnce, figsize=(7, 4), layout="constrained").subplots()
    # All bands of a picture mean the same.
    counts = {len(_drawn(group)) for group in groups}
    has_seeds = max(counts) > 1
    seeds = max(counts) if len(counts) == 1 else "n"
    bands = f"bands: 95 % intervals over {seeds} seeds" if has_seeds else None
    lines = []
    for number, group in enumerate(groups):
        runs = _drawn(group)
        line = _line(ax, runs, x, y, STYLES[number % len(STYLES)])
        if not has_seeds and (extremes := _extremes(runs[0], y)):
            _band(ax, line, *extremes)
            bands = "bands: worst to best node"
        _mark_crashes(ax, line, runs, x)
        lines.append(line)
    names = [_name(group, with_count=len(counts) > 1) for group in groups]
    if any(run.crashes for group in groups for run in _drawn(group)):
        lines.append(Line2D([], [], color="0.3", marker="x", linestyle=""))
        names.append("crash")
    _legend(ax, lines, names, bands)
    ax.set_xlabel(x)
    ax.set_ylabel(described(y).replace(", ", ",\n"))
    ax.xaxis.set_major_locator(MaxNLocator("auto", steps=[1, 2, 5, 10], integer=x == "cycle"))
    ax.grid(alpha=0.25)
    return ax.figure.figure


def _drawn(group: Group) -> Sequence[Overview]:
    """The runs of a line. As in a report, invalid ones count only if there are no others."""
    return group.valid or group.runs


def _check(groups: Sequence[Group], x: str, y: str) -> None:
    for group in groups:
        runs = _drawn(group)
        for run in runs:
            allowed = f"expected a column that {group.label} has: {', '.join(run.curve)}"
            if x not in run.curve:
                raise UsageError("x", x, allowed)
            if run.column(y) is None:
                raise UsageError("y", y, allowed)


def _name(group: Group, with_count: bool) -> str:
    """The text of a line in the legend."""
    remarks = [f"n={len(_drawn(group))}"] if with_count else []
    if not group.valid:
        remarks.append("INVALID")
    elif invalid := len(group.runs) - len(group.valid):
        remarks.append(f"{invalid} INVALID left out")
    return f"{group.label} ({', '.join(remarks)})" if remarks else group.label


def _line(ax: Axes, runs: Sequence[Overview], x: str, y: str, style: Any) -> Line2D:
    """Draw the curve of a run, or the mean of several with its interval."""
    if len(runs) == 1:
        (line,) = ax.plot(runs[0].curve[x], _column(runs[0], y), linestyle=style)
    else:
        curve = _over_seeds(runs, x, y)
        (line,) = ax.plot(curve.x, curve.mean, linestyle=style)
        _band(ax, line, curve.low, curve.high)
    if np.size(line.get_xdata()) == 1:
        line.set_marker("o")
    return line


def _column(run: Overview, name: str) -> np.ndarray:
    values = run.column(name)
    assert values is not None, "the columns have been checked"
    return values


def _over_seeds(runs: Sequence[Overview], x: str, y: str) -> MeanCurve:
    from healmpi_analysis.seeds import Curve, mean_curve  # imports scipy

    curves = []
    for run in runs:
        values = _column(run, y)
        is_known = ~np.isnan(values)
        curves.append(Curve(run.curve[x][is_known], values[is_known]))
    main = runs[0].score
    return mean_curve(curves, main if y.rpartition("_")[0].endswith(main.name) else None)


def _extremes(run: Overview, y: str) -> tuple[np.ndarray, np.ndarray] | None:
    """The least and the largest value of the nodes, if y is a mean for which they are known."""
    least = run.column(y.removesuffix("_mean") + "_min")
    largest = run.column(y.removesuffix("_mean") + "_max")
    return None if least is None or largest is None else (least, largest)


def _band(ax: Axes, line: Line2D, low: np.ndarray, high: np.ndarray) -> None:
    edge = 8 if len(low) == 1 else 0  # the band of a single point is only its edge
    ax.fill_between(line.get_xdata(), low, high, color=line.get_color(), alpha=0.12, linewidth=edge)


def _mark_crashes(ax: Axes, line: Line2D, runs: Sequence[Overview], x: str) -> None:
    """Put a cross on the line for each cycle in which nodes of one of its runs have crashed."""
    places = {
        float(np.interp(cycle, run.curve["cycle"], run.curve[x]))
        for run in runs
        for cycle in run.crashes
    }
    points = np.asarray(line.get_xydata())
    points = points[~np.isnan(points[:, 1])]
    if places and len(points):
        ordered = sorted(places)
        heights = np.interp(ordered, points[:, 0], points[:, 1])
        ax.scatter(ordered, heights, s=55, marker="x", color=line.get_color(), zorder=3)


def _legend(ax: Axes, lines: Sequence[Line2D], names: Sequence[str], title: str | None) -> None:
    """Add a legend that shows the names as they are.

    To matplotlib, a dollar sign starts a formula, and a label that begins with '_' is hidden.
    """
    legend = ax.legend(lines, [""] * len(lines), fontsize="small")
    if title:
        legend.set_title(title, prop=FontProperties(size="small"))
        legend.get_title().set_usetex(False)
    for line, text, name in zip(lines, legend.get_texts(), names, strict=True):
        text.set(text=name, parse_math=False, usetex=False)
        # For a legend that the user draws later.
        line.set_label(name.replace("$", r"\$").lstrip("_"))
