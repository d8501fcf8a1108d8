"""Hub groups among peers: each peer is a rank of its own in transport/realtime_groups.py."""

from collections.abc import Callable, Sequence

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.config.waits import group_patience
from healmpi.messages import GROUP_REDUCTION, Message
from healmpi.node import EnterGroup, Event, GroupAbandoned
from healmpi.node.pace import Pace
from healmpi.transport.hub_groups import GuardedAverage
from healmpi.transport.realtime_groups import RealTimeGroups

BYTES_IN_TICK = 50
"""The speed of a link that is assumed at first: 400 Mbit/s."""

LARGEST_BACKOFF = 64.0
"""Each abandoned group doubles the time for models, up to so many times the first one."""

RECOVERY = 0.95
"""Each other group shortens that time by this factor."""

FLOAT32_BYTES = 4


class Groups:
    """The groups of one peer, and the time that whole models need.

    size: the number of floats in a vector
    """

    def __init__(self, node: int, size: int, average: Average, send: Callable[[Message], None]):
        self._node = node
        self._size = size
        self._average = GuardedAverage(average)
        self._slowness = 1.0

        def tell(_rank: int, _due: int, message: Message) -> None:
            send(message._replace(kind=GROUP_REDUCTION))

        self._open = RealTimeGroups(
            rank=node,
            rank_of=lambda peer: peer,
            average=self._average,
            cost=lambda _: 0,
            patience=0,
            send=tell,
        )

    def paced(self, pace: Pace, peers: int) -> Pace:
        """Add the time for models to a pace. peers: how many may share this peer's link."""
        transfer = round(
            self._slowness * FLOAT32_BYTES * self._size * max(1, peers) / BYTES_IN_TICK
        )
        pace = pace.longer(0, transfer)
        self._open.patience = group_patience(pace)
        return pace

    @property
    def wake(self) -> int:
        return self._open.earliest()

    def enter(self, group: EnterGroup, now: int) -> None:
        self._open.enter(self._node, group, now)

    def take(self, messages: Sequence[Message]) -> list[Message]:
        """Keep the vectors of other hubs, and return the other messages."""
        for message in messages:
            if message.kind == GROUP_REDUCTION and np.shape(message.payload) == (self._size,):
                self._open.receive(message)
        return [message for message in messages if message.kind != GROUP_REDUCTION]

    def outcomes(self, now: int) -> list[Event]:
        """The events that are due. Raises what the average has raised."""
        if self._average.failure is not None:
            raise self._average.failure
        events: list[Event] = [event for _, event in self._open.outcomes(now)]
        for event in events:
            factor = 2 if type(event) is GroupAbandoned else RECOVERY
            self._slowness = max(1.0, min(LARGEST_BACKOFF, factor * self._slowness))
        self._open.end_cycle(now)
        return events
