"""Find who is first in each race, by what factor, and whether that is clear.

The time of an algorithm is the median over its seeds. A run that does not reach the target is
censored: it counts as slower than all that do, and its length is a lower bound of its time.
`doubt` is the only rule for whether one algorithm is clearly before another.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from healmpi_analysis import metrics, statistics
from healmpi_analysis.contest.races import Race, races_of
from healmpi_analysis.groups import Group, Task, known_algorithms
from healmpi_analysis.records import Record
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.statistics import FEWEST_SEEDS

FEW, OVERLAP, CLOSE, SHORT = (
    "too few seeds",
    "seeds overlap",
    "below resolution",
    "runs too short",
)
NOBODY = "nobody reaches it"
WINS, TIES, LOSES, OPEN = "wins", "ties", "loses", "open"

_TICK_S = 1e-6
"""The step of simulated time."""


class Finish(NamedTuple):
    """How one run did.

    - seconds: until the target; infinite if it was not reached
    - missed_s: the last evaluation before that, or of the run: the true time is later
    - bytes: sent by all nodes until the target or, if it was not reached, in the whole run
    """

    seconds: float
    missed_s: float
    bytes: float

    @property
    def least_s(self) -> float:
        return self.seconds if math.isfinite(self.seconds) else self.missed_s


@dataclass(frozen=True, slots=True)
class Entry:
    """One algorithm in one race, with a Finish for each seed. Its numbers are medians.

    - final: the main score at the end
    - kept: share of the training steps that ended up in a common model; nan if not recorded
    """

    group: Group
    finishes: tuple[Finish, ...]
    final: float
    kept: float

    @property
    def name(self) -> str:
        return self.group.variant

    @property
    def is_heal(self) -> bool:
        return bool(known_algorithms().get(self.group.runs[0].algorithm, {}).get("is_heal"))

    @property
    def times(self) -> list[float]:
        return [one.seconds for one in self.finishes]

    @property
    def reached(self) -> int:
        """Number of seeds that reached the target."""
        return sum(map(math.isfinite, self.times))

    @property
    def seconds(self) -> float:
        """Infinite unless more than half of the seeds reached the target."""
        return _median(self.times)

    @property
    def arrives(self) -> bool:
        return math.isfinite(self.seconds)

    @property
    def least_s(self) -> float:
        """The time or, if that is infinite, its lower bound."""
        return self.seconds if self.arrives else _median(one.least_s for one in self.finishes)

    @property
    def bytes(self) -> float:
        """Bytes until the target; a lower bound if the entry does not arrive."""
        if not self.arrives:
            return _median(one.bytes for one in self.finishes)
        return _median(one.bytes if one.seconds < math.inf else math.inf for one in self.finishes)


def _median(values: Iterable[float]) -> float:
    """Infinite values count, unlike in statistics.median."""
    return float(np.median(list(values)))


def doubt(first: Entry, second: Entry) -> str:
    """Return why `first`, which arrives, is not clearly before `second`; '' if it is."""
    if min(len(first.finishes), len(second.finishes)) < FEWEST_SEEDS:
        return FEW
    if (
        second.arrives
        and _median(one.missed_s for one in second.finishes) < first.seconds - _TICK_S / 2
    ):
        return CLOSE
    slowest = max(first.times)
    if slowest == math.inf or slowest >= min(second.times):
        return OVERLAP
    return SHORT if any(one.least_s < slowest - _TICK_S / 2 for one in second.finishes) else ""


class Lead(NamedTuple):
    """How far an entry that arrives is before others.

    - second: the best of the others
    - factor: its time divided by that of `first`; a lower bound if it does not arrive
    - unclear: why `first` is not clearly before all the others; '' if it is
    """

    first: Entry
    second: Entry
    factor: float
    unclear: str


def _lead(first: Entry, others: Sequence[Entry]) -> Lead:
    """others: the best one first."""
    time = others[0].seconds if others[0].arrives else min(one.least_s for one in others)
    unclear = next(filter(None, (doubt(first, other) for other in others)), "")
    return Lead(first, others[0], time / first.seconds, unclear)


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a race.

    - target: the value of the main score, as text
    - entries: two or more, the fastest first; those that do not arrive by their final score
    """

    race: Race
    score: StoredScore
    target: str
    entries: tuple[Entry, ...]

    @property
    def lead(self) -> Lead | None:
        """The lead of the first; None if nobody arrives."""
        first, *others = self.entries
        return _lead(first, others) if first.arrives else None

    @property
    def unclear(self) -> str:
        return self.lead.unclear if self.lead else NOBODY

    def best(self, *, heal: bool) -> Entry | None:
        """Return the best variant of HEAL, or the best baseline."""
        return next((one for one in self.entries if one.is_heal == heal), None)

    @property
    def duel(self) -> Lead | None:
        """The lead of HEAL over all baselines, or of the best baseline over all variants of HEAL."""
        first = self.entries[0]
        others = [one for one in self.entries if one.is_heal != first.is_heal]
        return _lead(first, others) if others and first.arrives else None

    @property
    def standing(self) -> str:
        """Where HEAL stands against the baselines; '' if the race lacks one of the two."""
        if len({one.is_heal for one in self.entries}) < 2:
            return ""
        for entry in self.entries:
            others = [one for one in self.entries if one.is_heal != entry.is_heal]
            if entry.arrives and not _lead(entry, others).unclear:
                return WINS if entry.is_heal else LOSES
        duel = self.duel
        return TIES if duel and duel.second.arrives and duel.unclear in (OVERLAP, CLOSE) else OPEN


@dataclass(frozen=True, slots=True)
class Contest:
    """All results. alone: number of races that are left out because they have one entry."""

    results: tuple[Result, ...]
    alone: int


def contest_of(tasks: Sequence[Task]) -> Contest | None:
    """Return None unless several algorithms ran in the same race, and it has a target."""
    races = [race for task in tasks for race in races_of(task) if _goals(race)]
    if all(len({one.runs[0].algorithm for one in race.groups}) < 2 for race in races):
        return None
    results = tuple(_result(race) for race in races if len(race.groups) > 1)
    return Contest(results, len(races) - len(results))


def _goals(race: Race) -> list[str]:
    """Return the values of task.goals or else the usual goals, the most difficult first."""
    runs = [group.runs[0] for group in race.groups]
    given = {
        f"{one:g}" for run in runs for one in run.facts.config.get("task", {}).get("goals", ())
    }
    return sorted(given or runs[0].facts.goals, key=float, reverse=runs[0].score.higher_is_better)


def _result(race: Race) -> Result:
    """The target is the most difficult goal at which an entry arrives, or else the easiest."""
    score = race.groups[0].runs[0].score
    for goal in _goals(race):
        entries = [_entry(group, float(goal)) for group in race.groups]
        if any(one.arrives for one in entries):
            break
    entries.sort(key=lambda one: (one.seconds, score.worsening(0.0, one.final)))
    return Result(race, score, goal, tuple(entries))


def _entry(group: Group, target: float) -> Entry:
    runs = [run for run in group.one_of_each_seed if len(run.main)]
    finishes = tuple(_finish(run, target) for run in runs)
    kept = statistics.median([metrics.kept_share(run) for run in runs])
    return Entry(group, finishes, _median(map(metrics.final_score, runs)), kept)


def _finish(run: Record, target: float) -> Finish:
    cycle, elapsed = metrics.cycles_to(run, target), run.series["elapsed"]
    evaluations = elapsed[run.main.index]
    if math.isnan(cycle):
        return Finish(
            math.inf, float(evaluations.iloc[-1]), float(metrics.link_bytes(run).iloc[-1])
        )
    missed_s = float(evaluations[evaluations.index < cycle].to_numpy().max(initial=0.0))
    seconds = max(metrics.seconds_until_ready(run, target), _TICK_S)
    return Finish(seconds, missed_s, metrics.bytes_to(run, target))
