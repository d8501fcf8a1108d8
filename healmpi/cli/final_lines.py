"""The output of runs and suites when they have ended.

For a suite it is a table with one row per set of runs that differ only in the seed.
"""

import math
import shlex
import statistics
import sys
import textwrap
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import settings
from healmpi.cli import class_lines
from healmpi.job.process import FAULT, INVALID, USAGE, VALID, say
from healmpi.results import baselines, class_claim, info, overview, printable
from healmpi.results.class_claim import Claim
from healmpi.results.schema import HEADLINE_FIGURES, FigureOfMerit, ResultsError
from healmpi.results.scores import ACCURACY, ACCURACY_TARGETS, all_goals, meaning_of
from healmpi.suites.run_suite import OPEN, Outcome, result_path, states
from healmpi.suites.suite_file import Experiment, Suite

UNTUNED = "untuned"
"""The state of an experiment that waits for its tuning. Job scripts look for this word."""


def conclude(done: Path, new: bool = False) -> int:
    """Print the summary of a results file, the verdict last, and return the exit code.

    - new: whether this process has just written the file, which then needs no check
    """
    text, conclusion = info.ending(done, new=new)
    print(text)
    print()
    _print_place(done)
    return print_verdict(*conclusion)


def _print_place(results: Path) -> None:
    """Print where a results file or a folder of them is, and the command that draws it."""
    print(f"results: {results}")
    print(f"figures: healmpi-report {shlex.quote(str(results))} -o report")


def print_verdict(reasons: list[str], figures: list[FigureOfMerit]) -> int:
    """Print the verdict and figures of merit from `info.conclusion`; return the exit code."""
    print("VALID" if not reasons else f"INVALID: {'; '.join(reasons)}")
    for figure in figures:
        print(f"FOM {figure.name} {figure.value:.6g} {figure.unit}")
    sys.stdout.flush()
    return VALID if not reasons else INVALID


def conclude_suite(outcomes: Sequence[Outcome], call: class_lines.Call, verify: bool) -> int:
    """Print the table, the reasons of failures, and whether it is a class; return the exit code."""
    folder = call.folder
    if outcomes and all(one.refused for one in outcomes):
        # The reasons were printed when they occurred.
        say(f"none of the {len(outcomes)} experiments could start")
        return USAGE
    rows = summarise(outcomes, folder, verify)
    print(table(rows))
    for text in baselines.notes_on_runs(dict(run for row in rows for run in row.of_runs)):
        print(settings.wrapped(f"note: {text}"))
    if text := _not_healed(rows):
        print(settings.wrapped(text))
    first: dict[str, str] = {}
    for one in outcomes:
        if one.failure is not None:
            name = first.setdefault(one.failure, one.experiment.name)
            reason = (
                one.failure if name == one.experiment.name else f"for the same reason as {name}"
            )
            print(f"FAILED {one.experiment.name}: {reason}")
    runs, failed, invalid, elsewhere = (
        sum(getattr(row, name) for row in rows)
        for name in ("runs", "failed", "invalid", "elsewhere")
    )
    running = f", {elsewhere} running elsewhere" if elsewhere else ""
    claims = {name: claim for row in rows for name, claim in row.claims}
    for line in class_lines.of_suite(call, outcomes, claims):
        print(settings.wrapped(line))
    _print_place(folder)
    print(
        f"{runs} experiments: {runs - failed - invalid - elsewhere} valid, {invalid} invalid, "
        f"{failed} failed{running}"
    )
    for one in outcomes:
        if one.experiment.config.results.headline and one.failure is None and not one.elsewhere:
            _print_headline(one.experiment, call)
    sys.stdout.flush()
    return FAULT if failed else INVALID if invalid else VALID


def _not_healed(rows: Sequence[Row]) -> str:
    """Name the rows with runs that have not healed after their last fault; '' if there are none."""
    named = []
    for row in rows:
        if count := sum(figures.get("healed") == 0 for _, figures in row.of_runs):
            named.append(f"{row.name} ({count} of {row.runs})")
    return f"not healed after the last fault: {', '.join(named)}" if named else ""


def _print_headline(experiment: Experiment, call: class_lines.Call) -> None:
    """Print the figures of `results.headline` in a file that has just been checked."""
    path = result_path(experiment, call.folder)
    (lines, claim), (reasons, figures) = info.with_conclusion(
        path, lambda file: (_conditions(file), info.claim_of(file)), new=True
    )
    lines.append(class_claim.statement([claim]) if claim else "these figures belong to no class")
    print(f"\n{path.stem}: " + "\n".join(map(settings.wrapped, lines)))
    has_headline = any(figure.name == "averaging_gb_per_s" for figure in figures)
    if claim and not claim.breaches and not has_headline:
        print(class_lines.how_to_run_longer(call, experiment.config))
    print_verdict(reasons, [figure for figure in figures if figure.name in HEADLINE_FIGURES])


def _conditions(file: Any) -> list[str]:
    """Lines with the size of a run, and what limits the meaning of its times."""
    nodes, ranks = int(file.attrs["nodes"]), int(file.attrs["ranks"])
    notes = info.notes_of(file)
    if len(file["faults/cycle"]) and "healing_s" not in file["summary"]:
        notes.append("the run did not heal before its end")
    size = f"{settings.plural(nodes, 'node')} on {settings.plural(ranks, 'rank')}"
    return [size, *(f"note: {printable(note)}" for note in notes)]


class Row(NamedTuple):
    """Runs that differ only in the seed.

    - elsewhere: number of runs that other processes are running
    - figures: what `_shown` returns, each with its values in the runs that have it
    - score: name of the leading score
    - goals: its target values
    - timed: the runs end after a time, so that seconds are compared instead of cycles
    - of_runs: the name of each run that has results, with its figures
    - prefix: that of the score, see results/scores.py
    - claims: the name of each run that has results, with the class as which it was started
    """

    name: str
    runs: int
    invalid: int
    failed: int
    elsewhere: int
    figures: dict[str, list[float]]
    score: str = ACCURACY.name
    goals: tuple[str, ...] = ACCURACY_TARGETS
    timed: bool = False
    of_runs: Sequence[tuple[str, dict[str, float]]] = ()
    prefix: str = ""
    claims: Sequence[tuple[str, Claim | None]] = ()


def summarise(outcomes: Sequence[Outcome], folder: Path, verify: bool = True) -> list[Row]:
    """Read the results files and return one row per set of runs that differ only in the seed.

    If a file cannot be read, its experiment counts as failed, and its outcome gets the reason.

    - verify: whether to check digests
    """
    groups: dict[str, list[Outcome]] = {}
    for one in outcomes:
        groups.setdefault(_without_seed(one.experiment), []).append(one)
    rows = []
    for label, members in groups.items():
        name = _as_given(members[0].experiment, label)
        figures: dict[str, list[float]] = {}
        invalid, of_runs = 0, []
        claims = []
        config = members[0].experiment.config
        score, prefix = config.chosen.task.leading_score, config.chosen.task.score_prefix
        goals = all_goals(score, config.task.goals)
        is_timed = bool(config.run.seconds)
        for one in members:
            # The other process may have completed it in the meantime.
            one.elsewhere = one.elsewhere and not result_path(one.experiment, folder).exists()
            if one.failure is not None or one.elsewhere:
                continue
            path = result_path(one.experiment, folder)
            try:
                run = overview.read(path, one.is_checked, verify)
            except ResultsError as error:
                one.failure = str(error)
                continue
            invalid += bool(run.reasons)
            of_runs.append((one.experiment.name, run.figures))
            claims.append((one.experiment.name, run.claim))
            for column, value in _shown(run, goals, is_timed).items():
                figures.setdefault(column, []).append(value)
        failed, elsewhere = (
            sum(one.failure is not None for one in members),
            sum(one.elsewhere for one in members),
        )
        counts = len(members), invalid, failed, elsewhere
        rows.append(
            Row(name, *counts, figures, score.name, goals, is_timed, of_runs, prefix, claims)
        )
    return rows


def _shown(run: overview.Overview, goals: Sequence[str], timed: bool) -> dict[str, float]:
    """What a run has for the table: its SCORE, the time until each goal, and the COLUMNS."""
    unit = "seconds" if timed else "cycle"
    found = {SCORE: run.final_score}
    found |= {goal: run.reaching(float(goal)).get(unit, math.nan) for goal in goals}
    found |= {name: run.figures.get(name, math.nan) for name in COLUMNS}
    return {name: value for name, value in found.items() if not math.isnan(value)}


def _without_seed(experiment: Experiment) -> str:
    seed = experiment.labels.get("seed")
    return (
        experiment.name.removesuffix(f"-{seed}")
        if seed and len(experiment.labels) > 1
        else "all"
        if seed
        else experiment.name
    )


def _as_given(experiment: Experiment, label: str) -> str:
    """The name of a row, with the names that the user has given instead of their labels."""
    for axis, name in experiment.names.items():
        label = label.replace(experiment.labels[axis], printable(name))
    return label


SCORE = "score"

COLUMNS = {
    "model_messages_per_cycle": "models",
    "live_nodes": "live",
    "hubs": "hubs",
    "wall_s": "s",
}
"""Column title for each figure of merit. These columns follow those of the goals."""


def _legend(score: str, prefix: str, goals: Sequence[str], timed: bool) -> str:
    """Explain the columns, in lines that fit a terminal."""
    values = ", ".join(goals[:-1]) + " and " * (len(goals) > 1) + "".join(goals[-1:])
    reached = f"an accuracy of {values}" if score == ACCURACY.name else f"{score} is {values}"
    reached = f"{'seconds of the clock' if timed else 'cycles'} until {reached}, " if goals else ""
    medians = f"medians: {reached}models sent per cycle, final live nodes and hubs, seconds"
    return "\n".join(
        (
            settings.wrapped(f"{score}: {meaning_of(prefix)}"),
            "sd: its standard deviation over the seeds",
            textwrap.fill(medians, settings.COLUMNS, break_on_hyphens=False),
        )
    )


def table(rows: Sequence[Row]) -> str:
    """Format the rows: the score as mean and standard deviation, other figures as medians.

    Medians cover only the runs that have the figure. Rows with different scores, goals or units are in
    separate tables.
    """
    alike: dict[tuple[str, tuple[str, ...], bool], list[Row]] = {}
    for row in rows:
        alike.setdefault((row.score, row.goals, row.timed), []).append(row)
    return "\n\n".join(_table(score, goals, mine) for (score, goals, _), mine in alike.items())


def _table(score: str, goals: Sequence[str], rows: Sequence[Row]) -> str:
    cells = [["runs", score, *goals, *COLUMNS.values()], *(_cells(row) for row in rows)]
    widths = [max(map(len, column)) + 1 for column in zip(*cells, strict=True)]
    texts = [
        "".join(f"{cell:>{width}}" for cell, width in zip(line, widths, strict=True))
        for line in cells
    ]
    longest = max(len(row.name) for row in rows)
    alone = longest + sum(widths) > settings.COLUMNS  # put long names on separate lines
    lines = [f"{'':{3 if alone else longest}}{texts[0]}"]
    for row, text in zip(rows, texts[1:], strict=True):
        trouble = "".join(f"  {count} {what}" for count, what in _troubles(row) if count)
        lines += (
            [row.name, f"   {text}{trouble}"] if alone else [f"{row.name:{longest}}{text}{trouble}"]
        )
    lines.append(_legend(score, rows[0].prefix, goals, rows[0].timed))
    if any("(" in cell for line in cells[1:] for cell in line):
        lines.append("in brackets: number of runs that reached the target")
    return "\n".join(lines)


def _troubles(row: Row) -> Sequence[tuple[int, str]]:
    return (row.failed, "FAILED"), (row.invalid, "INVALID"), (row.elsewhere, "running elsewhere")


def _cells(row: Row) -> list[str]:
    found = [str(row.runs), _spread(row.figures.get(SCORE, []))]
    for name in (*row.goals, *COLUMNS):
        values = row.figures.get(name, [])
        # Add the number of runs if some did not reach the goal.
        short = (
            f"({len(values)})"
            if 0 < len(values) < row.runs - row.failed - row.elsewhere and name in row.goals
            else ""
        )
        found.append(f"{statistics.median(values):.4g}{short}" if values else "-")
    return found


def _spread(values: Sequence[float]) -> str:
    if not values:
        return "-"
    if any(map(math.isinf, values)):
        return "diverged"
    deviation = f" sd {statistics.stdev(values):.4f}" if len(values) > 1 else ""
    return f"{statistics.mean(values):.4f}{deviation}"


def listing(suite: Suite, folder: Path | None, verify: bool = True, force: bool = False) -> str:
    """Return a line per experiment: its name and its state.

    - verify: whether to check digests
    - force: whether a stale choice of the tuning counts as none
    """
    ready = tuple(one for one in suite.experiments if not one.needs_tuning(force))
    found = [OPEN] * len(ready)
    if folder is not None:
        found = states(replace(suite, experiments=ready), folder, verify)
    state_of = {one.name: state for one, state in zip(ready, found, strict=True)}
    names = [one.name for one in suite.experiments]
    width = max(map(len, names))
    return "\n".join(f"{name:{width}}  {state_of.get(name, UNTUNED)}" for name in names)
