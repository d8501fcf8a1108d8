"""The clock of simulated time: a tick is a microsecond, and a network model delays messages.

A rank may process all events before T + lookahead, where T is the earliest event of any rank:
nothing that another rank sends from T on can arrive sooner.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from healmpi.engine.events.timing import Timing
from healmpi.transport.clock import Clock


@dataclass(frozen=True, slots=True)
class SimulatedClock(Timing):
    """Simulated time.

    - lookahead: ticks that a rank may proceed on its own
    - timeless: whether everything happens as in lockstep: messages take one tick, training takes
      none, and nodes begin together; a period is then a lockstep cycle, possibly followed by idle
      time
    - rehearsed: the floats that pace and period allow for, see rehearsal.py; 0: those declared
    - for_floats: returns the clock of the same run with another value of `rehearsed`
    """

    lookahead: int = 1
    timeless: bool = False
    rehearsed: int = 0
    for_floats: Callable[[int], Clock] | None = None

    def state(self) -> dict[str, int]:
        """The entries that `resumed` needs in the state of a host."""
        return {"rehearsed": self.rehearsed} if self.rehearsed else {}

    def resumed(self, state: dict[str, Any]) -> Clock:
        """A run keeps the pace and period with which it began, whatever a rehearsal finds now."""
        rehearsed = state.get("rehearsed", 0)
        if rehearsed == self.rehearsed or self.for_floats is None:
            return self
        return self.for_floats(rehearsed)
