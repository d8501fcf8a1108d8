"""Entries of the fault plan: where they come from, which are refused, and how they are worded."""

import re
from types import SimpleNamespace

import pytest

from healmpi.faults import plan, restarts
from healmpi.faults.kinds import FAULTS
from healmpi.faults.plan import FaultEvent, FaultsSection, Plan, Surroundings
from healmpi.settings import UsageError

ENDLESS = 2**31 - 1

CRASH = {"nodes": (1,)}
CHURN = {"kind": "churn", "fraction": 0.5}
LOSS = {"kind": "loss", "fraction": 0.5}
PARTITION = {"kind": "partition"}
BYZANTINE = {"kind": "byzantine", "nodes": (1,)}
TRACE = {"kind": "trace", "file": "a.csv", "last_cycle": 2}
BURSTS = {"kind": "bursts", "mtbf_cycles": 2}


def refused(sentence):
    """Expect a UsageError with this text, in which ' ... ' stands for anything."""
    return pytest.raises(UsageError, match=".*".join(map(re.escape, sentence.split(" ... "))))


@pytest.mark.parametrize(
    ("options", "entries"),
    [
        ({}, []),
        (
            {"crash_fraction": 0.1, "spare_hubs": True},
            [{"cycle": 10, "fraction": 0.1, "spare_hubs": True}],
        ),
        ({"crash_mtbf_s": 3, "spare_hubs": True}, [{"cycle": 10, "mtbf_s": 3, "spare_hubs": True}]),
        (
            {"crash_mtbf_s": 3, "crash_cycle": 1, "crash_nodes": (0,)},
            [{"nodes": (0,), "mtbf_s": 3}],
        ),
        (
            {"crash_cycle": 1, "crash_hubs": "one", "crash_dose": 2, "crash_best_connected": 3},
            [{"hubs": "one", "dose": 2}, {"best_connected": 3}],
        ),
        ({"churn_fraction": 0.5}, [CHURN | {"cycle": 10, "last_cycle": ENDLESS}]),
        ({"loss_fraction": 0.5}, [LOSS | {"last_cycle": ENDLESS}]),
        ({"loss_fraction": 0.5, "loss_last_cycle": 1}, [LOSS | {"last_cycle": 1}]),
        ({"partition_cut": "halves"}, [PARTITION | {"cycle": 10, "last_cycle": 20}]),
        (
            {"byzantine_nodes": (1,), "byzantine_when": "as_hub"},
            [BYZANTINE | {"last_cycle": ENDLESS, "when": "as_hub"}],
        ),
    ],
)
def test_short_options_become_entries(options, entries):
    assert [*plan.events_of(FaultsSection(**options))] == [FaultEvent(**entry) for entry in entries]


@pytest.mark.parametrize(
    ("entry", "sentence"),
    [
        (
            {"kind": "fire"},
            "faults.plan.kind = 'fire' ... expected one of 'crash', 'churn', 'loss'",
        ),
        (CRASH | {"fraction": 0.1, "mtbf_s": 1}, "exactly one of fraction, nodes, hubs and"),
        (CRASH | {"best_connected": 1}, "exactly one of fraction, nodes, hubs and"),
        (
            {"hubs": "one", "spare_hubs": True},
            "plan.spare_hubs = True ... expected false if `hubs`",
        ),
        (CRASH | {"restart_from": "ask"}, "needs faults.plan.restart_after or"),
        (
            CRASH | {"until_s": 1},
            "a crash happens at one moment; to repeat it, set every_s or mtbf_s",
        ),
        (CHURN | {"until_s": 1}, ": churn happens at one moment"),
        (CHURN | {"cycle": 3, "last_cycle": 2}, "last_cycle = 2 ... before the first cycle (3)"),
        (CRASH | {"kind": "loss"}, "message loss has no victims"),
        (LOSS | CRASH, "message loss has no victims"),
        (LOSS | {"spare_hubs": True}, "message loss has no victims"),
        (LOSS | {"at_s": 1, "last_cycle": 1}, "last_cycle = 1 ... either in cycles or in seconds"),
        (LOSS | {"at_s": 2, "until_s": 7, "every_s": 5}, "begins again at 7 (at_s + every_s)"),
        (PARTITION | CRASH, "a partition has no victims"),
        (PARTITION | {"dose": 1}, "a partition has no victims"),
        (PARTITION | {"spare_hubs": True}, "a partition has no victims"),
        (PARTITION | {"cut": "region"}, "faults.plan.region = '' ... the name of a region if"),
        (PARTITION | {"region": "north"}, "faults.plan.region = 'north' ... otherwise empty"),
        (BYZANTINE | {"behaviour": "bloc+bloc"}, "plan.behaviour = ... or several joined by '+'"),
        (BYZANTINE | {"knowledge": "omniscient"}, "behaviour = 'collude', only to ... alie"),
        (TRACE | {"file": ""}, "faults.plan.file = '' ... expected the file of a trace"),
        (TRACE | {"window": (3, 3)}, "faults.plan.window = [3.0, 3.0] ... the earlier one first"),
        (TRACE | {"cycle": 2}, "say when the trace ends"),
        (BURSTS | {"mtbf_s": 1}, "exactly one of mtbf_s and mtbf_cycles"),
        (BURSTS | {"at_s": 1}, "faults.plan.mtbf_cycles = 2.0 ... set mtbf_s instead"),
        (BURSTS | {"until_s": 1}, "faults.plan.mtbf_cycles = 2.0 ... set mtbf_s instead"),
    ],
)
def test_an_entry_that_contradicts_itself_is_refused(entry, sentence):
    with refused(sentence):
        FaultEvent(**entry)


def test_a_trace_takes_no_victims_and_is_not_repeated():
    fields = CRASH | {
        "fraction": 1,
        "dose": 1,
        "best_connected": 1,
        "spare_hubs": True,
        "every_s": 1,
    }
    for name, value in fields.items():
        with refused(f"faults.plan.{name} = ... kind = 'trace' chooses its own victims"):
            FaultEvent(**TRACE, **{name: value})


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"crash_nodes": (8,)}, "faults.crash_nodes = 8 ... expected a node id: 0 to 7"),
        ({"crash_best_connected": 9}, "faults.crash_best_connected = 9 ... run.nodes (8)"),
        ({"crash_hubs": "all"}, "faults.crash_cycle = 10 ... at most run.cycles (9)"),
        ({"churn_fraction": 1}, "faults.churn_first_cycle = 10 ... at most run.cycles (9)"),
        (
            {"loss_fraction": 1, "plan": (FaultEvent(**CHURN, cycle=10),)},
            "faults.plan[0].cycle = 10",
        ),
        (
            {"churn_fraction": 1, "churn_last_cycle": 9},
            "expected 0 or at least faults.churn_first_cycle (10)",
        ),
        (
            {"loss_first_cycle": 3, "loss_last_cycle": 2},
            "loss_last_cycle = 2 ... expected 0 or at least",
        ),
        ({"byzantine_behaviour": "rude"}, "faults.byzantine_behaviour = 'rude'"),
    ],
)
def test_a_refusal_names_the_option_as_the_user_wrote_it(options, sentence):
    with refused(sentence):
        plan.check(FaultsSection(**options), nodes=8, rule=None, cycles=9)


def test_the_last_node_the_last_cycle_and_all_nodes_can_be_hit():
    section = FaultsSection(crash_cycle=9, crash_nodes=(7,), crash_best_connected=8)
    plan.check(section, nodes=8, rule=None, cycles=9)
    due = Plan(plan.events_of(section), 1).due(9, Surroundings(range(8), degrees={5: 1}))
    assert [victims for _, victims in due] == [[7], [5, 0, 1, 2, 3, 4, 6]]


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (CRASH | {"restart_after": 1}, "node 1 crash at 1 (restart after 1 cycle)"),
        (
            {"mtbf_s": 3, "point": "after_send", "restart_after": 2},
            "one node crash 1-end (every 3 s on average, after send; restart after 2 cycles)",
        ),
        ({"mtbf_s": 3, "until_s": 9}, "one node crash 0-9 s (every 3 s on average)"),
        (CRASH | {"every_s": 0.001}, "node 1 crash every 0.001 s from 0 s"),
        (LOSS | {"at_s": 4, "until_s": 5, "every_s": 2}, "50% loss 4-5 s and again every 2 s"),
        (CHURN, "50% churn at 1 (new ids)"),
        (BYZANTINE, "node 1 byzantine at 1 (collude)"),
        (TRACE | {"restart_from": "ask"}, "trace 1-2 (a.csv; restart by asking)"),
        (
            BURSTS | {"mtbf_cycles": 0.001, "last_cycle": 5},
            "bursts 1-5 (every 0.001 cycles on average)",
        ),
        (
            BURSTS | {"burst_share": 0.5, "gap_shape": 1, "repair_shape": 2},
            "bursts 1-end (every 2 cycles on average, burst_share 0.5, gap_shape 1, repair_shape 2)",
        ),
    ],
)
def test_the_wording_has_all_that_distinguishes_an_entry(entry, words):
    assert plan.scenario([FaultEvent(**entry)], churn_ids="new") == words


@pytest.mark.parametrize(
    ("entry", "sides"),
    [
        ({}, [0, 0, 0, 1, 1]),
        ({}, [0, 0, 1, 1]),
        ({"cut": "bridge"}, [0, 0, None, 1, 1]),
        ({"cut": "region", "region": "b"}, [0, 1, 0]),
    ],
)
def test_a_partition_gives_each_node_a_side(entry, sides):
    cuts = []
    injector = SimpleNamespace(nodes=len(sides), regions="abc", partition=cuts.append)
    plan.carry_out([(FaultEvent(**PARTITION, **entry), [])], injector)
    assert cuts == [sides]


def test_only_churn_and_plain_crashes_happen_between_cycles():
    entries = [CRASH, CHURN, LOSS, CRASH | {"point": "after_send"}, CRASH | {"restart_after": 1}]
    events = [FaultEvent(**entry) for entry in entries]
    assert [event for event in events if FAULTS[event.kind].is_between_cycles(event)] == events[:2]


def test_a_plan_knows_how_its_attackers_poison_samples():
    attack = FaultEvent(**BYZANTINE, behaviour="bloc+backdoor")
    assert plan.poisonings([FaultEvent(**CRASH), attack]) == {"backdoor"}


def test_a_share_refers_to_the_nodes_that_earlier_entries_have_left():
    halves = Plan([FaultEvent(fraction=0.5)] * 2, seed=1)
    assert [len(victims) for _, victims in halves.due(1, Surroundings(range(12)))] == [6, 3]
    assert halves.has_faults(1)
    assert not (halves.has_faults(2) or halves.needs_hubs(1) or halves.needs_degrees(1))


def test_a_plan_that_spares_all_nodes_hits_nobody_and_reads_no_trace():
    events = [FaultEvent(**CRASH), FaultEvent(**TRACE)]
    assert Plan(events, 1, spared=True).due(1, Surroundings(range(4))) == [(events[0], [])]


def test_random_moments_begin_at_their_second_and_have_their_mean_distance():
    crashes = Plan([FaultEvent(mtbf_s=0.5, at_s=100, until_s=300)], 1, cycle_s=100)
    counts = [len(crashes.due(cycle, Surroundings(()))) for cycle in range(1, 6)]
    assert counts == pytest.approx([0, 100, 200, 100, 0], rel=0.3)  # three deviations of 100


@pytest.mark.parametrize("sources", [("ask", "state"), ("state", "ask")])
def test_of_two_crashes_the_later_end_and_the_loss_of_the_state_count(sources):
    pending = restarts.Restarts(cycle_s=0)
    pending.add(1, [(FaultEvent(**CRASH, restart_after=5, restart_from=sources[0]), [1])])
    second = FaultEvent(**CRASH, restart_after=1, restart_from=sources[1])
    pending.add(2, [(FaultEvent(**BYZANTINE), []), (second, [])])
    assert [pending.take_due(cycle) for cycle in (5, 6, 7)] == [{}, {1: "ask"}, {}]


def test_a_node_whose_state_is_lost_while_it_is_down_asks_for_a_model():
    pending = restarts.Restarts(cycle_s=0)
    pending.add(1, [(FaultEvent(fraction=0.5, restart_after=2), [1, 2])])
    pending.lose_states([2, 3])
    assert [pending.take_due(cycle) for cycle in (2, 3)] == [{}, {1: "state", 2: "ask"}]
