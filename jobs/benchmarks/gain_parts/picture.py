"""Draws the share of ideal DDP's gain over the bandwidth."""

from gain_parts.comparisons import NAMES, Point
from gain_parts.settings import values_of
from learners.runs import DDP, DILOCO, PEER, POWERSGD, WAITING_PEER
from learners.tables import gain_percent
from matplotlib.axes import Axes
from matplotlib.figure import Figure

COLOURS = {
    PEER: "#d95f02",
    WAITING_PEER: "#f2b27e",
    POWERSGD: "#2b6ca3",
    DILOCO: "#8fbf9f",
    DDP: "#8693a0",
}
BAR_WIDTH = 0.17
FLOOR_PERCENT = -25
"""Bars end here. DDP on a slow link is so far below that it would flatten all others."""


def _draw_bar(axes: Axes, place: float, point: Point) -> None:
    gain = gain_percent(*point.paired_losses)
    if gain is None:
        axes.text(place, 3, "no figure", rotation=90, ha="center", size="small")
        return
    share, margin = gain
    method = point.series.run.method
    height = max(share, FLOOR_PERCENT)
    axes.bar(place, height, 0.9 * BAR_WIDTH, color=COLOURS[method], label=NAMES[method])
    top = height
    if share > FLOOR_PERCENT:
        top += margin
        axes.vlines(place, share - margin, top, color="0.2", linewidth=0.8)
    backdrop = {"color": "white", "pad": 0}
    axes.text(place, max(0, top) + 3, f"{share:.0f}", ha="center", size="small", bbox=backdrop)


def _caption(point: Point) -> str:
    run = point.series.run
    seeds = len(point.series.outcomes)
    spread = f"Means of {seeds} seeds with 95 % intervals" if seeds > 1 else "One seed"
    return (
        f"{run.processes} workers train a transformer with {values_of(run):,} parameters for the "
        f"time of {run.steps} steps.\n{spread}. Bars are cut off at {FLOOR_PERCENT} %."
    )


def draw(points: list[Point]) -> Figure:
    figure = Figure(figsize=(8, 4), dpi=150, layout="constrained")
    axes = figure.subplots()
    divisors = sorted({point.divisor for point in points})
    measured = {point.series.run.method for point in points}
    methods = [method for method in NAMES if method in measured]
    for point in points:
        offset = methods.index(point.series.run.method) - (len(methods) - 1) / 2
        _draw_bar(axes, divisors.index(point.divisor) + BAR_WIDTH * offset, point)

    for level in (0, 100):
        axes.axhline(level, color="0.7", linewidth=0.8, zorder=0)
    axes.margins(y=0.1)
    axes.set_ylim(bottom=FLOOR_PERCENT)
    axes.set_yticks([0, 50, 100], ["one process: 0", "50", "ideal DDP: 100"])
    links = [f"1/{divisor} of " if divisor > 1 else "" for divisor in divisors]
    axes.set_xticks(range(len(links)), [f"{link}DDP's\nbandwidth" for link in links])
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)

    bars, names = axes.get_legend_handles_labels()
    bar_by_name = dict(zip(names, bars, strict=True))
    axes.legend(
        handles=list(bar_by_name.values()),
        loc="lower left",
        bbox_to_anchor=(0, 1),
        ncols=4,
        frameon=False,
        fontsize="small",
    )
    figure.suptitle("Share of ideal DDP's gain in equal time, % (higher is better)", weight="bold")
    axes.set_xlabel(_caption(points[0]), loc="left", color="0.35", size="small", labelpad=8)
    return figure
