"""Chooses which peers become hubs, for the algorithms that elect them with Elevator.

Each peer tells the leader whether it is elected. In the default algorithm the leader chooses by the
links instead: peer/round/planning.py.
"""

from collections.abc import Callable, Sequence

from healmpi.messages import Message
from healmpi.node import CycleStarted, Node, Overlay, Step
from healmpi.node.pace import Pace

STEADY_CYCLES = 4
"""A role counts once it has lasted so long. A new hub must first hear all members."""


def pace_for(hop: int) -> Pace:
    """The waits of an overlay whose messages may take so many ticks."""
    return Pace(hop, model_hop=hop, gather=hop, scatter=hop, work=0, lag=2 * hop, asynchronous=True)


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
