"""Draws the loss of the demo's peers beside that of the process alone."""

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from healmpi.peer.demo.loops import Report
from healmpi.peer.demo.story import Outcome

COLOUR_OF_PEERS = "#d95f02"
COLOUR_ALONE = "#44505c"


def draw(outcome: Outcome) -> Figure:
    figure = Figure(figsize=(7.5, 3.4), dpi=150, layout="constrained")
    axes = figure.subplots()
    alone = _curve(axes, outcome.alone, outcome.begun_at, COLOUR_ALONE)
    alone.set_linestyle("--")
    peers = [_curve(axes, reports, outcome.begun_at, COLOUR_OF_PEERS) for reports in outcome.peers]

    loss_alone = outcome.alone[-1].loss
    loss_of_peers = max(report.loss for report in outcome.last_of_peers)
    _name(axes, alone, f"one process,\nnever killed: {loss_alone:.2f}", loss_alone > loss_of_peers)
    _name(axes, peers[-1], f"four peers: {loss_of_peers:.2f}", loss_alone <= loss_of_peers)

    for outage in outcome.outages:
        begin = outage.begun_at - outcome.begun_at
        end = outage.ended_at - outcome.begun_at
        axes.axvspan(begin, end, color="0.91", zorder=0)
        from_top = axes.get_xaxis_transform()
        axes.text((begin + end) / 2, 0.97, outage.title, transform=from_top, ha="center", va="top")

    # The loss of the untrained model would squeeze all others into a few pixels.
    lowest, highest = sorted([loss_alone, loss_of_peers])
    axes.set_ylim(lowest - 0.1, highest + 0.65)
    axes.margins(x=0)
    axes.set_xlabel("seconds")
    axes.set_ylabel("held-out loss (lower is better)")
    axes.set_title("A small transformer learns while its peers die", loc="left", weight="bold")
    axes.spines[["top", "right"]].set_visible(False)
    return figure


def _curve(axes: Axes, reports: list[Report], begun_at: float, colour: str) -> Line2D:
    seconds = [report.at - begun_at for report in reports]
    losses = [report.loss for report in reports]
    (line,) = axes.plot(seconds, losses, color=colour, linewidth=1.4)
    return line


def _name(axes: Axes, line: Line2D, name: str, is_upper: bool) -> None:
    """Write a name at the end of a line, on the side that faces away from the other line."""
    axes.annotate(
        name,
        xy=(1, 0),
        xycoords=line,
        xytext=(6, 0),
        textcoords="offset points",
        color=line.get_color(),
        weight="bold",
        va="bottom" if is_upper else "top",
    )
