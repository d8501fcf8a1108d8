"""Chooses which peers become hubs, for the algorithms that elect them with Elevator.

In the default algorithm the team's leader chooses them by their links instead, beside all dedicated
hubs: healmpi/overlay/roster/choice.py. Either way the leader then announces a shard map, the
`Roster`, which says which hub averages which slice.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from healmpi.messages import Message
from healmpi.node import CycleStarted, Node, Overlay, Step
from healmpi.node.pace import Pace

STEADY_CYCLES = 4
"""A role counts once it has lasted so long. Each change of hubs costs the round that is open."""


class HubElection:
    """The overlay of one peer, without a rule. send: takes a message for another peer.

    - is_elected: whether the peer is a hub
    """

    def __init__(self, node: int, overlay: Overlay, pace: Pace, send: Callable[[Message], None]):
        self.node = Node(node, overlay, None, pace)
        self._send = send
        self.is_elected = False
        self._other_for = 0  # cycles in which Elevator has said otherwise

    def run(self, now: int, cycle: int | None, messages: Sequence[Message]) -> None:
        """Handle messages and deadlines. cycle: one that begins now."""
        node = self.node
        sent = []
        # An overlay that waits for a silent peer can need longer than a cycle.
        if cycle is not None and not node.is_stepping:
            self._review_role()
            sent = node.handle(CycleStarted(now, cycle))
        arrived = [*messages]
        while sent or arrived or node.wake <= now:
            for message in sent:
                assert type(message) is Message
                if message.target == node.id:
                    arrived.append(message)
                else:
                    self._send(message)
            arrived.sort(key=lambda message: message.source)
            sent = node.handle(Step(now, arrived))
            arrived = []

    def _review_role(self) -> None:
        self._other_for = 0 if self.node.is_hub == self.is_elected else self._other_for + 1
        if self._other_for >= STEADY_CYCLES:
            self.is_elected = not self.is_elected
            self._other_for = 0
