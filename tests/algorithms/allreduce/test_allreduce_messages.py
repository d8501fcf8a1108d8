"""What the coordinator and a member of an all-reduce send when, if messages take time."""

import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import ME, FixedHubs, vector

from healmpi.algorithms.allreduce.quorum import (
    CURRENT,
    JOIN,
    READY,
    ROLL_CALL,
    UNPACKED,
    Quorum,
    unfolded,
)
from healmpi.algorithms.allreduce.rounding import Rounding
from healmpi.algorithms.allreduce.rule import OUTER_MOMENTUM, AllReduce, GroupSettings
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averaging import Counts
from healmpi.messages import Message
from healmpi.node import (
    NEVER,
    EnterGroup,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Setup,
    Train,
    Trained,
)
from healmpi.node.lineage import Lineage
from healmpi.node.pace import Pace

PACE = Pace(hop=10, model_hop=30, work=100, lag=200, asynchronous=True)
SLACK = 30
"""The lag beyond a round of 180 ticks, and a hop for the overlay."""


def report(quorum, tick, node, attempt=0, newness=CURRENT, cycle=2, marks=()):
    """Report a round that began in tick 1000."""
    ready = Message(READY, node, 1, cycle, tick, (attempt, newness, cycle, *marks), 1000)
    quorum.add(tick, ready, PACE, SLACK)


@pytest.mark.parametrize(
    ("tick", "node", "newness", "wake"),
    [
        (1011, 0, CURRENT, 1140),
        (1200, 0, CURRENT, 1240),
        (1010, 0, CURRENT, NEVER),
        (1011, 0, 1, NEVER),
        (1011, 2, CURRENT, NEVER),
    ],
    ids=["early", "late", "crossed the join", "outdated", "no member"],
)
def test_the_report_of_a_current_member_starts_the_wait_for_the_others(tick, node, newness, wake):
    quorum = Quorum(1, 3)
    quorum.note_group(1000, [0, 1])
    report(quorum, tick, node, newness=newness)
    assert quorum.wake == wake


def test_a_cycle_sets_a_deadline_once_no_group_can_be_under_way():
    quorum = Quorum(1, 3)
    for tick, wake in (1011, NEVER), (1070, NEVER), (1071, 1211), (1100, 1211):
        quorum.begin_cycle(tick, PACE, SLACK)
        assert quorum.wake == wake
    assert quorum.close(1211, 2, PACE) == [] and quorum.wake == NEVER


def test_a_report_of_an_earlier_cycle_counts_only_after_a_roll_call():
    quorum = Quorum(1, 3)
    report(quorum, 1100, 0, cycle=1)
    report(quorum, 1100, 1, attempt=1)
    assert not quorum.is_complete()
    assert quorum.close(1140, 2, PACE) == [Message(ROLL_CALL, 1, 0, 2, 1140)] * 6
    assert quorum.wake == 1160 and not quorum.is_complete()
    report(quorum, 1150, 0, newness=1, cycle=3)
    assert quorum.is_complete()
    epoch = 2 * 1024 * 3 + 1
    joins = [Message(JOIN, 1, node, 2, 1150, (~0, 1), 2 * epoch) for node in (0, 1)]
    assert quorum.close(1150, 2, PACE) == joins * 6

    for node in (0, 1):
        report(quorum, 1200, node)
    quorum.note_average(1, epoch, (0, 1))
    assert quorum.close(1200, 2, PACE)[0].number == 2 * (epoch + 3) + 1


@pytest.mark.parametrize(("nodes", "length"), [(374, 375), (375, 1 + 2 * 12 + 1)])
@pytest.mark.parametrize(("first_mark", "mark"), [(7, 7), (8, UNPACKED)])
def test_a_join_fits_a_packet_and_names_a_mark_that_all_have(nodes, length, first_mark, mark):
    quorum = Quorum(1, nodes)
    report(quorum, 1100, 0, marks=[first_mark])
    report(quorum, 1100, 1, newness=0, marks=[7])
    for node in range(2, nodes):
        report(quorum, 1100, node, marks=[7])
    payload = quorum.close(1100, 2, PACE)[0].payload
    assert len(payload) == length
    assert unfolded(payload) == (0, ~1, *range(2, nodes), mark)


@pytest.mark.parametrize(("has_own", "owed"), [(True, 1), (False, 0)])
def test_the_error_of_rounding_goes_into_the_next_model_and_buffers_are_exact(has_own, owed):
    # bfloat16 has eight significant bits, so the change 1025 becomes 1024.
    rounding = Rounding("bf16", vector(3, 0), buffers=1)
    sent = rounding.to_send(vector(1028, 1025), is_packed=True)
    assert sent.tolist() == [1027, 1025] and not sent.flags.writeable
    rounding.arrived(EnterGroup(1, (0, 1), (1, 1), sent, False), sent, has_own)
    unpacked = rounding.to_send(vector(10, 20), is_packed=False)
    assert unpacked.tolist() == [10 + owed, 20] and not unpacked.flags.writeable


# A member, whose coordinator is node 0.

MOMENTUM = {"outer": "momentum", "outer_rate": 1.0, "outer_momentum": 0.5}


def member(joins=False, lineage=None, **settings):
    setup = Setup(ME, 9, GroupSettings(**settings), FixedHubs(0), vector(1, 2), None, Mean())
    return AllReduce(setup._replace(pace=PACE, joins=joins, shared=not joins, lineage=lineage))


def hear(rule, tick, kind, payload=None, number=14, source=0):
    return plain(rule.receive(tick, [Message(kind, source, ME, 1, tick - 4, payload, number)]))


def ready(tick, attempt=0, newness=CURRENT, cycle=1, begun=(1, 1000)):
    """begun: the cycle and tick in which the round began."""
    message = Message(READY, ME, 0, cycle, tick, (attempt, newness, begun[0]), begun[1])
    return [message] * 3 * (attempt + 1)


def waiting(**options):
    rule = member(**options)
    assert plain(rule.begin(1000, 1)) == [Train([1, 2])]
    assert rule.end_training(Trained(1100, vector(3, 4), 5)) == ready(1100)
    return rule


def enter(rule, tick, listed=(0, ME)):
    """Let the rule enter the group with the epoch 7, and return its vector."""
    assert hear(rule, tick, JOIN, listed) == []
    assert rule.wake == tick + 6
    (group,) = rule.alarm(tick + 6)
    assert rule.wake == tick + 6 + 4 * 30 + 2
    assert (group.epoch, group.reused, group.checked, group.packed) == (7, False, True, 0)
    return group.vector.tolist()


def test_a_member_answers_a_roll_call_once_and_ignores_old_or_foreign_ones():
    rule = waiting()
    assert hear(rule, 1103, ROLL_CALL) == hear(rule, 1104, ROLL_CALL, source=1) == []
    assert hear(rule, 1104, ROLL_CALL) == ready(1104)
    assert hear(rule, 1104, ROLL_CALL) == []


def test_a_member_without_a_group_reports_for_two_more_cycles_and_then_trains():
    rule = waiting()
    assert rule.wake == 1100 + 2 * (200 + SLACK)
    assert rule.begin(1500, 2) == ready(1500, cycle=2)
    assert rule.alarm(1560) == [] and rule.wake == 1760
    assert rule.begin(1700, 3) == ready(1700, cycle=3)
    assert rule.alarm(1760) == [] and rule.wake == NEVER
    assert plain(rule.begin(1900, 4)) == [Train([3, 4])]


def test_a_model_is_offered_to_three_groups():
    rule = waiting()
    for attempt, again in enumerate([ready(1250, 1), ready(1350, 2), []]):
        tick = 1200 + 100 * attempt
        assert enter(rule, tick) == [3, 4]
        assert rule.abandoned(GroupAbandoned(tick + 40, 6)) == []
        outcome = GroupReport(attempt, 7, 0, "abandoned", False, 1, (0, ME))
        assert rule.abandoned(GroupAbandoned(tick + 50, 7)) == [outcome, *again]


def test_a_member_keeps_its_model_if_it_is_alone_or_all_models_are_refused():
    assert hear(waiting(), 1200, JOIN, (ME,), 15) == [GroupReport(0, 7, 0, "solo", True, 1, (ME,))]
    rule = waiting()
    counts = Counts()
    rule.average = rule.average.at(ME, counts)
    enter(rule, 1200)
    assert rule.averaged(GroupAveraged(1240, 6, vector(9, 9))) == []
    assert rule.averaged(GroupAveraged(1250, 7, None, 2, 2))[0].outcome == "empty"
    assert (rule.model.tolist(), rule.wake, counts.refused) == ([3, 4], NEVER, {ME: 2})


@pytest.mark.parametrize(("listed", "kept"), [((0, ME), 5), ((0, ~ME), 0)])
def test_a_round_that_outlasts_its_cycle_is_followed_by_the_next_at_once(listed, kept):
    lineage = Lineage()
    rule = waiting(lineage=lineage)
    enter(rule, 1200, listed)
    assert rule.begin(1220, 2) == []
    assert plain(rule.averaged(GroupAveraged(1250, 7, vector(5, 6))))[1:] == [Train([5, 6])]
    assert (lineage.steps_kept, lineage.steps_open, lineage.averaged_at) == (kept, 0, 1250)


@pytest.mark.parametrize("comes_first", [True, False])
def test_a_newcomer_gets_the_momentum_from_one_member(comes_first):
    giver = waiting(**MOMENTUM)
    enter(giver, 1200, (0, ~1, ~2, ~3, ME))
    _, momentum = giver.averaged(GroupAveraged(1250, 7, vector(5, 10)))
    assert momentum._replace(payload=None) == Message(OUTER_MOMENTUM, ME, 2, 1, 1250, None, 7)

    rule = member(joins=True, **MOMENTUM)
    assert rule.begin(1000, 1) == ready(1000, newness=0)
    enter(rule, 1200, (0, ~ME))
    rule.receive(1250, [momentum] if comes_first else [])
    rule.averaged(GroupAveraged(1250, 7, vector(5, 10)))
    rule.receive(1260, [] if comes_first else [momentum])
    rule.begin(2000, 2)
    rule.trained(Trained(2100, vector(6, 11)))
    assert enter(rule, 2200) == [6 + 4 / 2, 11 + 8 / 2]


def test_a_member_that_trains_on_adds_its_progress_and_the_known_momentum():
    lineage = Lineage()
    rule = waiting(trains_on=True, lineage=lineage, **MOMENTUM)
    enter(rule, 1200)
    assert plain(rule.begin(1220, 2)) == [Train([3, 4])]
    rule.averaged(GroupAveraged(1250, 7, vector(5, 10)))
    assert (rule.hand_over()[0].tolist(), lineage.steps_kept) == ([5, 10], 5)
    assert rule.trained(Trained(1320, vector(4, 5))) == ready(1320, cycle=2, begun=(2, 1250))
    assert rule.model.tolist() == enter(rule, 1400) == [6 + 4 / 2, 11 + 8 / 2]

    rule.begin_cycle(4)  # it has missed a cycle
    assert rule.trained(Trained(2900, vector(99, 99))) == []
    assert rule.begin(3000, 4) == ready(3000, newness=2, cycle=4, begun=(4, 3000))
    assert rule.model.tolist() == [6, 11]
