"""The transport over MPI in simulated time.

A rank processes all events before T + lookahead (clock.py), then communicates with the
others, in the same steps as in lockstep.

The lookahead (`/ranks/lookahead_us`) is the smallest latency between a rank's nodes and those of
others, so ranks host whole regions where possible. `/ranks/windows` counts how often ranks waited,
and `/ranks/jobs_taken_on` the trainings that they took over meanwhile (idle_ranks.py).
"""

from healmpi.algorithms.averaging import Average
from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.clocks.simulated.hub_groups import GroupEntry
from healmpi.clocks.simulated.idle_ranks import IdleRanks
from healmpi.clocks.simulated.late_models import DroppingQueue
from healmpi.clocks.simulated.transport import InTime
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.interface import FAILED, TickEnd
from healmpi.transport.mpi.transport import MpiRank
from healmpi.transport.placement import Placement
from healmpi.transport.wire import NOTICE


class SimulatedMpiTransport(InTime, MpiRank):
    """The transport between ranks. For the arguments see MpiRank."""

    def __init__(
        self,
        clock: SimulatedClock,
        nodes: int | Placement,
        model_size: int,
        average: Average,
        timeout_s: float,
        wire_checks: bool = False,
    ):
        self.clock, self.queue = clock, DroppingQueue(clock.links, clock.period)
        super().__init__(nodes, self.queue.put, average, timeout_s, wire_checks, None)
        self.facts.add("lookahead_us", clock.lookahead)
        # A group may be unused for several cycles, so its communicator may have been freed.
        self._backend.resumed = True
        self._open_groups(self.rank, model_size, self._rank_of.__getitem__, self._backend)
        self.idle_ranks = (
            IdleRanks(self._harness, self.facts, self._shared, timeout_s) if self.size > 1 else None
        )
        self._horizon = 0  # all messages from other ranks that are due before this tick are here

    def _needs_notices(self) -> bool:
        return True

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        links, due, rest = self.clock.links, tick + 1, []
        for action in actions:
            if type(action) is Message:
                if links is not None:
                    due, action = links.send(tick, action)
                rank = self._rank_of[action[2]]
                if rank == self.rank:
                    self.queue.put(due, action)
                else:
                    if due < self._earliest_sent:
                        self._earliest_sent = due
                    self._steps.send(rank, due, action)
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def quiet_until(self) -> int:
        return min(self._horizon, self.hub_groups.earliest())

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        """Advance to the next event on this rank, or to `end` together with all ranks."""
        groups = self.hub_groups
        groups.settle(exchanged=False)
        while True:
            following = min(wake, self.queue.earliest(), groups.earliest(), end)
            if wake != FAILED and following < min(self._horizon, end):
                return TickEnd(following, groups.outcomes(following), self.queue.take(following))
            following = min(following, groups.earliest_completion())
            for entry in groups.take_entries():
                refused = (entry.node,) if entry.refused else None
                message = Message(
                    NOTICE, self.rank, entry.rank, entry.node, entry.tick, refused, entry.epoch
                )
                self._steps.send(entry.rank, entry.tick, message)
            first = self._exchange(
                FAILED if wake == FAILED else min(following, self._earliest_sent)
            )
            self.facts.add("windows")
            groups.note_entries(
                GroupEntry(self.rank, one.number, one.cycle, one.tick, one.payload is not None)
                for one in self._steps.take_notices()
            )
            if first == FAILED:
                return TickEnd(first, [], {})
            self._horizon = first + self.clock.lookahead
            groups.settle(exchanged=True)
            if first == end:
                return TickEnd(first, [], {})

    def _exchange(self, proposal: int) -> int:
        following = super()._exchange(proposal)
        if self.idle_ranks is not None:
            self.idle_ranks.step = self._steps.number
        return following

    def finish(self) -> None:
        if self.idle_ranks is not None:
            self.idle_ranks.close()
        super().finish()
