"""Paired differences in words: an answer for each opponent, and a table of all."""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import pandas as pd

from healmpi_analysis.formatting import DASH, Column, Table, decimals, listed, short
from healmpi_analysis.paired.differences import (
    BETTER,
    DIVERGED,
    LEVEL,
    UNDECIDED,
    WORSE,
    Comparison,
    by_opponent,
)
from healmpi_analysis.records import by
from healmpi_analysis.results.scores import ACCURACY
from healmpi_analysis.statistics import FEWEST_SEEDS

TITLE = "Which algorithm ends best?"

MOST_ANSWERS = 4
"""The answers on further opponents are folded on the page, and have no details on a terminal."""

METHOD = (
    "Differences of final scores between runs with the same seed: the mean over seeds, with its 95 % "
    "interval (Student's t). A point is a hundredth of the accuracy. Level: the whole interval is "
    "within a point, or 1 % of a score that has no upper limit. Otherwise better or worse: the "
    f"interval excludes 0. Undecided: any other interval, or fewer than {FEWEST_SEEDS} seeds. "
    "Diverged: a model diverged with some seed. Each difference is tested separately, so about one "
    "in 20 intervals misses its true value."
)

_RELATIONS = {BETTER: "better than", LEVEL: "level with", WORSE: "worse than"}


class Answer(NamedTuple):
    """A plain sentence about one opponent, and the figures behind it."""

    sentence: str
    details: str


def answers(comparisons: Sequence[Comparison]) -> list[Answer]:
    names_task = len({comparison.task for comparison in comparisons}) > 1
    found = [
        Answer(_sentence(duels), _details(duels, names_task)) for duels in by_opponent(comparisons)
    ]
    return list(dict.fromkeys(found))  # one reason can withhold the verdicts on all opponents


def for_terminal(comparisons: Sequence[Comparison]) -> str:
    every = answers(comparisons)
    paragraphs = [textwrap.fill(" ".join(answer), 80) for answer in every[:MOST_ANSWERS]]
    paragraphs += [textwrap.fill(answer.sentence, 80) for answer in every[MOST_ANSWERS:]]
    return "\n\n".join(paragraphs)


def _sentence(duels: Sequence[Comparison]) -> str:
    """Count the verdicts of two algorithms, with at most three numbers."""
    algorithm, opponent = duels[0].algorithm, duels[0].opponent
    counts = Counter(duel.verdict for duel in duels if duel.verdict in _RELATIONS)
    if all(duel.withheld for duel in duels):
        return duels[0].withheld
    if not counts:
        return f"These runs do not tell whether {algorithm} ends better than {opponent}."
    (verdict, count), *others = counts.most_common()
    opening = f"{algorithm} ends {_RELATIONS[verdict]} {opponent}"
    if len(duels) == 1:
        return f"{opening}."
    if count == len(duels):
        return f"{opening} in {'both' if count == 2 else f'all {count}'} settings."
    settings = "the" if len(others) > 1 else len(duels)
    rest = [f"{other} in {times}" for other, times in others]
    return listed([f"{opening} in {count} of {settings} settings", *rest]) + "."


def _details(duels: Sequence[Comparison], names_task: bool) -> str:
    """Give the worst and the best difference, the settings without a verdict, and the traffic."""

    def with_setting(duel: Comparison) -> str:
        unit = " points" if duel.score == ACCURACY else f" in {duel.score.name}"
        task = f"; {duel.task}" if names_task else ""
        return f"{with_interval(duel)}{unit} ({duel.setting}{task})"

    measured = [duel for duel in duels if duel.is_shown]
    measured.sort(key=lambda duel: duel.lead)
    sentences = []
    if len(measured) == 1:
        sentences.append(f"The difference is {with_setting(measured[0])}.")
    elif measured:
        sentences.append(f"At worst: {with_setting(measured[0])}.")
        sentences.append(f"At best: {with_setting(measured[-1])}.")
    counts = Counter(duel.verdict for duel in duels)
    if counts[UNDECIDED]:
        sentences.append(f"More seeds are needed in {counts[UNDECIDED]} of {len(duels)}.")
    if counts[DIVERGED]:
        sentences.append(f"Models diverged in {counts[DIVERGED]} of {len(duels)}.")
    withheld = [duel for duel in duels if duel.withheld]
    if len(withheld) == len(duels):
        return ""
    for reason, alike in by(withheld, lambda duel: duel.withheld).items():
        sentences.append(f"In {len(alike)} of {len(duels)}, t{reason.removeprefix('T')}")
    if unlike := sum(bool(duel.caveat) for duel in duels):
        sentences.append(f"The conditions are unlike in {unlike} of {len(duels)}.")
    if opponent_bytes := sum(duel.opponent_bytes_sent for duel in duels):
        ratio = sum(duel.bytes_sent for duel in duels) / opponent_bytes
        sentences.append(f"In all, {duels[0].algorithm} sends {short(ratio, 2)} times the bytes.")
    return " ".join(sentences)


def in_shown_unit(comparison: Comparison) -> tuple[float, float, float]:
    """The mean and its bounds: those of an accuracy in points, others in the unit of the score."""
    factor = 100 if comparison.score == ACCURACY else 1
    return factor * comparison.mean, factor * comparison.low, factor * comparison.high


def with_interval(comparison: Comparison) -> str:
    """Format a difference: '+1.5 [+0.9, +2.1]'."""
    if not comparison.is_shown:
        return DASH
    digits = 1 if comparison.score == ACCURACY else decimals(comparison.scale, 3)
    mean, low, high = (f"{value:+z.{digits}f}" for value in in_shown_unit(comparison))
    return f"{mean} [{low}, {high}]"


def table(comparisons: Sequence[Comparison]) -> Table:
    """One row for each comparison. The CSV also has the numbers in the unit of the score."""
    rows = [
        {
            "task": comparison.task,
            "setting": comparison.setting,
            "algorithm": comparison.algorithm,
            "opponent": comparison.opponent,
            "score": comparison.score.name,
            "seeds": comparison.seeds,
            "mean": comparison.mean,
            "low": comparison.low,
            "high": comparison.high,
            "difference": with_interval(comparison),
            "verdict": comparison.verdict,
            "caveat": comparison.withheld or comparison.caveat,
        }
        for comparison in comparisons
    ]

    def column(name: str) -> Column:
        return Column(name, lambda row: str(row[name]), numeric=name in ("seeds", "difference"))

    shown = "task", "setting", "algorithm", "opponent", "score", "seeds", "difference", "verdict"
    columns = tuple(map(column, shown))
    if any(row["caveat"] for row in rows):
        columns += (column("caveat"),)
    return Table("paired", "Paired differences", METHOD, pd.DataFrame(rows), columns)
