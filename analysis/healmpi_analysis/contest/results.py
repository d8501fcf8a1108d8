"""Find who is first in each race, and where the subject stands. All verdicts are those of ratios.py.

The *subject* is the algorithm that a report is about, and all others are its opponents.
A run that does not reach the target is censored: its length is a lower bound of its time.
"""

import math
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from healmpi_analysis import metrics, ratios, statistics
from healmpi_analysis.contest.races import Race, races_of
from healmpi_analysis.groups import Group, Task, known_algorithms, name_of
from healmpi_analysis.records import Record
from healmpi_analysis.results import caveats
from healmpi_analysis.results.scores import StoredScore

# Why the first of a race has not won it.
FEW = "too few seeds"
SHORT = "runs too short"


@dataclass(frozen=True, slots=True, eq=False)
class Entry:
    """One algorithm in one race. The numbers are medians over the seeds.

    - arrives: whether more than half of the seeds reached the target
    - least_s, bytes, rounds: until the target; lower bounds if the entry does not arrive
    - round_s: the length of a round or, if rounds were not recorded, of a cycle
    - final: the main score at the end; nan if the runs end at their goal
    - kept: share of the training steps that ended up in a common model; nan if not recorded
    """

    group: Group
    is_subject: bool
    by_seed: dict[int, ratios.Time]
    arrives: bool
    least_s: float
    bytes: float
    rounds: float
    round_s: float
    final: float
    kept: float

    @property
    def name(self) -> str:
        return self.group.variant

    @property
    def times(self) -> list[float]:
        """The seconds of each seed; infinite for a miss."""
        return [math.inf if time.is_missed else time.seconds for time in self.by_seed.values()]

    @property
    def seconds(self) -> float:
        return self.least_s if self.arrives else math.inf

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
    ratio = ratios.against_best(against_each)
    # An algorithm that has diverged can only lose.
    unbeaten = {ratios.WINS: [entry], ratios.TIES: [entry, best], ratios.LOSES: [best]}
    reasons += [
        f"There is no verdict on {side.name}, since it has diverged with some seed."
        for side in unbeaten.get(ratio.verdict, ())
        if side.group.diverged
    ]
    return Duel(entry, best, ratio.without_verdict(next(filter(None, reasons), "")))


@dataclass(frozen=True, slots=True, eq=False)
class Result:
    """The result of a race.

    - target: the value of the main score, as text
    - entries: two or more, the fastest first
    - lead: of the first against all others; None if nobody arrives
    - subject: the variant that stands for the subject
    - duel: of that variant against all opponents; None if the race lacks one of the two
    """

    race: Race
    score: StoredScore
    target: str
    entries: tuple[Entry, ...]
    lead: Duel | None
    subject: Entry | None = None
    duel: Duel | None = None

    @property
    def withheld(self) -> str:
        """Why there is no verdict on who is first, in a sentence; '' if there is one."""
        return self.lead.ratio.withheld if self.lead else ""

    @property
    def unclear(self) -> str:
        """Why the first has not won; '' if it has."""
        if self.lead is None:
            return "nobody reaches it"
        ratio = self.lead.ratio
        if ratio.verdict != ratios.UNDECIDED:
            return {ratios.WINS: "", ratios.TIES: "tie"}.get(ratio.verdict, ratio.verdict)
        if ratio.pairs < statistics.FEWEST_SEEDS:
            return FEW
        return SHORT if ratio.has_misses else "interval includes 1"

    @property
    def variants(self) -> list[Entry]:
        """The variants of the subject, the fastest first."""
        return [entry for entry in self.entries if entry.is_subject]

    @property
    def opponents(self) -> list[Entry]:
        return [entry for entry in self.entries if not entry.is_subject]

    @property
    def standing(self) -> str:
        """The verdict on the subject, or ''."""
        return self.duel.ratio.verdict if self.duel else ""


@dataclass(frozen=True, slots=True)
class Contest:
    """All results.

    - alone: number of races that are left out because they have one entry
    - subject: the name of the subject
    """

    results: tuple[Result, ...]
    alone: int
    subject: str

    @property
    def entries(self) -> list[Entry]:
        return [entry for result in self.results for entry in result.entries]

    @property
    def judged(self) -> list[Result]:
        """The races whose verdict is not withheld."""
        return [result for result in self.results if not result.withheld]

    @property
    def withheld(self) -> list[str]:
        """Each reason for which a race, or the subject in it, has no verdict."""
        duels = [duel for result in self.results for duel in (result.lead, result.duel) if duel]
        return list(dict.fromkeys(duel.ratio.withheld for duel in duels if duel.ratio.withheld))


def is_heal(run: Record) -> bool:
    """Whether a run uses one of the variants of HEAL."""
    return bool(known_algorithms().get(run.algorithm, {}).get("is_heal"))


def contest_of(
    tasks: Sequence[Task], subject: Callable[[Record], bool] = is_heal
) -> Contest | None:
    """Return None unless several algorithms ran in the same race, and it has a target.

    subject: says whether a run belongs to the subject.
    """
    races = [race for task in tasks for race in races_of(task) if _goals(race)]
    if all(len({name_of(run) for run in race.runs}) < 2 for race in races):
        return None
    results = [_result(race, subject) for race in races if len(race.groups) > 1]
    names = {name_of(entry.group.runs[0]) for result in results for entry in result.variants}
    name = "HEAL" if subject is is_heal else " or ".join(sorted(names))
    return Contest(tuple(_with_duels(results)), len(races) - len(results), name)


def _with_duels(results: Sequence[Result]) -> list[Result]:
    """Let the variant that is most often the subject's fastest stand for it wherever it ran.

    The best variant of each race would give the subject several tries in each.
    """
    fastest = [result.variants[0] for result in results if result.variants]
    firsts = Counter(entry.name for entry in fastest if entry.arrives)
    completed = []
    for result in results:
        subject = max(result.variants, key=lambda entry: firsts[entry.name], default=None)
        duel = duel_of(subject, result.opponents) if subject and result.opponents else None
        completed.append(replace(result, subject=subject, duel=duel))
    return completed


def _goals(race: Race) -> list[str]:
    """Return the values of task.goals or else the usual goals, the most difficult first."""
    runs = race.runs
    tasks = [run.facts.config.get("task", {}) for run in runs]
    given = {f"{goal:g}" for task in tasks for goal in task.get("goals", ())}
    return sorted(given or runs[0].facts.goals, key=float, reverse=runs[0].score.higher_is_better)


def _result(race: Race, subject: Callable[[Record], bool]) -> Result:
    """The target is the most difficult goal at which an entry arrives, or else the easiest."""
    score = race.runs[0].score
    for goal in _goals(race):
        entries = [_entry(group, float(goal), subject(group.runs[0])) for group in race.groups]
        if any(entry.arrives for entry in entries):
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


def _entry(group: Group, target: float, is_subject: bool) -> Entry:
    runs = [run for run in group.one_of_each_seed if len(run.main)]
    by_seed = {run.seed: metrics.time_to(run, target) for run in runs}
    seconds = np.array([time.seconds for time in by_seed.values()])
    is_missed = np.array([time.is_missed for time in by_seed.values()])
    arrives = bool(is_missed.mean() < 0.5)
    # A run that misses the target counts until its last cycle.
    ends = [(run, np.fmin(metrics.cycles_to(run, target), run.cycles[-1])) for run in runs]
    rounds = np.array([metrics.rounds_until(run, cycle) for run, cycle in ends])
    lengths_s = seconds[rounds > 0] / rounds[rounds > 0]
    finals = [math.nan if run.ends_at_goal else metrics.final_score(run) for run in runs]

    def until_target(amounts: Sequence[float] | np.ndarray) -> float:
        return float(np.median(np.where(is_missed & arrives, math.inf, amounts)))

    return Entry(
        group=group,
        is_subject=is_subject,
        by_seed=by_seed,
        arrives=arrives,
        least_s=until_target(seconds),
        bytes=until_target([metrics.link_bytes(run)[cycle] for run, cycle in ends]),
        rounds=until_target(rounds),
        round_s=float(np.median(lengths_s if lengths_s.size else runs[0].series["seconds"])),
        final=float(np.median(finals)),
        kept=statistics.median([metrics.kept_share(run) for run in runs]),
    )
