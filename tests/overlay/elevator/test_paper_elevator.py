"""Elevator reproduces the results of its publication (arXiv 2406.07946).

The published runs let nodes act partly one after another. healmpi's lockstep clock is slower: all
nodes act on the views of the previous cycle. Nodes that act strictly one after another are faster.
The published numbers of cycles must lie between the two, with a tolerance of one.

The thesis of M. A. Legheraba, chapter 4, has the same experiments in more detail.
"""

import functools
import pickle
from statistics import mean, median

import numpy as np
import pytest
from support.overlay import graph_measures
from support.overlay.elevator_fleet import Fleet

from healmpi.overlay.elevator.arrays import VectorizedElevator
from healmpi.overlay.elevator.topology import ElevatorSettings

# n, c, h, cycles until all views contain h hubs
PUBLISHED = [
    (1000, 20, 1, 7), (1000, 20, 5, 6), (1000, 20, 10, 5), (1000, 20, 20, 3),
    (1000, 10, 5, 4), (1000, 15, 7, 5), (100, 20, 10, 5), (200, 20, 10, 4), (500, 20, 10, 5),
]  # fmt: skip


MOST = 20


def in_lockstep(n: int, c: int, h: int, seed: int) -> int:
    """Return the number of cycles until all views contain h hubs, or MOST + 1."""
    crowd = VectorizedElevator(ElevatorSettings(c, h), n, seed, range(n), lambda value: [value], 0)
    for cycle in range(MOST):
        crowd.advance(cycle)
        if (crowd.degrees() == n).sum() >= h:
            return cycle + 1
    return MOST + 1


@pytest.mark.parametrize(("n", "c", "h", "published"), PUBLISHED)
def test_hubs_emerge_within_the_published_number_of_cycles(n, c, h, published):
    lockstep, in_turns = sorted(in_lockstep(n, c, h, seed) for seed in range(10)), []
    for seed in range(1 if n == 1000 else 5):
        fleet = Fleet(n, c, h, seed)
        in_turns.append(fleet.until_hubs(fleet.in_turns, h, MOST))
    print(
        f"n={n} c={c} h={h}: published {published}, lockstep {lockstep}, one after another {in_turns}"
    )
    assert mean(in_turns) - 1 <= published <= median(lockstep) + 1
    # With a single hub, nodes can split into two groups that never meet (docs/algorithms.md).
    assert lockstep[7 if h == 1 else 9] <= 14


def test_the_number_of_cycles_varies_little_over_twenty_runs():
    cycles = []
    for seed in range(20):
        fleet = Fleet(100, 20, 10, seed)
        cycles.append(fleet.until_hubs(fleet.lockstep, 10, 20))
    print(f"n=100 c=20 h=10, lockstep: {np.bincount(cycles)}")
    assert 4 <= median(cycles) <= 7 and max(cycles) <= 10


@functools.cache
def _after_ten_cycles() -> bytes:
    fleet = Fleet(1000, 20, 10, 4)
    for _ in range(10):
        fleet.lockstep()
    return pickle.dumps(fleet)


def settled() -> Fleet:
    """Return 1000 nodes with c=20 and h=10 after 10 cycles in lockstep. Each test gets its own."""
    return pickle.loads(_after_ten_cycles())


def test_degrees_diameter_path_length_and_clustering_are_as_published():
    fleet = settled()
    for _ in range(5):
        fleet.lockstep()
    views = fleet.views()
    degree = sorted(graph_measures.in_degree(views).values())
    others = degree[:-10]
    print(
        f"in-degree: hubs {set(degree[-10:])}, others {mean(others):.2f} +- {np.std(others):.2f}, at most {others[-1]}"
    )
    assert set(degree[-10:]) == {1000}
    assert (
        mean(others) == pytest.approx(1000 * 10 / 990, rel=0.01)
        and np.std(others) < 4
        and others[-1] < 30
    )
    assert graph_measures.diameter(views) == 2 and graph_measures.mean_path(views) < 2
    assert graph_measures.clustering(views) == pytest.approx(0.6, abs=0.05)


def test_hubs_do_not_change_without_faults():
    fleet = Fleet(300, 20, 10, 3)
    fleet.until_hubs(fleet.lockstep, 10, 20)
    hubs = fleet.hubs()
    for _ in range(20):
        fleet.lockstep()
        assert fleet.hubs() == hubs


def half_crashed(step: str, cycles: int) -> tuple[int, dict[int, tuple]]:
    """Crash every second of 1000 nodes.

    Return the number of cycles until all views contain h hubs again (cycles + 1 if they do not),
    and the last views.
    """
    fleet = settled()
    for node in range(0, 1000, 2):
        del fleet.nodes[node]
    taken = fleet.until_hubs(getattr(fleet, step), 10, cycles)
    for _ in range(8):
        getattr(fleet, step)()
    return taken, fleet.views()


def test_hubs_emerge_again_after_half_of_the_nodes_crash():
    taken, views = half_crashed("in_turns", 12)
    degree = graph_measures.in_degree(views)
    print(
        f"one after another: h hubs again after {taken} cycles, clustering {graph_measures.clustering(views):.2f}"
    )
    assert taken <= 8
    assert [degree[hub] for hub in graph_measures.hubs(views)] == [500] * 10
    assert graph_measures.diameter(views) == 2 and graph_measures.clustering(
        views
    ) == pytest.approx(0.6, abs=0.06)


def test_in_lockstep_hubs_emerge_again_after_half_of_the_nodes_crash():
    """Dead hubs must not return: nodes that had removed one of them used to find the other in each
    other's views.
    """
    taken, views = half_crashed("lockstep", 12)
    print(f"lockstep: all ten after {taken} cycles")
    assert taken <= 10 and len(graph_measures.hubs(views)) == 10
    assert graph_measures.diameter(views) == 2
    assert graph_measures.clustering(views) == pytest.approx(0.6, abs=0.1)


def test_new_hubs_emerge_after_all_hubs_crash():
    """Published: h new hubs with in-degree 990 within one or two cycles. Nodes that act one after
    another need 3 or 4 cycles, in lockstep 5 to 9.
    """
    for step, most in (("in_turns", 4), ("lockstep", 9)):
        fleet = settled()
        for hub in fleet.hubs():
            del fleet.nodes[hub]
        cycles = fleet.until_hubs(getattr(fleet, step), 10, 15)
        degree = graph_measures.in_degree(fleet.views())
        print(
            f"{step}: h new hubs after {cycles} cycles, in-degree {sorted(degree.values())[-10:]}"
        )
        assert cycles <= most and [degree[hub] for hub in fleet.hubs()] == [990] * 10


def test_hubs_survive_churn_of_a_tenth_in_every_cycle():
    """n=1000: h hubs remain in all views but those of newcomers. The diameter is at most 4
    (published mean: 3.25) and returns to 2.
    """
    fleet = settled()
    rng = np.random.default_rng(1)
    diameters = []
    for _ in range(8):
        for node in rng.choice(sorted(fleet.nodes), 100, replace=False):
            fleet.born += 1
            fleet.join(int(node), fleet.nodes)
        fleet.lockstep()
        diameters.append(graph_measures.diameter(fleet.views()))
        top = sorted(graph_measures.in_degree(fleet.views()).values())[-10:]
    print(f"under churn: diameters {diameters}, top in-degrees {top}")
    assert mean(diameters) <= 3.25
    recovered = fleet.until_hubs(fleet.lockstep, 10, 10)
    for _ in range(3):
        fleet.lockstep()
    print(f"h hubs in every view {recovered} cycles after churn has ended")
    assert recovered <= 8 and graph_measures.diameter(fleet.views()) == 2
