"""The base class of topologies that go through a fixed sequence of graphs, one in each cycle.

All nodes compute their links from the number of the cycle, without a message. A link belongs to a
node id, so nodes continue to send to dead peers, and a newcomer takes over its predecessor's links.
"""

from collections.abc import Mapping, Sequence
from typing import ClassVar

from healmpi.messages import Message
from healmpi.node import Overlay
from healmpi.overlay.topology import Start, Topology


class Periodic(Topology):
    """A sequence of `period` graphs that repeats. Subclasses define `links` and `view_size`."""

    asynchronous: ClassVar[bool] = True

    period: int = 1

    def links(self, node: int, step: int) -> tuple[int, ...]:
        """Return the ids that the node sends to in graph `step`, ascending, without its own."""
        raise NotImplementedError

    def weights(self, node: int, step: int) -> Mapping[int, int] | None:
        """Return the weights of the node's average in graph `step`, see `Overlay.weights`."""
        return None

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return self.view_size, f"expected at most {self.view_size}: a node has no more neighbours"

    def most_senders(self) -> int:
        return self.view_size

    def overlay(self, start: Start) -> Overlay:
        return PeriodicNode(start.node, self)


class PeriodicNode(Overlay):
    """One node. Cycle 1 has the first graph."""

    offsets: ClassVar[Sequence[int]] = (0,)

    __slots__ = ("_step", "_topology", "node", "view")

    def __init__(self, node: int, topology: Periodic):
        self.node = node
        self._topology = topology
        self._step = 0
        self.view: tuple[int, ...] = ()

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Look up the peers of this cycle."""
        self._step = (cycle - 1) % self._topology.period
        self.view = self._topology.links(self.node, self._step)
        return []

    def knows_senders(self) -> bool:
        return True

    def weights(self) -> Mapping[int, int] | None:
        return self._topology.weights(self.node, self._step)
