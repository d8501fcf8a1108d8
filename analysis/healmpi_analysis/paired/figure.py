"""The picture of paired differences: a panel for each opponent, and a row for each setting."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.figures.style import COLOURS, GREY, PALE, legend_below, new_figure, wrapped
from healmpi_analysis.formatting import with_unit
from healmpi_analysis.paired import texts
from healmpi_analysis.paired.differences import (
    BETTER,
    LEVEL,
    UNDECIDED,
    WORSE,
    Comparison,
    by_opponent,
)

if TYPE_CHECKING:  # only the package `figures` may be the first to import matplotlib
    from matplotlib.axes import Axes

COLUMNS, MOST_PANELS, MOST_ROWS = 3, 9, 24

LABEL_LETTERS = 40
"""The width of a row's label. It has at most two lines."""

MARKS = {
    BETTER: (COLOURS[0], "^"),
    WORSE: (COLOURS[1], "v"),
    LEVEL: ("black", "s"),
    UNDECIDED: (GREY, "o"),
}
"""The colour and the marker of each verdict."""

Row = tuple[str, str]
"""A task and a setting. The row without a setting is the heading of its task."""


def paired_picture(comparisons: Sequence[Comparison]) -> Picture:
    """Draw as many comparisons as fit. Only those with the same score can share an axis."""
    alike = [duel for duel in comparisons if duel.score == comparisons[0].score]
    all_rows = ((duel.task, setting) for duel in alike for setting in ("", duel.setting))
    rows = list(dict.fromkeys(all_rows))[:MOST_ROWS]
    panels = by_opponent([duel for duel in alike if (duel.task, duel.setting) in rows])[
        :MOST_PANELS
    ]

    columns = min(COLUMNS, len(panels))
    lines = math.ceil(len(panels) / columns)
    figure = new_figure(lines * (0.8 + 0.33 * len(rows)) + 0.3, width_in=3.0 + 2.4 * columns)
    all_axes = figure.subplots(lines, columns, sharey=True, squeeze=False).flatten().tolist()
    for axes, duels in zip(all_axes, panels, strict=False):
        _name_rows(axes, rows)
        _draw_panel(axes, duels, rows)
    for unused in all_axes[len(panels) :]:
        unused.set_visible(False)
    legend_below(figure, all_axes, columns=len(MARKS))

    drawn = [duel for duels in panels for duel in duels]
    caption = "Means over paired seeds, with 95 % intervals. Each panel has its own scale."
    if len(drawn) < len(comparisons):
        caption += (
            f" The picture has {len(drawn)} of {len(comparisons)} differences, the table all."
        )
    frame = texts.table(drawn).frame
    return Picture(figure, caption, "paired", "Paired differences", wide=columns > 1, frame=frame)


def _name_rows(axes: Axes, rows: Sequence[Row]) -> None:
    axes.set_yticks(range(len(rows)), [_label(setting or task) for task, setting in rows])
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.tick_params(axis="y", left=False)
    axes.spines["left"].set_visible(False)
    axes.grid(visible=False)
    for place, (tick, (_, setting)) in enumerate(
        zip(axes.yaxis.get_major_ticks(), rows, strict=True)
    ):
        if setting:
            axes.axhline(place, color=PALE, linewidth=0.5, zorder=0)
        else:
            tick.label1.set_fontweight("bold")


def _label(text: str) -> str:
    lines = wrapped(text, LABEL_LETTERS).split("\n")
    return "\n".join(lines[:2]) + ("…" if len(lines) > 2 else "")


def _draw_panel(axes: Axes, duels: Sequence[Comparison], rows: Sequence[Row]) -> None:
    first = duels[0]
    axes.set_title(wrapped(f"{first.algorithm} minus {first.opponent}", 28))
    score = first.score
    axes.set_xlabel(f"points of {score.name}" if score.is_accuracy else with_unit(score))
    axes.axvline(0, color="black", linewidth=0.8, zorder=1)
    for duel in duels:
        row = rows.index((duel.task, duel.setting))
        if duel.is_shown:
            mean, low, high = texts.in_shown_unit(duel)
            colour, marker = MARKS[duel.verdict]
            axes.plot([low, high], [row, row], color=colour)
            axes.plot(mean, row, marker, color=colour, markersize=5, label=duel.verdict)
        else:
            label = axes.text(0.5, row, duel.verdict, transform=axes.get_yaxis_transform())
            label.set(ha="center", va="center", fontsize=8, backgroundcolor="white")
