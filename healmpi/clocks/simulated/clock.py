"""The clock of simulated time: a tick is a microsecond, and a network model delays messages.

A rank may process all events before T + lookahead, where T is the earliest event of any rank:
nothing that another rank sends from T on can arrive sooner.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from healmpi.clocks.load import Rehearsed
from healmpi.clocks.timeouts import Begun
from healmpi.engine.events.timing import Timing
from healmpi.transport.clock import Clock


@dataclass(frozen=True, slots=True)
class SimulatedClock(Timing):
    """Simulated time.

    - lookahead: ticks that a rank may proceed on its own
    - timeless: whether everything happens as in lockstep: messages take one tick, training takes
      none, and nodes begin together; a period is then a lockstep cycle, possibly followed by idle
      time
    - rehearsed: the floats that the pace allows for, see rehearsal.py; 0: those declared
    - again: returns the clock of the same run with a stored timing
    """

    lookahead: int = 1
    timeless: bool = False
    rehearsed: int = 0
    again: Callable[[Rehearsed, Begun], Clock] | None = None

    def state(self) -> dict[str, Any]:
        """The entries that `resumed` needs in the state of a host."""
        begun = Begun(self.period, self.is_former, self.pace.slot)
        return {"rehearsed": self.rehearsed, "begun": tuple(begun)}

    def resumed(self, state: dict[str, Any]) -> Clock:
        """A run keeps the pace and period with which it began."""
        assert self.again is not None
        return self.again(Rehearsed(state["rehearsed"]), Begun(*state["begun"]))
