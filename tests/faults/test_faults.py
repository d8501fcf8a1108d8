"""The fault plan hits the right nodes, crashed nodes send nothing, and the others continue."""

from collections import Counter

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.runs import drawn
from support.runs.simulate import check_valid, simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.agreement import GROUP_COMMIT
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.config.configuration import Config
from healmpi.faults.boundary import POINTS, FaultBoundary
from healmpi.faults.plan import (
    FaultEvent,
    Plan,
    Surroundings,
    carry_out,
    remarks,
    scenario,
    whom,
    wording,
)
from healmpi.messages import MODEL, Message
from healmpi.results.schema import GROUP_OUTCOMES
from healmpi.settings import UsageError

SMALL = (
    "data.dataset=synthetic",
    "data.samples=200",
    "data.features=4",
    "model.name=logistic",
    "results.audit=on",
)


# The plan.


class Injector:
    """Records what faults do."""

    def __init__(self):
        self.hits, self.shares = [], []

    def crash(self, node, kind, detail):
        self.hits.append((node, kind if detail == "start" else detail))

    def replace(self, nodes, kind):
        self.hits += [(node, kind) for node in nodes]

    def lose_messages(self, share):
        self.shares.append(share)


def carried_out(plan: Plan, cycle: int, live, hubs=(), degrees=None) -> Injector:
    injector = Injector()
    carry_out(plan.due(cycle, Surroundings(live, hubs, degrees or {})), injector)
    return injector


def hit(plan: Plan, cycle: int, live, hubs=(), degrees=None) -> list[int]:
    """Return the nodes that are hit in a cycle, in order."""
    return [node for node, _ in carried_out(plan, cycle, live, hubs, degrees).hits]


def test_a_fraction_of_the_live_nodes_is_chosen_by_the_seed():
    plan = Plan([FaultEvent(cycle=3, fraction=0.2)], seed=1)
    assert hit(plan, 2, range(50)) == []
    victims = hit(plan, 3, range(50))
    assert (
        len(victims) == 10
        and victims == sorted(set(victims))
        and victims == hit(plan, 3, range(50))
    )
    assert victims != hit(Plan([FaultEvent(cycle=3, fraction=0.2)], seed=2), 3, range(50))


def test_given_nodes_one_hub_or_all_hubs_can_be_hit():
    assert hit(Plan([FaultEvent(cycle=3, nodes=(4, 60, 2))], 1), 3, range(50)) == [2, 4]
    assert hit(Plan([FaultEvent(cycle=3, hubs="all")], 1), 3, range(50), [5, 7]) == [5, 7]
    (one,) = hit(Plan([FaultEvent(cycle=3, hubs="one")], 1), 3, range(50), [5, 7])
    assert one in (5, 7)


def test_churn_hits_other_nodes_in_every_cycle():
    plan = Plan([FaultEvent(kind="churn", cycle=3, last_cycle=5, fraction=0.1)], 1)
    hits = [tuple(hit(plan, cycle, range(100))) for cycle in range(2, 7)]
    assert [len(one) for one in hits] == [0, 10, 10, 10, 0] and len(set(hits)) == 4


def test_no_node_is_hit_twice_in_a_cycle():
    plan = Plan(
        [
            FaultEvent(cycle=3, hubs="all"),
            FaultEvent(cycle=3, fraction=1.0),
            FaultEvent(kind="churn", cycle=3, fraction=1.0),
        ],
        1,
    )
    assert carried_out(plan, 3, range(10), [1, 2]).hits == [(node, "crash") for node in range(10)]


def test_crashes_come_before_churn_whatever_their_order_in_the_plan():
    plan = Plan(
        [
            FaultEvent(kind="churn", cycle=3, nodes=(1, 5)),
            FaultEvent(cycle=3, nodes=(2, 4), point="after_send"),
        ],
        1,
    )
    assert carried_out(plan, 3, range(10)).hits == [
        (2, "after_send"),
        (4, "after_send"),
        (1, "churn"),
        (5, "churn"),
    ]


def test_the_best_connected_nodes_are_those_in_most_views():
    plan = Plan([FaultEvent(cycle=3, best_connected=3)], 1)
    assert plan.needs_degrees(3) and not plan.needs_degrees(4)
    assert hit(plan, 3, range(6), (), {0: 1, 1: 4, 2: 7, 3: 4, 4: 4}) == [1, 2, 3]


def test_crashes_at_random_moments_have_the_mean_time_between_them():
    found = {}
    for cycle_s in (1.0, 10.0):
        plan = Plan([FaultEvent(mtbf_s=5.0)], 1, cycle_s=cycle_s)
        found[cycle_s] = [len(hit(plan, cycle, range(99))) for cycle in range(1, 1002)]
    # 1000 seconds with a failure every 5 seconds; the deviation is 14.
    seconds, tens = found[1.0], found[10.0]
    assert 160 < sum(seconds) < 240 and seconds[0] == tens[0] == 0
    # The length of cycles does not change the moments.
    assert tens[1:101] == np.reshape(seconds[1:], (100, 10)).sum(axis=1).tolist()
    again = Plan([FaultEvent(hubs="one", dose=1, mtbf_s=0.1)], 1, cycle_s=1.0)
    assert len(again.due(2, Surroundings(range(9), [4]))) > 1
    assert hit(again, 2, range(9), [4]).count(4) == 1


def test_hubs_can_be_spared():
    plan = Plan(
        [
            FaultEvent(cycle=3, fraction=0.5, spare_hubs=True),
            FaultEvent(kind="churn", cycle=3, nodes=(1, 2), spare_hubs=True),
        ],
        1,
    )
    hits = carried_out(plan, 3, range(10), (0, 1)).hits
    assert plan.needs_hubs(3) and not {node for node, _ in hits} & {0, 1}
    assert sum(kind == "crash" for _, kind in hits) == 5, (
        "the fraction refers to all nodes, spared hubs included"
    )


@pytest.mark.parametrize("hubs", [(), (0,), (3, 7), (1, 2, 3, 4, 5)])
def test_the_number_of_victims_does_not_depend_on_the_number_of_hubs(hubs):
    """With the same number of victims, all algorithms can be compared: a server and four workers,
    five hubs, or any five nodes.
    """
    plan = Plan([FaultEvent(cycle=3, hubs="all", dose=5)], 1)
    victims = hit(plan, 3, range(20), hubs)
    assert plan.needs_hubs(3) and len(set(victims)) == 5 and set(hubs) <= set(victims)
    assert victims == hit(plan, 3, range(20), hubs)
    assert (
        not hubs
        or len(hubs) == 5
        or victims != hit(Plan([FaultEvent(cycle=3, hubs="all", dose=5)], 2), 3, range(20), hubs)
    )


def test_victims_besides_one_hub_are_not_hubs():
    for seed in range(20):
        victims = hit(
            Plan([FaultEvent(cycle=3, hubs="one", dose=4)], seed), 3, range(12), (0, 5, 9)
        )
        assert len(victims) == 4 and len({0, 5, 9} & set(victims)) == 1


def test_if_there_are_more_hubs_than_victims_all_hubs_are_hit_and_this_is_reported():
    plan = Plan([FaultEvent(cycle=3, hubs="all", dose=2)], 1)
    surroundings = Surroundings(range(9), (1, 2, 3))
    assert hit(plan, 3, range(9), (1, 2, 3)) == [1, 2, 3]
    assert remarks(3, plan.due(3, surroundings)) == [
        ("none", "2 nodes with all hubs crash at 3: hit 3 nodes")
    ]
    assert remarks(3, plan.due(3, Surroundings(range(9), (1,)))) == []
    assert remarks(3, plan.due(3, Surroundings((4,), ()))) == [
        ("none", "2 nodes with all hubs crash at 3: hit 1 node")
    ]
    assert remarks(3, plan.due(3, Surroundings((), ()))) == [
        ("none", "2 nodes with all hubs crash at 3: hit nobody")
    ]


@settings(max_examples=30)
@given(
    st.sets(st.integers(0, 40)),
    st.data(),
    st.sampled_from(["one", "all"]),
    st.integers(0, 45),
    st.integers(0, 10**6),
)
def test_the_number_of_victims_is_reached_if_there_are_enough_nodes(live, data, which, dose, seed):
    """No node is hit twice. The hubs that are hit are the same as without a number of victims.
    Others are added until the number is reached.
    """
    hubs = sorted(data.draw(st.sets(st.sampled_from(sorted(live)))) if live else set())
    first = FaultEvent(cycle=3, nodes=tuple(data.draw(st.sets(st.integers(0, 40), min_size=1))))
    surroundings = Surroundings(sorted(live), hubs)
    (_, before), (_, victims) = Plan([first, FaultEvent(cycle=3, hubs=which, dose=dose)], seed).due(
        3, surroundings
    )
    _, (_, without) = Plan([first, FaultEvent(cycle=3, hubs=which)], seed).due(3, surroundings)
    assert len(set(victims)) == len(victims) and set(victims) <= live - set(before)
    assert set(victims) & set(hubs) == set(without)
    free = [node for node in live - set(before) if node not in hubs]
    assert len(victims) == len(without) + min(len(free), max(0, dose - len(without)))


def test_message_loss_is_reported_when_it_begins():
    plan = Plan(
        [
            FaultEvent(kind="loss", cycle=2, last_cycle=4, fraction=0.5),
            FaultEvent(kind="loss", cycle=4, fraction=0.5),
        ],
        1,
    )
    assert [carried_out(plan, cycle, range(9)).shares for cycle in range(1, 6)] == [
        [],
        [0.5],
        [0.5],
        [0.5, 0.5],
        [],
    ]
    due = plan.due(2, Surroundings(range(9)))
    assert hit(plan, 2, range(9)) == [] and remarks(2, due) == [("loss", "50% loss 2-4")]
    assert remarks(3, plan.due(3, Surroundings(range(9)))) == []


class Counts(Counter):
    """Counts messages."""

    def sent(self, node, actions):
        self["sent"] += len(actions)

    def accepted(self, node, messages):
        self["accepted"] += len(messages)

    def dropped(self, message):
        self["dropped"] += 1


def test_several_losses_multiply_the_share_that_arrives():
    sent, counts = 2000, Counts()
    boundary = FaultBoundary(LocalTransport(0, Mean()), 2, 1, counts, lambda *row: None)
    for tick, (losses, most, least) in enumerate(
        [((), 0, 0), ((0.5,), 1070, 930), ((0.5, 0.5), 1560, 1440), ((), 0, 0)]
    ):
        counts.clear()
        boundary.begin_cycle()
        for share in losses:
            boundary.lose_messages(share)
        assert boundary.act(0, tick, [Message(MODEL, 0, 1, tick, tick) for _ in range(sent)]) == []
        inbox = boundary.advance(tick, tick + 1).inbox
        assert inbox.keys() == {1}
        assert len(boundary.accept(1, inbox[1])) == counts["accepted"] == sent - counts["dropped"]
        assert counts["sent"] == sent and least <= counts["dropped"] <= most
        boundary.end_cycle()


@pytest.mark.parametrize(
    ("event", "who", "words"),
    [
        ({"nodes": (3,)}, "node 3", "node 3 crash at 5"),
        ({"nodes": (3, 4), "point": "after_send"}, "2 nodes", "2 nodes crash at 5 (after send)"),
        ({"hubs": "all"}, "all hubs", "all hubs crash at 5"),
        ({"hubs": "one"}, "one hub", "one hub crash at 5"),
        ({"hubs": "all", "dose": 5}, "5 nodes with all hubs", "5 nodes with all hubs crash at 5"),
        ({"hubs": "one", "dose": 1}, "1 node with one hub", "1 node with one hub crash at 5"),
        ({"best_connected": 1}, "best connected", "best connected crash at 5"),
        ({"best_connected": 2}, "2 best connected", "2 best connected crash at 5"),
        ({"fraction": 0.2, "spare_hubs": True}, "20%", "20% crash at 5, hubs spared"),
        ({"kind": "churn", "fraction": 0.125, "last_cycle": 9}, "12.5%", "12.5% churn 5-9"),
        ({"kind": "loss", "fraction": 0.1, "last_cycle": 2**31 - 1}, "10%", "10% loss 5-end"),
    ],
)
def test_an_event_is_described_in_a_few_words(event, who, words):
    made = FaultEvent(**({"cycle": 5} | event))
    assert (whom(made), wording(made)) == (who, words)
    assert scenario([made, made]) == f"{words}, {words}" and scenario([]) == "no faults"


# Complete runs.


def test_a_lost_message_was_sent_and_is_counted_as_dropped():
    loss = ("faults.loss_fraction=0.2", "faults.loss_first_cycle=3", "faults.loss_last_cycle=6")
    run = simulate(*SMALL, "run.nodes=40", "run.cycles=9", "run.algorithm=ring", *loss)
    out, into, dropped = (
        run.column(name).sum(axis=(1, 2))
        for name in ("messages_out", "messages_in", "messages_dropped")
    )
    assert (out == into + dropped).all() and (out == 80).all()
    assert not dropped[[0, 1, 6, 7, 8]].any() and 40 <= dropped[2:6].sum() <= 90, (
        "20 % of 320 nodes are 64"
    )
    assert [(one.cycle, one.kind, one.detail) for one in run.faults] == [
        (3, "loss", "20% loss 3-6")
    ]
    assert run.complaints == []


def test_a_lost_commit_breaks_one_attempt_and_nothing_hangs():
    run = simulate(
        *SMALL,
        "run.nodes=30",
        "run.cycles=30",
        "elevator.hub_count=4",
        "faults.loss_fraction=0.3",
        "faults.loss_first_cycle=10",
    )
    commits = run.of_kinds("messages_dropped", GROUP_COMMIT).sum(axis=(1, 2))
    assert commits.any() and "abandoned" in {GROUP_OUTCOMES[row.outcome] for row in run.groups}
    assert run.complaints == [] and run.column("alive").all()


FIVE_VICTIMS = ("faults.crash_hubs=all", "faults.crash_dose=5", "faults.crash_cycle=12")
HUBS_CRASH = ("faults.crash_hubs=all", "faults.crash_cycle=4", "run.nodes=20", "run.cycles=8")


@pytest.mark.parametrize("algorithm, servers", [("federated", 1), ("gaia", 5)])
def test_without_a_server_clients_continue_to_train_alone(algorithm, servers):
    run = simulate(*SMALL, *HUBS_CRASH, f"run.algorithm={algorithm}")
    alive, trained = run.column("alive"), run.column("trained")
    assert alive[3:].sum(axis=1).tolist() == [20 - servers] * 5
    assert (trained[3:] == alive[3:]).all(), "all remaining nodes train"
    assert run.column("staleness")[-1][alive[-1]].tolist() == [5] * (20 - servers), (
        "no node has received a global model since"
    )
    spread = [len(set(run.column("model_crc32")[cycle][alive[cycle]])) for cycle in (2, -1)]
    assert spread == [1, 20 - servers], "all nodes have the same model, and later different ones"


@pytest.mark.parametrize("algorithm", ["heal", "federated", "gaia", "gossip", "epidemic"])
def test_equal_numbers_of_victims_leave_equally_many_nodes_in_every_algorithm(algorithm):
    run = simulate(
        *SMALL, "run.nodes=20", "run.cycles=16", f"run.algorithm={algorithm}", *FIVE_VICTIMS
    )
    hubs = set(np.flatnonzero(run.column("is_hub")[10]))
    died = {one.node for one in run.faults}
    assert len(died) == 5 and hubs <= died and run.column("alive")[-1].sum() == 15
    assert (
        run.config.fault_events()[0].dose == 5
        and scenario(run.config.fault_events()) == "5 nodes with all hubs crash at 12"
    )
    assert run.complaints == []


def test_churn_can_have_a_number_of_victims():
    churn = "faults.plan=[{kind='churn', cycle=3, last_cycle=4, hubs='all', dose=3}]"
    run = simulate(*SMALL, "run.nodes=12", "run.cycles=5", "run.algorithm=federated", churn)
    assert [run.column("incarnation")[cycle].sum() for cycle in range(5)] == [0, 0, 3, 6, 6]
    assert scenario(run.config.fault_events()) == "3 nodes with all hubs churn 3-4"


def test_the_crash_of_one_gaia_server_isolates_only_its_workers():
    run = simulate(
        *SMALL,
        "run.nodes=20",
        "run.cycles=8",
        "run.algorithm=gaia",
        "faults.crash_nodes=[0]",
        "faults.crash_cycle=4",
    )
    assert run.column("staleness")[-1].tolist()[1:] == [5] * 3 + [0] * 16
    assert run.complaints == []


def test_a_fault_of_hubs_hits_no_node_if_there_are_no_hubs():
    run = simulate(*SMALL, *HUBS_CRASH, "run.algorithm=gossip")
    assert run.column("alive").all() and [(one.kind, one.detail) for one in run.faults] == [
        ("none", "all hubs crash at 4: hit nobody")
    ]


def test_the_best_connected_of_a_star_is_its_server():
    run = simulate(
        *SMALL,
        "run.nodes=20",
        "run.cycles=6",
        "run.algorithm=federated",
        "faults.crash_best_connected=1",
        "faults.crash_cycle=4",
    )
    assert [one.node for one in run.faults] == [0]


def test_a_crashed_node_sends_and_accepts_nothing_and_its_messages_count_as_dropped():
    run = simulate(
        *SMALL, "run.nodes=20", "run.cycles=8", "faults.crash_nodes=[0,7]", "faults.crash_cycle=4"
    )
    alive, out, into, dropped = (
        run.column(name) for name in ("alive", "messages_out", "messages_in", "messages_dropped")
    )
    assert (
        alive[:3].all()
        and not alive[3:, [0, 7]].any()
        and alive[3:].sum(axis=1).tolist() == [18] * 5
    )
    assert not out[3:, [0, 7]].any() and not into[3:, [0, 7]].any() and dropped[3, [0, 7]].any()
    assert not dropped[:, [node for node in range(20) if node not in (0, 7)]].any()
    assert (out.sum(axis=1) == into.sum(axis=1) + dropped.sum(axis=1)).all()
    assert [(fault.cycle, fault.node, fault.kind, fault.detail) for fault in run.faults] == [
        (4, 0, "crash", "start"),
        (4, 7, "crash", "start"),
    ]


def test_after_all_hubs_crash_aggregation_resumes_with_new_ones():
    run = simulate(
        *SMALL,
        "run.nodes=40",
        "run.cycles=26",
        "topology.view_size=10",
        "elevator.hub_count=4",
        "faults.crash_hubs=all",
        "faults.crash_cycle=13",
    )
    hubs = run.column("is_hub")
    before, after = set(np.flatnonzero(hubs[11])), set(np.flatnonzero(hubs[-1]))
    assert len(before) == len(after) == 4 and not before & after
    updates = (run.column("staleness") == 0).sum(axis=1)
    assert updates[11] == 40 and updates[-1] == 36
    assert run.complaints == []


def test_churn_replaces_nodes_by_newcomers_with_the_same_id():
    run = simulate(
        *SMALL,
        "run.nodes=30",
        "run.cycles=14",
        "faults.churn_fraction=0.2",
        "faults.churn_first_cycle=5",
        "faults.churn_last_cycle=7",
    )
    incarnation = run.column("incarnation")
    assert incarnation[3].sum() == 0 and [
        incarnation[cycle].sum() for cycle in (4, 5, 6, 7, -1)
    ] == [6, 12, 18, 18, 18]
    assert run.column("alive").all()
    assert (run.column("staleness")[-1] == 0).all(), "newcomers receive models"
    assert sum(fault.kind == "churn" for fault in run.faults) == 18


@pytest.mark.parametrize("point", POINTS)
@pytest.mark.parametrize("hubs", ["one", "all"])
def test_hubs_can_crash_at_every_point_and_the_others_continue(point, hubs):
    # Hubs are stable only in sparse views.
    run = simulate(
        *SMALL,
        "run.nodes=30",
        "run.cycles=20",
        "topology.view_size=10",
        "elevator.hub_count=4",
        f"faults.crash_hubs={hubs}",
        "faults.crash_cycle=9",
        f"faults.crash_point={point}",
    )
    died = {fault.node for fault in run.faults}
    hubs_before = set(np.flatnonzero(run.column("is_hub")[7]))
    assert died == hubs_before if hubs == "all" else len(died) == 1 and died < hubs_before
    details = {fault.detail for fault in run.faults}
    assert (
        details == {point}
        if hubs == "one"
        else details <= {point, "end of cycle"} and point in details
    )
    assert run.complaints == [] and run.host.end_of_cycle.audited
    out, into, dropped = (
        run.column(name).sum(axis=1) for name in ("messages_out", "messages_in", "messages_dropped")
    )
    assert (out == into + dropped).all()
    live = run.column("alive")[-1]
    assert live.sum() == 30 - len(died) and (run.column("staleness")[-1][live] == 0).all()


def outcomes(run, cycle: int) -> set[tuple[str, tuple[int, ...]]]:
    return {(GROUP_OUTCOMES[row.outcome], row.members) for row in run.groups if row.cycle == cycle}


@pytest.mark.parametrize("point", ["after_commit", "in_reduction"])
def test_after_a_crash_in_the_reduction_the_other_hubs_average_in_the_next_attempt(point):
    # Hubs are stable only in sparse views.
    run = simulate(
        *SMALL,
        "run.nodes=30",
        "run.cycles=12",
        "topology.view_size=10",
        "elevator.hub_count=4",
        "faults.crash_hubs=one",
        "faults.crash_cycle=9",
        f"faults.crash_point={point}",
    )
    (died,) = {fault.node for fault in run.faults}
    (before,) = {members for _, members in outcomes(run, 8)}
    rest = tuple(member for member in before if member != died)
    assert outcomes(run, 9) == {("abandoned", before), ("averaged", rest)}


def test_a_client_crashes_before_or_after_sending():
    for point, sent in (("before_send", 0), ("after_send", 1)):
        run = simulate(
            *SMALL,
            "run.nodes=30",
            "run.cycles=12",
            "elevator.hub_count=2",
            "faults.crash_nodes=[29]",
            "faults.crash_cycle=9",
            f"faults.crash_point={point}",
        )
        assert not run.column("is_hub")[8, 29]
        assert (
            run.of_kinds("messages_out", MODEL)[8, 29].tolist() == [sent]
            and not run.column("alive")[8, 29]
        )


@settings(max_examples=30)
@given(st.integers(0, 10**9))
def test_every_run_of_heal_is_valid_with_any_fault_plan(number):
    check_valid(simulate(*drawn.overrides(number)))


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
@settings(max_examples=2)
@given(st.integers(0, 10**9))
def test_every_algorithm_is_valid_with_any_fault_plan(name, number):
    check_valid(simulate(*drawn.of_algorithm(number, name)))


@settings(max_examples=30)
@given(st.integers(0, 10**9))
def test_every_pair_of_topology_and_rule_is_valid_with_any_fault_plan(number):
    check_valid(simulate(*drawn.pair(number)))


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        (
            '{kind = "churn", fraction = 0.1, point = "before_send"}',
            ["faults.plan.point", "before_send", "kind = 'churn'", "crash"],
        ),
        (
            "{fraction = 0.1, last_cycle = 3}",
            ["faults.plan.last_cycle", "3", "kind = 'crash'", "churn, loss"],
        ),
        (
            '{kind = "loss", fraction = 0.1, point = "after_send"}',
            ["faults.plan.point", "after_send", "kind = 'loss'"],
        ),
    ],
)
def test_an_event_with_a_field_of_another_kind_is_rejected(entry, words):
    with pytest.raises(UsageError) as raised:
        Config.load(None, [f"faults.plan=[{entry}]"]).resolve()
    assert all(word in str(raised.value) for word in words), str(raised.value)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (
            "faults.plan=[{fraction=0.1, dose=3}]",
            ["faults.plan.dose", "3", "`hubs` is 'one' or 'all'"],
        ),
        ("faults.plan=[{nodes=[1], dose=3}]", ["faults.plan.dose", "3"]),
        ("faults.plan=[{best_connected=1, dose=3}]", ["faults.plan.dose", "3"]),
        ("faults.plan=[{kind='churn', fraction=0.1, dose=3}]", ["faults.plan.dose", "3"]),
        (
            "faults.plan=[{kind='loss', fraction=0.1, dose=3}]",
            ["faults.plan", "'dose': 3", "share of lost messages"],
        ),
        ("faults.plan=[{dose=3}]", ["faults.plan", "select the victims with exactly one of"]),
        ("faults.plan=[{hubs='all', dose=-1}]", ["dose", "-1", "at least 0"]),
        (
            "faults.plan=[{hubs='all', dose=9}]",
            ["faults.plan[0].dose", "9", "at most run.nodes (8)"],
        ),
        ("faults.crash_dose=3", ["faults.crash_dose", "3", "faults.crash_hubs is 'one' or 'all'"]),
    ],
)
def test_a_number_of_victims_needs_hubs_and_enough_nodes(given, words):
    with pytest.raises(UsageError) as raised:
        Config.load(None, ["run.nodes=8", given]).resolve()
    assert all(word in str(raised.value) for word in words), str(raised.value)
    with pytest.raises(UsageError, match=r"faults\.crash_dose = 9 .*at most run\.nodes \(8\)"):
        Config.load(None, ["run.nodes=8", "faults.crash_hubs=all", "faults.crash_dose=9"]).resolve()


@pytest.mark.parametrize("given", ["crash_mtbf_s=9", "plan=[{mtbf_s=9}]"])
def test_random_moments_need_a_clock(given):
    with pytest.raises(UsageError, match=r"faults\..*mtbf_s.*lockstep does not simulate time"):
        Config.load(None, [f"faults.{given}"]).resolve()
    timed = Config.load(None, [f"faults.{given}", "clock.kind=virtual"]).resolve()
    assert scenario(timed.fault_events()).startswith("one node crash ")


def test_a_crashed_node_does_nothing_any_more():
    """Nothing leaves a crashed node, not even what it had begun before."""
    boundary = FaultBoundary(LocalTransport(0, Mean()), 2, 1, Counts(), lambda *row: None)
    boundary.crash(1, True)
    assert boundary.act(1, 5, [Message(MODEL, 1, 0, 1, 5)]) == []
    assert not boundary.advance(5, 9).inbox


@pytest.mark.parametrize("algorithm", ["heal", "heal+"])
@pytest.mark.parametrize("nodes", [4, 8])
def test_heal_averages_again_after_all_messages_were_lost(algorithm, nodes):
    outage = "faults.loss_fraction=1", "faults.loss_first_cycle=4", "faults.loss_last_cycle=6"
    data = "data.dataset=synthetic", "data.samples=200"
    run = simulate(
        *data, *outage, f"run.algorithm={algorithm}", f"run.nodes={nodes}", "run.cycles=12"
    )
    assert (run.column("staleness")[4] > 0).all()
    assert (run.column("staleness")[-1] == 0).all()
    assert run.column("is_hub")[-1].sum() == nodes // 4
