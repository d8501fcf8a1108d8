"""How long the messages and steps of a team take, and so how long a peer waits in an exact round."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.clocks.waits import way_of
from healmpi.node.pace import Pace
from healmpi.overlay.roster.leader import Roster
from healmpi.transport.clock import TICKS_IN_S

LONGEST_ROUND_TICKS = 600 * TICKS_IN_S
"""A round that is still open lengthens all waits, up to this time."""

WAKE_UP_TICKS = TICKS_IN_S // 500
"""For threads to wake up."""

FRAGMENT_WAIT_FACTOR = 3
"""A fragment is waited for so many times longer than a whole model with the same lag.

Its sender first needs the answer to an earlier one, and further fragments are in the queues.
"""


class Durations(NamedTuple):
    """In ticks, and for a typical peer, so that a slow one holds up nobody.

    - hop: the time allowed for a small message to any peer
    - work: until a peer's next update
    - latency: that a small message takes
    - lag: that a slice takes longer
    """

    hop: int = 1
    work: int = 0
    latency: int = 0
    lag: int = 0

    @staticmethod
    def measured(
        hop: int, works: Sequence[int], round_trips: Sequence[int], lags: Sequence[int]
    ) -> Durations:
        """From the figures of single peers. There is at least one lag."""
        return Durations(
            hop=hop,
            work=statistics.median_low(works or [0]),
            latency=WAKE_UP_TICKS + way_of(statistics.median_low(round_trips or [0])),
            lag=min(LONGEST_ROUND_TICKS, statistics.median_high(lags)),
        )

    @property
    def pace(self) -> Pace:
        return Pace(
            hop=self.hop,
            model_hop=self.hop,
            gather=self.hop,
            scatter=self.hop,
            work=self.work,
            lag=2 * self.work + 2 * self.hop,
            asynchronous=True,
        )

    def waits(self, roster: tuple[int, ...], is_streamed: bool) -> Waits:
        """is_streamed: the model has several fragments, whose lags soon say more than a probe."""
        probed = Roster.of(roster).transfer
        transfer = (self.lag or probed) if is_streamed else max(probed, self.lag)
        grace = transfer + 3 * self.work // 2 + 2 * self.latency
        if is_streamed:
            grace *= FRAGMENT_WAIT_FACTOR
        return Waits(self.hop, grace, patience=2 * (grace + transfer + self.hop))
