"""The recorded overlay of a cycle, and its in-degree, clustering, path length and diameter.

The overlay is known only for cycles whose views were recorded (`results.views_every`). A topology
that never changes is recorded once.

Edges go from a node to the entries of its view. Distances and clustering use the undirected graph.
A node's own id in its view counts for the in-degree, but is not an edge. Views of dead nodes, and
dead nodes in views, do not count.

64 breadth-first searches run at a time, one bit per start, so 1000 nodes take milliseconds. With
more than 1024 nodes, only 1024 evenly spaced nodes are starts, and the diameter is a lower bound.
"""

import itertools
from dataclasses import dataclass

import numpy as np
import scipy

from healmpi_analysis.source import Source
from healmpi_analysis.statistics import evenly

MOST_STARTS = 1024
PIECE_BYTES = 32 * 1024 * 1024
"""Memory for one step of counting triangles."""

ALL_CLUSTERED = 2048
"""Up to this number of nodes, the clustering coefficient uses all nodes. Larger graphs use 1024
evenly spaced nodes."""


@dataclass(frozen=True, slots=True)
class Overlay:
    """The live part of an overlay.

    - live: int [n], ids of live nodes, ascending
    - edges: int [edges, 2], from a node to an entry of its view, as indices into live, without
      self-loops
    - in_degree: int [n], number of live views that contain the node, its own included
    """

    live: np.ndarray
    edges: np.ndarray
    in_degree: np.ndarray


@dataclass(frozen=True, slots=True)
class Measures:
    """Measures of an overlay.

    - in_degree_max: largest in-degree
    - clustering: mean local clustering coefficient
    - path: mean number of hops between two nodes
    - diameter: largest number of hops

    path and diameter are infinite if the graph is not connected. All measures are nan with fewer
    than two live nodes.
    """

    in_degree_max: float
    clustering: float
    path: float
    diameter: float


def overlay(views: np.ndarray, alive: np.ndarray) -> Overlay:
    """Build the overlay of the live nodes.

    - views: int [nodes, slots]; -1 is an empty slot
    - alive: bool [nodes]
    """
    live = np.flatnonzero(alive)
    place = np.full(len(alive) + 1, -1)  # the last entry is for empty slots, -1
    place[live] = np.arange(len(live))
    known = (views[live] >= 0) & (views[live] < len(alive))
    targets = place[np.where(known, views[live], len(alive))]
    sources = np.broadcast_to(np.arange(len(live))[:, None], targets.shape)
    pairs = _distinct(sources[targets >= 0], targets[targets >= 0], len(live))
    in_degree = np.bincount(pairs[:, 1], minlength=len(live))
    return Overlay(live, pairs[pairs[:, 0] != pairs[:, 1]], in_degree)


@dataclass(frozen=True, slots=True)
class Moment:
    """The overlay at the end of one recorded cycle. alive, is_hub: bool [nodes]."""

    cycle: int
    alive: np.ndarray
    is_hub: np.ndarray
    graph: Overlay

    @property
    def edges(self) -> np.ndarray:
        """The edges as pairs of node ids (live node, entry of its view): int [edges, 2]."""
        return self.graph.live[self.graph.edges]


def recorded(source: Source) -> np.ndarray:
    """Return the indices of the recorded views whose cycles are part of the run."""
    return np.flatnonzero(np.isin(source.view_cycles(), source.cycles))


def moment_of(source: Source, place: int) -> Moment:
    """Return the overlay of one of the recorded cycles.

    place: its index among the recorded views.
    """
    cycle = int(source.view_cycles()[place])
    row = int(np.searchsorted(source.cycles, cycle))
    alive, hub = (source.read(name, row, row + 1)[0] != 0 for name in ("alive", "is_hub"))
    return Moment(cycle, alive, alive & hub, overlay(source.views(place), alive))


def measures(graph: Overlay) -> Measures:
    """Compute all measures of an overlay."""
    count = len(graph.live)
    if count < 2:
        return Measures(*([np.nan] * 4))
    both = np.concatenate([graph.edges, graph.edges[:, ::-1]])
    neighbours = _distinct(both[:, 0], both[:, 1], count)
    path, diameter = _distances(neighbours, count)
    return Measures(float(graph.in_degree.max()), _clustering(neighbours, count), path, diameter)


def _distinct(sources: np.ndarray, targets: np.ndarray, count: int) -> np.ndarray:
    """Return each pair once, sorted: int [pairs, 2]."""
    return np.stack(np.divmod(np.unique(sources * max(1, count) + targets), max(1, count)), axis=1)


def _distances(edges: np.ndarray, count: int) -> tuple[float, float]:
    """Return the mean and the largest number of hops between different nodes.

    edges: in both directions, sorted.
    """
    nodes, first = np.unique(edges[:, 0], return_index=True)
    if len(nodes) < count:
        return np.inf, np.inf
    starts = evenly(np.arange(count), MOST_STARTS)
    total_hops = 0
    diameter = 0
    for batch in itertools.batched(starts, 64, strict=False):
        reached = np.zeros(count, np.uint64)
        reached[list(batch)] = 1 << np.arange(len(batch), dtype=np.uint64)
        missing = (count - 1) * len(batch)
        hops = 0
        while missing:
            # A node is reached by all searches that have reached one of its neighbours.
            fresh = np.bitwise_or.reduceat(reached[edges[:, 1]], first) & ~reached
            if not fresh.any():
                return np.inf, np.inf
            hops += 1
            total_hops += missing
            missing -= int(np.bitwise_count(fresh).sum())
            reached |= fresh
        diameter = max(diameter, hops)
    return total_hops / (len(starts) * (count - 1)), float(diameter)


def _clustering(edges: np.ndarray, count: int) -> float:
    """Return the mean local clustering coefficient.

    A node with fewer than two neighbours counts as 0.
    """
    nodes = evenly(np.arange(count), MOST_STARTS if count > ALL_CLUSTERED else count)
    links = scipy.sparse.csr_array(
        (np.ones(len(edges)), (edges[:, 0], edges[:, 1])), (count, count)
    )
    found = []
    # Work in pieces to limit memory: neighbours of hubs reach nearly all nodes in two steps.
    for piece in np.array_split(nodes, 1 + 16 * len(nodes) * count // PIECE_BYTES):
        mine = links[piece]
        triangles, degree = (mine @ links).multiply(mine).sum(axis=1), mine.sum(axis=1)
        found.append(triangles / np.maximum(1, degree * (degree - 1)))
    return float(np.concatenate(found).mean())


def to_networkx(views: np.ndarray, alive: np.ndarray, is_hub: np.ndarray | None = None):
    """Convert the live overlay to a networkx.DiGraph with the node attribute is_hub.

    Needs networkx.
    """
    import networkx

    graph, found = overlay(views, alive), networkx.DiGraph()
    for node in graph.live.tolist():
        found.add_node(node, is_hub=bool(is_hub is not None and is_hub[node]))
    found.add_edges_from((int(graph.live[a]), int(graph.live[b])) for a, b in graph.edges)
    return found
