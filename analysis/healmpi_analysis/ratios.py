"""The one rule by which times are compared: the geometric mean of paired ratios, and its interval.

    paired(ours, theirs)     our time divided by theirs, so below 1 we are faster
    against_best(ratios)     the same against the fastest of several opponents
    holm(ratios)             which verdicts survive the correction for their number

The interval is Student's t of the logarithms. One within TIE is a tie, even if it excludes 1. Any
other that excludes 1 is a win or a loss, and the rest is undecided.

A run that misses its target counts with its length, which flatters it. So the interval has no end
on the side on which that method is slower: it can lose, but neither win nor tie.

In 1,000 simulated races of six seeds, whose ratios scatter by about 20 % (s.d. 0.2 of the
logarithm), a method that is as fast as its opponent wins 1.9 % and loses 2.8 %. One that is 1.3 times
as fast wins 71.4 %. `python -m pytest -s tests/analysis/test_paired_ratios.py` prints these cases.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import scipy

from healmpi_analysis.results.caveats import NO_VERDICT
from healmpi_analysis.statistics import CONFIDENCE, FEWEST_SEEDS

WINS = "wins"
TIES = "ties"
LOSES = "loses"
UNDECIDED = "undecided"

AT_MOST = "at most"
AT_LEAST = "at least"

TIE = (0.9, 1.1)

_ROUNDING = 1e-9
"""The least standard error of a logarithm, so that rounding decides nothing."""


class Time(NamedTuple):
    """The time of a run.

    - seconds: positive; the length of the run if it missed the target
    - resolution_s: how much earlier it may have arrived unseen, between two evaluations
    """

    seconds: float
    resolution_s: float = 0.0
    is_missed: bool = False


class Limit(NamedTuple):
    """The evidence that a ratio is small. By default there is none.

    - high: the upper end of its interval
    - p_lead, p_margin: doubled one-sided p-values of its being below 1, and below the end of a tie
    """

    high: float = math.inf
    p_lead: float = 1.0
    p_margin: float = 1.0


@dataclass(frozen=True, slots=True)
class Ratio:
    """Our time divided by theirs.

    - value: nan if both sides missed the target
    - bound: AT_MOST if only they missed it, AT_LEAST if only we did, else ''
    - pairs: number of seeds that both sides ran
    - ours, theirs: the limit of the ratio, and that of its inverse
    - withheld: why there is no verdict, in a sentence; '' if there is one
    """

    value: float
    bound: str
    pairs: int
    ours: Limit
    theirs: Limit
    withheld: str = ""

    def without_verdict(self, reason: str) -> Ratio:
        """The ratio without its interval, if there is a reason."""
        return replace(self, ours=Limit(), theirs=Limit(), withheld=reason) if reason else self

    @property
    def low(self) -> float:
        """The lower end of the 95 % interval; 0 if there is none."""
        return 1 / self.theirs.high

    @property
    def high(self) -> float:
        """The upper end; infinite if there is none."""
        return self.ours.high

    @property
    def interval(self) -> tuple[float, float]:
        """Both ends, with nan for one that does not exist."""
        return self.low or math.nan, self.high if self.high < math.inf else math.nan

    @property
    def has_misses(self) -> bool:
        return bool(self.bound) or math.isnan(self.value)

    @property
    def verdict(self) -> str:
        if self.withheld:
            return NO_VERDICT
        if TIE[0] <= self.low and self.high <= TIE[1]:
            return TIES
        if self.high < 1:
            return WINS
        return LOSES if self.low > 1 else UNDECIDED

    @property
    def p(self) -> float:
        """The p-value of the verdict; that of a tie comes from two one-sided tests."""
        return {
            WINS: self.ours.p_lead,
            LOSES: self.theirs.p_lead,
            TIES: max(self.ours.p_margin, self.theirs.p_margin),
        }.get(self.verdict, 1.0)


def mean_s(times: Iterable[Time]) -> float:
    """Return the geometric mean; a lower bound if a run missed the target."""
    logs = [math.log(time.seconds) for time in times]
    return math.exp(math.fsum(logs) / len(logs))


def paired[Seed](ours: Mapping[Seed, Time], theirs: Mapping[Seed, Time]) -> Ratio:
    """Compare the times of the seeds that both sides ran. A miss counts even without a partner.

    With fewer than FEWEST_SEEDS pairs there is no interval; without any, the value is of all runs.
    """
    seeds = [seed for seed in ours if seed in theirs]
    our_times = [ours[seed] for seed in seeds or ours]
    their_times = [theirs[seed] for seed in seeds or theirs]
    we_miss = any(time.is_missed for time in ours.values())
    they_miss = any(time.is_missed for time in theirs.values())
    if we_miss and they_miss:
        return Ratio(math.nan, "", len(seeds), Limit(), Limit())

    are_few = len(seeds) < FEWEST_SEEDS
    return Ratio(
        value=mean_s(our_times) / mean_s(their_times),
        bound=AT_LEAST if we_miss else AT_MOST if they_miss else "",
        pairs=len(seeds),
        ours=Limit() if are_few or we_miss else _limit(our_times, their_times, TIE[1]),
        theirs=Limit() if are_few or they_miss else _limit(their_times, our_times, 1 / TIE[0]),
    )


def _limit(ours: Sequence[Time], theirs: Sequence[Time], margin: float) -> Limit:
    our_s, our_resolution_s, _ = np.array(ours).T
    their_s, their_resolution_s, _ = np.array(theirs).T
    if (their_resolution_s >= their_s).any():
        return Limit()
    measured = np.log(our_s / their_s)

    # The side that is evaluated less often is seen later, by half of its resolution on average.
    centred = np.log((our_s - our_resolution_s / 2) / (their_s - their_resolution_s / 2))

    # Seeds that arrive at the same evaluation have no variance, although their times are not exact.
    least_favourable = np.log(our_s / (their_s - their_resolution_s)).mean()
    floor = np.full(len(ours), least_favourable)
    return _weakest([_t_test(logs, margin) for logs in (measured, centred, floor)])


def _t_test(logs: np.ndarray, margin: float) -> Limit:
    freedom = len(logs) - 1
    mean = float(logs.mean())
    error = max(float(logs.std(ddof=1)) / math.sqrt(len(logs)), _ROUNDING)
    reach = error * scipy.special.stdtrit(freedom, (1 + CONFIDENCE) / 2)

    def p_below(ratio: float) -> float:
        return min(1.0, 2 * float(scipy.special.stdtr(freedom, (mean - math.log(ratio)) / error)))

    return Limit(math.exp(mean + reach), p_below(1), p_below(margin))


def _weakest(limits: Sequence[Limit]) -> Limit:
    return Limit(*map(max, zip(*limits, strict=True)))


def hardest(ratios: Sequence[Ratio]) -> int:
    """Return the index of the largest known ratio, which is that against the best opponent."""
    return int(np.nan_to_num([ratio.value for ratio in ratios]).argmax())


def against_best(ratios: Sequence[Ratio]) -> Ratio:
    """Combine the ratios against all opponents. Each end of the interval is the largest of theirs.

    So a win needs a win against each, and gains nothing from selection (an intersection-union
    test). A single opponent suffices for a loss, so that p-value is multiplied by their number.
    """
    best = ratios[hardest(ratios)]
    theirs = Limit(
        high=min(ratio.theirs.high for ratio in ratios),
        p_lead=min(1.0, *(len(ratios) * ratio.theirs.p_lead for ratio in ratios)),
        p_margin=min(1.0, *(len(ratios) * ratio.theirs.p_margin for ratio in ratios)),
    )
    ours = _weakest([ratio.ours for ratio in ratios])
    return Ratio(best.value, best.bound, min(ratio.pairs for ratio in ratios), ours, theirs)


def holm(ratios: Sequence[Ratio]) -> list[bool]:
    """Return whether each verdict survives Holm's correction. Undecided ones count as tests."""
    survives = [False] * len(ratios)
    for rank, index in enumerate(np.argsort([ratio.p for ratio in ratios]).tolist()):
        if ratios[index].p * (len(ratios) - rank) > 1 - CONFIDENCE:
            break
        survives[index] = True
    return survives
