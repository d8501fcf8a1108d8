"""Elevator computed with arrays gives the same bits as Elevator computed node by node."""

from __future__ import annotations

import random
from collections import defaultdict

import numpy as np
import pytest
from healmpi_analysis.published.overlays import can_be_measured, overlay_numbers
from healmpi_analysis.records import read_record
from hypothesis import given, settings
from hypothesis import strategies as st
from support.launch import ROOT, mpirun, run_command
from support.results.compare import assert_same, tables
from support.runs.simulate import execute

from healmpi.engine import overlay_only
from healmpi.overlay.elevator import arrays
from healmpi.overlay.elevator.arrays import VectorizedElevator, most_frequent_ids
from healmpi.overlay.elevator.topology import Elevator, ElevatorSettings
from healmpi.overlay.topology import Start
from healmpi.results import info

FIRST_CYCLE = -1


class Both:
    """The same nodes, as objects and as arrays."""

    def __init__(self, seed: int, nodes: int, settings: ElevatorSettings, heals: bool):
        self.nodes, self.live = nodes, set(range(nodes))
        self.elevator = Elevator(settings, nodes, seed)
        self.elevator.heals = heals
        self.ones = {node: self._new(node, range(nodes), FIRST_CYCLE) for node in range(nodes)}
        self.crowd = VectorizedElevator(
            settings, nodes, seed, range(nodes), lambda mine: [mine], FIRST_CYCLE, heals=heals
        )

    def _new(self, node: int, known, cycle: int):
        down = [other for other in range(self.nodes) if other not in known]
        return self.elevator.overlay(Start(node, known, cycle, random.Random(0), down=down))

    def crash(self, nodes: list[int]) -> None:
        self.live -= set(nodes)
        self.crowd.alive[nodes] = False

    def replace(self, nodes: list[int], cycle: int) -> None:
        for node in nodes:
            self.ones[node] = self._new(node, set(self.live), cycle)
        self.crowd.introduce(np.array(nodes), cycle)

    def advance(self, cycle: int) -> None:
        """Execute a cycle in both forms and compare traffic and views."""
        counts: defaultdict[tuple, np.ndarray] = defaultdict(lambda: np.zeros(self.nodes, np.int64))

        def tally(kind, node, **amounts) -> None:
            for name, amount in amounts.items():
                np.add.at(counts[kind, name], node, amount)

        self.elevator.advance_all(
            {node: self.ones[node] for node in sorted(self.live)}, cycle, tally, {}
        )
        for request, answer, result in self.crowd.advance(cycle):
            found = {
                (request, "out"): result.out, (request, "into"): result.came, (request, "lost"): result.lost, (answer, "out"): result.came,
                (answer, "ids_out"): result.came * result.answer_size, (answer, "into"): result.answers, (answer, "ids_in"): result.ids,
            }  # fmt: skip
            for what, count in found.items():
                assert (count == counts[what]).all(), f"cycle {cycle}: {what}"
        views = np.full((self.nodes, self.crowd.settings.view_size), -1)
        for node, one in self.ones.items():
            views[node, : len(one.view)] = one.view
        differ = np.flatnonzero((views != self.crowd.views[:-1]).any(axis=1))
        assert not differ.size, f"cycle {cycle}: nodes {differ}"


@settings(max_examples=30, deadline=None)
@given(st.data())
def test_arrays_give_the_same_views_and_traffic_as_nodes(data):
    nodes = data.draw(st.integers(3, 70), label="nodes")
    size = data.draw(st.integers(1, min(20, nodes - 1)), label="view_size")
    options = ElevatorSettings(
        view_size=size,
        hub_count=data.draw(st.integers(1, size), label="hub_count"),
        backward_limit=data.draw(st.sampled_from((1, 3, 10, 100)), label="limit"),
        backward_age=data.draw(st.sampled_from((1, 2, 5)), label="age"),
        backward_contacts=data.draw(
            st.sampled_from(("hubs", "view", "neighbours")), label="contacts"
        ),
        lift_cycle=data.draw(st.sampled_from((0, 4)), label="lift"),
        lift_every=data.draw(st.sampled_from((0, 2)), label="again"),
        misses=data.draw(st.sampled_from((1, 2, 3)), label="misses"),
        counts_itself=data.draw(st.booleans(), label="counts_itself"),
    )
    chance = random.Random(data.draw(st.integers(0, 10**6), label="seed"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(arrays, "LARGEST_TABLE", chance.choice((0, 2**25)))
        patch.setattr(arrays, "NODES_PER_BLOCK", chance.choice((7, 2**12)))
        both = Both(
            chance.randrange(10**6), nodes, options, data.draw(st.booleans(), label="heals")
        )
        for cycle in range(FIRST_CYCLE, 13):
            if chance.random() < 0.3 and len(both.live) > 3:
                both.crash(chance.sample(sorted(both.live), chance.randint(1, len(both.live) // 3)))
            if chance.random() < 0.3:
                both.replace(
                    sorted(
                        chance.sample(
                            sorted(both.live), chance.randint(1, max(1, len(both.live) // 3))
                        )
                    ),
                    cycle,
                )
            both.advance(cycle)


@pytest.mark.parametrize(("view_size", "hub_count"), [(10, 5), (10, 1), (3, 3)])
def test_two_groups_on_arrays_become_one_as_those_of_nodes_do(view_size, hub_count):
    both = Both(1, 30, ElevatorSettings(view_size, hub_count), heals=True)
    for node, overlay in both.ones.items():
        group = range(15) if node < 15 else range(15, 30)
        others = [peer for peer in group[hub_count:] if peer != node]
        overlay.view = (*group[:hub_count], *others[: view_size - hub_count])
        both.crowd.views[node] = overlay.view
    for cycle in range(FIRST_CYCLE, 12):
        both.advance(cycle)
    assert both.crowd.hubs().sum() == hub_count
    assert {*map(frozenset, both.crowd.views[:-1, :hub_count].tolist())} == {
        frozenset(np.flatnonzero(both.crowd.hubs()).tolist())
    }


@pytest.mark.parametrize("heals", [False, True])
def test_a_thousand_nodes_agree_with_arrays_after_the_crash_of_all_hubs(heals):
    both = Both(1, 1000, ElevatorSettings(view_size=20, hub_count=10), heals)
    for cycle in range(1, 16):
        if cycle == 9:
            both.crash(np.flatnonzero(both.crowd.hubs()).tolist())
        both.advance(cycle)
    assert (both.crowd.degrees() == len(both.live)).sum() == 10


@given(
    st.integers(0, 10**6),
    st.integers(1, 8),
    st.integers(1, 30),
    st.integers(1, 12),
    st.integers(1, 40),
)
def test_the_most_frequent_ids_of_each_row_are_found(seed, rows, width, count, most):
    chance = np.random.default_rng(seed)
    ids = np.sort(chance.integers(-1, most, (rows, width)).astype(np.int32), axis=1)
    without = chance.integers(-1, most, (rows, 2)).astype(np.int32)
    for row, gone, found in zip(
        ids.tolist(), without.tolist(), most_frequent_ids(ids, count, without).tolist(), strict=True
    ):
        known = sorted(
            {one for one in row if one >= 0 and one not in gone},
            key=lambda one: (-row.count(one), one),
        )[:count]
        assert found == known + [-1] * (count - len(known))


RUNS = [
    ["run.nodes=90", "run.warmup_cycles=2", "faults.crash_hubs=all", "faults.crash_cycle=6"],
    [
        "run.nodes=60",
        "elevator.hub_count=1",
        "faults.crash_best_connected=3",
        "faults.crash_cycle=4",
        "results.views_every=3",
    ],
    [
        "run.nodes=40",
        "faults.crash_fraction=0.4",
        "faults.churn_fraction=0.2",
        "faults.churn_first_cycle=3",
        "faults.spare_hubs=true",
    ],
]
EXTINCT = ["run.nodes=20", "faults.crash_fraction=1.0", "faults.crash_cycle=4"]
COMMON = ["run.algorithm=elevator", "run.cycles=11", "faults.churn_last_cycle=8"]


@pytest.mark.parametrize("overrides", [*RUNS, EXTINCT], ids=lambda one: one[0])
def test_results_files_are_equal(overrides, tmp_path, monkeypatch):
    found = tables(execute([*COMMON, *overrides], tmp_path / "arrays.h5"))
    monkeypatch.setattr(overlay_only, "fits", lambda *run: False)
    assert_same(
        tables(execute([*COMMON, *overrides], tmp_path / "nodes.h5")), found, str(overrides)
    )
    assert (found["cycles/common_hubs"][-1] > 0) == (overrides is not EXTINCT)


def test_the_cycle_in_which_hubs_emerge_is_known_without_stored_views(tmp_path):
    path = execute([*COMMON, "run.nodes=200", "results.views_every=0"], tmp_path / "out.h5")
    figures = {one.name: one.value for one in info.conclusion(path)[1]}
    record = read_record(path)
    assert can_be_measured(record) and overlay_numbers(record, ()) == {
        "settled": figures["cycles_to_hubs"]
    }


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_ranks_share_the_arrays(flavour, ranks, tmp_path):
    sets = [part for one in [*COMMON, *RUNS[2]] for part in ("--set", one)]
    command = [
        "-m",
        "mpi4py",
        "tests/support/overlay/elevator_with_arrays.py",
        "run",
        *sets,
        "-o",
        tmp_path / "ranks.h5",
    ]
    done = run_command([*mpirun(flavour, ranks), *command], ROOT)
    assert done.code == 0, done.err
    assert_same(
        tables(execute([*COMMON, *RUNS[2]], tmp_path / "one.h5")),
        tables(tmp_path / "ranks.h5"),
        flavour,
    )
