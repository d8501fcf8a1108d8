"""Clocks: what a tick is, when messages arrive, and how far a rank may proceed on its own.

    Lockstep        a tick is one superstep, which all ranks end together; messages arrive in the
                    next one
    SimulatedClock  a tick is a microsecond of simulated time; a network model delays messages, and
                    each node has its own phase
    RealTimeClock   a tick is a microsecond of the wall clock; ranks never wait for each other

With Lockstep and SimulatedClock, a rank may process all events before T + lookahead, where T is the
earliest event of any rank: nothing that another rank sends from T on can arrive sooner. In lockstep
the lookahead is one tick.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Protocol

from healmpi.pace import LOCKSTEP, Pace

if TYPE_CHECKING:
    from healmpi.network.links import Links

TICKS_IN_S = 1_000_000
"""Ticks of SimulatedClock and RealTimeClock in a second."""

LONGEST_RUN = 2**47
"""Maximum length of a run in ticks.

It is half of what a message can encode, so that the last messages can still arrive.
"""


class Clock(Protocol):
    """The time of a rank.

    - pace: the durations that nodes may expect of messages and trainings
    - period: ticks from the beginning of a node's cycle to that of its next one; 0 in lockstep,
      where it varies
    - links: delays messages; None if every message takes one tick
    - away: the nodes that are unavailable at a tick; None if all are always available
    """

    @property
    def pace(self) -> Pace: ...

    @property
    def period(self) -> int: ...

    @property
    def links(self) -> Links | None: ...

    @property
    def away(self) -> Callable[[int], Collection[int]] | None: ...


class Lockstep:
    """Every message takes one tick."""

    pace, period, links, away = LOCKSTEP, 0, None, None


@dataclass(frozen=True, slots=True)
class SimulatedClock:
    """Simulated time.

    - period: ticks from the beginning of a node's cycle to that of its next one
    - phases: for each node, ticks by which its cycles begin later than those of the run
    - work: ticks that the training of a node takes, given the node and the number of samples
    - lookahead: ticks that a rank may proceed on its own
    - away: see Clock
    - timeless: whether everything happens as in lockstep: messages take one tick, training takes
      none, and nodes begin together; a period is then a lockstep cycle, possibly followed by idle
      time
    """

    pace: Pace
    period: int
    phases: Sequence[int]
    links: Links | None = None
    lookahead: int = 1
    work: Callable[[int, int], int] = field(default=lambda node, samples: 0)
    away: Callable[[int], Collection[int]] | None = None
    timeless: bool = False


class Lateness:
    """How late nodes were called after their deadlines, in ticks.

    It is a histogram with logarithmic bins, so its size does not depend on the length of the run.
    """

    STEPS = 8
    """Number of histogram bins for each doubling of the lateness."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()
        self.most = 0

    def add(self, ticks: int) -> None:
        self.most = max(self.most, ticks)
        self._counts[math.ceil(self.STEPS * math.log2(max(1, ticks)))] += 1

    def state(self) -> Any:
        """The state for a checkpoint."""
        return dict(self._counts), self.most

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        counts, self.most = state
        self._counts = Counter(counts)

    def percentile(self, share: float) -> int:
        """The lateness that this share of all deadlines does not exceed; 0 if there were none.

        share: from 0 to 1
        """
        left = math.ceil(share * self._counts.total())
        for place in sorted(self._counts):
            left -= self._counts[place]
            if left <= 0:
                return min(self.most, round(2 ** (place / self.STEPS)))
        return 0


class WallClock:
    """The run's time on one rank.

    late: how late nodes were called after their deadlines
    """

    def __init__(self) -> None:
        self._start_ns = time.monotonic_ns()
        self.late = Lateness()

    def start(self, at_ns: int) -> None:
        """Set the beginning of the run's time.

        at_ns: value of time.monotonic_ns() on this rank at tick 0
        """
        self._start_ns = at_ns

    def advance(self, ns: int) -> None:
        """Set the run's time forward, or back if `ns` is negative."""
        self._start_ns -= ns

    def now(self) -> int:
        """The current tick."""
        return (time.monotonic_ns() - self._start_ns) // 1000


@dataclass(frozen=True, slots=True)
class RealTimeClock(SimulatedClock):
    """The wall clock.

    The fields of SimulatedClock apply. A training takes as long as it takes, but at least the
    number of ticks that `work` returns.

    - precision: the shortest time that nodes wait, in ticks. If deadlines are late by more than a
      tenth of it, the machine is too busy for a valid measurement.
    - round_trip: the slowest round trip between two ranks before the run; `pace` allows for it
    - overlay_ticks: number of hops in an overlay step
    - round_time: the usual length of a round at a given pace
    """

    watch: WallClock = field(default_factory=WallClock)
    precision: int = 1
    round_trip: int = 0
    overlay_ticks: int = 0
    round_time: Callable[[Pace], int] = field(default=lambda pace: 0)

    def pace_for(self, round_trip: int) -> Pace:
        """The pace if round trips between ranks now take this many ticks.

        It is never faster than `pace`. The period does not change, and an overlay step must fit
        into it, which limits how slow the pace can get.
        """
        pace, more = self.pace, way_of(round_trip - self.round_trip)
        if self.overlay_ticks:
            more = min(more, (self.period - 1) // self.overlay_ticks - pace.hop)
        if more <= pace.hop // 4:
            return pace
        slower = pace.longer(more)
        return slower._replace(
            lag=pace.lag + self.round_time(slower) - self.round_time(pace),
            start_lag=pace.start_lag and self.overlay_ticks * slower.hop,
        )

    def state(self) -> Any:
        """The timing that was determined before the run began, for a checkpoint."""
        return tuple(self.pace), self.period, list(self.phases), self.precision, self.round_trip

    def resumed(self, state: Any) -> RealTimeClock:
        """The clock of a run that resumes from a checkpoint.

        state: what `state` returned
        """
        pace, period, phases, precision, *round_trip = state
        timing = {"period": period, "phases": phases, "precision": precision}
        return replace(self, pace=Pace(*pace), round_trip=sum(round_trip), **timing)


def way_of(round_trip: int) -> int:
    """The time that nodes allow for one way: half of the round trip, plus 50 % for jitter."""
    return 3 * round_trip // 4
