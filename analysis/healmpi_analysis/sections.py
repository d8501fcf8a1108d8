"""The page of a report: a first screen with the answer, and a short section for each question.

A section is a table. It has figures only if its question was asked for.
"""

import functools
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from healmpi_analysis import healed, metrics, page, verdict_rules, verdicts
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.contest import tables as contest_tables
from healmpi_analysis.contest.results import Contest
from healmpi_analysis.formatting import Table, extent, plural
from healmpi_analysis.groups import Group, Task, name_of
from healmpi_analysis.page import escape
from healmpi_analysis.paired import texts as paired_texts
from healmpi_analysis.paired.differences import Comparison, comparisons_of
from healmpi_analysis.ratios import LOSES, WINS
from healmpi_analysis.records import Record
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.study import matrices, method
from healmpi_analysis.study.settings import Setting, Subject, settings_of
from healmpi_analysis.study.standings import Standings, standings_of
from healmpi_analysis.timing import warnings

PAIRED, HUBS, FIRST, ALL = "paired", "hubs", "first", "all"
HEADINGS = {
    PAIRED: "How does it compare with each baseline?",
    FIRST: contest_tables.TITLE,
    "survive": "Which algorithms survive the faults?",
    "cost": "What does it cost?",
    HUBS: "Who is hub, and who takes over?",
    "heal": "Do they heal, and how fast?",
    "machine": "Can the measured times be trusted?",
    ALL: "All tables",
}
USUAL = (PAIRED, FIRST, "survive", "cost", "heal", ALL)
"""The questions of a report for which none were named. Those without an answer are left out."""

NEEDS = {
    PAIRED: "several algorithms with two common seeds, and the same task, faults and length",
    FIRST: "several algorithms in simulated time, with the same task, network and faults",
    "survive": "runs with faults and scores, which do not end at their goal",
    HUBS: "runs with hubs, and figures",
}
"""What a question needs for an answer."""

NUMBERS = "numbers"
"""The key in `Result.figures` of the numbers that rules have recorded. They are always drawn."""

PAPER = "For your paper"

MOST_TASKS = 2
MOST_CAVEATS = 3
"""Further ones are folded."""


@dataclass(frozen=True)
class Result:
    """The evaluation of a task.

    - place: the folder of its files within `figures` and `paper`, with a slash; '' for an only task
    - cells: the verdict on each group, by its label
    - figures: the HTML of its figures, by question; '' is the main one
    """

    task: Task
    place: str
    settings: list[Setting]
    standings: list[Standings]
    comparisons: list[Comparison]
    cells: dict[str, verdicts.Cell]
    figures: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def of(cls, task: Task, place: str, subject: Subject) -> Result:
        settings = settings_of(task, subject)
        standings = list(map(standings_of, settings))
        comparisons = comparisons_of(settings, subject)
        return cls(task, place, settings, standings, comparisons, verdicts.matrix(task))

    @property
    def is_scored(self) -> bool:
        return any(group.is_scored for group in self.task.groups)

    @functools.cached_property
    def matrix(self) -> Table:
        """The final scores of the algorithms by setting."""
        return matrices.finals(self.standings, {"score": metrics.final_score}, "matrix")

    @functools.cached_property
    def paragraph(self) -> str:
        """The paragraph of method."""
        return method.paragraph(self.settings)


@dataclass(slots=True)
class Drawn:
    """What drawing.py has made besides `Result.figures`.

    - of_all: the HTML of what is about all tasks, by question
    - for_paper: the names of files
    - script: the JavaScript that the page needs
    """

    of_all: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    for_paper: list[str] = field(default_factory=list)
    script: str = ""


def first_screen(
    title: str,
    answer: str,
    results: Sequence[Result],
    used: Sequence[Record],
    problems: str,
    on_classes: Sequence[str],
) -> str:
    """Return the title, the answer, the matrix and the main figure.

    problems: HTML.
    on_classes: sentences that say whether the runs are a benchmark class.
    """

    def of_task(result: Result) -> str:
        matrix = page.matrix(result.matrix, _majority(result.task)) if result.cells else ""
        return matrix + "".join(result.figures.get("", ()))

    caveats = [f'<p class="warn">{escape(caveat)}</p>' for caveat in caveats_on(used)]
    classes = "".join(f"<p><strong>{escape(sentence)}</strong></p>" for sentence in on_classes)
    return (
        f'<header><h1>{escape(title)}</h1><p class="note">{escape(_what_was_run(results))}</p>'
        f"{classes}{problems}{page.answer(answer) if answer else ''}{_by_task(results, of_task)}"
        f"{_folded(caveats, MOST_CAVEATS, 'caveat')}</header>"
    )


def _what_was_run(results: Sequence[Result]) -> str:
    groups = [group for result in results for group in result.task.groups]
    runs = [run for group in groups for run in group.runs]
    tasks = results[0].task.name if len(results) == 1 else plural(len(results), "task")
    seeds = extent([len(group.one_of_each_seed) for group in groups] or [0])
    nodes = extent({run.facts.nodes for run in runs if run.facts.nodes > 1} or {1})
    algorithms = plural(len(set(map(name_of, runs))), "algorithm")
    return f"{plural(len(runs), 'run')} of {algorithms} on {tasks}. Nodes: {nodes}. Seeds: {seeds}."


def _majority(task: Task) -> str:
    """Return a sentence on the accuracy of a trivial classifier. Older files do not record it."""
    found = [run.facts.provenance.get("majority_accuracy") for run in task.records]
    known = [accuracy for accuracy in found if isinstance(accuracy, float)]
    if task.score != ACCURACY or not known:
        return ""
    return f" Always choosing the most frequent class has accuracy {extent(known, '.3f')}."


def _by_task(results: Sequence[Result], html_of: Callable[[Result], str]) -> str:
    bodies = [(result.task.name, body) for result in results if (body := html_of(result))]
    if len(results) == 1:
        return "".join(body for _, body in bodies)
    return _folded([f"<h3>{escape(name)}</h3>{body}" for name, body in bodies], MOST_TASKS, "task")


def _folded(parts: Sequence[str], most: int, what: str) -> str:
    more = parts[most:]
    rest = page.fold(plural(len(more), f"further {what}"), "".join(more)) if more else ""
    return "".join(parts[:most]) + rest


def _with_figures(
    question: str, results: Sequence[Result], table_of: Callable[[Result], Table | None]
) -> str:
    def of_task(result: Result) -> str:
        table = table_of(result)
        shown = page.matrix(table) if table is not None and table.shown else ""
        return shown + page.pictures(result.figures.get(question, ()))

    return _by_task(results, of_task)


def rule_numbers(results: Sequence[Result]) -> str:
    """Return the figures of the numbers that rules have recorded; '' if there are none."""
    return _by_task(results, lambda result: "".join(result.figures.get(NUMBERS, ())))


def paired(results: Sequence[Result], drawn: Iterable[str]) -> str:
    """Return the differences. drawn: the HTML of their figure."""

    def table_of(result: Result) -> Table | None:
        return paired_texts.matrix(result.comparisons) if result.comparisons else None

    tables = _with_figures(PAIRED, results, table_of)
    rules = page.fold(verdict_rules.TITLE, f"<p>{escape(paired_texts.METHOD)}</p>")
    return tables and tables + page.pictures(drawn) + rules


def first(contest: Contest, tables: Sequence[Table], drawn: Iterable[str], answer: str) -> str:
    """Return the races. tables: that of the races first. answer: the one on the first screen."""
    races, *details = tables
    summary = contest_tables.summary(contest)
    # The sentence on a single race would repeat its row, unless it says why there is no verdict.
    is_new = summary != answer and (len(contest.results) > 1 or contest.withheld)
    folds = [
        page.fold(table.title, f'<div class="races">{page.table(table)}</div>') for table in details
    ]
    return (
        (page.answer(summary) if is_new else "")
        + _races(contest, races)
        + page.pictures(drawn)
        + page.fold("What the columns mean", f"<p>{escape(races.note)}</p>")
        + verdict_rules.of_races()
        + "".join(folds)
    )


def _races(contest: Contest, table: Table) -> str:
    """Return the table of races, compact enough for one screen, with the subject's standing in colour."""
    aligned = ["n" * column.numeric for column in table.columns]
    headers = [column.header for column in table.columns]
    head = "".join(
        f'<th class="{look}">{escape(text)}</th>'
        for look, text in zip(aligned, headers, strict=True)
    )
    lines, before = [], None
    for result, texts in zip(contest.results, table.rows(), strict=True):
        looks = dict.fromkeys(("task", "faults"), "text") | {"unclear": "unclear"}
        looks[contest.subject] = result.standing if result.standing in (WINS, LOSES) else ""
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


def survival(results: Sequence[Result]) -> str:
    tables = _with_figures(
        "survive", results, lambda result: matrices.survival(result.settings, result.cells)
    )
    return tables and tables + verdict_rules.of_survival()


def cost(results: Sequence[Result]) -> str:
    return _with_figures(
        "cost", results, lambda result: matrices.costs(result.settings, result.cells)
    )


def recovery(results: Sequence[Result]) -> str:
    """Return how soon the overlay has healed, and how soon the score is back."""

    def of_task(result: Result) -> str:
        tables = healed.table(result.settings), matrices.recovery(result.settings, result.cells)
        shown = "".join(page.matrix(table) for table in tables if table.shown)
        return shown + page.pictures(result.figures.get("heal", ()))

    return _by_task(results, of_task)


def machine(groups: Sequence[Group], results: Sequence[Result]) -> str:
    """Return signs that times are unreliable, then the figures."""
    signs = "".join(f'<p class="warn">{escape(sign)}</p>' for sign in warnings(groups))
    good = "<p>The files contain no sign that the measured times are unreliable.</p>"
    return (signs or good) + _with_figures("machine", results, lambda result: None)


def everything(results: Sequence[Result], tables: Sequence[Table]) -> str:
    """Return all tables and the remaining figures, folded."""
    folds = [page.fold(table.title, page.table(table)) for table in tables]
    folds += [
        page.fold(f"{len(drawn)} figures: {result.task.name}", page.pictures(drawn))
        for result in results
        if (drawn := result.figures.get(ALL))
    ]
    note = '<p class="note">The folder tables has them as CSV, Markdown and LaTeX.</p>'
    return note + "".join(folds)


def paper(results: Sequence[Result], files: Sequence[str]) -> str:
    """Return the paragraph of method, and links to the files for a paper."""

    def of_task(result: Result) -> str:
        own = [name for name in files if name.startswith(f"paper/{result.place}")]
        links = [f'<a href="{escape(name)}">{escape(name.rpartition("/")[2])}</a>' for name in own]
        return f"<p>{', '.join(links)}</p><p>{escape(result.paragraph)}</p>"

    return _by_task([result for result in results if result.is_scored], of_task)
