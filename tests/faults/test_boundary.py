"""What the fault boundary lets through, and what it counts."""

import copy

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.agreement import GROUP_COMMIT, GROUP_PROMISE
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.faults.behaviours.behaviour import AttackGroup
from healmpi.faults.boundary import FaultBoundary, Traffic
from healmpi.faults.node_ids import NodeIds
from healmpi.messages import GROUP_REDUCTION, HEADER_BYTES, MODEL, Message
from healmpi.node import EnterGroup, GroupReport
from healmpi.settings import Misuse

VECTOR = np.ones(3, np.float32)
KINDS = [MODEL, GROUP_PROMISE, GROUP_COMMIT, GROUP_REDUCTION]


def model(source, target, payload=VECTOR):
    return Message(MODEL, source, target, 1, 5, payload)


def counts(traffic, kind=MODEL):
    return {name: table[:, KINDS.index(kind)].tolist() for name, table in traffic.tables().items()}


@pytest.fixture
def log():
    return []


@pytest.fixture
def traffic():
    return Traffic(range(4), KINDS, model_size=30)


@pytest.fixture
def boundary(traffic, log):
    return FaultBoundary(LocalTransport(0, Mean()), 4, 1, traffic, lambda *row: log.append(row))


# Traffic.


def test_messages_count_alike_whether_they_are_sent_passed_or_computed():
    sent, passed, computed = (Traffic(range(4, 7), KINDS, 30) for _ in range(3))
    messages = [model(4, 5), model(4, 5, None), model(4, 6)]
    sent.sent(4, messages)
    sent.accepted(5, messages[:2])
    sent.dropped(messages[2])
    passed.passed(messages, live={4, 5})
    computed.tally(MODEL, 4, out=3, ids_out=6)
    computed.tally(MODEL, 5, into=2, ids_in=3)
    computed.tally(MODEL, np.array([5, 6]), lost=np.array([0, 1]))
    for traffic in (sent, passed, computed):
        assert counts(traffic) == {
            "messages_out": [3, 0, 0],
            "messages_in": [0, 2, 0],
            "messages_dropped": [0, 0, 1],
            "bytes_out": [3 * HEADER_BYTES + 24, 0, 0],
            "bytes_in": [0, 2 * HEADER_BYTES + 12, 0],
        }


@pytest.mark.parametrize(("packed", "model_bytes"), [(0, 120), (6, 24)])
def test_a_reduction_of_three_moves_four_thirds_of_a_model(traffic, packed, model_bytes):
    for _ in range(2):
        traffic.reduction(1, members=3, packed=packed)
    counted = counts(traffic, GROUP_REDUCTION)
    assert counted["messages_out"] == counted["messages_in"] == [0, 4, 0, 0]
    assert counted["bytes_out"] == counted["bytes_in"] == [0, 2 * model_bytes * 4 / 3, 0, 0]


def test_floats_in_kinds_without_models_are_counted_for_a_cycle(traffic):
    hidden = model(2, 0)._replace(kind=GROUP_PROMISE)
    traffic.sent(2, [hidden, hidden, hidden._replace(payload=(1,)), model(2, 0)])
    assert traffic.unmarked_floats.tolist() == [0, 0, 6, 0]
    traffic.clear()
    assert not traffic.unmarked_floats.any() and not np.any(traffic.sent_so_far())


def test_a_kind_that_was_not_declared_is_reported():
    traffic = Traffic(range(2), [GROUP_PROMISE], 30)
    traffic.sent(0, [model(0, 1)])
    with pytest.raises(Misuse, match="kind model were sent, but that kind is not declared"):
        traffic.tables()


# Faults.


def test_crashes_absences_and_restarts_decide_who_is_alive(boundary):
    assert boundary.survivors() == [0, 1, 2, 3]
    boundary.crash(0, hosted=True)
    assert boundary.survivors() == [1, 2, 3]
    boundary.set_absent([1])
    assert boundary.survivors() == [2, 3]
    boundary.crash_at(2, "after_send", hosted=False, others=[3])
    assert boundary.survivors() == []
    assert (boundary.live, boundary.remaining, boundary.isolated) == ({2, 3}, {1}, {0, 1})
    boundary.restart(0)
    assert (boundary.survivors(), boundary.isolated) == ([0], {1})
    boundary.begin_cycle()
    assert (boundary.survivors(), boundary.live, boundary.isolated) == ([0, 1], {0, 1}, set())


@pytest.mark.parametrize(
    ("point", "count"),
    [("after_promise", 1), ("before_send", 1), ("after_send", 3), ("after_commit", 4)],
)
def test_a_node_sends_what_comes_before_its_crash_and_then_its_rank_dies(
    boundary, traffic, log, point, count
):
    promise = Message(GROUP_PROMISE, 0, 1, 1, 5)
    commit = Message(GROUP_COMMIT, 0, 1, 1, 5, (0, 1, 1, 1), 10)
    boundary.kill_rank = lambda: log.append(traffic.tables()["messages_out"].sum())
    boundary.crash_at(0, point, hosted=True)
    assert not boundary.direct
    boundary.act(0, 4, [])
    boundary.act(0, 5, [promise, model(0, 1), model(0, 2), commit])
    assert log == [(5, 0, "crash", point), count]
    assert boundary.isolated == {0}


def test_a_node_that_misses_its_point_crashes_at_the_end_of_the_cycle(boundary, log):
    boundary.kill_rank = lambda: log.append("killed")
    boundary.end_cycle()
    boundary.crash_at(2, "in_reduction", hosted=True)
    boundary.end_cycle()
    assert log == [(-1, 2, "crash", "end of cycle"), "killed"]


def test_a_bridge_reaches_both_sides_of_a_partition_that_lasts_one_cycle(boundary):
    pairs = [(source, target) for source in range(4) for target in range(4)]
    divided = [(0, 3), (1, 3), (3, 0), (3, 1)]
    boundary.partition([0, 0, None, 1])
    assert [pair for pair in pairs if not boundary.accept(pair[1], [model(*pair)])] == divided
    assert not boundary.direct
    boundary.begin_cycle()
    assert boundary.direct


def test_a_crashed_attacker_gives_no_answers(boundary):
    boundary.attackers.add([1, 2], "silent", AttackGroup((1, 2), 3, 9))
    boundary.crash(1, hosted=True)
    assert boundary.altered_answers.keys() == {2}


def test_a_resumed_boundary_has_the_same_victims_and_loses_the_same_messages(boundary, traffic):
    messages = [model(0, 1, (number,)) for number in range(40)]
    boundary.crash(2, hosted=True)
    boundary.attackers.add([3], "silent", AttackGroup((3,), 3, 9))
    boundary.lose_messages(0.5)
    first = boundary.accept(1, messages)
    resumed = FaultBoundary(LocalTransport(0, Mean()), 4, 1, traffic, print)
    resumed.resume(copy.deepcopy(boundary.state()))
    resumed.lose_messages(0.5)
    assert resumed.accept(1, messages) == boundary.accept(1, messages) != first
    assert (resumed.survivors(), resumed.isolated) == ([0, 1, 3], {2})
    assert resumed.altered_answers.keys() == {3}


def test_groups_views_and_senders_are_translated_between_ids_and_places():
    ids = NodeIds(1000, renews=True)
    ids.replace(3, tick=5)
    assert ids.ids_at([3, 4]) == [4, 1003]
    assert ids.present((3, 4, 1003)) == (4, 3)
    assert ids.all_ids_at(frozenset([3])) == set(range(3, 1_048_000, 1000))
    assert ids.by_place(EnterGroup(1, (4, 1003), (1, 2), VECTOR, False)).members == (4, 3)
    report = ids.by_place(GroupReport(0, 1, 1003, "averaged", False, 1, (4, 1003)))
    assert (report.coordinator, report.members) == (3, (3, 4))
    assert [message.source for message in ids.by_id([model(3, 0), model(4, 0)])] == [4, 1003]
    assert not ids.is_lost(model(0, 1)._replace(tick=0))
