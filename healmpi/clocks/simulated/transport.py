"""The transport in simulated time: a network model (links.py) decides when messages arrive.

The transport in one process is here. The one over MPI (mpi.py) shares `TimedQueue` and `InTime`.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from healmpi.algorithms.averaging import Average
from healmpi.clocks.simulated.hub_groups import SimulatedGroups
from healmpi.messages import Message
from healmpi.network.links import Links
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.clock import SimulatedClock
from healmpi.transport.hub_groups import Backend
from healmpi.transport.interface import FAILED, Arrival, Facts, TickEnd, TransportBase
from healmpi.transport.local import SingleProcess

Item = tuple[int, int, int, int, Message]
"""Tick of arrival, target, source, a serial number and the message.

The serial number keeps the messages of a source in order.
"""


class TimedQueue:
    """Messages on their way to the nodes of this rank, including those that wait for a downlink.

    Messages rarely arrive in the same tick, so they are kept in a heap.

    links: None if there is no network
    """

    def __init__(self, links: Links | None):
        self._links, self._has_downlinks = links, links is not None and links.has_downlinks
        # messages on their way to a downlink, or to the node if there are no downlinks
        self._arriving: list[Item] = []
        self._inside: list[Item] = []
        self._count = 0

    def put(self, due: int, message: Message) -> None:
        """Add a message.

        due: tick in which it reaches the receiver's downlink
        """
        self._count = count = self._count + 1
        heappush(self._arriving, (due, message.target, message.source, count, message))

    def earliest(self) -> int:
        """The next tick in which a message reaches a downlink or a node."""
        return min(heap[0][0] if heap else NEVER for heap in (self._arriving, self._inside))

    def next(self, limit: int) -> Arrival | None:
        """Remove and return the next messages for a node, if they arrive before `limit`."""
        heap = self._arriving
        if self._has_downlinks:
            self._let_in(limit)
            heap = self._inside
        if not heap or heap[0][0] >= limit:
            return None
        due, target, _, _, message = heappop(heap)
        found = [message]
        while heap and heap[0][1] == target and heap[0][0] == due:
            found.append(heappop(heap)[4])
        return Arrival(due, target, found)

    def _let_in(self, limit: int) -> None:
        """Queue messages at their downlinks, up to `limit` or the next arrival at a node."""
        assert self._links is not None
        arriving, inside, receive = self._arriving, self._inside, self._links.receive
        while (
            arriving and arriving[0][0] < limit and (not inside or arriving[0][0] <= inside[0][0])
        ):
            now, target, source, count, message = heappop(arriving)
            heappush(inside, (receive(now, message), target, source, count, message))

    def take(self, now: int) -> dict[int, list[Message]]:
        """Remove and return the messages that have arrived by now.

        Returns target -> messages, by ascending source.
        """
        found: dict[int, list[Message]] = {}
        while (mail := self.next(now + 1)) is not None:
            found.setdefault(mail[1], []).extend(mail[2])
        return found

    def drain(self) -> dict[int, list[Message]]:
        """Remove and return all messages, by target."""
        found: dict[int, list[Message]] = {}
        for _, target, _, _, message in sorted(self._inside + self._arriving):
            found.setdefault(target, []).append(message)
        self._inside, self._arriving = [], []
        return found

    def state(self) -> Any:
        """All messages, for a checkpoint."""
        return [
            [(one[0], one[4]) for one in sorted(heap)] for heap in (self._arriving, self._inside)
        ]

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        for heap, mail in zip((self._arriving, self._inside), state, strict=True):
            for due, message in mail:
                self._count += 1
                heappush(heap, (due, message.target, message.source, self._count, message))


class InTime(TransportBase):
    """Base class of the transports in simulated time, where messages and groups take many ticks."""

    clock: SimulatedClock
    facts: Facts
    _queue: TimedQueue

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
            cost=lambda members: 2 if links is None else links.exchange(members, size),
            patience=2 * self.clock.pace.model_hop,
        )

    def next_arrival(self, limit: int) -> Arrival | None:
        return self._queue.next(min(limit, self.quiet_until()))

    def quiet_until(self) -> int:
        return self.hub_groups.earliest()

    def drain(self) -> dict[int, list[Message]]:
        return self._queue.drain()

    def state(self) -> Any:
        links = None if self.clock.links is None else self.clock.links.state()
        return self.facts.counts, (self._queue.state(), self.hub_groups.state(), links)

    def resume(self, state: Any) -> None:
        counts, (queue, groups, links) = state
        self.facts.counts.update(counts)
        self._queue.restore(queue)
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
        self._queue = TimedQueue(clock.links)
        self._open_groups(0, model_size, lambda node: 0, self._backend)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        links, put, rest = self.clock.links, self._queue.put, []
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
            FAILED if wake == FAILED else min(wake, self._queue.earliest(), groups.earliest(), end)
        )
        if following in (FAILED, end):
            return TickEnd(following, [], {})
        return TickEnd(following, groups.outcomes(following), self._queue.take(following))
