"""The picture of a contest: a panel for each race, with a bar for each algorithm.

It is made for a width of 900 pixels. Colours show roles, not algorithms: HEAL, the best baseline of
the race, and the others.
"""

from __future__ import annotations

import math
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import pandas as pd

from healmpi_analysis.contest import tables
from healmpi_analysis.contest.results import LOSES, TIES, WINS, Contest, Entry, Result
from healmpi_analysis.figures.picture import COLUMNS, Picture, pictures
from healmpi_analysis.figures.style import COLOURS, chunks, new_figure
from healmpi_analysis.formatting import extent
from healmpi_analysis.metrics import of_held_models

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

MOST_PANELS, MOST_COLUMNS, MOST_LETTERS = 30, 5, 34
WIDTH_IN, BAR_IN, LINE_IN, GAP_IN, HEAD_IN, LETTER_IN = 9.0, 0.155, 0.145, 0.16, 0.8, 0.068
HEAL, BASELINE, OTHER, INK, SOFT = COLOURS[0], COLOURS[1], "#b9bfc6", "#1b1f24", "#5a6470"
SIZE = 8

_ROOM = 1.24
"""Width of a panel relative to its longest bar. The rest is for the numbers."""


def contest_pictures(contest: Contest) -> Iterator[Picture]:
    """Yield the picture, or several if there are very many races."""
    title = f"Simulated seconds until {tables.goal(contest.results)} is reached"
    pieces = chunks(contest.results, MOST_PANELS)
    return pictures(
        "contest", "All algorithms in a picture", pieces, lambda piece: _picture(piece, title)
    )


def _picture(results: Sequence[Result], title: str) -> Picture:
    columns = _columns(results)
    rows = [results[start : start + columns] for start in range(0, len(results), columns)]
    names = [_names(row) for row in rows]
    left = 0.2 + LETTER_IN * min(MOST_LETTERS, max(len(one) for mine in names for one in mine))
    width = (WIDTH_IN - left) / columns
    headings = [[_heading(one, results, width) for one in row] for row in rows]
    above = [LINE_IN * max(map(len, row)) + 0.05 for row in headings]
    height = HEAD_IN + sum(above) + sum(BAR_IN * len(mine) + GAP_IN for mine in names)
    figure = new_figure(height, width_in=WIDTH_IN)
    figure.set_layout_engine("none")
    _head(figure, title, results)
    bottom = height - HEAD_IN
    for row, mine, texts, room in zip(rows, names, headings, above, strict=True):
        bottom -= room + BAR_IN * len(mine)
        for place, (result, lines) in enumerate(zip(row, texts, strict=True)):
            x, top = left + place * width, bottom + BAR_IN * len(mine) + room
            box = x / WIDTH_IN, bottom / height, (width - 0.1) / WIDTH_IN
            axes = figure.add_axes((*box, BAR_IN * len(mine) / height))
            _panel(axes, result, mine, named=not place)
            for line, (text, look) in enumerate(lines, 1):
                _write(figure, x, top - line * LINE_IN + 0.02, text, **look)
        bottom -= GAP_IN
    caption = (
        "Dotted outlines end where the runs ended. "
        "Bars and numbers: medians over the seeds. "
        "Lines: from the fastest to the slowest seed, with an arrow if that never reached the target."
    )
    return Picture(figure, caption, wide=True, frame=_frame(results))


def _columns(results: Sequence[Result]) -> int:
    """Return the number of panels in a row: one network in each row, if they all fill it."""
    counts = set(Counter((one.race.task, one.race.network) for one in results).values())
    if len(counts) == 1 and 3 <= min(counts) <= MOST_COLUMNS:
        return min(counts)
    return math.ceil(len(results) / math.ceil(len(results) / 4))


def _names(results: Sequence[Result]) -> list[str]:
    """Return the names of the bars, HEAL first."""
    found = {(not entry.is_heal, entry.name) for one in results for entry in one.entries}
    return [name for _, name in sorted(found)]


def _write(figure: Figure, x_in: float, y_in: float, text: str, **look: Any) -> None:
    figure.text(x_in, y_in, text, {"size": SIZE} | look, transform=figure.dpi_scale_trans)


def _head(figure: Figure, title: str, results: Sequence[Result]) -> None:
    """Write the title and the legend."""
    top = figure.get_figheight()
    _write(figure, 0.1, top - 0.24, f"{title} (shorter is better)", size=11, weight="bold")
    _write(figure, 0.1, top - 0.43, _what_was_run(results), color=INK)
    has_heal = any(one.best(heal=True) for one in results)
    roles = [("HEAL", HEAL), ("best baseline", BASELINE)] if has_heal else [("first", BASELINE)]
    x = 0.1
    for name, colour in (*roles, ("others", OTHER)):
        _write(figure, x, top - 0.64, "■", color=colour, size=10)
        _write(figure, x + 0.17, top - 0.63, name, color=INK)
        x += 0.35 + LETTER_IN * len(name)
    text = "bar: median of the seeds     line: their range     ▸ a seed did not reach it"
    _write(figure, x + 0.1, top - 0.63, text, color=SOFT)


def _what_was_run(results: Sequence[Result]) -> str:
    tasks = {one.race.task for one in results}
    entries = [entry for one in results for entry in one.entries]
    nodes = extent([entry.group.runs[0].facts.nodes for entry in entries])
    seeds = extent([len(entry.finishes) for entry in entries])
    task = textwrap.shorten(min(tasks), 90) if len(tasks) == 1 else f"{len(tasks)} tasks"
    held = of_held_models([run for entry in entries for run in entry.group.runs], "; scores ")
    return (
        f"{task}; {nodes} nodes; {seeds} seed{'s' * (seeds != '1')}{held}. "
        "Each panel has its own scale."
    )


def _heading(result: Result, results: Sequence[Result], width_in: float) -> list[tuple[str, dict]]:
    """Return the lines above a panel, each with its look."""
    race, letters = result.race, int((width_in - 0.1) / (0.85 * LETTER_IN))
    about = [race.task] * (len({one.race.task for one in results}) > 1) + [race.faults]
    if len({one.target for one in results}) > 1:
        about.append(f"to {result.target}")
    colour = {WINS: HEAL, LOSES: BASELINE}.get(result.standing, SOFT)
    parts: list[tuple[str, dict]] = [
        (race.network, {"weight": "bold", "color": INK}),
        (", ".join(about), {"color": INK}),
        (_verdict(result), {"color": colour, "style": "italic"}),
    ]
    return [
        (line, look)
        for text, look in parts
        for line in textwrap.wrap(text, letters, max_lines=3, placeholder="…")
    ]


def _verdict(result: Result) -> str:
    """Return where HEAL stands or, without that, why the race is unclear."""
    if result.duel and result.standing in (WINS, LOSES):
        return f"HEAL {result.standing}, {tables.factor(result.duel)}".replace("at least", "≥")
    if result.standing == TIES:
        return f"HEAL {TIES}"
    lead = result.duel or result.lead
    return result.unclear if lead is None else f"unclear: {lead.unclear}" * bool(lead.unclear)


def _panel(axes: Axes, result: Result, names: Sequence[str], *, named: bool) -> None:
    entries = {one.name: one for one in result.entries}
    longest = max(finish.least_s for one in result.entries for finish in one.finishes)
    axes.set(xlim=(0, _ROOM * longest), ylim=(len(names) - 0.5, -0.5))
    axes.set_axis_off()
    axes.axvline(0, color=SOFT, linewidth=1.2)
    for row, name in enumerate(names):
        entry = entries.get(name)
        if named:
            label = name if len(name) <= MOST_LETTERS else f"{name[: MOST_LETTERS - 1]}…"
            axes.text(-0.04 * longest, row, label, size=SIZE, ha="right", va="center", color=INK)
        if entry is None:
            axes.text(0.04 * longest, row, "not run", size=SIZE - 1, va="center", color=OTHER)
        else:
            strong = entry is result.best(heal=False)
            _bar(axes, row, entry, HEAL if entry.is_heal else BASELINE if strong else OTHER)


def _bar(axes: Axes, row: int, entry: Entry, colour: str) -> None:
    """Draw a bar with its number. An entry that does not arrive is an outline as long as its runs."""
    gap = 0.025 * axes.get_xlim()[1]
    look: dict[str, Any] = {"size": SIZE, "va": "center", "color": SOFT}
    if colour != OTHER:
        look |= {"color": colour, "weight": "bold"}
    if not entry.arrives:
        axes.barh(row, entry.least_s, 0.8, fill=False, edgecolor=colour, linewidth=0.6, ls=":")
        some = f"reached by {entry.reached} of {len(entry.finishes)}"
        text = some if entry.reached else tables.NOT_REACHED
        look["size"] = SIZE - 1
        axes.text(gap, row + 0.04, text, **look)
        return
    low, high = min(entry.times), max(one.least_s for one in entry.finishes)
    axes.barh(row, entry.seconds, 0.8, color=colour)
    axes.plot([low, high], [row, row], color=INK, linewidth=1, solid_capstyle="butt")
    if entry.reached < len(entry.finishes):
        axes.plot(high, row, ">", color=INK, markersize=3)
    axes.text(high + gap, row + 0.04, tables.seconds(entry.seconds), **look)


def _range(entry: Entry) -> tuple[float, float]:
    return min(entry.times), max(entry.times)


def _frame(results: Sequence[Result]) -> pd.DataFrame:
    """Return the numbers of the picture. Those of runs that never arrive are empty."""
    rows = [
        (f"{one.race.network}; {one.race.faults}", entry.name, entry.seconds, *_range(entry))
        for one in results
        for entry in one.entries
    ]
    frame = pd.DataFrame(rows, columns=["panel", "row", "x", "low", "high"])
    return frame.replace(math.inf, math.nan).reindex(columns=COLUMNS)
