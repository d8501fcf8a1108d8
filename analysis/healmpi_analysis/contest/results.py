"""Find who is first in each race, and where HEAL stands. All verdicts are those of ratios.py.

A run that does not reach the target is censored: its length is a lower bound of its time.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from healmpi_analysis import metrics, ratios, statistics
from healmpi_analysis.contest.races import Race, races_of
from healmpi_analysis.groups import Group, Task, known_algorithms
from healmpi_analysis.records import Record
from healmpi_analysis.results import caveats
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.statistics import FEWEST_SEEDS

# Why the first of a race has not won it.
FEW = "too few seeds"
SHORT = "runs too short"
TIED = "tie"
WIDE = "interval includes 1"
NOBODY = "nobody reaches it"


class Finish(NamedTuple):
    """How one run did until the target or, if it missed that, until its end.

    - bytes: sent by all nodes
    - rounds: see metrics.rounds_until
    """

    seed: int
    time: ratios.Time
    bytes: float
    rounds: float


@dataclass(frozen=True, slots=True)
class Entry:
    """One algorithm in one race, with a Finish for each seed. Numbers but `mean_s` are medians.

    - final: the main score at the end; nan if the runs end at their goal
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
        """The seconds of each seed; infinite for a miss."""
        return [math.inf if time.is_missed else time.seconds for time in self.by_seed.values()]

    @property
    def by_seed(self) -> dict[int, ratios.Time]:
        return {finish.seed: finish.time for finish in self.finishes}

    @property
    def mean_s(self) -> float:
        """The geometric mean; a lower bound if there are misses."""
        return ratios.mean_s(self.by_seed.values())

    @property
    def has_misses(self) -> bool:
        return math.inf in self.times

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
        return (
            self.seconds
            if self.arrives
            else _median(finish.time.seconds for finish in self.finishes)
        )

    @property
    def bytes(self) -> float:
        """Bytes until the target; a lower bound if the entry does not arrive."""
        return self._until_target([finish.bytes for finish in self.finishes])

    @property
    def rounds(self) -> float:
        """Rounds until the target, likewise; nan if they were not recorded."""
        return self._until_target([finish.rounds for finish in self.finishes])

    @property
    def round_s(self) -> float:
        """The length of a round or, if rounds were not recorded, of a cycle."""
        lengths = [
            finish.time.seconds / finish.rounds for finish in self.finishes if finish.rounds > 0
        ]
        return _median(lengths or self.group.runs[0].series["seconds"])

    def _until_target(self, amounts: Sequence[float]) -> float:
        if not self.arrives:
            return _median(amounts)
        return _median(np.where(np.isfinite(self.times), amounts, math.inf))


def _median(values: Iterable[float]) -> float:
    """Infinite values count, unlike in statistics.median."""
    return float(np.median(list(values)))


class Duel(NamedTuple):
    """The time of an entry divided by that of the best of some opponents."""

    entry: Entry
    opponent: Entry
    ratio: ratios.Ratio


def duel_of(entry: Entry, opponents: Sequence[Entry]) -> Duel:
    against_each = [ratios.paired(entry.by_seed, opponent.by_seed) for opponent in opponents]
    best = opponents[ratios.hardest(against_each)]
    ours = entry.group.side()
    # A slower opponent that has hardly averaged does not stand in the way of a verdict.
    reasons = [caveats.why_no_verdict(ours, best.group.side(), caveats.SECONDS)]
    for theirs in (opponent.group.side() for opponent in opponents):
        reasons.append(caveats.unlike_faults(ours, theirs, caveats.SECONDS))
        reasons.append(caveats.unlike_newcomers(ours, theirs))
    ratio = ratios.against_best(against_each).without_verdict(next(filter(None, reasons), ""))
    return Duel(entry, best, ratio)


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a race.

    - target: the value of the main score, as text
    - entries: two or more, the fastest first
    - lead: of the first against all others; None if nobody arrives
    - heal: the variant that stands for HEAL
    """

    race: Race
    score: StoredScore
    target: str
    entries: tuple[Entry, ...]
    lead: Duel | None
    heal: Entry | None = None

    @property
    def withheld(self) -> str:
        """Why there is no verdict on who is first, in a sentence; '' if there is one."""
        return self.lead.ratio.withheld if self.lead else ""

    @property
    def unclear(self) -> str:
        """Why the first has not won; '' if it has."""
        if self.lead is None:
            return NOBODY
        ratio = self.lead.ratio
        if ratio.withheld:
            return caveats.NO_VERDICT
        if ratio.verdict == ratios.WINS:
            return ""
        if ratio.verdict == ratios.TIES:
            return TIED
        if ratio.pairs < FEWEST_SEEDS:
            return FEW
        return SHORT if ratio.has_misses else WIDE

    @property
    def variants(self) -> list[Entry]:
        """The variants of HEAL, the fastest first."""
        return [entry for entry in self.entries if entry.is_heal]

    @property
    def opponents(self) -> list[Entry]:
        return [entry for entry in self.entries if not entry.is_heal]

    @property
    def duel(self) -> Duel | None:
        """HEAL against its best opponent; None if the race lacks one of the two."""
        return duel_of(self.heal, self.opponents) if self.heal and self.opponents else None

    @property
    def standing(self) -> str:
        """The verdict of that duel, or ''."""
        duel = self.duel
        return duel.ratio.verdict if duel else ""


@dataclass(frozen=True, slots=True)
class Contest:
    """All results. alone: number of races that are left out because they have one entry."""

    results: tuple[Result, ...]
    alone: int

    @property
    def entries(self) -> list[Entry]:
        return [entry for result in self.results for entry in result.entries]

    @property
    def judged(self) -> list[Result]:
        """The races whose verdict is not withheld."""
        return [result for result in self.results if not result.withheld]

    @property
    def withheld(self) -> list[str]:
        """Each reason for which a race, or HEAL in it, has no verdict."""
        duels = [duel for result in self.results for duel in (result.lead, result.duel) if duel]
        return list(dict.fromkeys(duel.ratio.withheld for duel in duels if duel.ratio.withheld))


def contest_of(tasks: Sequence[Task]) -> Contest | None:
    """Return None unless several algorithms ran in the same race, and it has a target."""
    races = [race for task in tasks for race in races_of(task) if _goals(race)]
    if all(len({one.runs[0].algorithm for one in race.groups}) < 2 for race in races):
        return None
    results = [_result(race) for race in races if len(race.groups) > 1]
    return Contest(_with_heal(results), len(races) - len(results))


def _with_heal(results: Sequence[Result]) -> tuple[Result, ...]:
    """Let the variant that is most often HEAL's fastest stand for it wherever it ran.

    The best variant of each race would give HEAL several tries in each.
    """
    firsts = Counter(
        result.variants[0].name
        for result in results
        if result.variants and result.variants[0].arrives
    )
    return tuple(
        replace(
            result, heal=max(result.variants, key=lambda entry: firsts[entry.name], default=None)
        )
        for result in results
    )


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

    def order(entry: Entry) -> tuple[float, float]:
        if entry.arrives:
            return entry.mean_s, 0.0
        if any(math.isnan(other.final) for other in entries):
            return math.inf, -entry.reached
        return math.inf, score.worsening(0.0, entry.final)

    first, *others = sorted(entries, key=order)
    lead = duel_of(first, others) if first.arrives else None
    return Result(race, score, goal, (first, *others), lead)


def _entry(group: Group, target: float) -> Entry:
    runs = [run for run in group.one_of_each_seed if len(run.main)]
    finishes = tuple(_finish(run, target) for run in runs)
    kept = statistics.median([metrics.kept_share(run) for run in runs])
    final = math.nan if runs[0].ends_at_goal else _median(map(metrics.final_score, runs))
    return Entry(group, finishes, final, kept)


def _finish(run: Record, target: float) -> Finish:
    time = metrics.time_to(run, target)
    cycle = run.cycles[-1] if time.is_missed else metrics.cycles_to(run, target)
    sent = float(metrics.link_bytes(run)[cycle])
    return Finish(run.seed, time, sent, metrics.rounds_until(run, cycle))
