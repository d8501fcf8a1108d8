"""Topologies that never change: the base class `Graph`, and the shipped graphs.

- `Ring`, `Chord`, `FedLay`: rings, with more links or in several random orders
- `RandomRegular`, `Complete`, `Dumbbell`: other graphs of equal nodes
- `Star`, `MultiStar`: fixed servers with their workers
- `Single`: one node

A link belongs to a node id, so a newcomer takes over the links of its predecessor. Nothing is
repaired: nodes continue to send to dead neighbours.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, ClassVar

from healmpi import streams
from healmpi.node import HUBS, Overlay
from healmpi.overlay.topology import Start, Topology
from healmpi.settings import Section, UsageError, option


class Static(Overlay):
    """One node of a static graph.

    - links: distinct ids without the node itself
    - servers: all servers, ascending

    The hubs of a server are all servers; those of a worker are the servers that it is linked to.
    """

    __slots__ = ("_hubs", "node", "view")

    def __init__(self, node: int, links: Sequence[int], servers: Sequence[int] = ()):
        self.node = node
        self.view: tuple[int, ...] = tuple(links)
        self._hubs = (
            tuple(servers) if node in servers else tuple(peer for peer in links if peer in servers)
        )

    def hubs(self) -> tuple[int, ...]:
        return self._hubs

    def is_hub(self) -> bool:
        return self.node in self._hubs

    def knows_senders(self) -> bool:
        return True

    def followers(self) -> int:
        return len(set(self.view).difference(self._hubs)) if self.is_hub() else 0


class Graph(Topology):
    """A topology that never changes. Subclasses define `links`, and `servers` if there are any."""

    static: ClassVar[bool] = True
    asynchronous: ClassVar[bool] = True

    @property
    def servers(self) -> tuple[int, ...]:
        """The fixed hubs, ascending; by default none."""
        return ()

    @property
    def may_be_in_pieces(self) -> bool:
        """Whether some nodes of a shipped graph may be unable to reach the others."""
        return False

    def links(self, node: int) -> tuple[int, ...]:
        """Return the ids that the node sends to, ascending, without its own."""
        raise NotImplementedError

    @cached_property
    def view_size(self) -> int:  # type: ignore[override]  # an attribute in the base class
        """The largest number of links of a node."""
        return max(len(self.links(node)) for node in range(self.nodes))

    @property
    def hubs_wanted(self) -> int:  # type: ignore[override]  # an attribute in the base class
        return len(self.servers)

    def most_senders(self) -> int:
        counts = Counter(
            link
            for node in range(self.nodes)
            if node not in self.servers
            for link in self.links(node)
        )
        return max(counts.values(), default=0)

    def overlay(self, start: Start) -> Overlay:
        return Static(start.node, self.links(start.node), self.servers)


def at_distances(node: int, nodes: int, distances: Sequence[int]) -> tuple[int, ...]:
    """Return the nodes at these distances on a circle of all nodes."""
    return tuple(sorted({(node + distance) % nodes for distance in distances} - {node}))


# Rings.


class Ring(Graph):
    """Each node is linked to its two neighbours on a ring."""

    name: ClassVar[str] = "ring"

    def links(self, node: int) -> tuple[int, ...]:
        return at_distances(node, self.nodes, (-1, 1))


@dataclass(frozen=True, slots=True)
class ChordSettings(Section):
    """Options of Chord."""

    title: ClassVar[str] = "topology"
    fingers: int = option(
        0,
        "'chord': number of fingers per node, at distances 1, 2, 4 and so on. 0: all "
        "distances below the number of nodes.",
        low=0,
        high=64,
    )
    both_ways: bool = option(False, "'chord': whether fingers can be used in both directions.")


class Chord(Graph):
    """A ring with additional links over distances 2, 4, 8 and so on.

    Source: Stoica et al. 2001. Node ids are the places on the ring, and every place has a node.
    """

    name: ClassVar[str] = "chord"
    Settings: ClassVar[type[Section]] = ChordSettings

    @classmethod
    def resolve(cls, settings: ChordSettings, nodes: int) -> ChordSettings:
        if 2 ** (settings.fingers - 1) >= nodes:
            raise settings.refusal(
                "fingers",
                f"expected at most {(nodes - 1).bit_length()} with {nodes} nodes",
            )
        return settings

    def links(self, node: int) -> tuple[int, ...]:
        count = self.settings.fingers or (self.nodes - 1).bit_length()
        fingers = [2**index for index in range(count)]
        if self.settings.both_ways:
            fingers += [-finger for finger in fingers]
        return at_distances(node, self.nodes, fingers)


@dataclass(frozen=True, slots=True)
class FedLaySettings(Section):
    """Options of FedLay."""

    title: ClassVar[str] = "topology"
    rings: int = option(5, "'fedlay': number of virtual rings (L).", low=1, high=1000)


class FedLay(Graph):
    """Several rings, each in a random order.

    Each node is linked to both neighbours in each ring. Source: Hua et al. 2024.
    """

    name: ClassVar[str] = "fedlay"
    Settings: ClassVar[type[Section]] = FedLaySettings

    def links(self, node: int) -> tuple[int, ...]:
        return self._table[node]

    @cached_property
    def _table(self) -> list[tuple[int, ...]]:
        neighbours: list[set[int]] = [set() for _ in range(self.nodes)]
        for ring in range(self.settings.rings):
            order = list(range(self.nodes))
            streams.picker(self.seed, "fedlay", ring).shuffle(order)
            for place, node in enumerate(order):
                neighbours[node] |= {order[place - 1], order[(place + 1) % self.nodes]}
        return [tuple(sorted(peers - {node})) for node, peers in enumerate(neighbours)]


# Other graphs of equal nodes.


DEFAULT_DEGREE = 10


def degree_option() -> Any:
    """Return the option `topology.degree`."""
    return option(
        0,
        "'random-regular': links per node; 0 selects 10, or fewer if there are too few nodes. "
        "'base-k': k, the largest number of neighbours in a cycle; 0 selects 1.",
        low=0,
        high=100_000,
        section="topology",
    )


@dataclass(frozen=True, slots=True)
class RandomRegularSettings(Section):
    """Options of the topology."""

    title: ClassVar[str] = "topology"
    degree: int = degree_option()


class RandomRegular(Graph):
    """A random graph with `degree` links for each node."""

    name: ClassVar[str] = "random-regular"
    Settings: ClassVar[type[Section]] = RandomRegularSettings

    @classmethod
    def resolve(cls, settings: RandomRegularSettings, nodes: int) -> RandomRegularSettings:
        usual = min(DEFAULT_DEGREE, nodes - 1)
        # A graph needs an even number of link ends.
        degree = settings.degree or (usual - 1 if usual * nodes % 2 else usual)
        if degree >= nodes or degree * nodes % 2:
            raise settings.refusal(
                "degree",
                f"it must be less than run.nodes ({nodes}), and it must be an even number if "
                "run.nodes is odd",
                degree,
            )
        return replace(settings, degree=degree)

    @property
    def may_be_in_pieces(self) -> bool:
        return bool(self.settings.degree < 2)

    def links(self, node: int) -> tuple[int, ...]:
        return self._table[node]

    @cached_property
    def _table(self) -> list[tuple[int, ...]]:
        # Imported here because it takes a moment, and most runs do not need it.
        import networkx

        attempt = 0
        while True:
            rng = streams.picker(self.seed, "random regular", attempt)
            graph = networkx.random_regular_graph(self.settings.degree, self.nodes, seed=rng)
            # Nearly all graphs of degree 3 or more are connected. A graph of degree 1 is connected
            # only if it has 2 nodes.
            if self.settings.degree < 2 or networkx.is_connected(graph):
                return [tuple(sorted(graph[node])) for node in range(self.nodes)]
            attempt += 1


class Complete(Graph):
    """All nodes linked to each other."""

    name: ClassVar[str] = "complete"

    def links(self, node: int) -> tuple[int, ...]:
        return (*range(node), *range(node + 1, self.nodes))

    @property
    def view_size(self) -> int:  # type: ignore[override]  # faster than from `links`
        return self.nodes - 1


class Dumbbell(Graph):
    """Two cliques, connected by one link.

    He, Karimireddy, Jaggi 2022 (arXiv 2202.01545) test robust averages on it.
    """

    name: ClassVar[str] = "dumbbell"

    def links(self, node: int) -> tuple[int, ...]:
        half = self.nodes // 2
        # The last node of the first half is linked to the first node of the second half.
        if node < half:
            stop = half + 1 if node == half - 1 else half
            return (*range(node), *range(node + 1, stop))
        start = half - 1 if node == half and half > 0 else half
        return (*range(start, node), *range(node + 1, self.nodes))


# Fixed servers.


class Star(Graph):
    """One fixed server; all other nodes are its workers.

    Node 0 is the server. Source: McMahan et al. 2017.
    """

    name: ClassVar[str] = "star"
    serves: ClassVar[frozenset[str]] = frozenset((HUBS,))

    @property
    def servers(self) -> tuple[int, ...]:
        return (0,)

    def links(self, node: int) -> tuple[int, ...]:
        return (0,) if node else tuple(range(1, self.nodes))

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return 1, "expected 1: there is one server"


DEFAULT_SERVERS = 5


@dataclass(frozen=True, slots=True)
class MultiStarSettings(Section):
    """Options of the topology."""

    title: ClassVar[str] = "topology"
    servers: int = option(
        0,
        "'multi-star': number of servers. 0 selects 5, but at most a quarter of the nodes.",
        low=0,
        high=100_000,
    )


class MultiStar(Graph):
    """Several linked servers, each with its own workers.

    Source: Hsieh et al. 2017 (Gaia). A server and its workers have consecutive ids. Under MPI they
    are therefore close to each other, like the machines of a data centre in Gaia.
    """

    name: ClassVar[str] = "multi-star"
    Settings: ClassVar[type[Section]] = MultiStarSettings
    serves: ClassVar[frozenset[str]] = frozenset((HUBS,))

    @classmethod
    def resolve(cls, settings: MultiStarSettings, nodes: int) -> MultiStarSettings:
        servers = settings.servers or min(DEFAULT_SERVERS, max(2, nodes // 4))
        if not 2 <= servers <= nodes // 2:
            if nodes < 4:
                raise UsageError(
                    "run.nodes",
                    nodes,
                    "several servers need at least 4 nodes, because each server needs a worker",
                )
            raise settings.refusal(
                "servers",
                f"expected 2 to {nodes // 2} with {nodes} nodes: each server needs a worker",
            )
        return replace(settings, servers=servers)

    @cached_property
    def servers(self) -> tuple[int, ...]:
        """The servers: the first node of each block. Blocks differ by at most one node."""
        count = self.settings.servers
        return tuple(index * self.nodes // count for index in range(count))

    def links(self, node: int) -> tuple[int, ...]:
        place = bisect_right(self.servers, node) - 1
        server = self.servers[place]
        if node != server:
            return (server,)
        end = (*self.servers, self.nodes)[place + 1]
        return tuple(sorted({*range(node + 1, end), *self.servers} - {node}))

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return 1, "expected 1: a worker has one server"


# A single node.


class Single(Graph):
    """One node with all data.

    This is the centralized baseline for decentralized learning: McMahan et al. 2017 (arXiv
    1602.05629), section 3, compare with SGD on all data in one place. The fault plan never hits the
    node.
    """

    name: ClassVar[str] = "single"
    fixed_nodes: ClassVar[int] = 1
    spared: ClassVar[bool] = True

    def links(self, node: int) -> tuple[int, ...]:
        return ()

    @property
    def view_size(self) -> int:  # type: ignore[override]  # 1, as tables need at least one column
        return 1
