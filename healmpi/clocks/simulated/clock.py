"""The clock of simulated time: a tick is a microsecond, and a network model delays messages.

A rank may process all events before T + lookahead, where T is the earliest event of any rank:
nothing that another rank sends from T on can arrive sooner.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from healmpi.engine.events.timing import Timing


@dataclass(frozen=True, slots=True)
class SimulatedClock(Timing):
    """Simulated time.

    - lookahead: ticks that a rank may proceed on its own
    - timeless: whether everything happens as in lockstep: messages take one tick, training takes
      none, and nodes begin together; a period is then a lockstep cycle, possibly followed by idle
      time
    """

    lookahead: int = 1
    timeless: bool = False

    def resumed(self, state: dict[str, Any]) -> SimulatedClock:
        return self
