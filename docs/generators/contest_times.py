"""Draws docs/contest-times.png, a summary of the table of results in docs/contest.md.

python docs/generators/contest_times.py
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from statistics import geometric_mean
from typing import NamedTuple

from matplotlib.figure import Figure

DOCS = Path(__file__).resolve().parents[1]
PAGE = DOCS / "contest.md"
RUN_TABLE = "| field | faults | `butterfly` |"
RATIO_TABLE = "| field | faults | `heal+` / server |"
PEER_TABLE = "| field | faults | default |"
PICTURE = DOCS / "contest-times.png"
ENTRANTS = {
    "`butterfly`": "all-reduce (butterfly)",
    "`heal-fast`": "heal-fast",
    "`heal+`": "heal+",
    "fast server": "server with 10 Gbit/s",
    "server": "server with an ordinary link",
    "`heal`": "heal",
    "`epidemic`": "epidemic learning",
}
"""Column of the table -> name in the picture."""


class Bar(NamedTuple):
    """An entrant's mean time. It is a lower bound if a run has missed the target."""

    name: str
    seconds: float
    is_bound: bool

    @property
    def label(self) -> str:
        return f"{'more than ' if self.is_bound else ''}{self.seconds:.0f} s"


def table_in(page: str, beginning: str) -> str:
    (table,) = (part for part in page.split("\n\n") if part.startswith(beginning))
    return table


def races(beginning: str = RUN_TABLE) -> list[dict[str, str]]:
    """The rows of a table, by column."""
    lines = table_in(PAGE.read_text(encoding="utf-8"), beginning).splitlines()
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return [dict(zip(header, row, strict=True)) for row in rows]


def named_races(beginning: str = RUN_TABLE) -> Iterator[tuple[str, str, dict[str, str]]]:
    """The field and faults of each row, with the row. Only the first row of a field names it."""
    field = ""
    for row in races(beginning):
        field = row["field"] or field
        yield field.strip("`"), row["faults"].strip("`"), row


def bar_of(column: str) -> Bar:
    cells = [race[column] for race in races()]
    times_s = [float(cell.removeprefix(">")) for cell in cells]
    is_bound = any(cell.startswith(">") for cell in cells)
    return Bar(ENTRANTS[column], geometric_mean(times_s), is_bound)


def description() -> str:
    """The picture in words. Its file has them too, so a test can tell whether it is current."""
    return "; ".join(f"{bar.name}: {bar.label}" for bar in map(bar_of, ENTRANTS))


def draw() -> Figure:
    figure = Figure(figsize=(7.5, 3.4), dpi=150, layout="constrained")
    axes = figure.subplots()
    for bar in sorted(map(bar_of, ENTRANTS), key=lambda bar: bar.seconds):
        colour = "#d95f02" if bar.name.startswith("heal") else "#8693a0"
        drawn = axes.barh(bar.name, bar.seconds, height=0.7, color=colour)
        axes.bar_label(drawn, [bar.label], padding=5)
    axes.invert_yaxis()
    axes.margins(x=0.25)
    axes.set_xticks([])
    axes.tick_params(left=False)
    axes.spines[:].set_visible(False)
    axes.set_title("Simulated time to the target (shorter is better)", loc="left", weight="bold")
    method = (
        f"Geometric mean of {len(races())} races, whose time limits are the same for all.\n"
        '"More than": some runs missed the target. All are tuned; heal is the published\n'
        "protocol plus Nesterov momentum and a codec. Both servers have standbys."
    )
    axes.set_xlabel(method, loc="left", color="0.35", size="small")
    return figure


if __name__ == "__main__":
    draw().savefig(PICTURE, metadata={"Description": description(), "Software": None})
