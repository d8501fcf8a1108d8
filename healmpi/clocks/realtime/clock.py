"""The clock of real time: a tick is a microsecond of the wall clock."""

import math
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from healmpi.clocks import timeouts
from healmpi.engine.events.timing import Timing
from healmpi.node.pace import Pace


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
class RealTimeClock(Timing):
    """The wall clock.

    A training takes as long as it takes, but at least the number of ticks that `work` returns.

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
        """The pace if round trips between ranks now take this many ticks."""
        growth = round_trip - self.round_trip
        return timeouts.adapted(self.pace, self.period, growth, self.overlay_ticks, self.round_time)

    def state(self) -> Any:
        """The timing that was determined before the run began, for a checkpoint."""
        return tuple(self.pace), self.period, list(self.phases), self.precision, self.round_trip

    def resumed(self, state: dict[str, Any]) -> RealTimeClock:
        """The clock with the timing that the run had, instead of the one measured anew."""
        pace, period, phases, precision, *round_trip = state["real_time"][0]
        timing = {"period": period, "phases": phases, "precision": precision}
        timing["is_former"] = len(pace) <= Pace._fields.index("hubs_change")
        return replace(self, pace=Pace(*pace), round_trip=sum(round_trip), **timing)
