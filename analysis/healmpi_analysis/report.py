"""Make a report: a folder with a page, and every figure and table as files.

    report/index.html    report/figures/NAME.png, .svg, .csv    report/tables/NAME.csv, .md, .tex

With several tasks, each task has its own folder of figures. Runs that are not VALID are listed on
the page and left out of figures and tables, unless the caller includes them or no run is VALID. A
file that cannot be read does not stop the report; the page gives the reason. The new report
replaces the old one only when it is complete (folder.py).
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import pandas as pd

from healmpi_analysis import page, sections, terminal
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.contest import tables as contest_tables
from healmpi_analysis.contest.results import Contest, contest_of
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.folder import Folder
from healmpi_analysis.groups import DETAILED, Group, Task, chosen, group_records, split_tasks
from healmpi_analysis.hubs.timeline import dullness, has_hubs
from healmpi_analysis.metrics import final_distance
from healmpi_analysis.paired import texts as paired_texts
from healmpi_analysis.paired.differences import Comparison, comparisons_of
from healmpi_analysis.records import Reading, Record, read_all, without_damaged
from healmpi_analysis.sections import FIRST, HEADINGS, HUBS, PAIRED, Result
from healmpi_analysis.source import find_peer_logs, open_source
from healmpi_analysis.tables import all_tables, run_table
from healmpi_analysis.verdicts import Sentence, matrix, sentences

if TYPE_CHECKING:
    from healmpi_analysis.figures.picture import Picture

PAGE, MANIFEST = "index.html", ".healmpi-report"
"""MANIFEST lists the files of a report. The next report written to the same folder replaces or
removes only these."""

MOST_TUNED_GROUPS = 24
"""If algorithms are tuned for each race of a contest, each tuning is a group of its own. With more
groups than this, a report by default answers only who is first, and has no further figures."""

MOST_ANIMATED = 6
"""Number of runs among which the first section lets the reader choose."""


@dataclass(frozen=True, slots=True)
class Report:
    """Summary of a report that was written.

    - page: path of the page
    - runs: number of runs read
    - used: number of runs in the figures
    - refused: (path, reason) of unreadable files
    - left_out: one sentence for each file that does not count
    - answer: for a terminal, who reaches the target first, or else who ends best, and caveats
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
    - questions: keys of HEADINGS; empty: all that apply
    - tasks, algorithms: see groups.chosen
    """

    include_invalid: bool = False
    detailed: int = DETAILED
    figures: bool = True
    questions: Collection[str] = ()
    tasks: Sequence[str] = ()
    algorithms: Sequence[str] = ()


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
    name = title or f"healmpi report: {', '.join(place.name or str(place) for place in places)}"
    if logs := find_peer_logs(places):
        return _of_peers(logs, out, name, Wanted(**wanted))
    reading = read_all(places, quiet=quiet)
    if not reading.records:
        raise reading.error()
    return without_damaged(
        reading,
        lambda good: _write(good, Folder(out, MANIFEST, PAGE), name, Wanted(**wanted), quiet),
    )


def _of_peers(paths: Sequence[Path], out: Path, name: str, wanted: Wanted) -> Report:
    """Write the report on logs of peers. Raises AnalysisError."""
    from healmpi_analysis.peers import write_report  # imports matplotlib

    if wanted.questions or wanted.tasks or wanted.algorithms:
        raise AnalysisError(
            "--question, --task and --algorithms are for runs, not for logs of peers"
        )
    read, refused = write_report(paths, Folder(out, MANIFEST, PAGE), PAGE, name, wanted.figures)
    return Report(out / PAGE, read, read, refused, [why for _, why in refused], what="peers")


def _write(reading: Reading, folder: Folder, name: str, wanted: Wanted, quiet: bool) -> Report:
    """Write the report on the runs that were read. Raises AnalysisError."""
    recorded = [record for record in reading.records if len(record.series)]
    valid = [record for record in recorded if record.valid]
    used = recorded if wanted.include_invalid or not valid else valid
    used = chosen(used, wanted.tasks, wanted.algorithms)
    groups = group_records(used)
    tasks = split_tasks(used)
    results, found = _evaluated(tasks)
    contest = contest_of(tasks) if FIRST in (wanted.questions or HEADINGS) else None
    makers = contest_tables.race_table, contest_tables.entry_table, contest_tables.duel_table
    races = [make(contest) for make in makers] if contest else []
    draws, brief = wanted.figures, _is_brief(contest, wanted, len(groups))
    compares = PAIRED in (wanted.questions or HEADINGS) and not brief
    comparisons = comparisons_of(tasks) if compares else []
    paired = paired_texts.table(comparisons)
    applies = {
        PAIRED: bool(comparisons),
        HUBS: any(map(has_hubs, used)) and wanted.figures and wanted.detailed > 0,
        FIRST: contest is not None,
    }
    wanted = _with_questions(wanted, applies, brief)
    tables = all_tables(groups, _distances(used)) if "all" in wanted.questions else []
    answers = sections.answer_table(results)
    labels = {run.path: group.label for group in groups for run in group.runs}
    runs = run_table(reading.records, labels)
    with folder:
        drawn = _draw_contest(folder, contest) if contest and contest.judged and draws else []
        is_judged = not all(comparison.withheld for comparison in comparisons)
        differences = _draw_paired(folder, comparisons) if is_judged and draws else []
        hubs, script = _draw(folder, results, wanted, quiet) if wanted.figures else ("", "")
        for table in (paired, *races, answers, *tables, runs):
            for ending, data in table.files().items() if len(table.frame) else ():
                folder.save(f"tables/{table.name}.{ending}", data)
        bodies = {
            PAIRED: lambda: sections.paired(comparisons, paired, differences),
            HUBS: lambda: hubs,
            FIRST: lambda: sections.first(contest, races, drawn),
            "survive": lambda: sections.survival(results, found),
            "cost": lambda: sections.cost(results),
            "heal": lambda: sections.figures("heal", results),
            "machine": lambda: sections.machine(groups, results),
            "all": lambda: sections.BRIEF * brief + sections.everything(results, tables),
        }
        nothing = "<p>The runs contain no data on this question, or figures were switched off.</p>"
        invalid = not valid and not wanted.include_invalid
        about = sections.runs(reading, used, groups, runs, invalid=invalid)
        parts = [
            sections.header(name, wanted.questions, results, reading, used, contest),
            *(
                page.section(question, heading, bodies[question]() or nothing)
                for question, heading in HEADINGS.items()
                if question in wanted.questions
            ),
            page.section("runs", sections.RUNS, about),
        ]
        folder.save(PAGE, page.page(name, parts, script))
        folder.swap()
    place = folder.out / PAGE
    answer = (
        contest_tables.for_terminal(contest, races[0])
        if contest
        else paired_texts.for_terminal(comparisons)
    )
    caveats = [textwrap.fill(caveat, 80) for caveat in caveats_on(used)]
    answer = "\n\n".join(filter(None, [answer, *caveats]))
    counts = len(reading.records), len(used)
    return Report(place, *counts, reading.refused, reading.left_out(), answer)


def _is_brief(contest: Contest | None, wanted: Wanted, groups: int) -> bool:
    """Whether the report leaves out the other questions, see MOST_TUNED_GROUPS."""
    if contest is None or wanted.questions:
        return False
    return groups > MOST_TUNED_GROUPS and contest_tables.is_tuned(contest)


def _with_questions(wanted: Wanted, applies: dict[str, bool], brief: bool) -> Wanted:
    """Fill in the questions that apply, unless the caller chose some."""
    if brief:
        return replace(wanted, questions=(FIRST, "all"), figures=False)
    usual = tuple(question for question in HEADINGS if applies.get(question, True))
    return replace(wanted, questions=wanted.questions or usual)


def _evaluated(tasks: Sequence[Task]) -> tuple[list[Result], list[Sentence]]:
    """Return the tasks with their matrices, and all sentences, the most important first."""
    results = [Result(task, matrix(task), {}) for task in tasks]
    found = sections.most_important_first(
        sentence for one in results for sentence in sentences(one.task, one.cells)
    )
    order = list(dict.fromkeys(sentence.task for sentence in found))
    places = {name: place for place, name in enumerate(order)}
    return sorted(results, key=lambda one: places.get(one.task.name, len(places))), found


def _distances(records: Sequence[Record]) -> dict[Path, float]:
    found = {}
    for record in records:
        if record.config.get("results.save_models"):
            with open_source(record.path) as source:
                found[record.path] = final_distance(source)
    return found


# The figures.


def _draw_contest(folder: Folder, contest: Contest) -> list[str]:
    """Save the pictures of a contest, and return their HTML."""
    from healmpi_analysis.contest.figure import map_picture  # imports matplotlib
    from healmpi_analysis.contest.profile import profile_picture

    return _saved(folder, lambda: (draw(contest) for draw in (map_picture, profile_picture)))


def _draw_paired(folder: Folder, comparisons: Sequence[Comparison]) -> list[str]:
    """Save the picture of paired differences, and return its HTML."""
    from healmpi_analysis.paired.figure import paired_picture  # imports matplotlib

    return _saved(folder, lambda: iter([paired_picture(comparisons)]))


def _saved(folder: Folder, draw: Callable[[], Iterator[Picture]]) -> list[str]:
    """Draw and save pictures that are about all tasks, and return their HTML."""
    from healmpi_analysis.figures.catalogue import styled

    drawn = []
    for one in styled(draw):
        place, files = f"figures/{one.name}", one.files()
        for ending, data in files.items():
            folder.save(f"{place}.{ending}", data)
        drawn.append(page.picture(one, place, files))
    return drawn


def _draw(
    folder: Folder, results: Sequence[Result], wanted: Wanted, quiet: bool
) -> tuple[str, str]:
    """Draw the wanted figures, save them as files and add their HTML to the results.

    Returns the HTML of the section on hubs and its script; both are empty without such figures.
    """
    places = _places([one.task.name for one in results])
    pictures = _pictures(results, wanted)
    of_hubs = []
    for question, result, one in terminal.progress(pictures, "drawing", "figure", quiet=quiet):
        place, drawn = f"{places[result.task.name]}/{one.name}", result.figures
        files = one.files()
        for ending, data in files.items():
            folder.save(f"{place}.{ending}", data)
        if question == HUBS:
            of_hubs.append(_OfHubs(result, one, place, files))
            continue
        mine = drawn.setdefault(question, [])
        visible = len(mine) < sections.most_visible(question)
        mine.append(page.picture(one, place, files if visible else {}))
    return _animated(of_hubs, len(results) > 1) if of_hubs else ("", "")


class _OfHubs(NamedTuple):
    """The picture of the hubs of a run. place, files: see page.picture."""

    result: Result
    picture: Picture
    place: str
    files: dict[str, bytes]

    @property
    def group(self) -> Group:
        groups = self.result.task.groups
        return next(one for one in groups if one.one_of_each_seed[0].path == self.picture.run)


def _animated(drawn: Sequence[_OfHubs], several_tasks: bool) -> tuple[str, str]:
    """Return the section on the most telling runs, and its script. The others go under `all`."""
    from healmpi_analysis.hubs import section  # imports matplotlib

    panels: list[tuple[str, str]] = []
    for one in sorted(drawn, key=lambda one: dullness(one.group.one_of_each_seed[0])):
        folded = len(panels) == MOST_ANIMATED
        figure = page.picture(one.picture, one.place, {} if folded else one.files)
        if folded:
            one.result.figures.setdefault("all", []).append(figure)
            continue
        name = one.group.label + f" ({one.result.task.name})" * several_tasks
        panels.append((name, section.panel(one.group.one_of_each_seed[0], one.picture, figure)))
    return section.section(panels), section.script()


def _pictures(results: Sequence[Result], wanted: Wanted) -> Iterator[tuple[str, Result, Picture]]:
    """Draw each figure once: under the question that it answers, or under `all`."""
    from healmpi_analysis.figures.catalogue import ANSWERS, makers, styled  # takes half a second

    homes = {
        maker: question
        for question, names in ANSWERS.items()
        for maker in names
        if question in wanted.questions
    }
    algorithms = {run.algorithm for result in results for run in result.task.records}
    for result in results:
        for name, make in makers(result.task.groups, wanted.detailed, algorithms).items():
            question = homes.get(name, "all")
            if question in wanted.questions:
                yield from ((question, result, one) for one in styled(make))


def _places(tasks: Sequence[str]) -> dict[str, str]:
    """Return the folder for the figures of each task."""
    if len(tasks) == 1:
        return {tasks[0]: "figures"}
    found: dict[str, str] = {}
    for task in tasks:
        name = re.sub(r"[^a-z0-9.]+", "-", task.lower()).strip("-.")[:80] or "task"
        place = f"figures/{name}"
        found[task] = place if place not in found.values() else f"{place}-{len(found) + 1}"
    return found
