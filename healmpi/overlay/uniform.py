"""Uniform sampling: in every cycle each node gets new random peers out of all nodes.

Source: de Vos et al., "Epidemic Learning", NeurIPS 2023. With EL-Local each node samples its own
peers. With EL-Oracle all nodes send to and receive from equally many peers: here all nodes are on a
circle in random order, and each sends to those at a few random distances.

Nodes can also meet in random pairs. The pairs are rounds of a round-robin tournament among the
nodes in random order: in round r, the nodes at places i and j meet if i + j = r modulo the number
of places. That number is odd, so i = j for one node. If the number of nodes is even, this node
meets the last node, which has no place; otherwise it meets nobody.

All nodes compute the same circle and the same pairs from the seed, without a message. Samples
include dead nodes, so after crashes some messages are lost.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from healmpi import streams
from healmpi.messages import Message
from healmpi.node import Overlay
from healmpi.overlay.topology import Start, Topology, resolved_view_size, view_size_option
from healmpi.settings import Section, option

ALL_CYCLES = 2**32
"""Added to the number of a cycle in a random key.

Warm-up cycles have numbers up to 0, and keys must not be negative.
"""

USUAL_PEERS = 10

LOCAL = "local"
ORACLE = "oracle"
PAIRS = "pairs"


@dataclass(frozen=True, slots=True)
class UniformSettings(Section):
    """Options of uniform sampling."""

    title: ClassVar[str] = "topology"
    view_size: int = view_size_option()
    sampling: str = option(
        LOCAL,
        "How 'uniform' samples neighbours: 'local', each node samples its own independently "
        "(EL-Local); 'oracle', all nodes send and receive equally often (EL-Oracle); 'pairs', "
        "each node meets view_size random partners, by default one.",
        choices=(LOCAL, ORACLE, PAIRS),
    )


class UniformNode(Overlay):
    """One node. Its topology samples its peers."""

    offsets: ClassVar[Sequence[int]] = (0,)

    __slots__ = ("_rng", "_topology", "node", "view")

    def __init__(self, node: int, topology: Uniform, rng: random.Random):
        self.node = node
        self._topology = topology
        self._rng = rng
        self.view: tuple[int, ...] = ()

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Sample the peers of this cycle."""
        self.view = self._topology.sample(self.node, cycle, self._rng)
        return []

    def knows_senders(self) -> bool:
        return bool(self._topology.settings.sampling != LOCAL)


class Uniform(Topology):
    """Random neighbours, new ones in each cycle."""

    name: ClassVar[str] = "uniform"
    Settings: ClassVar[type[Section]] = UniformSettings
    asynchronous: ClassVar[bool] = True

    @classmethod
    def resolve(cls, settings: UniformSettings, nodes: int) -> UniformSettings:
        usual = 1 if settings.sampling == PAIRS else USUAL_PEERS
        return replace(settings, view_size=resolved_view_size(settings, nodes, usual))

    def __init__(self, settings: UniformSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = settings.view_size
        self._in_pairs = settings.sampling == PAIRS
        # For 'oracle' and 'pairs'. _circle: all nodes in the order of this cycle. _places: each
        # node's place in it. _distances: how far nodes send, or the rounds of the tournament.
        self._cycle: int | None = None
        self._circle: list[int] = []
        self._places: list[int] = []
        self._distances: list[int] = []

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return self.view_size, f"expected at most topology.view_size ({self.view_size})"

    def most_senders(self) -> int:
        return self.view_size if self._in_pairs else super().most_senders()

    def overlay(self, start: Start) -> Overlay:
        return UniformNode(start.node, self, start.rng)

    def sample(self, node: int, cycle: int, rng: random.Random) -> tuple[int, ...]:
        """Return the peers of a node, distinct ids without its own. rng: its random stream."""
        if self.settings.sampling == LOCAL:
            others = rng.sample(range(self.nodes - 1), self.view_size)
            return tuple(peer + 1 if peer >= node else peer for peer in others)
        if cycle != self._cycle:
            self._arrange(cycle)
        place = self._places[node]
        if self._in_pairs:
            met = (self._opponent(place, number) for number in self._distances)
            return tuple(self._circle[other] for other in met if other != place)
        return tuple(self._circle[(place + distance) % self.nodes] for distance in self._distances)

    def _opponent(self, place: int, number: int) -> int:
        """Return the place of a node's partner in round `number`, or `place` if it has none."""
        places = self._rounds
        last = self.nodes - 1
        if place == places:
            # The last node meets the node at place i with 2 i = number, modulo `places`.
            return number * (places + 1) // 2 % places
        other = (number - place) % places
        return other if other != place or places > last else last

    @property
    def _rounds(self) -> int:
        """Number of rounds of the tournament: the largest odd number up to `nodes`."""
        return (self.nodes - 1) | 1

    def _arrange(self, cycle: int) -> None:
        """Sample for all nodes. Every rank gets the same result."""
        rng = streams.picker(self.seed, "oracle", cycle + ALL_CYCLES)
        self._cycle = cycle
        self._circle = list(range(self.nodes))
        self._places = [0] * self.nodes
        rng.shuffle(self._circle)
        for place, node in enumerate(self._circle):
            self._places[node] = place
        distances = range(self._rounds) if self._in_pairs else range(1, self.nodes)
        self._distances = rng.sample(distances, self.view_size)
