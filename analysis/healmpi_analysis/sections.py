"""The sections of a report's page as HTML.

header        what was run, and links to the sections
paired        which algorithm ends best: a sentence for each opponent, and a picture
first         who reaches the target first: a sentence, the pictures, a row for each race
survival      sentences, matrices and figures on which algorithms survive which faults
cost          sentences and figures on what the algorithms sent
machine       signs that the measured times are unreliable
everything    all other figures, and all tables
runs          verdicts of the runs, options, versions and machines
"""

from __future__ import annotations

import datetime
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd

from healmpi_analysis import __version__, answers, formatting, page, verdict_rules, verdicts
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.contest import tables as contest_tables
from healmpi_analysis.contest.results import Contest
from healmpi_analysis.groups import Group, Task, differences
from healmpi_analysis.page import escape
from healmpi_analysis.paired import texts as paired_texts
from healmpi_analysis.paired.differences import Comparison
from healmpi_analysis.ratios import LOSES, WINS
from healmpi_analysis.records import Reading, Record, by
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.statistics import FEWEST_SEEDS
from healmpi_analysis.timing import warnings

QUESTIONS = {
    "survive": "Which algorithms survive the faults?",
    "cost": "What does it cost?",
    "heal": "How fast do they recover?",
    "machine": "Can the measured times be trusted?",
    "all": "All figures and tables",
}
PAIRED, HUBS, FIRST = "paired", "hubs", "first"
HEADINGS = {
    PAIRED: paired_texts.TITLE,
    HUBS: "Who is hub, and who takes over?",
    FIRST: contest_tables.TITLE,
} | QUESTIONS
"""The question PAIRED applies only to several algorithms with common seeds, HUBS only to runs with
hubs (hubs/section.py), and FIRST only to several algorithms in simulated time."""

RUNS = "Runs in this report"

BRIEF = (
    "<p>The algorithms are tuned for each race, so the other questions would take hundreds of "
    "figures, and are left out. To see them, give <code>healmpi-report</code> the files of a few "
    "races, or name the questions with <code>--question</code>.</p>"
)

MOST_SENTENCES, MOST_VALUES, MOST_ROWS = 6, 6, 40
"""Longer lists are folded or cut."""

_STEPS = (0.01, 0.03, 0.1, 0.3)
"""Thresholds of the loss; above each one, a cell of the matrix gets a darker colour."""


@dataclass(frozen=True, slots=True)
class Result:
    """The evaluation of a task. figures: question -> HTML of its figures."""

    task: Task
    cells: list[verdicts.Cell]
    figures: dict[str, list[str]]


# The header.

MOST_CAVEATS = 3
"""Further ones are folded."""


def header(
    name: str,
    questions: Collection[str],
    results: Sequence[Result],
    reading: Reading,
    used: Sequence[Record],
    contest: Contest | None,
) -> str:
    """Return the header of the page. used: the runs in figures and tables."""
    # The answer of a contest must be on the first screen, even if other sections come before it.
    comes_later = PAIRED in questions or HUBS in questions
    winner = page.answer(answers.first(contest)) if contest and comes_later else ""
    headings = {key: text for key, text in HEADINGS.items() if key in questions} | {"runs": RUNS}
    links = "".join(f'<a href="#{target}">{escape(text)}</a>' for target, text in headings.items())
    warnings = [f'<p class="warn">{escape(caveat)}</p>' for caveat in caveats_on(used)]
    caveats = _folded(warnings, MOST_CAVEATS)
    return (
        f'<header><h1>{escape(name)}</h1><p class="ran">{escape(_what_was_run(results, used))}</p>'
        f"<nav>{links}</nav>{_problems(reading, used)}{caveats}{winner}</header>"
    )


def _what_was_run(results: Sequence[Result], used: Sequence[Record]) -> str:
    """Describe in one sentence what was run."""
    groups = [group for one in results for group in one.task.groups]
    tasks = [one.task.name for one in results]
    algorithms = list(dict.fromkeys(group.runs[0].algorithm for group in groups))
    faults = {group.scenario for group in groups} - {FAULT_FREE}
    seeds = sorted({len(group.one_of_each_seed) for group in groups})
    nodes = sorted({run.facts.nodes for run in used if run.facts.nodes > 1} or {1})
    cycles = sorted({len(run.series) for run in used})
    named = ", ".join(algorithms) if len(algorithms) <= 9 else f"{len(algorithms)} algorithms"
    on = f"{len(tasks)} tasks" + (f" ({'; '.join(tasks)})" if 1 < len(tasks) <= 4 else "")
    task = tasks[0] if len(tasks) == 1 else on
    sizes = f"{formatting.extent(nodes)} nodes, {formatting.extent(cycles or [0])} cycle"
    return (
        f"{formatting.plural(len(used), 'run')} of {named} on {task}: "
        f"{sizes}{'s' * (cycles != [1])}, {formatting.extent(seeds or [0])} "
        f"seed{'s' * (seeds[-1:] != [1])} each, {len(faults) or 'no'} fault "
        f"scenario{'s' * (len(faults) != 1)}."
    )


def _problems(reading: Reading, used: Sequence[Record]) -> str:
    """Return a warning about invalid runs, dead or silent ranks and unreadable files, or ''."""
    bad = [record for record in reading.records if not record.valid]
    found = []
    if bad:
        where = "are included below" if _any_used(bad, used) else "are left out"
        found.append(f"{len(bad)} of {len(reading.records)} runs are not VALID and {where}")
    if hit := sum(bool(record.incidents) for record in reading.records):
        grouped = "the figures group runs only by their planned faults"
        found.append(f"in {formatting.plural(hit, 'run')} a rank died or was silent ({grouped})")
    if reading.refused:
        found.append(f"{formatting.plural(len(reading.refused), 'file')} cannot be read")
    link = '<a href="#verdicts">see the reasons</a>'
    text = formatting.capitalized("; ".join(found))
    return f'<p class="warn">{text}: {link}.</p>' if found else ""


def _any_used(records: Sequence[Record], used: Sequence[Record]) -> bool:
    return bool({record.path for record in records} & {record.path for record in used})


# Which algorithm ends best?


def paired(comparisons: Sequence[Comparison], table: formatting.Table, drawn: Sequence[str]) -> str:
    """Return the answer. drawn: HTML of the picture, if there is one."""
    if not comparisons:
        return (
            "<p>This question needs several algorithms with at least two common seeds, and with the "
            "same task, faults and length.</p>"
        )
    boxes = [
        page.answer(sentence, escape(details))
        for sentence, details in paired_texts.answers(comparisons)
    ]
    shown = _folded(boxes, paired_texts.MOST_ANSWERS)
    return shown + page.pictures(drawn) + page.fold("All differences", page.table(table))


# Who is first?


def first(contest: Contest | None, tables: Sequence[formatting.Table], drawn: Sequence[str]) -> str:
    """Return the answer. tables: that of the races first. drawn: HTML of the pictures."""
    if contest is None:
        return (
            "<p>This question needs several algorithms in simulated time, with the same task, "
            "network and faults. Scores other than accuracy also need a target in task.goals.</p>"
        )
    races, *details = tables
    folds = [
        page.fold(table.title, f'<div class="races">{page.table(table)}</div>') for table in details
    ]
    return (
        page.answer(answers.first(contest), escape(contest_tables.summary(contest)))
        + f'{page.pictures(drawn)}{_races(contest, races)}<p class="note">{escape(races.note)}</p>'
        + verdict_rules.of_races()
        + "".join(folds)
    )


def _races(contest: Contest, table: formatting.Table) -> str:
    """Return the table of races, compact enough for one screen, with HEAL's standing in colour."""
    aligned = ["n" * column.numeric for column in table.columns]
    headers = [column.header for column in table.columns]
    head = "".join(
        f'<th class="{look}">{escape(text)}</th>'
        for look, text in zip(aligned, headers, strict=True)
    )
    lines, before = [], None
    for result, texts in zip(contest.results, table.rows(), strict=True):
        looks = dict.fromkeys(("task", "faults"), "text") | {"unclear": "unclear"}
        looks["HEAL"] = result.standing if result.standing in (WINS, LOSES) else ""
        looks["first"] = "unclear" if result.unclear else ""
        cells = "".join(
            f'<td class="{looks.get(header, look)}">{escape(text)}</td>'
            for header, look, text in zip(headers, aligned, texts, strict=True)
        )
        place = result.race.task, result.race.network
        lines.append(f'<tr class="{"next" * (place != before)}">{cells}</tr>\n')
        before = place
    return (
        f'<div class="scroll races" tabindex="0"><table><thead><tr>{head}</tr></thead><tbody>'
        f"{''.join(lines)}</tbody></table></div>"
    )


# Which algorithms survive?


def most_important_first(found: Iterable[verdicts.Sentence]) -> list[verdicts.Sentence]:
    """Sort sentences so that those about the death of all hubs come first.

    Within both parts, faults that some algorithm does not survive come first.
    """
    return sorted(found, key=lambda one: (not one.deadly, not one.parting))


def survival(results: Sequence[Result], found: Sequence[verdicts.Sentence]) -> str:
    """Return the sentences of all tasks, then the matrix and figures of each task."""
    names = {one.task.score.name for one in results}
    body = [_answers(found, results, names.pop() if len(names) == 1 else "score")]
    for one in results:
        if one.cells:
            name, (shown, folded) = one.task.name, visible("survive", one.figures)
            score = formatting.capitalized(one.task.score.name)
            table = matrix_table(one.cells, f"{score} and losses: {name}")
            body.append(
                f"<h3>{escape(name)}</h3>{_majority(one.task)}"
                f'<div class="beside">{table}{shown}</div>{folded}'
            )
    cells = [cell for one in results for cell in one.cells]
    return "".join(body) + (f'<p class="note">{escape(_matrix_note(cells))}</p>' if cells else "")


def _answers(found: Sequence[verdicts.Sentence], results: Sequence[Result], score: str) -> str:
    """Return the sentences as HTML, and the rules of their verdicts. score: the main one."""
    if not found and any(run.ends_at_goal for result in results for run in result.task.records):
        return page.answer("There is no verdict on faults for runs that end at their goal.")
    if not found:
        return page.answer(
            f"There is no verdict on faults: no run had faults, or no {score} was measured."
        )
    texts, by_name = [], {one.task.name: one for one in results}
    looks = {verdicts.UNHARMED: "good", verdicts.FAILS: "bad", verdicts.LOSES: "bad"}
    for one in found:
        if one.verdict != verdicts.FEW:
            result = by_name[one.task]
            subject = _subject(one.subject, one.task if len(results) > 1 else "")
            details = "<br>".join([subject, *map(escape, filter(None, (one.text, one.others)))])
            sentence = answers.survival(result.task, result.cells, one.scenario)
            texts.append(page.answer(sentence, details, looks.get(one.verdict, "")))
    if len(texts) < len(found):
        sentence = (
            f"Too few runs for a verdict: {len(found) - len(texts)} of {len(found)} scenarios have "
            f"fewer than {FEWEST_SEEDS} seeds that were run both with and without the fault."
        )
        texts.append(page.answer(sentence, "The table shows their numbers."))
    return _folded(texts) + verdict_rules.of_survival()


def _subject(faults: str, task: str) -> str:
    """Return the first line of the details of an answer. task: '' if the report has only one."""
    return escape(faults) + (f' <span class="soft">{escape(task)}</span>' if task else "")


def _folded(texts: Sequence[str], most: int = MOST_SENTENCES) -> str:
    more = "".join(texts[most:])
    rest = page.fold(f"{len(texts) - most} more", more) if more else ""
    return "".join(texts[:most]) + rest


def _majority(task: Task) -> str:
    """Return the accuracy of a trivial classifier as HTML. Older files do not record it."""
    if task.score != ACCURACY:
        return ""
    found = [run.facts.provenance.get("majority_accuracy") for run in task.records]
    known = sorted({formatting.number(one, 3) for one in found if isinstance(one, float)})
    if not known:
        return ""
    shown = known[0] if len(known) == 1 else f"{known[0]} to {known[-1]}"
    return f'<p class="note">Always choosing the most frequent class has accuracy {shown}.</p>'


def matrix_table(cells: Sequence[verdicts.Cell], name: str) -> str:
    """Return a table as HTML: one row per algorithm, one column per scenario, fault-free first."""
    columns = verdicts.scenarios(cells)
    by_place = {(cell.variant, cell.scenario): cell for cell in cells}
    head = "".join(f'<th scope="col">{escape(scenario)}</th>' for scenario in columns)
    lines = "".join(
        f'<tr><th scope="row">{escape(row)}</th>'
        f"{''.join(_cell(by_place.get((row, column))) for column in columns)}</tr>\n"
        for row in dict.fromkeys(cell.variant for cell in cells)
    )
    return (
        f'<div class="scroll" tabindex="0" role="region" aria-label="{escape(name)}">'
        f'<table class="matrix"><thead><tr><th></th>{head}</tr>'
        f"</thead><tbody>{lines}</tbody></table></div>"
    )


def _cell(cell: verdicts.Cell | None) -> str:
    if cell is None:
        return f'<td class="none">{formatting.DASH}</td>'
    score, _, interval = verdicts.ending(cell).partition(" ")
    body = f"<b>{escape(score)}</b> {escape(interval)}"
    if not cell.pairs or cell.not_hit:
        return f"<td>{body}<br><small>{'not hit, ' * bool(cell.pairs)}n={cell.n}</small></td>"
    step = int(np.searchsorted(_STEPS, cell.loss / cell.scale)) if cell.seen else 0
    low, high = verdicts.span_of(cell, -cell.loss_high, -cell.loss_low)
    effect = verdicts.signed(cell, -cell.loss) + "*" * cell.seen
    if not np.isnan(cell.loss_low):
        effect += f" [{low}, {high}]"
    return f'<td class="lost{step}">{body}<br><small>{effect} n={cell.pairs}</small></td>'


def _matrix_note(cells: Sequence[verdicts.Cell]) -> str:
    """Explain the numbers of the matrices, and how many stars would appear by chance."""
    compared = sum(not np.isnan(cell.p) for cell in cells)
    chance = (
        f" Each cell is tested separately: of {compared} cells, about {compared / 20:.0f} would "
        "have a star even if no fault had an effect."
    )
    scores = {cell.score for cell in cells}
    name = next(iter(scores)).name if len(scores) == 1 else "score"
    if scores == {ACCURACY}:
        steps = ", ".join(f"{100 * step:g}" for step in _STEPS)
        unit = " in points (hundredths of the accuracy)"
        darker = f"losses of more than {steps} points"
    else:
        unit = ", on accuracy in points (hundredths)" if ACCURACY in scores else ""
        darker = f"losses of more than {', '.join(map(str, _STEPS))}"
        relative = sorted(score.name for score in scores if not formatting.ends_at_1(score))
        if len(relative) == len(scores):
            darker += " times the fault-free value"
        elif relative:
            darker += f" (for {', '.join(relative)}: times the fault-free value)"
    return (
        f"Columns are faults; 'at 10' means in cycle 10. First line: final {name}, mean over n "
        f"seeds, with its 95 % interval. Second line: effect of the fault{unit}. This is the mean "
        "difference between runs with and without the fault that have the same seed, with its 95 % "
        "interval. *: the interval excludes 0.0. The colour is darker "
        f"for {darker}.{chance if compared >= 20 else ''} A dash: not run. Not hit: the fault matched no "
        "node, for example the death of all hubs of an algorithm without hubs. Servers count as "
        "hubs."
    )


def answer_table(results: Sequence[Result]) -> formatting.Table:
    """Return the matrices of all tasks as one table, for the files."""
    frames = [verdicts.as_frame(one.task.name, one.cells) for one in results if one.cells]
    cells = {
        (one.task.name, cell.variant, cell.scenario): cell for one in results for cell in one.cells
    }
    scores = {cell.score for cell in cells.values()} or {ACCURACY}
    (score, *others), in_points = scores, scores == {ACCURACY}
    show = verdicts.plain if in_points else verdicts.points

    def cell_of(row: dict) -> verdicts.Cell:
        return cells[row["task"], row["variant"], row["scenario"]]

    def final(row: dict) -> str:
        cell = cell_of(row)
        return f"{cell.score.name} " * bool(others) + formatting.number(
            cell.final, formatting.decimals(cell.scale, 3)
        )

    def interval(row: dict) -> str:
        low, high = (
            verdicts.plain(cell_of(row), row["loss_low"]),
            show(cell_of(row), row["loss_high"]),
        )
        return f"{low} to {high}" if row["pairs"] > 1 else formatting.DASH

    def difference(name: str) -> formatting.Column:
        header = {"loss": "points lost" if in_points else "worse by", "least_seen": "detectable"}
        return formatting.Column(header[name], lambda row: show(cell_of(row), row[name]))

    columns = (
        formatting.Column("task", lambda row: row["task"], numeric=False),
        formatting.Column("algorithm", lambda row: row["variant"], numeric=False),
        formatting.Column("scenario", lambda row: row["scenario"], numeric=False),
        formatting.Column("n", lambda row: str(row["n"])),
        formatting.Column("final score" if others else formatting.with_unit(score), final),
        difference("loss"),
        formatting.Column("95 %", interval),
        difference("least_seen"),
        formatting.Column("p", lambda row: formatting.number(row["p"], 3)),
        formatting.Column("goodput", lambda row: formatting.number(row["goodput"], 2)),
        formatting.Column("verdict", lambda row: row["verdict"] or formatting.DASH, numeric=False),
    )
    paired = "Losses are paired by seed; a point is 0.01 of the accuracy."
    if not in_points:
        paired = (
            "Worse by: difference from the fault-free run with the same seed; negative is better."
        )
    note = (
        f"{paired} p: probability of such a loss if the fault has no effect; it is below 0.05 if the "
        "interval excludes 0.0. Detectable: the smallest mean loss that would be detected. Goodput: "
        "fraction of its training that the fault-free run needs to be as good as the run with the "
        "fault finally is. The report's section on faults (--question survive) has the rules of the "
        "verdicts."
    )
    frame = pd.concat(frames, ignore_index=True) if frames else pd.DataFrame()
    title = "Accuracy and loss by fault" if in_points else "Final score by fault"
    names = tuple(map(verdicts.final_column, scores))
    return formatting.Table("answers", title, note, frame, columns, names)


# Cost, times, and everything else.


def cost(results: Sequence[Result]) -> str:
    """Return the sentences on costs, then the figures."""
    several, lines = sum(bool(verdicts.cost_scenarios(one.cells)) for one in results) > 1, []
    for one in results:
        texts = verdicts.cost_sentences(one.task, one.cells)
        for scenario, text in zip(verdicts.cost_scenarios(one.cells), texts, strict=True):
            subject = _subject(text[: len(scenario)], one.task.name if several else "")
            details = f"{subject}<br>{escape(text[len(scenario) :].removeprefix(': '))}"
            lines.append(page.answer(answers.cost(one.task, one.cells, scenario), details))
    if lines:
        lines.append(
            '<p class="note">Everything that all nodes sent in a run; mean over seeds.</p>'
        )
    return _folded(lines) + figures("cost", results)


def machine(groups: Sequence[Group], results: Sequence[Result]) -> str:
    """Return signs that times are unreliable, then the figures."""
    signs = "".join(f'<p class="warn">{escape(one)}</p>' for one in warnings(groups))
    good = "The files contain no sign that the measured times are unreliable."
    return (signs or f'<p class="good">{good}</p>') + figures("machine", results)


def everything(results: Sequence[Result], tables: Sequence[formatting.Table]) -> str:
    """Return all other figures and all tables, folded."""
    folds = [
        page.fold(f"{len(found)} figures: {one.task.name}", page.pictures(found))
        for one in results
        if (found := one.figures.get("all"))
    ]
    folds += [page.fold(one.title, page.table(one)) for one in tables]
    return "".join(folds) + (
        '<p class="note">The folder tables has the tables as CSV, Markdown and LaTeX. The '
        "folder figures has the figures and their numbers.</p>"
    )


def figures(question: str, results: Sequence[Result]) -> str:
    """Return the figures that answer a question, task by task."""
    body = ""
    for one in results:
        if one.figures.get(question):
            shown, folded = visible(question, one.figures)
            heading = f"<h3>{escape(one.task.name)}</h3>" if len(results) > 1 else ""
            body += heading + page.pictures([shown]) + folded
    return body


def most_visible(question: str) -> int:
    """Return how many figures per task are visible on the page.

    The others are folded, and loaded from their files when unfolded.
    """
    return {"survive": 2, "all": 0}.get(question, 6)


def visible(question: str, drawn: dict[str, list[str]]) -> tuple[str, str]:
    """Return the HTML of the visible figures, and of the fold with the others."""
    found, count = drawn.get(question, []), most_visible(question)
    rest = page.pictures(found[count:])
    folded = page.fold(f"Further figures: {len(found) - count}", rest) if len(found) > count else ""
    return "".join(found[:count]), folded


# The runs.


def runs(
    reading: Reading,
    used: Sequence[Record],
    groups: Sequence[Group],
    table: formatting.Table,
    *,
    invalid: bool,
) -> str:
    """Return verdicts, options and provenance.

    - table: one row per run
    - invalid: whether runs that are not VALID are used because there is no VALID run
    """
    about = page.fold(f"All {len(reading.records)} runs", page.table(table))
    return (
        _verdicts(reading, used, invalid) + _options(groups) + _provenance(reading.records) + about
    )


def _verdicts(reading: Reading, used: Sequence[Record], invalid: bool) -> str:
    records, refused = reading.records, reading.refused
    bad = [record for record in records if not record.valid]
    body = ['<h3 id="verdicts">Verdicts</h3>']
    if not bad and not refused:
        body.append(
            f'<p class="good">All {len(records)} runs are VALID: complete and consistent. This '
            "does not mean that they learnt well.</p>"
        )
    if invalid:
        body.append(
            '<p class="warn">No run is VALID. The figures and tables show runs that are not '
            "VALID.</p>"
        )
    elif bad:
        shown = "included in" if _any_used(bad, used) else "left out of"
        body.append(
            f'<p class="warn">{len(bad)} of {len(records)} runs are not VALID and are {shown} '
            "figures and tables.</p>"
        )
    reasons = [(one.path, one.facts.verdict, "; ".join(one.facts.reasons) or "-") for one in bad]
    body.append(_list(["run", "verdict", "reason"], reasons))
    foreign = [(path,) for path in reading.foreign]
    incidents = [(one.path, text) for one in records for text in one.incidents]
    for found, look, what, headers in (
        (incidents, ' class="warn"', "Ranks that died or were silent", ["run", "what happened"]),
        (refused, ' class="warn"', "Files that cannot be read", ["file", "reason"]),
        (reading.copies, "", "Copies of runs that are already counted", ["file", "copy of"]),
        (foreign, "", "HDF5 files that are not healmpi results", ["file"]),
    ):
        if found:
            body += [f"<p{look}>{what}: {len(found)}.</p>", _list(headers, found)]
    return "".join(body)


def _list(headers: Sequence[str], rows: Sequence[tuple[Path | str, ...]]) -> str:
    """Return a table with a limited number of rows; '' without rows."""
    if not rows:
        return ""
    shown = list(rows[:MOST_ROWS])
    if len(rows) > MOST_ROWS:
        shown.append((f"and {len(rows) - MOST_ROWS} more", *[""] * (len(headers) - 1)))
    return page.grid(headers, shown)


def _options(groups: Sequence[Group]) -> str:
    """List the groups and the options that were varied.

    Options that depend on the algorithm, or are the same in all groups, are folded.
    """
    configs = [group.config for group in groups]
    of_one = by(groups, lambda group: group.runs[0].algorithm)
    by_algorithm = {name: [group.config for group in mine] for name, mine in of_one.items()}
    varied = {name for alike in by_algorithm.values() for name in differences(alike)}
    differing = differences(configs)
    columns = [name for name in differing if name in varied]
    rows = []
    for group in groups:
        seeds, config = [run.seed for run in group.runs], group.config
        if config.get("faults.plan", "[]") != "[]":
            config = config | {"faults.plan": group.runs[0].scenario}
        options = [_plain(config.get(name)) for name in columns]
        rows.append((group.label, len(group.runs), _values(seeds), _values(group.ranks), *options))
    of_algorithms = [
        (name, *(_plain(alike[0].get(name)) for alike in by_algorithm.values()))
        for name in differing
        if name not in varied
    ]
    same = [
        (name, _plain(configs[0].get(name)))
        for name in (configs[0] if configs else {})
        if name not in differing
    ]
    body = (
        "<p>Runs that differ only in seed and number of ranks form a group. The last columns are "
        "the options that were varied.</p>"
    ) + page.grid(["group", "runs", "seeds", "ranks", *columns], rows)
    if of_algorithms:
        body += page.fold(
            f"{len(of_algorithms)} options that depend only on the algorithm",
            page.grid(["option", *by_algorithm], of_algorithms),
        )
    title = f"{len(same)} options that are the same in all groups"
    return page.fold("What was run", body + page.fold(title, page.grid(["option", "value"], same)))


def _plain(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "-" if value is None or value == "" else str(value)


def _values(values: Iterable) -> str:
    found = list(dict.fromkeys(_plain(value) for value in values))
    more = f" and {len(found) - MOST_VALUES} more" if len(found) > MOST_VALUES else ""
    return ", ".join(found[:MOST_VALUES]) + more


def _provenance(records: Sequence[Record]) -> str:
    known = [record.facts.provenance for record in records]
    names = dict.fromkeys(name for one in known for name in one if name != "seed")
    rows = [(name, _values(one.get(name) for one in known)) for name in names]
    hosts = {str(one) for record in records for one in record.rank_table.get("host", ()) if one}
    rows.append(("hosts", _values(sorted(hosts))))
    made = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    about = (
        f"<p>Where and with which software the runs were made. This page was made {made} by "
        f"healmpi-report {__version__}.</p>"
    )
    return page.fold("Provenance", about + page.grid(["property", "values"], rows))
