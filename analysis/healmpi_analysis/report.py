"""Make a report: a folder with a page, its figures and tables, and the files for a paper.

    index.html
    figures/NAME.png, .svg, .csv
    tables/NAME.csv, .md, .tex
    paper/table.tex, method.tex
    paper/figure-one-column.pdf, figure-two-columns.pdf, figure-caption.tex
    paper/bytes-one-column.pdf, bytes-two-columns.pdf, bytes-caption.tex

With several tasks, each has its own folder in `figures` and `paper`. Runs that are not VALID are
listed on the page and left out of figures and tables, unless they have diverged, the caller includes
them, or there are no others. A file that cannot be read does not stop the report; the page gives the
reason. The new report replaces the old one only when it is complete (folder.py).
"""

import re
import textwrap
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pandas as pd

from healmpi_analysis import escaping, healed, page, run_list, sections
from healmpi_analysis.caveats import caveats_on, divergence_in
from healmpi_analysis.contest import tables as contest_tables
from healmpi_analysis.contest.results import contest_of
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.folder import Folder
from healmpi_analysis.formatting import Table
from healmpi_analysis.groups import DETAILED, chosen, group_records, split_tasks
from healmpi_analysis.metrics import final_distance
from healmpi_analysis.paired import texts as paired_texts
from healmpi_analysis.records import (
    Reading,
    Record,
    counted,
    judged_by_name,
    read_all,
    without_damaged,
)
from healmpi_analysis.sections import ALL, FIRST, HEADINGS, HUBS, PAIRED, Drawn, Result
from healmpi_analysis.source import find_peer_logs, open_source
from healmpi_analysis.study.settings import subject_of
from healmpi_analysis.study.standings import who_is_best
from healmpi_analysis.tables import all_tables, answer_table, run_table

PAGE, MANIFEST = "index.html", ".healmpi-report"
"""MANIFEST lists the files of a report. The next report written to the same folder replaces or
removes only these."""


@dataclass(frozen=True, slots=True)
class Report:
    """Summary of a report that was written.

    - page: path of the page
    - runs: number of runs read
    - used: number of runs in the figures
    - refused: (path, reason) of unreadable files
    - left_out: one sentence for each file that does not count
    - answer: for a terminal, who ends best, who reaches the target first, and caveats
    - what: 'runs', or 'peers' if their logs were read instead
    """

    page: Path
    runs: int
    used: int
    refused: list[tuple[Path, str]]
    left_out: list[str]
    answer: str = ""
    what: str = "runs"


@dataclass(frozen=True, slots=True)
class Wanted:
    """What a report contains.

    - include_invalid: include runs that are not VALID
    - detailed: number of groups per task that get figures of single nodes
    - figures: False makes only tables
    - questions: keys of HEADINGS, which get figures too; empty: sections.USUAL
    - subject: see study.settings.subject_of
    - score: see records.judged_by_name; empty: those of the runs
    - tasks, algorithms: see groups.chosen
    """

    include_invalid: bool = False
    detailed: int = DETAILED
    figures: bool = True
    questions: Collection[str] = ()
    tasks: Sequence[str] = ()
    algorithms: Sequence[str] = ()
    subject: str = ""
    score: str = ""

    def asks(self, question: str) -> bool:
        """Whether the page has this section."""
        return self.draws(question) or question in (self.questions or sections.USUAL)

    def draws(self, question: str) -> bool:
        """Whether the question was named. ALL names every one."""
        return question in self.questions or ALL in self.questions


# With pyarrow installed, pandas would refuse the names of files that are not UTF-8.
@pd.option_context("mode.string_storage", "python")
def make_report(
    places: Sequence[Path], out: Path, *, title: str = "", quiet: bool = True, **wanted
) -> Report:
    """Read everything in `places` and write the report into the folder `out`, which is created.

    wanted: fields of Wanted. Raises AnalysisError if there is nothing to read, if nothing matches
    `wanted`, or if `out` cannot be written.
    """
    Folder(out, MANIFEST, PAGE)  # checks `out` before anything is read
    name = f"healmpi report: {', '.join(place.name or str(place) for place in places)}"
    if logs := find_peer_logs(places):
        return _of_peers(logs, out, title or name, Wanted(**wanted))
    reading = read_all(places, quiet=quiet)
    if not reading.records:
        raise reading.error()
    if score := wanted.get("score"):
        reading = replace(reading, records=judged_by_name(reading.records, score))
    of_suites = {record.suite.get("title") for record in reading.records} - {None, ""}
    breaks_class = any(record.claim and record.claim.breaches for record in reading.records)
    title = title or (str(of_suites.pop()) if len(of_suites) == 1 and not breaks_class else name)
    return without_damaged(
        reading, lambda good: _Writer(good, Wanted(**wanted)).write(out, title, quiet)
    )


def _of_peers(paths: Sequence[Path], out: Path, name: str, wanted: Wanted) -> Report:
    """Write the report on logs of peers. Raises AnalysisError."""
    from healmpi_analysis.peers import write_report  # imports matplotlib

    if wanted.questions or wanted.tasks or wanted.algorithms or wanted.subject or wanted.score:
        raise AnalysisError(
            "--question, --task, --algorithms, --subject and --score are for runs, not for logs "
            "of peers"
        )
    read, refused = write_report(paths, Folder(out, MANIFEST, PAGE), PAGE, name, wanted.figures)
    return Report(out / PAGE, read, read, refused, [why for _, why in refused], what="peers")


class _Writer:
    """Evaluates the runs that were read, and writes their report. Raises AnalysisError."""

    def __init__(self, reading: Reading, wanted: Wanted):
        self._reading = reading
        self._wanted = wanted
        self._on_classes = run_list.class_statements(reading.records)
        recorded = [record for record in reading.records if len(record.series)]
        usable = recorded if wanted.include_invalid else counted(recorded)
        self._used = chosen(usable, wanted.tasks, wanted.algorithms)
        self._groups = group_records(self._used)
        tasks = split_tasks(self._used)
        subject = subject_of(self._used, wanted.subject)
        places = _places([task.name for task in tasks])
        self._results = [Result.of(task, places[task.name], subject) for task in tasks]
        self._comparisons = [duel for result in self._results for duel in result.comparisons]
        self._contest = contest_of(tasks, subject) if wanted.asks(FIRST) else None
        makers = contest_tables.race_table, contest_tables.entry_table, contest_tables.duel_table
        self._races = [make(self._contest) for make in makers] if self._contest else []
        self._best = who_is_best([one for result in self._results for one in result.standings])

    def write(self, out: Path, title: str, quiet: bool) -> Report:
        reading = self._reading
        labels = {run.path: group.label for group in self._groups for run in group.runs}
        runs = run_table(reading.records, labels)
        cells = {result.task.name: result.cells.values() for result in self._results}
        tables = [paired_texts.table(self._comparisons), answer_table(cells)]
        tables.append(healed.table([one for result in self._results for one in result.settings]))
        if self._wanted.asks(ALL):
            tables += all_tables(self._groups, _distances(self._used))
        divergence = divergence_in(self._used)
        tables = [table.with_remark(divergence) for table in tables if len(table.frame)]
        answer = self._best or (contest_tables.summary(self._contest) if self._contest else "")

        with Folder(out, MANIFEST, PAGE) as folder:
            for table in (*tables, *self._races, runs):
                for ending, data in table.files().items() if len(table.frame) else ():
                    folder.save(f"tables/{table.name}.{ending}", data)
            drawn = Drawn()
            if self._wanted.figures:
                from healmpi_analysis.drawing import Drawing  # imports matplotlib

                questions = [question for question in HEADINGS if self._wanted.draws(question)]
                drawing = Drawing(folder, self._results, drawn)
                drawing.draw(questions, self._contest, self._wanted.detailed, quiet)
            for_paper = [*drawn.for_paper, *self._save_texts(folder)]
            problems = run_list.problems(reading, self._used)
            parts = [
                sections.first_screen(
                    title, answer, self._results, self._used, problems, self._on_classes
                ),
                *self._sections(drawn, tables, answer, for_paper),
                run_list.section(reading, self._groups, runs),
            ]
            folder.save(PAGE, page.page(title, parts, drawn.script))
            folder.swap()
        counts = len(reading.records), len(self._used)
        left_out = reading.left_out()
        return Report(folder.out / PAGE, *counts, reading.refused, left_out, self._for_terminal())

    def _save_texts(self, folder: Folder) -> list[str]:
        """Save the matrix and the paragraph of method for a paper. Returns the names of the files."""
        files = {}
        for result in (result for result in self._results if result.is_scored):
            if result.cells:
                files[f"paper/{result.place}table.tex"] = result.matrix.latex()
            # The names of options cannot be hyphenated, and would reach into the margin.
            lines = r"\begin{sloppypar}", escaping.latex(result.paragraph), r"\end{sloppypar}", ""
            files[f"paper/{result.place}method.tex"] = "\n".join(lines)
        for name, text in files.items():
            folder.save(name, text)
        return list(files)

    def _sections(
        self, drawn: Drawn, tables: Sequence[Table], answer: str, for_paper: Sequence[str]
    ) -> Iterator[str]:
        results = self._results
        contest = self._contest
        bodies = {
            PAIRED: lambda: sections.paired(results, drawn.of_all[PAIRED]),
            FIRST: lambda: (
                contest and sections.first(contest, self._races, drawn.of_all[FIRST], answer)
            ),
            "survive": lambda: sections.survival(results),
            "cost": lambda: sections.cost(results),
            HUBS: lambda: "".join(drawn.of_all[HUBS]),
            "heal": lambda: sections.recovery(results),
            "machine": lambda: sections.machine(self._groups, results),
            ALL: lambda: sections.everything(results, tables),
        }
        for question, heading in HEADINGS.items():
            if question == ALL and (numbers := sections.rule_numbers(results)):
                yield page.section(sections.NUMBERS, "What has the rule recorded?", numbers)
            if question == ALL and (paper := sections.paper(results, for_paper)):
                yield page.section("paper", sections.PAPER, paper)
            body = bodies[question]() if self._wanted.asks(question) else ""
            if not body and question in self._wanted.questions:
                needs = sections.NEEDS.get(question, "other runs")
                body = f"<p>This question needs {needs}.</p>"
            if body:
                yield page.section(question, heading, body)

    def _for_terminal(self) -> str:
        paragraphs = [textwrap.fill(self._best, 100)]
        for result in self._results if self._best else ():
            tables = [result.matrix] if result.cells else []
            if result.comparisons:
                tables.append(paired_texts.matrix(result.comparisons))
            paragraphs += [
                f"{table.title} ({result.task.name})\n{table.text(100)}" for table in tables
            ]
        if self._contest:
            paragraphs.append(contest_tables.for_terminal(self._contest, self._races[0]))
        paragraphs += [textwrap.fill(caveat, 100) for caveat in caveats_on(self._used)]
        paragraphs += [textwrap.fill(sentence, 100) for sentence in self._on_classes]
        return "\n\n".join(filter(None, paragraphs))


def _distances(records: Sequence[Record]) -> dict[Path, float]:
    found = {}
    for record in records:
        if record.config.get("results.save_models"):
            with open_source(record.path) as source:
                found[record.path] = final_distance(source)
    return found


def _places(tasks: Sequence[str]) -> dict[str, str]:
    """Return `Result.place` for each task."""
    if len(tasks) == 1:
        return {tasks[0]: ""}
    found: dict[str, str] = {}
    for task in tasks:
        name = re.sub(r"[^a-z0-9.]+", "-", task.lower()).strip("-.")[:80] or "task"
        found[task] = (
            f"{name}/" if f"{name}/" not in found.values() else f"{name}-{len(found) + 1}/"
        )
    return found
