"""Paired differences between the final scores of algorithms.

Runs with the same seed share their data, test samples and initial model. Their difference therefore
varies much less than their scores, whose intervals can overlap although one algorithm always leads.

In each setting, the subject is compared with every other algorithm. If several algorithms belong to
the subject, as the variants of HEAL do, each further one is compared with those that do not.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import metrics, statistics
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.groups import Group, name_of, of_full_length
from healmpi_analysis.records import Record, by
from healmpi_analysis.results.caveats import NO_VERDICT, why_no_verdict
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.study.settings import LENGTH, Setting, Subject
from healmpi_analysis.verdicts import POINT

BETTER, WORSE, LEVEL, UNDECIDED, DIVERGED = "better", "worse", "level", "undecided", "diverged"

FEWEST_PAIRS = 2
"""An interval needs this many common seeds."""

_DIED_OUT = "There is no verdict, since some runs end without any node."

_UNLIKE_LENGTHS = "There is no verdict between runs that differ in their length or clock."


@dataclass(frozen=True, slots=True)
class Comparison:
    """The final score of an algorithm minus that of an opponent, in one setting.

    - setting: the faults, and what else tells the setting from others of its task
    - scale: see StoredScore.scale
    - mean, low, high: the mean over `seeds` pairs and its 95 % interval; nan if a score is infinite
    - caveat: what was unlike for the two, see caveats.py
    - withheld: why there is no verdict, in a sentence; '' if there is one
    - have_diverged: whether the algorithm, and whether the opponent has diverged with some seed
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
    caveat: str = ""
    withheld: str = ""
    have_diverged: tuple[bool, bool] = (False, False)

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
        if np.isnan(self.mean) and self.seeds:
            return DIVERGED
        # An algorithm that has diverged can only lose.
        verdict = self._by_interval
        ours, theirs = self.have_diverged
        if (ours and verdict != WORSE) or (theirs and verdict != BETTER):
            return DIVERGED
        return verdict

    @property
    def _by_interval(self) -> str:
        if self.seeds < statistics.FEWEST_SEEDS:
            return UNDECIDED
        if max(-self.low, self.high) <= POINT * self.scale:
            return LEVEL
        if self.low <= 0 <= self.high:
            return UNDECIDED
        return BETTER if self.lead > 0 else WORSE


def comparisons_of(settings: Sequence[Setting], subject: Subject) -> list[Comparison]:
    """Return the comparisons of the subject with the algorithms that have its length and seeds."""
    every = [
        compared(setting, ours, theirs)
        for setting in settings
        for ours, theirs in _duels(of_full_length(setting.groups), subject)
        if name_of(ours.runs[0]) != name_of(theirs.runs[0]) and _have_same_length(ours, theirs)
    ]
    return [comparison for comparison in every if comparison.seeds >= FEWEST_PAIRS]


def _duels(groups: Sequence[Group], subject: Subject) -> list[tuple[Group, Group]]:
    variants = [group for group in groups[1:] if subject(group.runs[0])]
    baselines = [group for group in groups[1:] if not subject(group.runs[0])]
    return [*itertools.product(groups[:1], groups[1:]), *itertools.product(variants, baselines)]


def _have_same_length(ours: Group, theirs: Group) -> bool:
    return all(ours.config.get(option) == theirs.config.get(option) for option in LENGTH)


def compared(setting: Setting, ours: Group, theirs: Group) -> Comparison:
    """Return the final score of one group of a setting minus that of another."""
    pairs = _pairs(ours, theirs)
    finals = np.array([[metrics.final_score(run) for run in pair] for pair in pairs]).reshape(-1, 2)
    # A mean without the seeds that diverged would flatter their algorithm.
    gaps = (finals[:, 0] - finals[:, 1]).tolist() if np.isfinite(finals).all() else []
    difference = statistics.difference(gaps)
    died_out = any(run.has_died_out for pair in pairs for run in pair)
    withheld = _DIED_OUT if died_out else why_no_verdict(ours.side(), theirs.side())
    if not (withheld or _have_same_length(ours, theirs)):
        withheld = _UNLIKE_LENGTHS
    score = ours.runs[0].score
    return Comparison(
        task=setting.task,
        setting=setting.name,
        algorithm=ours.variant,
        opponent=theirs.variant,
        score=score,
        scale=score.scale(statistics.mean(finals[:, 0])),
        seeds=len(pairs),
        mean=difference.mean,
        low=difference.low,
        high=difference.high,
        caveat=" ".join(caveats_on([*ours.runs, *theirs.runs])),
        withheld=withheld,
        have_diverged=(ours.diverged > 0, theirs.diverged > 0),
    )


def _pairs(group: Group, other: Group) -> list[tuple[Record, Record]]:
    """The runs with the same seed, if both have a score."""
    others = {run.seed: run for run in other.one_of_each_seed if len(run.main)}
    scored = [run for run in group.one_of_each_seed if len(run.main)]
    return [(run, others[run.seed]) for run in scored if run.seed in others]


def by_opponent(comparisons: Sequence[Comparison]) -> list[list[Comparison]]:
    """Return the comparisons of each two algorithms, in all their settings."""
    return list(by(comparisons, lambda pair: (pair.algorithm, pair.opponent)).values())
