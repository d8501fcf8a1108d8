"""The overlay of heal-fast is quiet, keeps one leader, and lets the fastest nodes serve."""

import drawn
import numpy as np
import pytest
from healmpi_analysis.hubs.story import story_of
from healmpi_analysis.records import read_record
from healmpi_analysis.recovery import recoveries
from simulate import execute, simulate

from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, KINDS
from healmpi.results import info

FAST = (*drawn.TINY, "run.algorithm=heal-fast", "data.samples=600", "evaluation.every=0")
TIMED = (
    *("clock.kind=virtual", "compute.profile=uniform", "compute.sample_ms=100"),
    *("learner.local_steps=1", "learner.batch_size=10"),
)
TWO_SPEEDS = """
regions = ["slow", "fast"]
shares = [0.9, 0.1]
latency_ms = [[10, 10], [10, 10]]
up_mbit = [10, 100]
down_mbit = [10, 100]
"""


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


def leaders(run) -> set[int]:
    alive = run.column("alive")[-1]
    return {node.overlay.claim[1] for node in run.nodes.values() if alive[node.id]}


@pytest.mark.slow
@pytest.mark.parametrize("clock", [(), (*TIMED, "network.profile=aws", "clock.phases=random")])
def test_while_nothing_fails_views_stay_partial_and_a_node_sends_at_most_four_messages(clock):
    run = simulate(*FAST, *clock, "run.nodes=50", "run.cycles=12", "topology.view_size=8")
    sent = run.of_kinds("messages_out", *KINDS).sum(axis=2).mean(axis=1)
    print(f"messages for each node and cycle: {sent.round(2)}")
    assert sent[4:].max() <= 4 and len(leaders(run)) == 1
    views = [node.view for node in run.nodes.values()]
    assert all(len({*view} - {node}) == 8 for node, view in enumerate(views))
    assert np.bincount(np.ravel(views)).max() < 25, "no node is in half of the views"
    assert sum(bool(node.overlay._leader.followers) for node in run.nodes.values()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cycles", "faults"),
    [(3, ()), (8, (plan({"kind": "crash", "cycle": 4, "hubs": "all", "restart_after": 2}),))],
    ids=["at the start", "after all hubs have crashed"],
)
def test_the_fast_tenth_of_the_nodes_become_the_hubs(cycles, faults, tmp_path):
    """They have the highest ids, and ties go to the lowest."""
    (tmp_path / "net.toml").write_text(TWO_SPEEDS)
    links = f"network.profile={tmp_path / 'net.toml'}", "network.model_mb=1", "data.features=400"
    run = simulate(*FAST, *TIMED, *links, "run.nodes=50", f"run.cycles={cycles}", *faults)
    (roster,) = {Roster.of(node.overlay.roster) for node in run.nodes.values()}
    assert roster.hubs == (45, 46, 47, 48, 49)


@pytest.mark.slow
@pytest.mark.parametrize("clock", [(), (*TIMED, "network.profile=lan")])
def test_after_a_long_partition_there_is_one_leader_again(clock):
    cut = plan({"kind": "partition", "cycle": 3, "last_cycle": 40})
    options = *FAST, *clock, "run.nodes=16", "topology.view_size=6", cut
    assert len(leaders(simulate(*options, "run.cycles=40"))) == 2
    run = simulate(*options, "run.cycles=44")
    assert len(leaders(run)) == 1
    assert {Roster.of(node.overlay.roster).clients for node in run.nodes.values()} == {16}


def test_nodes_that_have_wrongly_given_up_their_leader_find_together_again():
    silence = plan({"kind": "loss", "cycle": 3, "last_cycle": 4, "fraction": 1.0})
    options = *FAST, "run.nodes=8", "topology.view_size=3", silence
    assert len(leaders(simulate(*options, "run.cycles=4"))) == 8
    run = simulate(*options, "run.cycles=7")
    assert len(leaders(run)) == 1 and len({*run.column("model_crc32")[-1]}) == 1
    assert run.of_kinds("messages_out", CLAIM)[-1].sum() <= 2


def test_a_node_that_returns_while_all_others_are_dead_meets_them_later():
    crash = {"kind": "crash", "cycle": 2, "restart_from": "ask"}
    events = (
        crash | {"nodes": [0], "restart_after": 1},
        crash | {"nodes": [1, 2], "restart_after": 3},
    )
    run = simulate(*FAST, "run.nodes=3", "run.cycles=16", plan(*events))
    assert len(leaders(run)) == 1 and run.nodes[0].view and run.column("trained")[-1].all()


@pytest.mark.slow
def test_results_name_no_intended_number_of_hubs(tmp_path):
    crash = plan({"kind": "crash", "cycle": 3, "hubs": "all"})
    path = execute(
        [*FAST, "evaluation.every=1", "run.nodes=12", "run.cycles=7", crash], tmp_path / "x.h5"
    )
    assert "wanted" not in info.describe(path)
    record = read_record(path)
    assert "took over" in story_of(record).answer and recoveries(record)[0].hub_cycles == 0
