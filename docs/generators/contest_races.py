"""Draws docs/contest-races.png, the table of ratios in docs/contest.md.

python docs/generators/contest_races.py
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from contest_times import DOCS, RATIO_TABLE, named_races
from matplotlib.axes import Axes
from matplotlib.figure import Figure

PICTURE = DOCS / "contest-races.png"
COLUMNS = ("`heal+` / server", "`heal+` / all-reduce", "`heal-fast` / all-reduce")
COLOURS = {"wins": "#d95f02", "ties": "black", "loses": "#1f5fa8"}
GREY = "#77828d"
TICKS = (0.25, 0.5, 1, 2, 4)


class Race(NamedTuple):
    """One entrant's time divided by another's.

    - numbers: the ratio and the ends of its interval; only the ratio if it is a bound; none if
      both entrants have missed the target
    - sign: '<' or '>' for a bound, otherwise ''
    - verdict: '' if undecided
    """

    name: str
    numbers: list[float]
    sign: str
    verdict: str
    survives_holm: bool


def ratios(column: str) -> Iterator[Race]:
    """The cells of a column, in which a verdict is bold if it survives the correction."""
    for field, faults, row in named_races(RATIO_TABLE):
        cell = row[column]
        numbers = [float(number) for number in re.findall(r"[\d.]+", cell)]
        sign = cell[0] if cell[0] in "<>" else ""
        verdict = cell.partition("]")[2]
        yield Race(f"{field}, {faults}", numbers, sign, verdict.strip(" *"), "**" in verdict)


def description() -> str:
    """The picture in words. Its file has them too, so a test can tell whether it is current."""
    rows = named_races(RATIO_TABLE)
    return "; ".join(
        f"{field}, {faults}: {', '.join(row[column] for column in COLUMNS)}"
        for field, faults, row in rows
    )


def draw_column(axes: Axes, column: str) -> None:
    axes.axvline(1, color="black", linewidth=0.8)
    races = list(ratios(column))
    for y, race in enumerate(races):
        if not race.numbers:
            continue
        colour = COLOURS[race.verdict] if race.survives_holm else GREY
        ratio, *interval = race.numbers
        axes.plot(interval, [y] * len(interval), color=colour, linewidth=2)
        axes.plot(ratio, y, race.sign or "o", color=colour)
    axes.set_yticks(range(len(races)), [race.name for race in races])
    axes.set_ylim(len(races) - 0.5, -0.5)
    axes.set_xscale("log")
    axes.set_xticks(TICKS, map(str, TICKS))
    axes.minorticks_off()
    axes.tick_params(left=False)
    axes.spines[["left", "top", "right"]].set_visible(False)
    axes.set_title(column.replace("`", ""), weight="bold", size="medium")


def draw() -> Figure:
    figure = Figure(figsize=(8.5, 5.4), dpi=150, layout="constrained")
    for axes, column in zip(figure.subplots(1, 3, sharex=True, sharey=True), COLUMNS, strict=True):
        draw_column(axes, column)
    method = (
        "Ratios of simulated times: below 1, the first entrant is faster. Lines are 95 % intervals "
        "over paired seeds.\nColour: the verdict survives Holm's correction. A triangle is a bound, "
        "since one side has missed the target."
    )
    figure.supxlabel(method, color="0.35", size="small")
    return figure


if __name__ == "__main__":
    draw().savefig(PICTURE, metadata={"Description": description(), "Software": None})
