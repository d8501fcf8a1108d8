"""The map of a contest: who is fastest, and by what factor, over faults and links.

Only a win has a colour, that of the winner. A tie is grey, and an undecided race is hatched. A win
or tie that fails Holm's correction for all races stays white.
Positions are in inches from the top left corner.
"""

from __future__ import annotations

import itertools
import math
import textwrap
from collections.abc import Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from healmpi_analysis.contest import tables
from healmpi_analysis.contest.grid import Cell, Grid, Network, grid_of
from healmpi_analysis.contest.results import FEW, SHORT, Contest, Entry, Result, duel_of
from healmpi_analysis.figures.colours import mixed
from healmpi_analysis.figures.picture import COLUMNS, Picture
from healmpi_analysis.figures.style import Palette, new_figure, palette_of
from healmpi_analysis.formatting import extent, short
from healmpi_analysis.metrics import of_held_models
from healmpi_analysis.ratios import TIES, WINS, holm
from healmpi_analysis.records import by
from healmpi_analysis.scenario import FAULT_FREE

WIDTH_IN = 9.6
LEFT_IN = 1.7
TOP_IN = 1.5
FOOT_IN = 0.4
LINE_IN = 0.2
COLUMN_IN = 1.95
ROW_IN = 1.3
GAP_IN = 0.07

INK = "#1b1f24"
SOFT = "#5a6470"

MOST_VARIANTS = 2
"""Number of small lines about variants of HEAL in a cell."""

_EQUAL_LINKS = 1.15
"""A smaller spread counts as none: control messages add bytes to a link, but no recorded time."""

_DEEPEST_LEAD = 3.0
"""The factor from which a colour gets no deeper."""


def looks_of_entries(contest: Contest) -> Palette:
    """Return the look of each entry, by name."""
    algorithms = by(contest.entries, lambda entry: entry.group.runs[0].algorithm)
    names = {
        algorithm: sorted({entry.name for entry in entries})
        for algorithm, entries in algorithms.items()
    }
    return palette_of(names, ())


def map_picture(contest: Contest) -> Picture:
    """Draw the races that grid.py selects."""
    grid = grid_of(contest)
    looks = looks_of_entries(contest)
    column_in = max(COLUMN_IN, (WIDTH_IN - LEFT_IN - GAP_IN) / len(grid.columns))
    width_in = LEFT_IN + column_in * len(grid.columns) + GAP_IN
    confirmed = _confirmed(contest)
    notes = _notes(confirmed, grid) + contest.withheld[: tables.MOST_NAMED]
    foot_y = TOP_IN + ROW_IN * len(grid.networks)
    height_in = foot_y + FOOT_IN + LINE_IN * (len(notes) - 1)
    figure = new_figure(height_in, width_in=width_in)
    figure.set_layout_engine("none")
    axes = figure.add_axes((0, 0, 1, 1), xlim=(0, width_in), ylim=(height_in, 0))
    axes.set_axis_off()

    _surround(axes, grid, len(contest.results))
    for line, note in enumerate(notes):
        y = foot_y + FOOT_IN / 2 + LINE_IN * line
        _write(axes, (0.1, y), note, width_in, ha="left", color=SOFT)
    for row, network in enumerate(grid.networks):
        _name_row(axes, network, TOP_IN + (row + 0.5) * ROW_IN)
    for place, column in enumerate(grid.columns):
        x = LEFT_IN + (place + 0.5) * column_in
        _name_column(axes, column, x, column_in)
        results = {cell.row: cell.result for cell in column}
        for row in range(len(grid.networks)):
            y = TOP_IN + row * ROW_IN
            if row not in results:
                _write(axes, (x, y + ROW_IN / 2), "not run", column_in, color=SOFT)
                continue
            is_confirmed = any(result is results[row] for result in confirmed)
            _draw_cell(axes, results[row], is_confirmed, looks, (x, y), column_in)
            if len({result.target for result in grid.results}) > 1:
                _write(axes, (x, y + 0.82), f"to {tables.goal([results[row]])}", column_in, size=7)

    caption = (
        "Factors are geometric means over paired seeds, and bounds if a seed missed the target. "
        "A round is that of the fastest algorithm in the row's race with the fewest faults. Links "
        "differ by the ratio of the 90th to the 10th percentile of the nodes' time per byte. "
        "The map shows only the task with the most races. If that task has races with random "
        "crashes or churn, those with other faults, such as a partition or the crash of all hubs, "
        "are left out: their rate is not the same for all algorithms."
    )
    return Picture(figure, caption, "contest", "The map", wide=True, frame=_frame(contest, grid))


def _confirmed(contest: Contest) -> list[Result]:
    """Return the races whose win or tie survives Holm's correction."""
    finished = [result for result in contest.judged if result.lead]
    ratios = [result.lead.ratio for result in contest.judged if result.lead]
    return list(itertools.compress(finished, holm(ratios)))


def _write(axes: Axes, place: tuple[float, float], text: str, room_in: float, **look: Any) -> None:
    """Write a text, in smaller letters if it would be wider than its room."""
    look = {"size": 8.5, "color": INK, "ha": "center", "va": "center", **look}
    written = axes.text(*place, text, **look)
    width_in = written.get_window_extent().width / axes.figure.dpi
    room_in -= 3 * GAP_IN
    if width_in > room_in:
        written.set_fontsize(look["size"] * room_in / width_in)


# Around the cells.


def _surround(axes: Axes, grid: Grid, races: int) -> None:
    """Write the title and the names of the axes."""
    width_in = axes.get_xlim()[1]
    title = f"Who reaches {tables.goal(grid.results)} first?"
    _write(axes, (0.1, 0.25), title, width_in, size=15, weight="bold", ha="left")
    _write(axes, (0.1, 0.53), _what_was_run(grid.results, races), width_in, ha="left", color=SOFT)
    if any(result.race.has_random_faults for result in grid.results):
        _write(axes, ((LEFT_IN + width_in) / 2, 0.88), "more faults →", width_in, size=10)
    if len(grid.networks) > 1:
        _write(axes, (0.1, TOP_IN - 0.25), "less equal links ↓", LEFT_IN, size=10, ha="left")


def _notes(confirmed: Sequence[Result], grid: Grid) -> list[str]:
    """Return the legend, and a line for each algorithm that wins races outside the map."""
    notes = [
        "Colour: faster than all others, with 95 % confidence.    "
        "Grey: a tie, within 10 %.    Hatched: these seeds do not decide.",
        "White: a win or tie that fails Holm's correction for the number of races.",
    ]
    shown = {id(result) for result in grid.results}
    wins = [result for result in confirmed if id(result) not in shown and not result.unclear]
    for name, races in by(wins, lambda result: result.entries[0].name).items():
        notes.append(f"Of the races that are not on this map, {name} wins {len(races)}.")
    return notes


def _what_was_run(results: Sequence[Result], races: int) -> str:
    runs = [run for result in results for run in result.race.runs]
    seeds = extent([len(entry.finishes) for result in results for entry in result.entries])
    parts = [
        textwrap.shorten(results[0].race.task, 90),
        f"{extent([run.facts.nodes for run in runs])} nodes",
        f"{extent([len(result.entries) for result in results])} algorithms",
        "1 seed" if seeds == "1" else f"{seeds} seeds",
        "simulated time" + of_held_models(runs, "; scores "),
    ]
    if len(results) < races:
        parts.append(f"{len(results)} of {races} races")
    return "; ".join(parts)


def _name_row(axes: Axes, network: Network, y: float) -> None:
    lines = []
    if network.link_spread >= _EQUAL_LINKS:
        lines.append(f"links differ {short(network.link_spread, 2)}×")
    elif not math.isnan(network.link_spread):
        lines.append("equal links")
    if network.unreachable:
        lines.append(f"{100 * network.unreachable:.3g}% unreachable")
    name = ", ".join(part for part in network.name.split(", ") if part not in lines)
    details = f"{textwrap.fill(name, 24, max_lines=3)}\nrounds of {short(network.round_s, 2)} s"
    heading = "\n".join(lines)
    _write(axes, (0.1, y - 0.08), heading, LEFT_IN, size=11, weight="bold", ha="left", va="bottom")
    _write(axes, (0.1, y - 0.03), details, LEFT_IN, color=SOFT, ha="left", va="top")


def _name_column(axes: Axes, column: Sequence[Cell], x: float, width_in: float) -> None:
    race = column[0].result.race
    if race.has_random_faults:
        rates = [float(f"{cell.faults_per_round:.2g}") for cell in column]
        _write(axes, (x, TOP_IN - 0.33), extent(rates, "g"), width_in, size=11, weight="bold")
        _write(axes, (x, TOP_IN - 0.14), "faults per round", width_in)
    else:
        name = textwrap.fill(race.faults, int(13 * width_in), max_lines=3)
        size = 11 if name == FAULT_FREE else 9
        _write(axes, (x, TOP_IN - 0.28), name, width_in, size=size, weight="bold")


# A cell.


def _draw_cell(
    axes: Axes,
    result: Result,
    is_confirmed: bool,
    looks: Palette,
    top: tuple[float, float],
    width_in: float,
) -> None:
    """top: the middle of the upper edge."""
    x, y = top
    corner = (x - (width_in - GAP_IN) / 2, y)
    fill = _fill(result, is_confirmed, looks)
    axes.add_patch(Rectangle(corner, width_in - GAP_IN, ROW_IN - GAP_IN, **fill))

    is_won = is_confirmed and not result.unclear
    look = {"weight": "bold"} if is_won else {"color": SOFT}
    headline, finding, detail = _words(result)
    _write(axes, (x, y + 0.22), headline, width_in, size=13, **look)
    _write(axes, (x, y + 0.47), finding, width_in, size=13 if is_won else 8.5, **look)
    _write(axes, (x, y + 0.68), detail, width_in, color=look.get("color", INK))

    if result.lead is None:
        return
    others = [entry for entry in result.entries[1:] if entry is not result.lead.opponent]
    # By name, the published HEAL comes before its variants.
    variants = sorted((entry for entry in others if entry.is_heal), key=lambda entry: entry.name)
    for line, entry in enumerate(variants[:MOST_VARIANTS]):
        _write(axes, (x, y + 1.1 - 0.15 * line), _behind(entry, result), width_in, size=8)


def _fill(result: Result, is_confirmed: bool, looks: Palette) -> dict[str, Any]:
    lead = result.lead
    if lead and lead.ratio.verdict in (WINS, TIES) and not is_confirmed:
        return {"facecolor": "white", "edgecolor": "#e3e6e9"}
    if lead and lead.ratio.verdict == WINS:
        depth = min(1.0, math.log(1 / lead.ratio.value, _DEEPEST_LEAD))
        return {"facecolor": mixed(looks[lead.entry.name].colour, 0.75 - 0.3 * depth)}
    if lead and lead.ratio.verdict == TIES:
        return {"facecolor": "#e3e6e9"}
    return {"facecolor": "white", "edgecolor": "#e3e6e9", "hatch": "//"}


def _words(result: Result) -> tuple[str, str, str]:
    """Return the three lines of a cell."""
    lead = result.lead
    if lead is None:
        return "nobody", f"reaches {result.target}", ""
    if result.withheld:
        return result.unclear, "", ""
    first = lead.entry.name
    second = lead.opponent.name
    if lead.ratio.verdict == WINS:
        return first, f"{_with_signs(tables.factor(lead.ratio))} as fast", f"as {second}"
    if lead.ratio.verdict == TIES:
        return "tie", first, f"and {second}"
    if result.unclear == SHORT:
        return "undecided", f"{first} or {second}", "seeds miss the target"
    headline = FEW if result.unclear == FEW else "undecided"
    return headline, f"{first} {_with_signs(tables.factor(lead.ratio))} as fast", f"as {second}?"


def _behind(entry: Entry, result: Result) -> str:
    """Compare the time of an entry with that of the first."""
    ratio = duel_of(entry, result.entries[:1]).ratio
    if ratio.withheld:
        return f"{entry.name}: {ratio.verdict}"
    if entry.has_misses and not ratio.value > 1:
        return f"{entry.name}: {entry.reached} of {len(entry.finishes)} seeds arrive"
    mark = "?" if ratio.low <= 1 and ratio.verdict != TIES else ""
    return f"{entry.name}: {_with_signs(tables.bounded(ratio.value, ratio.bound))}× the time{mark}"


def _with_signs(text: str) -> str:
    return text.replace("at least", "≥").replace("at most", "≤")


def _frame(contest: Contest, grid: Grid) -> pd.DataFrame:
    """Return the median and range of the seconds in all races, and the places of those on the map."""
    places = {
        id(cell.result): {
            "faults_per_round": cell.faults_per_round,
            "link_spread": grid.networks[cell.row].link_spread,
        }
        for column in grid.columns
        for cell in column
    }
    rows = [
        dict.fromkeys(COLUMNS)
        | {"panel": f"{result.race.network}; {result.race.faults}", "row": entry.name}
        | {"x": entry.seconds, "low": min(entry.times), "high": max(entry.times)}
        | {"task": result.race.task, "mean_s": math.nan if entry.has_misses else entry.mean_s}
        | places.get(id(result), {})
        for result in contest.results
        for entry in result.entries
    ]
    frame = pd.DataFrame(rows)
    return frame.mask(frame == math.inf)
