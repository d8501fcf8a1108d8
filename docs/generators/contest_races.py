"""Draws docs/contest-races.png, the ratios in the table of results in docs/contest.md.

python docs/generators/contest_races.py
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from contest_times import DOCS, named_races
from matplotlib.figure import Figure

PICTURE = DOCS / "contest-races.png"
COLOURS = {"wins": "#d95f02", "ties": "black", "loses": "#1f5fa8"}
GREY = "#77828d"
TICKS = (0.8, 0.9, 1, 1.1, 1.2, 1.4, 1.7)


class Race(NamedTuple):
    """The time of heal-fast divided by that of the all-reduce. verdict: '' if undecided."""

    name: str
    ratio: float
    low: float
    high: float
    verdict: str
    survives_holm: bool

    @property
    def label(self) -> str:
        if not self.verdict:
            return "undecided"
        return self.verdict if self.survives_holm else f"{self.verdict} before correction"


def ratios() -> Iterator[Race]:
    """The rows of the table, in which a verdict is bold if it survives the correction."""
    for field, faults, row in named_races():
        name = f"{field}, {faults}"
        numbers, _, verdict = row["ratio"].partition("]")
        ratio, low, high = map(float, re.findall(r"[\d.]+", numbers))
        yield Race(name, ratio, low, high, verdict.strip(" *"), "**" in verdict)


def description() -> str:
    """The picture in words. Its file has them too, so a test can tell whether it is current."""
    return "; ".join(
        f"{race.name}: {race.ratio} [{race.low}, {race.high}] {race.label}" for race in ratios()
    )


def draw() -> Figure:
    figure = Figure(figsize=(7.5, 5.4), dpi=150, layout="constrained")
    axes = figure.subplots()
    axes.axvline(1, color="black", linewidth=0.8)
    beside = axes.get_yaxis_transform()
    rows = list(ratios())
    for y, race in enumerate(rows):
        colour = COLOURS[race.verdict] if race.survives_holm else GREY
        weight = "bold" if race.survives_holm else "normal"
        axes.hlines(y, race.low, race.high, color=colour, linewidth=2)
        axes.plot(race.ratio, y, "o", color=colour)
        axes.text(1.02, y, race.label, transform=beside, va="center", color=colour, weight=weight)
    axes.set_yticks(range(len(rows)), [race.name for race in rows])
    axes.set_ylabel("field, faults")
    axes.invert_yaxis()
    axes.set_xscale("log")
    axes.set_xticks(TICKS, map(str, TICKS))
    axes.minorticks_off()
    axes.tick_params(left=False)
    axes.spines[["left", "top", "right"]].set_visible(False)
    axes.set_title("Simulated time of heal-fast / all-reduce", loc="left", weight="bold")
    method = (
        "Below 1, heal-fast is faster. Lines are 95 % intervals over paired seeds.\n"
        f"Colour: the verdict survives Holm's correction for {len(rows)} races."
    )
    axes.set_xlabel(method, loc="left", color="0.35", size="small")
    return figure


if __name__ == "__main__":
    draw().savefig(PICTURE, metadata={"Description": description(), "Software": None})
