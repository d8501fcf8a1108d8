"""Measures of the overlay's graph equal values computed by hand and by networkx."""

from __future__ import annotations

import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import topology


def test_graph_measures_equal_values_computed_by_hand():
    # 0 and 1 know each other, both know 2; only 2 knows 3; 4 is dead, and all know it.
    known = np.array([[1, 2, 4], [0, 2, 4], [2, 3, 4], [3, 4, -1], [0, 1, 2]])
    graph = topology.overlay(known, np.array([True] * 4 + [False]))
    found = topology.measures(graph)
    assert graph.in_degree.tolist() == [1, 1, 3, 2]  # links to itself count
    assert (found.in_degree_max, found.diameter) == (3, 2)
    assert found.path == pytest.approx((4 * 1 + 2 * 2) / 6)
    assert found.clustering == pytest.approx((1 + 1 + 1 / 3 + 0) / 4)


@pytest.mark.parametrize("nodes, slots", [(2, 1), (30, 3), (130, 6), (300, 2)])
def test_measures_agree_with_networkx(nodes, slots):
    networkx = pytest.importorskip("networkx")
    generator = np.random.default_rng(nodes)
    known, alive = generator.integers(-1, nodes, (nodes, slots)), generator.random(nodes) < 0.9
    alive[:2] = True
    if nodes == 2:
        known = np.array([[1], [0]])
    found = topology.measures(topology.overlay(known, alive))
    graph = topology.to_networkx(known, alive).to_undirected()
    assert found.clustering == pytest.approx(networkx.average_clustering(graph), abs=1e-6)
    if networkx.is_connected(graph):
        assert found.diameter == networkx.diameter(graph)
        assert found.path == pytest.approx(networkx.average_shortest_path_length(graph))
    else:
        assert found.path == found.diameter == np.inf


def test_a_complete_graph_is_searched_in_blocks(monkeypatch):
    complete = np.broadcast_to(np.arange(90), (90, 90))
    monkeypatch.setattr(topology, "PIECE_BYTES", 4000)
    found = topology.measures(topology.overlay(complete, np.ones(90, bool)))
    assert (found.in_degree_max, found.clustering, found.path, found.diameter) == (
        90,
        pytest.approx(1),
        1,
        1,
    )


def test_a_large_ring_is_measured(tmp_path):
    ring = (np.arange(1500)[:, None] + [1]) % 1500
    found = topology.measures(topology.overlay(ring, np.ones(1500, bool)))
    assert (found.diameter, found.clustering) == (750, 0)
    assert found.path == pytest.approx(750**2 / 1499)
