"""The answers of a report as functions for notebooks: the same numbers, sentences and figures.

    matrix(places)             pandas frame, one row per algorithm and scenario
    sentences(places)          which algorithms survive which faults, in words
    pictures(places, "cost")   figures that answer a question; `picture.figure` shows one

Runs that are not VALID are left out, unless no run is VALID. All three functions accept:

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
from healmpi_analysis.sections import most_important_first

if TYPE_CHECKING:
    from healmpi_analysis.figures.picture import Picture


def matrix(places: Places, *, task: str = "", algorithms: Sequence[str] = ()) -> pd.DataFrame:
    """Return one row per task, algorithm and scenario.

    The columns are task, the fields of verdicts.Cell, and verdict. The column with the final score
    is named after the score, such as `accuracy` or `perplexity`. Accuracies and losses are
    fractions, not points. Raises AnalysisError.
    """
    tasks = _tasks(places, task, algorithms)
    frames = [verdicts.as_frame(one.name, verdicts.matrix(one)) for one in tasks]
    return pd.concat(frames, ignore_index=True)


def sentences(places: Places, *, task: str = "", algorithms: Sequence[str] = ()) -> list[str]:
    """Return the sentences of the report, in its order. Raises AnalysisError."""
    found = [
        sentence
        for one in _tasks(places, task, algorithms)
        for sentence in verdicts.sentences(one, verdicts.matrix(one))
    ]
    return [f"{one.task}. {one}" for one in most_important_first(found)]


def pictures(
    places: Places, question: str, *, task: str = "", algorithms: Sequence[str] = ()
) -> Iterator[Picture]:
    """Yield the figures that answer a question: hubs, survive, cost, heal or machine.

    Raises AnalysisError if there is no such question, or nothing can be read.
    """
    from healmpi_analysis.figures.catalogue import ANSWERS, makers, styled

    if question not in ANSWERS:
        raise AnalysisError(
            f"there are no figures for the question {question!r}; expected one of "
            f"{', '.join(ANSWERS)}"
        )
    tasks = _tasks(places, task, algorithms)
    drawn = {run.algorithm for one in tasks for run in one.records}
    for one in tasks:
        for name, make in makers(one.groups, algorithms=drawn).items():
            if name in ANSWERS[question]:
                yield from styled(make)


def _tasks(places: Places, task: str, algorithms: Sequence[str]) -> list[Task]:
    records = [record for record in records_of(places) if len(record.series)]
    valid = [record for record in records if record.valid]
    return split_tasks(chosen(valid or records, [task] if task else [], algorithms))
