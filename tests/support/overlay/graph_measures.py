"""Properties of an overlay graph: hubs, in-degree, diameter, path length, clustering.

These are the measures of Elevator's publication (arXiv 2406.07946). As there, distances and
clustering treat the graph as undirected. An own id in a view counts for the in-degree, but is no
edge. All functions take `views`, which maps each live node to the ids in its view; ids of dead
nodes are ignored.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np

Views = Mapping[int, Sequence[int]]


def in_degree(views: Views) -> dict[int, int]:
    """Return for each live node in how many live nodes' views it is, its own included."""
    counts = Counter(peer for view in views.values() for peer in set(view))
    return {node: counts.get(node, 0) for node in views}


def hubs(views: Views) -> list[int]:
    """Return the nodes that are in the views of all live nodes, ascending."""
    return sorted(node for node, degree in in_degree(views).items() if degree == len(views))


def adjacency(views: Views) -> np.ndarray:
    """Return the adjacency matrix: bool [n, n], symmetric, no self-loops, sorted by id."""
    index = {node: i for i, node in enumerate(sorted(views))}
    matrix = np.zeros((len(index), len(index)), dtype=bool)
    for node, view in views.items():
        known = [index[peer] for peer in view if peer in index]
        matrix[index[node], known] = True
    matrix |= matrix.T
    np.fill_diagonal(matrix, False)
    return matrix


def distances(views: Views) -> np.ndarray:
    """Return the number of hops between all pairs: int32 [n, n]; -1 if there is no path."""
    neighbours = adjacency(views).astype(np.float32)
    found = np.eye(len(neighbours), dtype=bool)
    hops = np.where(found, 0, -1).astype(np.int32)
    step = 0
    while not found.all():
        step += 1
        # One multiplication advances the breadth-first searches of all nodes by one hop.
        reached = (found.astype(np.float32) @ neighbours > 0) & ~found
        if not reached.any():
            break
        hops[reached] = step
        found |= reached
    return hops


def diameter(views: Views) -> float:
    """Return the largest distance; infinity if the graph is not connected."""
    hops = distances(views)
    return float("inf") if (hops < 0).any() else float(hops.max())


def mean_path(views: Views) -> float:
    """Return the mean distance of all pairs; infinity if the graph is not connected."""
    hops = distances(views)
    n = len(hops)
    return float("inf") if (hops < 0).any() else float(hops.sum() / max(1, n * (n - 1)))


def clustering(views: Views) -> float:
    """Return the mean local clustering coefficient.

    Nodes with fewer than two neighbours count as 0.
    """
    neighbours = adjacency(views).astype(np.float32)
    degree = neighbours.sum(axis=1)
    triangles = ((neighbours @ neighbours) * neighbours).sum(axis=1)
    possible = degree * (degree - 1)
    return float(
        np.divide(triangles, possible, out=np.zeros_like(degree), where=possible > 0).mean()
    )
