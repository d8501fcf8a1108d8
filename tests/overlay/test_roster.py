"""The overlay of heal-fast is quiet, keeps one leader, and lets the fastest nodes serve."""

import itertools
import random

import numpy as np
import pytest
from healmpi_analysis.hubs.story import story_of
from healmpi_analysis.records import read_record
from healmpi_analysis.recovery import recoveries
from support.runs import drawn
from support.runs.simulate import execute, simulate

from healmpi.messages import Message
from healmpi.overlay.roster.choice import chosen
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, KINDS, PULSE, ROSTER
from healmpi.overlay.roster.repair import repaired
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


@pytest.mark.parametrize("clock", [(), (*TIMED, "network.profile=lan")])
def test_after_a_long_partition_there_is_one_leader_again(clock):
    cut = plan({"kind": "partition", "cycle": 3, "last_cycle": 40})
    options = *FAST, *clock, "run.nodes=16", "topology.view_size=6", cut
    assert len(leaders(simulate(*options, "run.cycles=40"))) == 2
    run = simulate(*options, "run.cycles=44")
    assert len(leaders(run)) == 1
    assert {Roster.of(node.overlay.roster).clients for node in run.nodes.values()} == {16}


def test_the_fastest_spare_node_takes_the_slice_of_a_dead_hub_and_other_slices_stay():
    ticks_of_the_living = {1: 10, 2: 12, 3: 11, 4: 13}
    shares = chosen(ticks_of_the_living, {0: 600, 1: 400}, enough=20, most=4, are_measured=True)
    assert list(shares.items()) == [(3, 600), (1, 400)]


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


def test_results_name_no_intended_number_of_hubs(tmp_path):
    crash = plan({"kind": "crash", "cycle": 3, "hubs": "all"})
    path = execute(
        [*FAST, "evaluation.every=1", "run.nodes=12", "run.cycles=7", crash], tmp_path / "x.h5"
    )
    assert "wanted" not in info.describe(path)
    record = read_record(path)
    assert "took over" in story_of(record).answer and recoveries(record)[0].hub_cycles == 0


def test_a_node_that_has_the_roster_gets_an_answer_that_does_not_grow_with_the_hubs():
    runs = [
        simulate(*FAST, "run.nodes=20", "run.cycles=4", f"topology.most_hubs={hubs}")
        for hubs in (1, 5)
    ]
    few, many = (run.of_kinds("bytes_out", ROSTER).sum(axis=(1, 2)) for run in runs)
    assert few[0] < many[0] and few[-1] == many[-1] > 0


SLOW_LINKS = (
    *(*FAST, *TIMED, "run.nodes=12", "data.features=400", "clock.period_s=1"),
    *("network.profile=uniform", "network.rate_mbit=16", "network.model_mb=1"),
)


@pytest.mark.parametrize(("share", "hubs"), [(0.25, 3), (1.0, 12)])
def test_on_equal_links_the_given_share_of_the_nodes_are_hubs(share, hubs):
    run = simulate(*SLOW_LINKS, f"topology.hub_share={share}", "run.cycles=5")
    assert len(Roster.of(run.nodes[0].overlay.roster).hubs) == hubs


def places(shares: dict[int, int]) -> set[tuple[int, int, int]]:
    return set(zip(shares, shares.values(), itertools.accumulate(shares.values()), strict=True))


def test_without_a_spare_node_a_neighbour_takes_the_slice_until_the_hubs_are_calm():
    options = *SLOW_LINKS, "topology.hub_share=1", plan({"nodes": [5], "at_s": 5.0})
    runs = [simulate(*options, f"run.seconds={seconds}") for seconds in (5, 7, 14)]
    rosters = [Roster.of(run.nodes[0].overlay.roster) for run in runs]
    before, soon, later = (dict(zip(roster.hubs, roster.shares, strict=True)) for roster in rosters)
    assert len(places(before) & places(soon)) == 10 and len(soon) == 11
    assert max(later.values()) < 0.75 * max(soon.values())


def test_a_repair_covers_the_model_with_live_hubs_and_moves_few_slices():
    rng = random.Random(1)
    for _ in range(500):
        before = {hub: rng.randint(1, 1000) for hub in rng.sample(range(14), 10)}
        gone = rng.sample([*before], rng.randint(0, 4))
        spares = rng.sample(sorted({*range(14)} - {*before}), rng.randint(0, 4))
        costs = {node: rng.randint(1, 20) for node in (*before, *spares) if node not in gone}
        after = repaired(costs, before, 0, 10)
        assert after.keys() <= costs.keys() and len(after) <= 10
        assert sum(after.values()) == sum(before.values()) and min(after.values()) > 0
        assert len(places(before) - places(after)) <= 2 * len(gone) + 1


def test_a_fast_node_that_returns_relieves_the_slow_one_that_took_its_slice():
    costs = {1: 1, 2: 1, 3: 9, 4: 1}
    assert repaired(costs, {1: 10, 3: 10, 2: 10}, 0, 3) == {1: 10, 4: 10, 2: 10}


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_roster_that_comes_unasked_does_not_hide_a_lost_pulse(is_lost):
    run = simulate(*FAST, "run.nodes=6", "run.cycles=3")
    leader = run.nodes[0].overlay
    follower = run.nodes[5].overlay
    (pulse,) = follower.pulse(1000)
    follower.handle(1001, Message(ROSTER, 0, 5, 3, 1000, leader.roster, leader.claim[0]))
    if not is_lost:
        for answer in leader.handle(1001, pulse):
            follower.handle(1002, answer)
    repeats = any(message.kind == PULSE for message in follower.alarm(1010))
    assert repeats == is_lost
