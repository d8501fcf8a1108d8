"""The map of a contest: who is fastest, and by what factor, over faults and links.

Only a win has a colour, that of the winner. A tie is grey, and an undecided race is hatched. A win
or tie that fails Holm's correction for all races stays white. A cell is a unit square.
"""

import itertools
import math
import textwrap
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from healmpi_analysis.caveats import divergence_in
from healmpi_analysis.contest import tables
from healmpi_analysis.contest.grid import Cell, Grid, Network, grid_of
from healmpi_analysis.contest.results import FEW, SHORT, Contest, Entry, Result, duel_of
from healmpi_analysis.figures.colours import mixed
from healmpi_analysis.figures.picture import COLUMNS, Picture
from healmpi_analysis.figures.style import GREY, PALE, looks_of, new_figure, wrapped
from healmpi_analysis.formatting import extent, short
from healmpi_analysis.metrics import of_held_models
from healmpi_analysis.ratios import TIES, WINS, holm

NAMES_IN = 2.0
COLUMN_IN = 2.0
ROW_IN = 1.3

MOST_VARIANTS = 2
"""Number of small lines about variants of the subject in a cell."""

_EQUAL_LINKS = 1.15
"""A smaller spread counts as none: control messages add bytes to a link, but no recorded time."""

_DEEPEST_LEAD = 3.0
"""The factor from which a colour gets no deeper."""

_CAPTION = (
    "Factors are geometric means over paired seeds, and bounds if a seed missed the target. "
    "A round is that of the fastest algorithm in the row's race with the fewest faults. Links "
    "differ by the ratio of the 90th to the 10th percentile of the nodes' time per byte. "
    "The map shows only the task with the most races. If that task has races with random "
    "crashes or churn, those with other faults, such as a partition or the crash of all hubs, "
    "are left out: their rate is not the same for all algorithms."
)


def map_picture(contest: Contest, algorithms: Collection[str] = ()) -> Picture:
    """Draw the races that grid.py selects. algorithms: see `looks_of`."""
    grid = grid_of(contest)
    finished = [result for result in contest.judged if result.lead]
    survivals = holm([result.lead.ratio for result in finished if result.lead])
    confirmed = list(itertools.compress(finished, survivals))
    notes = _notes(confirmed, grid) + contest.withheld[: tables.MOST_NAMED]
    if divergence := divergence_in([run for result in grid.results for run in result.race.runs]):
        notes.append(divergence)
    foot = "\n".join(wrapped(note, 130) for note in notes)
    height_in = 1.4 + ROW_IN * len(grid.networks) + 0.15 * foot.count("\n")
    figure = new_figure(height_in, width_in=NAMES_IN + COLUMN_IN * max(4, len(grid.columns)))
    title = f"Who reaches {tables.goal(grid.results)} first?"
    figure.suptitle(title, x=0.01, ha="left", size=15, weight="bold")
    figure.supxlabel(foot, x=0.01, ha="left", size=8.5)
    axes = figure.subplots()
    _name_axes(axes, grid, len(contest.results))

    looks = looks_of([entry.group for entry in contest.entries], algorithms)
    has_one_target = len({result.target for result in grid.results}) == 1
    for x, column in enumerate(grid.columns):
        results = {cell.row: cell.result for cell in column}
        for y in range(len(grid.networks)):
            if (result := results.get(y)) is None:
                _write(axes, x, y, "not run", color=GREY)
                continue
            colour = looks[result.entries[0].name].colour
            _draw_cell(axes, x, y, result, colour, is_confirmed=result in confirmed)
            if not has_one_target:
                _write(axes, x, y + 0.14, f"to {tables.goal([result])}", size=7)
    return Picture(figure, _CAPTION, "contest", "The map", wide=True, frame=_frame(contest, grid))


def _notes(confirmed: Sequence[Result], grid: Grid) -> list[str]:
    """Return the legend, and a line for each algorithm that wins races outside the map."""
    notes = [
        "Colour: faster than all others, with 95 % confidence.    "
        "Grey: a tie, within 10 %.    Hatched: these seeds do not decide.",
        "White: a win or tie that fails Holm's correction for the number of races.",
    ]
    wins = [result for result in confirmed if result not in grid.results and not result.unclear]
    for name, count in Counter(result.entries[0].name for result in wins).items():
        notes.append(f"Of the races that are not on this map, {name} wins {count}.")
    return notes


def _name_axes(axes: Axes, grid: Grid, races: int) -> None:
    axes.set_title(_what_was_run(grid.results, races), size=8.5)
    axes.set_xticks(range(len(grid.columns)), map(_column_name, grid.columns), weight="bold")
    axes.set_yticks(range(len(grid.networks)), map(_row_name, grid.networks))
    axes.set(xlim=(-0.5, len(grid.columns) - 0.5), ylim=(len(grid.networks) - 0.5, -0.5))
    axes.tick_params(length=0, labeltop=True, labelbottom=False, labelsize=9.5)
    axes.spines[:].set_visible(False)
    axes.grid(visible=False)


def _what_was_run(results: Sequence[Result], races: int) -> str:
    runs = [run for result in results for run in result.race.runs]
    seeds = extent([len(entry.by_seed) for result in results for entry in result.entries])
    parts = [
        textwrap.shorten(results[0].race.task, 90),
        f"{extent([run.facts.nodes for run in runs])} nodes",
        f"{extent([len(result.entries) for result in results])} algorithms",
        "1 seed" if seeds == "1" else f"{seeds} seeds",
        "simulated time" + of_held_models(runs, "; scores "),
    ]
    if len(results) < races:
        parts.append(f"{len(results)} of {races} races")
    return wrapped("; ".join(parts), 115)


def _row_name(network: Network) -> str:
    lines = textwrap.wrap(network.name, 24, max_lines=4)
    if network.link_spread >= _EQUAL_LINKS:
        lines.append(f"links differ {short(network.link_spread, 2)}×")
    elif not math.isnan(network.link_spread):
        lines.append("equal links")
    return "\n".join([*lines, f"rounds of {short(network.round_s, 2)} s"])


def _column_name(column: Sequence[Cell]) -> str:
    race = column[0].result.race
    if not race.has_random_faults:
        return textwrap.fill(race.faults, 22, max_lines=3)
    rates = [float(f"{cell.faults_per_round:.2g}") for cell in column]
    return f"{extent(rates, 'g')}\nfaults per round"


# A cell.


def _draw_cell(axes: Axes, x: int, y: int, result: Result, colour: str, is_confirmed: bool) -> None:
    """colour: that of the first."""
    lead = result.lead
    is_won = is_confirmed and not result.unclear
    fill: dict[str, Any] = {"facecolor": "white", "edgecolor": mixed(PALE, 0.3)}
    if lead is None or lead.ratio.verdict not in (WINS, TIES):
        fill["hatch"] = "//"
    elif is_won:
        depth = min(1.0, math.log(1 / lead.ratio.value, _DEEPEST_LEAD))
        fill = {"facecolor": mixed(colour, 0.75 - 0.3 * depth)}
    elif is_confirmed:
        fill = {"facecolor": PALE}
    axes.add_patch(Rectangle((x - 0.49, y - 0.48), 0.98, 0.96, **fill))

    look = {"weight": "bold"} if is_won else {"color": mixed(GREY, -0.4)}
    headline, finding, detail = _words(result)
    _write(axes, x, y - 0.33, headline, size=13, **look)
    _write(axes, x, y - 0.15, finding, size=13 if is_won else 8.5, **look)
    _write(axes, x, y + 0.01, detail, color=look.get("color"))
    if lead is not None:
        # By name, an algorithm comes before its variants.
        variants = sorted(result.variants, key=lambda entry: entry.name)
        unnamed = [entry for entry in variants if entry not in (lead.entry, lead.opponent)]
        for line, entry in enumerate(unnamed[:MOST_VARIANTS]):
            _write(axes, x, y + 0.38 - 0.12 * line, _behind(entry, lead.entry), size=8)


def _write(axes: Axes, x: float, y: float, text: str, size: float = 8.5, **look: Any) -> None:
    """Write a line of a cell, in smaller letters if it would be too wide."""
    text = text.replace("at least", "≥").replace("at most", "≤")
    written = axes.text(x, y, text, size=size, ha="center", va="center", in_layout=False, **look)
    width_in = written.get_window_extent().width / axes.figure.dpi
    room_in = 0.9 * (axes.figure.bbox.width / axes.figure.dpi - NAMES_IN) / len(axes.get_xticks())
    if width_in > room_in:
        written.set_fontsize(size * room_in / width_in)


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
        return first, f"{tables.factor(lead.ratio)} as fast", f"as {second}"
    if lead.ratio.verdict == TIES:
        return "tie", first, f"and {second}"
    if result.unclear == SHORT:
        return "undecided", f"{first} or {second}", "seeds miss the target"
    headline = FEW if result.unclear == FEW else "undecided"
    return headline, f"{first} {tables.factor(lead.ratio)} as fast", f"as {second}?"


def _behind(entry: Entry, first: Entry) -> str:
    """Compare the time of an entry with that of the first."""
    ratio = duel_of(entry, [first]).ratio
    if ratio.withheld:
        return f"{entry.name}: {ratio.verdict}"
    if entry.has_misses and not ratio.value > 1:
        return f"{entry.name}: {entry.reached} of {len(entry.by_seed)} seeds arrive"
    mark = "?" if ratio.low <= 1 and ratio.verdict != TIES else ""
    return f"{entry.name}: {tables.bounded(ratio.value, ratio.bound)}× the time{mark}"


def _frame(contest: Contest, grid: Grid) -> pd.DataFrame:
    """Return the median and range of the seconds in all races, and the places of those on the map."""
    cells = {cell.result: cell for column in grid.columns for cell in column}
    rows = []
    for result in contest.results:
        about: dict[str, Any] = {"panel": f"{result.race.network}; {result.race.faults}"}
        about["task"] = result.race.task
        if cell := cells.get(result):
            about["faults_per_round"] = cell.faults_per_round
            about["link_spread"] = grid.networks[cell.row].link_spread
        for entry in result.entries:
            times = {"x": entry.seconds, "low": min(entry.times), "high": max(entry.times)}
            times["mean_s"] = math.nan if entry.has_misses else entry.mean_s
            rows.append(dict.fromkeys(COLUMNS) | about | {"row": entry.name} | times)
    frame = pd.DataFrame(rows)
    return frame.mask(frame == math.inf)
