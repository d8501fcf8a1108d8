"""Figure of a benchmark: the median with its interval, a band from p95 to p99, and the bound.

For one file, colours are variants. For several files, colours are files, and each variant has its
own panel.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import NullLocator

from healmpi_analysis.bench.reading import KEY, Bench, Panel, cases_of, panels
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.formatting import binary

MOST_PANELS = 6
TICKS = {1: 6, 2: 3}
"""Largest number of ticks, by the number of panels next to each other."""
AXES = {"bytes": "bytes of a message", "ranks": "ranks", "degree": "messages"}
DRAWN = ["figure", "low", "high", "p95", "p99", "least"]
"""Columns that have the same unit as the column `figure`."""


def figures(benchmark: str, title: str, benches: Sequence[Bench]) -> Iterator[Picture]:
    """Draw the figures of one benchmark; none if it has no valid case."""
    cases = cases_of(benches).query("valid and benchmark == @benchmark and figure > 0")
    if cases.empty:
        return iter(())
    series = "file" if len(benches) > 1 else "variant"
    apart = ["variant"] if len(benches) > 1 else []
    looks = style.Palette([bench.name for bench in benches] if apart else cases["variant"])

    def drawn(piece: Sequence[Panel]) -> Picture:
        frame = pd.concat([panel.cases for panel in piece])[["file", *KEY, "unit", *DRAWN]]
        return Picture(_figure(piece, series, looks), _caption(frame, cases), frame=frame)

    return pictures(benchmark, title, style.chunks(panels(cases, apart), MOST_PANELS), drawn)


def _caption(frame: pd.DataFrame, cases: pd.DataFrame) -> str:
    bounds = "; ".join(cases.loc[cases["least"].notna(), "bound"].unique())
    known = bounds and frame["least"].notna().any()
    dotted = f" Dotted lines: the bound ({bounds})." if known else ""
    return f"Median with its 95 % interval; band: p95 to p99.{dotted} Both axes are logarithmic."


def _figure(piece: Sequence[Panel], series: str, looks: style.Palette) -> Figure:
    names = {name for panel in piece for name in panel.cases[series]}
    units = {panel.cases["unit"].iloc[0] for panel in piece}
    legend_in = 0.16 * (len(names) + 1) + 0.4
    figure, grid, columns = style.grid(len(piece), (2.7, 2.1), legend_in, sharey=len(units) == 1)
    places = _places(piece)
    ticks = _ticks(places, TICKS[columns])
    labels = [binary(tick) if piece[0].across == "bytes" else str(tick) for tick in ticks]
    for index, (axes, panel) in enumerate(zip(grid, piece, strict=True)):
        for name, mine in panel.cases.groupby(series, sort=False):
            _line(axes, mine[panel.across].map(places), mine, str(name), looks[str(name)])
        axes.set_title(style.wrapped(panel.title, 34 if columns > 1 else 60))
        if index % columns == 0 or len(units) > 1:
            axes.set_ylabel(f"{panel.cases['unit'].iloc[0]}, logarithmic")
        axes.set(xscale="log", yscale="log")
        axes.set_xticks([places[tick] for tick in ticks], labels)
        axes.xaxis.set_minor_locator(NullLocator())
        on_this_scale = piece if len(units) == 1 else [panel]
        drawn = pd.concat([other.cases[DRAWN] for other in on_this_scale])
        style.few_numbers(axes.yaxis, drawn.min(axis=None), drawn.max(axis=None))
    style.label_below(grid, columns, f"{AXES[piece[0].across]}, logarithmic")
    style.legend_below(figure, grid, columns=0)
    return figure


def _line(axes: Axes, x: pd.Series, cases: pd.DataFrame, name: str, look: style.Look) -> None:
    """Draw the cases of one variant or file. x: their positions."""
    if len(cases) > 1:
        axes.fill_between(x, cases["p95"], cases["p99"], color=look.colour, alpha=0.18, linewidth=0)
    else:
        axes.vlines(x, cases["p95"], cases["p99"], color=look.colour, alpha=0.25, linewidth=7)
    axes.plot(x, cases["figure"], marker=look.marker, markersize=4.5, label=name, **look.line)
    axes.vlines(x, cases["low"], cases["high"], color=look.colour, linewidth=1.3)
    if cases["least"].notna().any():
        dots: dict[str, Any] = {"linewidth": 1.1, "linestyle": (0, (1, 1.6))}
        dots |= {"marker": "_", "markersize": 6, "color": look.colour}
        axes.plot(x, cases["least"], label="bound", **dots)


def _places(piece: Sequence[Panel]) -> dict[int, float]:
    """Return the position of each value on the horizontal axis.

    A logarithmic axis has no position for 0, so 0 is placed to the left of the other values.
    """
    values = sorted({int(value) for panel in piece for value in panel.cases[panel.across]})
    positive = [value for value in values if value > 0] or [1]
    before = positive[0] / max(2.0, (positive[-1] / positive[0]) ** 0.25)
    return {value: float(value) if value > 0 else before for value in values}


def _ticks(places: dict[int, float], most: int) -> list[int]:
    """Return at most this many values, so far apart on the axis that their labels do not touch."""
    first, *others = places
    factor = (max(places.values()) / places[first]) ** (1 / (most - 0.5))
    chosen = [first]
    for value in others:
        if places[value] >= factor * places[chosen[-1]]:
            chosen.append(value)
    return chosen
