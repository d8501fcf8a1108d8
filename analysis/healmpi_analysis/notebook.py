"""The answers of a report as functions for notebooks: the same numbers, sentences and figures.

    matrix(places)             pandas frame, one row per algorithm and scenario
    sentences(places)          who is best, and which algorithms survive which faults
    pictures(places, "cost")   figures that answer a question; `picture.figure` shows one

Runs are left out as in a report. All three functions accept:

- task: select the tasks whose name contains this text
- algorithms: select these algorithms
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import pandas as pd

from healmpi_analysis import verdicts
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.groups import Task, chosen, split_tasks
from healmpi_analysis.loading import Places, records_of
from healmpi_analysis.records import counted
from healmpi_analysis.study.settings import settings_of, subject_of
from healmpi_analysis.study.standings import standings_of, who_is_best

if TYPE_CHECKING:
    from healmpi_analysis.figures.picture import Picture


def matrix(places: Places, *, task: str = "", algorithms: Sequence[str] = ()) -> pd.DataFrame:
    """Return one row per task, algorithm and scenario.

    The columns are task, the fields of verdicts.Cell, and verdict. The column with the final score
    is named after the score, such as `accuracy` or `perplexity`. Accuracies and losses are
    fractions, not points. Raises AnalysisError.
    """
    tasks = _tasks(places, task, algorithms)
    frames = [verdicts.as_frame(one.name, verdicts.matrix(one).values()) for one in tasks]
    return pd.concat(frames, ignore_index=True)


def sentences(places: Places, *, task: str = "", algorithms: Sequence[str] = ()) -> list[str]:
    """Return the first sentence of the report, and one with the verdicts on each fault of each task.

    Raises AnalysisError.
    """
    tasks = _tasks(places, task, algorithms)
    subject = subject_of([run for one in tasks for run in one.records])
    settings = [setting for one in tasks for setting in settings_of(one, subject)]
    best = who_is_best(list(map(standings_of, settings)))
    on_faults = [
        f"{one.name}. {sentence}"
        for one in tasks
        for sentence in verdicts.sentences(verdicts.matrix(one).values())
    ]
    return [best, *on_faults] if best else on_faults


def pictures(
    places: Places, question: str, *, task: str = "", algorithms: Sequence[str] = ()
) -> Iterator[Picture]:
    """Yield the figures that answer a question: survive, hubs, cost, heal or machine.

    The first of these is the report's main figure. Raises AnalysisError if there is no such
    question, or nothing can be read.
    """
    from healmpi_analysis.figures.catalogue import ANSWERS, makers, styled
    from healmpi_analysis.figures.curves import Curves

    if question not in (known := ("survive", *ANSWERS)):
        raise AnalysisError(
            f"there are no figures for the question {question!r}; expected one of {', '.join(known)}"
        )
    tasks = _tasks(places, task, algorithms)
    runs = [run for one in tasks for run in one.records]
    drawn = {run.algorithm for run in runs}
    for one in tasks:
        if question == "survive" and any(group.is_scored for group in one.groups):
            yield Curves.of_scores(settings_of(one, subject_of(runs)), drawn).picture(columns=2)
        for name, make in makers(one.groups, algorithms=drawn).items():
            if name in ANSWERS.get(question, ()):
                yield from styled(make)


def _tasks(places: Places, task: str, algorithms: Sequence[str]) -> list[Task]:
    records = [record for record in records_of(places) if len(record.series)]
    return split_tasks(chosen(counted(records), [task] if task else [], algorithms))
