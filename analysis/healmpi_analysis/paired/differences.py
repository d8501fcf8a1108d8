"""Paired differences between the final scores of algorithms.

Runs with the same seed share their data, test samples and initial model. Their difference therefore
varies much less than their scores, whose intervals can overlap although one algorithm always leads.

A *setting* is what an algorithm cannot choose: task, faults, nodes, clock, network, machines and the
length of the run. In each setting, the first algorithm of algorithms.toml is compared with the others,
and each further variant of HEAL with those that are none.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import metrics, statistics
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.contest.races import is_surrounding
from healmpi_analysis.groups import (
    Group,
    Task,
    differences,
    group_records,
    is_central,
    known_algorithms,
    of_full_length,
)
from healmpi_analysis.records import Record, by, options_of
from healmpi_analysis.results.caveats import NO_VERDICT, why_no_verdict
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.verdicts import POINT

BETTER, WORSE, LEVEL, UNDECIDED, DIVERGED = "better", "worse", "level", "undecided", "diverged"

FEWEST_PAIRS = 2
"""An interval needs this many common seeds."""

_DIED_OUT = "There is no verdict, since some runs end without any node."

_LENGTH = ("clock.kind", "run.cycles", "run.seconds", "run.megabytes")


@dataclass(frozen=True, slots=True)
class Comparison:
    """The final score of an algorithm minus that of an opponent, in one setting.

    - setting: the faults, and what else tells the setting from others of its task
    - scale: see StoredScore.scale
    - mean, low, high: the mean over `seeds` pairs and its 95 % interval; nan if a model diverged
    - bytes_sent, opponent_bytes_sent: by all nodes in a run, mean over the pairs
    - caveat: what was unlike for the two, see caveats.py
    - withheld: why there is no verdict, in a sentence; '' if there is one
    """

    task: str
    setting: str
    algorithm: str
    opponent: str
    score: StoredScore
    scale: float
    seeds: int
    mean: float
    low: float
    high: float
    bytes_sent: float
    opponent_bytes_sent: float
    caveat: str = ""
    withheld: str = ""

    @property
    def is_shown(self) -> bool:
        """Whether the difference says something about the algorithms."""
        return self.verdict not in (DIVERGED, NO_VERDICT)

    @property
    def lead(self) -> float:
        """By how much the algorithm is better, relative to the scale of the score."""
        return self.score.worsening(self.mean, 0.0) / (self.scale or 1.0)

    @property
    def verdict(self) -> str:
        if self.withheld:
            return NO_VERDICT
        if np.isnan(self.mean):
            return DIVERGED
        if self.seeds < statistics.FEWEST_SEEDS:
            return UNDECIDED
        if max(-self.low, self.high) <= POINT * self.scale:
            return LEVEL
        if self.low <= 0 <= self.high:
            return UNDECIDED
        return BETTER if self.lead > 0 else WORSE


def comparisons_of(tasks: Sequence[Task]) -> list[Comparison]:
    """Return the comparisons of all settings in which several algorithms have common seeds."""
    return [
        comparison
        for task in tasks
        for setting, groups in _settings(task)
        for comparison in _in_setting(task.name, setting, groups)
    ]


def _settings(task: Task) -> Iterator[tuple[str, Sequence[Group]]]:
    """Yield the name and the groups of each setting, those without faults first."""
    groups = [group for group in of_full_length(task.groups) if not is_central(group)]
    groups.sort(key=lambda group: (group.scenario != FAULT_FREE, group.scenario))
    varying = differences([dict(_surroundings(group)) for group in groups])
    for alike in by(groups, lambda group: (group.scenario, _surroundings(group))).values():
        options = [f"{name} {alike[0].config.get(name)}" for name in varying]
        yield ", ".join([alike[0].scenario, *options]), alike


def _surroundings(group: Group) -> tuple:
    options = options_of(group.runs[0])
    return tuple(
        (name, value) for name, value in options if is_surrounding(name) or name in _LENGTH
    )


def _in_setting(task: str, setting: str, groups: Sequence[Group]) -> Iterator[Comparison]:
    # Within a setting, names need not repeat what tells it from the others.
    renamed = group_records([run for group in groups for run in group.runs])
    name_of = {group.runs[0].path: group.variant for group in renamed}
    for first, other in _duels(groups):
        pairs = _pairs(first, other)
        if other.runs[0].algorithm == first.runs[0].algorithm or len(pairs) < FEWEST_PAIRS:
            continue
        finals = np.array([[metrics.final_score(run) for run in pair] for pair in pairs])
        sent = np.array([[run.series["link_bytes"].sum() for run in pair] for pair in pairs])
        # A mean without the seeds that diverged would flatter their algorithm.
        gaps = (finals[:, 0] - finals[:, 1]).tolist() if np.isfinite(finals).all() else []
        difference = statistics.difference(gaps)
        score = first.runs[0].score
        died_out = any(run.has_died_out for pair in pairs for run in pair)
        ours, theirs = (group.side(name_of[group.runs[0].path]) for group in (first, other))
        yield Comparison(
            task=task,
            setting=setting,
            algorithm=ours.name,
            opponent=theirs.name,
            score=score,
            scale=score.scale(statistics.mean(finals[:, 0])),
            seeds=len(pairs),
            mean=difference.mean,
            low=difference.low,
            high=difference.high,
            bytes_sent=float(sent[:, 0].mean()),
            opponent_bytes_sent=float(sent[:, 1].mean()),
            caveat=" ".join(caveats_on(pairs[0])),
            withheld=_DIED_OUT if died_out else why_no_verdict(ours, theirs),
        )


def _duels(groups: Sequence[Group]) -> list[tuple[Group, Group]]:
    first, *others = groups
    variants = [group for group in others if _is_heal(group)]
    baselines = [group for group in others if not _is_heal(group)]
    return [*itertools.product([first], others), *itertools.product(variants, baselines)]


def _is_heal(group: Group) -> bool:
    return known_algorithms().get(group.runs[0].algorithm, {}).get("is_heal", False)


def _pairs(group: Group, other: Group) -> list[tuple[Record, Record]]:
    """The runs with the same seed, if both have a score."""
    others = {run.seed: run for run in other.one_of_each_seed if len(run.main)}
    scored = [run for run in group.one_of_each_seed if len(run.main)]
    return [(run, others[run.seed]) for run in scored if run.seed in others]


def by_opponent(comparisons: Sequence[Comparison]) -> list[list[Comparison]]:
    """Return the comparisons of each two algorithms, in all their settings."""
    return list(by(comparisons, lambda pair: (pair.algorithm, pair.opponent)).values())
