"""The transport in simulated time: a network model decides when messages arrive.

The transport in one process is here. The one over MPI (mpi.py) shares `InTime`.

Queues are unbounded up to a wait of 19 hours, and a newer model does not replace an older one in
them. If nothing takes time, the models are those of lockstep, bit for bit.
"""

from collections.abc import Callable, Set
from typing import Any

from healmpi.algorithms.averaging import Average
from healmpi.clocks import timeouts
from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.clocks.simulated.hub_groups import SimulatedGroups
from healmpi.clocks.simulated.late_models import DroppingQueue
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.hub_groups import Backend
from healmpi.transport.interface import FAILED, Arrival, Facts, IsBroken, TickEnd, TransportBase
from healmpi.transport.local import SingleProcess


class InTime(TransportBase):
    """Base class of the transports in simulated time, where messages and groups take many ticks."""

    clock: SimulatedClock
    facts: Facts
    queue: DroppingQueue

    def _open_groups(
        self, rank: int, size: int, rank_of: Callable[[int], int], backend: Backend
    ) -> None:
        """Create the hub groups. For the arguments see SimulatedGroups."""
        links = self.clock.links
        self.hub_groups = SimulatedGroups(
            rank,
            size,
            rank_of,
            backend,
            cost=lambda members, floats: 2 if links is None else links.exchange(members, floats),
            patience=timeouts.group_patience(self.clock.pace),
        )

    def next_arrival(self, limit: int) -> Arrival | None:
        return self.queue.next(min(limit, self.quiet_until()))

    def quiet_until(self) -> int:
        return self.hub_groups.earliest()

    def interrupt(self, tick: int, failed: Set[int], is_broken: IsBroken) -> None:
        self.queue.lose_unsent(failed, tick)
        self.hub_groups.interrupt(tick, is_broken)

    def drain(self) -> dict[int, list[Message]]:
        return self.queue.drain()

    def state(self) -> Any:
        links = None if self.clock.links is None else self.clock.links.state()
        return self.facts.counts, (self.queue.state(), self.hub_groups.state(), links)

    def resume(self, state: Any) -> None:
        counts, (queue, groups, links) = state
        self.facts.counts.update(counts)
        self.queue.restore(queue)
        self.hub_groups.restore(groups)
        if self.clock.links is not None:
            self.clock.links.restore(links)


class SimulatedTransport(InTime, SingleProcess):
    """The transport in one process.

    - model_size: number of floats in a model
    - average: how hubs average
    - direct: see Transport
    """

    def __init__(
        self, clock: SimulatedClock, model_size: int, average: Average, direct: bool = True
    ):
        super().__init__(average)
        self.clock, self.direct = clock, direct and clock.timeless
        self.queue = DroppingQueue(clock.links, clock.period)
        self._open_groups(0, model_size, lambda node: 0, self._backend)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        links, put, rest = self.clock.links, self.queue.put, []
        for action in actions:
            if type(action) is Message:
                if links is None:
                    put(tick + 1, action)
                else:
                    put(*links.send(tick, action))
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        groups = self.hub_groups
        groups.settle(exchanged=True)
        following = (
            FAILED if wake == FAILED else min(wake, self.queue.earliest(), groups.earliest(), end)
        )
        if following in (FAILED, end):
            return TickEnd(following, [], {})
        return TickEnd(following, groups.outcomes(following), self.queue.take(following))
