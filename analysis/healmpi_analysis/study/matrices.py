"""Tables with a row for each algorithm and a column for each setting."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd

from healmpi_analysis import metrics, verdicts
from healmpi_analysis.formatting import (
    DASH,
    Bold,
    Table,
    TwoLines,
    Underlined,
    decimals,
    extent,
    number,
    pivoted,
    short,
    size,
    with_unit,
)
from healmpi_analysis.groups import Group
from healmpi_analysis.paired.differences import DIVERGED
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import NEVER
from healmpi_analysis.results.caveats import NO_VERDICT
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.seeds import mean_and_bounds
from healmpi_analysis.study.settings import Setting, titles_of
from healmpi_analysis.study.standings import BEST, CLOSE, Entry, Standings

Measure = Callable[[Record], float]

_EMPHASIS = {BEST: Bold, CLOSE: Underlined}
_MARKS = {
    BEST: "Bold: the best mean.",
    CLOSE: "Underlined: not clearly behind it in a paired comparison.",
}
_ON_DIVERGENCE = "Seeds that diverged count in the mean, and their algorithm cannot be the best."


def entries_of(every: Sequence[Standings]) -> list[tuple[str, Entry]]:
    """Return all entries with the heading of their column. A central baseline comes once, last."""
    titles = titles_of([standings.setting for standings in every])
    entries = []
    references: dict[tuple[str, str], tuple[str, Entry]] = {}
    for title, standings in zip(titles, every, strict=True):
        entries += [(title, entry) for entry in standings.entries]
        for group in standings.setting.references:
            references.setdefault((standings.setting.task, group.label), (title, Entry(group)))
    return [*entries, *references.values()]


def finals(every: Sequence[Standings], measures: Mapping[str, Measure], name: str) -> Table:
    """Return the means of final values with their intervals, and mark the winners.

    - measures: by the names of their columns in the CSV. The first is the score, if there is one
    - name: that of the table
    """
    entries = entries_of(every)
    runs = [run for _, entry in entries for run in entry.group.one_of_each_seed]
    score = runs[0].score
    is_scored = any(len(run.main) for run in runs)
    rows = []
    cells: dict[tuple[str, str], str] = {}
    for title, entry in entries:
        seeds = entry.group.one_of_each_seed
        row: dict[str, Any] = {"algorithm": entry.group.variant, "setting": title}
        row["seeds"] = len(seeds)
        row["diverged"] = entry.group.diverged
        for place, (column, measure) in enumerate(measures.items()):
            is_score = is_scored and place == 0
            values = [measure(run) for run in seeds]
            mean, bounds = mean_and_bounds(values, score if is_score else None)
            row |= {column: mean, f"{column}_low": bounds.low, f"{column}_high": bounds.high}
            reach = max(mean - bounds.low, bounds.high - mean)
            if is_score:
                text = _with_reach(mean, reach, decimals(score.scale(mean), 3))
                cells[entry.group.variant, title] = _marked(text, entry)
            else:
                text = _with_reach(mean, reach, decimals(abs(mean), 2))
                cells[entry.group.variant, f"{column}, {title}"] = _with_divergence(
                    text, entry.group
                )
        rows.append(row | {"standing": entry.standing, "no_verdict": entry.withheld})

    frame = pd.DataFrame(rows)
    note = [f"Mean over {extent(frame['seeds'].tolist())} seeds ± its 95 % interval."]
    if frame["seeds"].max() == 1:
        note = ["One seed, so there are no intervals."]
    note += [text for standing, text in _MARKS.items() if standing in set(frame["standing"])]
    if frame["diverged"].any():
        note.append(_ON_DIVERGENCE)
    note += [f"† {reason}" for reason in dict.fromkeys(frame["no_verdict"]) if reason]
    title = f"Final {with_unit(score)}{metrics.of_held_models(runs)}" if is_scored else "Figures"
    return pivoted(name, title, " ".join(note), cells, frame)


def _with_reach(mean: float, reach: float, digits: int) -> str:
    if np.isinf(mean):
        return DIVERGED
    return number(mean, digits) + (f" ± {number(reach, digits)}" if np.isfinite(reach) else "")


def _marked(text: str, entry: Entry) -> str:
    if entry.standing == NO_VERDICT and entry.withheld:
        text += " †"
    return _with_divergence(_EMPHASIS.get(entry.standing, str)(text), entry.group)


def _with_divergence(text: str, group: Group) -> str:
    """Add to a cell how many seeds of its group have diverged, if any have."""
    if not group.diverged:
        return text
    if text.startswith(DIVERGED):
        return text.replace(DIVERGED, group.divergence)
    return TwoLines(text, f"({group.divergence})")


# What faults do, and what it costs. `cells` has the verdict on each group, by its label.

Cells = Mapping[str, verdicts.Cell]


def _by_fault(
    settings: Sequence[Setting], cells: Cells, text: Callable[[verdicts.Cell], str]
) -> dict[tuple[str, str], str]:
    return {
        (group.variant, setting.name): _with_divergence(text(cells[group.label]), group)
        for setting in settings
        for group in setting.groups
        if group.label in cells and group.scenario != FAULT_FREE
    }


def survival(settings: Sequence[Setting], cells: Cells) -> Table:
    """Return the effect of each fault on each algorithm, and the verdict."""

    def text(cell: verdicts.Cell) -> str:
        words = verdicts.WORDS[cell.verdict]
        if cell.died_out or cell.diverged:
            return f"{words}: {'no node is left' if cell.died_out else 'diverges'}"
        if cell.not_hit or np.isnan(cell.loss_low):
            return words
        return TwoLines(verdicts.effect(cell), words)

    note = "Compared with the same seeds without the fault, with 95 % intervals."
    return pivoted("survival", "Effect of each fault", note, _by_fault(settings, cells, text))


def recovery(settings: Sequence[Setting], cells: Cells) -> Table:
    """Return how soon the score is back after each fault."""

    def text(cell: verdicts.Cell) -> str:
        if np.isnan(cell.back):
            return DASH
        return "never" if cell.back == NEVER else f"{cell.back:g}"

    title = "Cycles from the last fault until the score stays within a point of the run without it"
    return pivoted("back", title, "Medians over seeds.", _by_fault(settings, cells, text))


def costs(settings: Sequence[Setting], cells: Cells) -> Table:
    """Return what each algorithm sends, compared with the cheapest one that survives."""

    def survives(group: Group) -> bool:
        cell = cells[group.label]
        is_fault_free = group.scenario == FAULT_FREE
        return not cell.withheld if is_fault_free else cell.verdict in verdicts.SURVIVORS

    texts: dict[tuple[str, str], str] = {}
    for setting in settings:
        groups = [group for group in setting.groups if group.label in cells]
        least = min((cells[group.label].bytes for group in groups if survives(group)), default=-1)
        for group in groups:
            sent = cells[group.label].bytes
            text = size(sent)
            if len(groups) > 1 and sent == least and survives(group):
                text = Bold(text)
            elif least > 0 and len(groups) > 1:
                text += f" ({short(sent / least, 2)}×)"
            texts[group.variant, setting.name] = _with_divergence(text, group)
    note = "Mean over seeds. Bold: the cheapest algorithm that is shown to survive."
    return pivoted("costs", "Sent by all nodes in a run", note, texts)
