"""Writes the times and ratios in the tables of docs/contest.md, from docs/contest-runs.csv.

    python docs/generators/contest_table.py [FOLDER]

The runs in FOLDER are first added to that file: those of `healmpi suite contest`, and those of
jobs/benchmarks/peer_contest.py. A cell for which the file has too few seeds stays as it is.
"""

from __future__ import annotations

import collections
import csv
import json
import math
import statistics
import sys
from collections.abc import Collection, Iterator
from pathlib import Path

from contest_times import DOCS, PAGE, PEER_TABLE, RATIO_TABLE, RUN_TABLE, named_races, table_in
from healmpi_analysis import metrics, ratios
from healmpi_analysis.records import read_record

RUNS = DOCS / "contest-runs.csv"
ALL_RACES = "all"
LEAST_SEEDS = {RUN_TABLE: 2, RATIO_TABLE: 6, PEER_TABLE: 1}

ENTRANTS = {
    "fast server": "federated-standby",
    "server": "equal-standby",
    "all-reduce": "butterfly",
    "default": "peer",
    "tuned": "peer-tuned",
}
"""By the name in a column's head, where that is not the entrant's. A ratio's head has two names."""

SIGNS = {ratios.AT_LEAST: ">", ratios.AT_MOST: "<"}
BOTH_MISS = "both miss"

UNDECIDED = ratios.Ratio(1, "", 0, ratios.Limit(), ratios.Limit())

Times = dict[str, ratios.Time]
"""By the name of a run, or only by its seed."""

Cells = dict[tuple[str, str], Times]
"""By entrant and race."""


def stored() -> Times:
    _, *rows = csv.reader(RUNS.read_text(encoding="utf-8").splitlines())
    return {
        name: ratios.Time(float(seconds), float(resolution_s), missed == "1")
        for name, seconds, resolution_s, missed in rows
    }


def store(times: Times) -> None:
    lines = [
        f"{name},{time.seconds:.3f},{time.resolution_s:.3f},{time.is_missed:d}\n"
        for name, time in sorted(times.items())
    ]
    RUNS.write_text("run,seconds,resolution_s,is_missed\n" + "".join(lines), encoding="utf-8")


def measured(folder: Path) -> Iterator[tuple[str, ratios.Time]]:
    for path in folder.glob("*.h5"):
        record = read_record(path)
        (goal,) = record.facts.config["task"]["goals"]
        yield path.stem, metrics.time_to(record, goal)
    for path in folder.glob("peer-*.json"):
        finish = json.loads(path.read_text(encoding="utf-8"))
        yield path.stem, ratios.Time(*(finish[name] for name in ratios.Time._fields))


def by_cell(times: Times) -> Cells:
    cells = collections.defaultdict[tuple[str, str], Times](dict)
    for name, time in times.items():
        entrant, field, faults, seed = name.rsplit("-", 3)
        cells[entrant, f"{field}-{faults}"][seed] = time
    return cells


def mean_of(times: Collection[ratios.Time]) -> ratios.Time:
    return ratios.Time(ratios.mean_s(times), is_missed=any(time.is_missed for time in times))


def time_text(time: ratios.Time) -> str:
    return f"{'>' if time.is_missed else ''}{time.seconds:.0f}"


def ratio_text(ratio: ratios.Ratio, survives_holm: bool) -> str:
    if math.isnan(ratio.value):
        return BOTH_MISS
    if ratio.bound:
        return f"{SIGNS[ratio.bound]}{ratio.value:.2f}"
    text = f"{ratio.value:.2f}"
    if ratio.pairs < ratios.FEWEST_SEEDS:
        return text
    text += f" [{ratio.low:.2f}, {ratio.high:.2f}]"
    if ratio.verdict == ratios.UNDECIDED:
        return text
    return f"{text} **{ratio.verdict}**" if survives_holm else f"{text} {ratio.verdict}"


def mean_ratio_text(duels: Collection[ratios.Ratio]) -> str:
    """Without an interval, since races that share a seed are not independent."""
    bound = ">" if any(duel.bound == ratios.AT_LEAST for duel in duels) else ""
    return f"{bound}{statistics.geometric_mean(duel.value for duel in duels):.2f}"


def rows_of(table: str) -> dict[str, dict[str, str]]:
    return {f"{field}-{faults}".removesuffix("-"): row for field, faults, row in named_races(table)}


def time_column(entrant: str, cells: Cells) -> dict[str, str]:
    """By race. Each weighs the same in the mean of all, however many seeds it has."""
    means = {
        race: mean_of(times.values()) for (name, race), times in cells.items() if name == entrant
    }
    if means:
        means[ALL_RACES] = mean_of(means.values())
    return {race: time_text(mean) for race, mean in means.items()}


def ratio_column(entrant: str, rival: str, cells: Cells, tests: int) -> dict[str, str]:
    """By race. tests: the number of races for Holm's correction, with those that are not stored."""
    duels = {
        race: ratios.paired(times, cells[rival, race])
        for (name, race), times in cells.items()
        if name == entrant and (rival, race) in cells
    }
    survivals = ratios.holm([*duels.values(), *[UNDECIDED] * (tests - len(duels))])
    texts = {
        race: ratio_text(duel, survives)
        for (race, duel), survives in zip(duels.items(), survivals, strict=False)
    }
    if duels:
        texts[ALL_RACES] = mean_ratio_text(duels.values())
    return texts


def renewed_rows(table: str) -> Iterator[str]:
    cells = {
        cell: times for cell, times in by_cell(stored()).items() if len(times) >= LEAST_SEEDS[table]
    }
    rows = rows_of(table)
    tests = len(rows.keys() - {ALL_RACES})
    for column in next(iter(rows.values())):
        names = column.partition(" / ")[::2]
        entrant, rival = (ENTRANTS.get(name, name.strip("`")) for name in names)
        texts = ratio_column(entrant, rival, cells, tests) if rival else time_column(entrant, cells)
        for race in texts.keys() & rows.keys():
            rows[race][column] = texts[race]
    for row in rows.values():
        yield f"| {' | '.join(row.values())} |".replace("  ", " ")


def renewed_page() -> str:
    page = PAGE.read_text(encoding="utf-8")
    for table in (RUN_TABLE, RATIO_TABLE, PEER_TABLE):
        text = table_in(page, table)
        page = page.replace(text, "\n".join([*text.splitlines()[:2], *renewed_rows(table)]))
    return page


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        store(stored() | dict(measured(Path(argument))))
    PAGE.write_text(renewed_page(), encoding="utf-8")
