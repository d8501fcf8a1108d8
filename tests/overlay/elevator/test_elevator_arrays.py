"""Elevator as arrays has the views and the traffic of nodes that exchange real messages."""

import random
from collections import defaultdict

import numpy as np
import pytest

from healmpi.overlay.elevator import arrays
from healmpi.overlay.elevator.node import ElevatorSettings
from healmpi.overlay.elevator.rows import pushed_left
from healmpi.overlay.elevator.topology import Elevator
from healmpi.overlay.topology import Start
from healmpi.settings import UsageError

NODES = 24


def cycle_by_messages(live, cycle):
    """Run a cycle. Return (kind, what is counted) -> count for each node."""
    counts = defaultdict(lambda: np.zeros(NODES, int))
    sent = []
    for tick in range(5):
        inboxes = defaultdict(list)
        for message in sent:
            inboxes[message.target].append(message)
            size = len(message.payload or ())
            counts[message.kind, "out"][message.source] += 1
            counts[message.kind, "ids out"][message.source] += size
            counts[message.kind, "in" if message.target in live else "lost"][message.target] += 1
            counts[message.kind, "ids in"][message.target] += size * (message.target in live)
        sent = []
        for node, overlay in live.items():
            sent += overlay.receive(tick, inboxes[node])
            if tick in overlay.offsets:
                sent += overlay.advance(tick, tick, cycle)
    return counts


def assert_same_cycle(vectorized, live, cycle):
    counts = cycle_by_messages(live, cycle)
    for request, answer, traffic in vectorized.advance(cycle):
        for name, computed in {
            (request, "out"): traffic.out,
            (request, "in"): traffic.came,
            (request, "lost"): traffic.lost,
            (request, "ids out"): traffic.request_ids_out,
            (request, "ids in"): traffic.request_ids_in,
            (answer, "in"): traffic.answers,
            (answer, "ids in"): traffic.ids,
            (answer, "ids out"): traffic.came * traffic.answer_size,
        }.items():
            assert computed.tolist() == counts[name].tolist(), (cycle, name)
            assert computed.dtype == np.int64
    for node, overlay in live.items():
        vacant = [-1] * (overlay.settings.view_size - len(overlay.view))
        assert vectorized.views[node].tolist() == [*overlay.view, *vacant], (cycle, node)
    named = [peer for overlay in live.values() for peer in overlay.view]
    assert vectorized.degrees().tolist() == [named.count(node) for node in range(NODES)]
    assert np.flatnonzero(vectorized.hubs()).tolist() == [
        node for node in live if live[node].is_hub()
    ]


@pytest.mark.parametrize("heals", [False, True])
@pytest.mark.parametrize("as_if_large", [False, True])
@pytest.mark.parametrize(
    "settings",
    [
        ElevatorSettings(5, 2),
        ElevatorSettings(4, 2, backward_limit=3, backward_age=2, misses=2, counts_itself=True),
        ElevatorSettings(8, 3, backward_limit=1, backward_age=1, lift_cycle=3, lift_every=4),
        ElevatorSettings(12, 1, backward_contacts="view", misses=3, lift_cycle=11),
        ElevatorSettings(3, 3, backward_contacts="neighbours", counts_itself=True),
        ElevatorSettings(2, 1, backward_limit=1, misses=2),
    ],
)
def test_arrays_follow_the_nodes_through_crashes_churn_and_checkpoints(
    settings, as_if_large, heals, monkeypatch
):
    if as_if_large:
        monkeypatch.setattr(arrays, "LARGEST_TABLE", 0)
        monkeypatch.setattr(arrays, "NODES_PER_BLOCK", 13)
    seed = threads = 2 if as_if_large else 1
    rng = random.Random(seed)
    elevator = Elevator(settings, NODES, seed)
    elevator.heals = heals

    def new_arrays():
        return elevator.vectorized(range(NODES), lambda own: [own], 1, threads)

    vectorized = new_arrays()
    live = {node: elevator.overlay(Start(node, range(NODES), 1, rng)) for node in range(NODES)}
    for cycle in range(1, 14):
        if cycle in (1, 6, 7, 10):
            hubs = [node for node in live if live[node].is_hub()]
            for node in {*hubs[:1], *rng.sample([*live], 4)}:
                del live[node]
                vectorized.alive[node] = False
        if cycle in (4, 7, 11):
            newcomers = sorted(rng.sample([*live], 3))
            down = [node for node in range(NODES) if node not in live]
            starts = [Start(node, [*live], cycle, rng, down=down) for node in newcomers]
            live |= {start.node: elevator.overlay(start) for start in starts}
            vectorized.introduce(np.array(newcomers), cycle)
        if cycle == 8:
            state = vectorized.state()
            vectorized = new_arrays()
            vectorized.restore(state)
        assert_same_cycle(vectorized, live, cycle)


def test_gaps_are_closed_in_order_and_rows_are_padded():
    ids = np.array([[-1, 7, -1, 0], [3, 2, 1, -1]])
    assert pushed_left(ids, 5).tolist() == [[7, 0, -1, -1, -1], [3, 2, 1, -1, -1]]


@pytest.mark.parametrize(
    ("first", "every", "cycles"), [(0, 2, []), (1, 0, [1]), (4, 3, [4, 7]), (7, 1, [7, 8])]
)
def test_lift_comes_in_its_cycle_and_then_periodically(first, every, cycles):
    settings = ElevatorSettings(lift_cycle=first, lift_every=every)
    assert [cycle for cycle in range(9) if settings.lifts(cycle)] == cycles


@pytest.mark.parametrize(
    ("nodes", "view_size", "sizes"),
    [(3, 0, (2, 1)), (16, 0, (15, 4)), (99, 0, (20, 5)), (99, 2, (2, 2))],
)
def test_a_quarter_of_the_nodes_but_at_most_five_are_hubs_by_default(nodes, view_size, sizes):
    assert Elevator.resolve(ElevatorSettings(view_size), nodes) == ElevatorSettings(*sizes)


@pytest.mark.parametrize(
    ("nodes", "sizes", "reason"),
    [
        (2, (0, 0), r"run\.nodes = 2 .* Elevator needs at least 3 nodes; .* there is no client$"),
        (5, (5, 0), r"view_size = 5 .* less than run\.nodes \(5\)"),
        (5, (0, 5), r"hub_count = 5 .* less than run\.nodes \(5\)"),
        (5, (3, 4), r"hub_count = 4 .* at most topology\.view_size \(3\)"),
    ],
)
def test_impossible_sizes_are_refused(nodes, sizes, reason):
    with pytest.raises(UsageError, match=reason):
        Elevator.resolve(ElevatorSettings(*sizes), nodes)


def test_a_view_from_outside_keeps_the_order_of_hubs_and_the_node_itself():
    overlay = Elevator(ElevatorSettings(4, 2), 10, 1).overlay(Start(5, range(10), 1, None))
    overlay.view = (3, 5, 9, 1)
    overlay.set_view((1, 7, 3, 8))
    assert overlay.view == (3, 5, 1, 7)
