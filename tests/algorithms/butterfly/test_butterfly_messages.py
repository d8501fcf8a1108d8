"""The plan of a butterfly all-reduce, and what coordinator and members send when."""

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import ME, FixedHubs, vector

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.butterfly.coordinator import (
    CURRENT,
    GROUP,
    IDLE,
    PRESENT,
    READY,
    REDUCING,
    STATUS,
    TRAINING,
    Coordinator,
)
from healmpi.algorithms.butterfly.plan import plan_of
from healmpi.algorithms.butterfly.reduction import MEAN, MISSING, OF_MEAN, OF_PART, PART
from healmpi.algorithms.butterfly.rule import Butterfly, ButterflySettings
from healmpi.algorithms.butterfly.timing import timing_of
from healmpi.messages import Message
from healmpi.node import NEVER, Setup, Train, Trained
from healmpi.node.capacities import Capacities
from healmpi.node.lineage import Lineage
from healmpi.node.pace import Pace

PACE = Pace(hop=10, model_hop=30, work=100, lag=200, asynchronous=True)


@pytest.mark.parametrize(
    ("links", "settings", "givers", "spans", "ticks"),
    [
        (Capacities(), {}, 3, {0: (0, 40), 1: (40, 80), 2: (80, 120)}, 0),
        # The whole model would take the three 24, 12 and 24 ticks for each float.
        (Capacities((1, 1, 1), (7, 3, 7)), {}, 3, {0: (0, 30), 1: (30, 90), 2: (90, 120)}, 960),
        (Capacities((2, 1, 1), (2, 4, 2)), {"most_reducers": 1}, 3, {2: (0, 120)}, 1080),
        # All wait 9 ticks for node 2, so the uplinks decide: 9 + 3 * 2/3 = 9 + 6 * 1/3.
        (Capacities((1, 2, 9), (1, 1, 1), frozenset([2])), {}, 3, {0: (0, 80), 1: (80, 120)}, 1320),
        (
            Capacities((1, 1, 9), (1, 1, 1), frozenset([2])),
            {"left_out": 0.4},
            2,
            {0: (0, 60), 1: (60, 120)},
            300,
        ),
        (Capacities(unreachable=frozenset([0, 1, 2])), {}, 3, {}, 0),
    ],
)
def test_slices_are_cut_so_that_all_reducers_end_together(links, settings, givers, spans, ticks):
    plan = plan_of((0b111, 0b111), 120, links, ButterflySettings(**settings))
    assert plan == ((0, 1, 2), set(range(givers)), tuple(spans.items()), ticks, set())


# The coordinator, node 2 of three.


def tell(coordinator, tick, node, stage, epoch=0, newness=CURRENT, cycle=1):
    coordinator.hear(tick, Message(STATUS, node, 2, cycle, tick, (stage, newness), epoch), PACE)


def test_a_group_begins_without_a_node_that_trains_for_too_long():
    coordinator = Coordinator(2, 3)
    tell(coordinator, 20, 0, READY)
    tell(coordinator, 19, 0, IDLE)
    tell(coordinator, 20, 1, READY, newness=0)
    assert coordinator.wake == NEVER
    tell(coordinator, 20, 2, IDLE)
    assert coordinator.wake == NEVER
    tell(coordinator, 30, 2, TRAINING)
    tell(coordinator, 50, 2, TRAINING)
    assert coordinator.due(139, 1, PACE) == []
    group = [Message(GROUP, 2, node, 1, 140, (0b11, 0b01), 141 * 1024 + 2) for node in (0, 1)]
    assert coordinator.due(140, 1, PACE) == group * 3
    assert coordinator.wake == NEVER


def test_outdated_nodes_form_no_group_while_a_current_one_trains():
    coordinator = Coordinator(2, 2)
    tell(coordinator, 0, 0, READY, newness=3)
    tell(coordinator, 0, 1, TRAINING)
    assert coordinator.due(110, 1, PACE) == []


@pytest.mark.parametrize(("sent_at", "present"), [(30, [0, 1]), (31, [0])])
def test_members_learn_who_has_died_or_missed_the_group(sent_at, present):
    coordinator = Coordinator(2, 3)
    for node in range(3):
        tell(coordinator, 20, node, READY)
    epoch = coordinator.due(20, 1, PACE)[0].number
    coordinator.begin_cycle(2, 60)
    coordinator.begin_cycle(3, 90)
    tell(coordinator, 25, 0, REDUCING, epoch, cycle=2)
    tell(coordinator, sent_at, 1, READY, cycle=2)  # within a hop, it has crossed the GROUP
    bitmap = (sum(2**node for node in present),)
    expected = [Message(PRESENT, 2, node, 3, 60, bitmap, epoch) for node in present]
    assert coordinator.due(60, 3, PACE) == expected


@pytest.mark.parametrize("stage", [TRAINING, READY])
def test_nobody_waits_for_a_node_that_has_missed_a_cycle(stage):
    coordinator = Coordinator(2, 3)
    tell(coordinator, 0, 0, stage)
    tell(coordinator, 10, 1, READY, cycle=2)
    coordinator.begin_cycle(2, 20)
    assert coordinator.due(20, 2, PACE)[0].payload == (0b10, 0b10)


# A member. Node 0 coordinates and averages the first value, and this node the second one.

BOTH = 0b100001


def member(joins=False, lineage=None, hub=0, **settings):
    setup = Setup(ME, 6, ButterflySettings(**settings), FixedHubs(hub), vector(1, 2), None, Mean())
    return Butterfly(setup._replace(pace=PACE, joins=joins, shared=not joins, lineage=lineage))


def hear(rule, tick, kind, payload, epoch=7, source=0):
    return plain(rule.receive(tick, [Message(kind, source, ME, 1, tick - 4, payload, epoch)]))


def status(tick, stage, epoch=0, newness=CURRENT, cycle=1):
    return [Message(STATUS, ME, 0, cycle, tick, (stage, newness), epoch)] * 3


def ready(**options):
    rule = member(**options)
    assert plain(rule.begin(0, 1)) == [Train([1, 2]), *status(0, TRAINING)]
    assert rule.end_training(Trained(90, vector(3, 4), 5)) == status(90, READY)
    return rule


def test_a_member_averages_its_slice_and_takes_the_other():
    lineage = Lineage()
    rule = ready(lineage=lineage)
    assert hear(rule, 95, GROUP, (BOTH, BOTH), source=1) == []
    assert hear(rule, 98, PART, vector(8)) == []
    assert hear(rule, 100, GROUP, (BOTH, BOTH)) == [
        Message(PART, ME, 0, 1, 100, [3], 7),
        Message(MEAN, ME, 0, 1, 100, [6], 7),
        *status(100, REDUCING, 7),
    ]
    assert hear(rule, 105, MEAN, vector(9), epoch=6) == []
    assert hear(rule, 110, MEAN, vector(5)) == status(110, IDLE, 7)
    assert (rule.model.tolist(), rule.updated_in, rule.wake) == ([5, 6], 1, NEVER)
    assert (lineage.steps_kept, lineage.averaged_at) == (5, 110)
    assert not rule.model.flags.writeable


def test_a_member_asks_again_for_overdue_slices_and_then_does_without():
    """All have begun in tick 106. A model takes 30 ticks, and so does a request with its slice."""
    rule = ready()
    hear(rule, 100, GROUP, (BOTH, BOTH))
    sent = []
    while rule.wake != NEVER:
        sent += map(Message._make, plain(rule.alarm(rule.wake)))
    assert [(message.tick, message.kind, message.payload) for message in sent[:-3]] == [
        (136, MISSING, OF_PART),
        (166, MISSING, OF_PART),
        (166, MISSING, OF_MEAN),
        (196, MEAN, [4]),
        *((tick, MISSING, OF_MEAN) for tick in (196, 226, 256)),
    ]
    assert sent[-3:] == status(286, IDLE, 7)
    assert rule.model.tolist() == [3, 4]


def test_a_member_repeats_a_slice_of_its_group_unless_it_can_be_under_way():
    rule = ready()
    hear(rule, 100, GROUP, (BOTH, BOTH))
    assert hear(rule, 101, MISSING, OF_PART) == [Message(PART, ME, 0, 1, 101, [3], 7)]
    assert hear(rule, 102, MISSING, OF_PART, epoch=6) == []
    assert hear(rule, 103, MISSING, OF_MEAN) == []
    hear(rule, 105, PART, vector(8))
    assert hear(rule, 110, MEAN, vector(5)) == status(110, IDLE, 7)
    assert hear(rule, 138, MISSING, OF_MEAN) == []
    assert hear(rule, 139, MISSING, OF_MEAN) == [Message(MEAN, ME, 0, 1, 139, [6], 7)]


def test_slices_with_an_eighth_of_the_bytes_get_an_eighth_of_the_time():
    links = Capacities((8, 8), (8, 8))
    plan = plan_of((0b11, 0b11), 160, links, ButterflySettings())
    pace = PACE._replace(hop=0, model_hop=2560)
    whole, packed = (timing_of(0, plan, [size] * 2, [size] * 2, links, pace) for size in (80, 10))
    assert whole.parts == 8 * (160 + 80)
    assert whole == pytest.approx([8 * ticks for ticks in packed], abs=4)


def test_many_members_with_short_slices_do_not_flood_each_other_with_requests():
    links = Capacities((8,) * 30, (8,) * 30)
    plan = plan_of((2**30 - 1,) * 2, 3000, links, ButterflySettings())
    timing = timing_of(0, plan, [100] * 30, [100] * 30, links, PACE)
    assert round(timing.patience / timing.retry) == 16


def test_the_death_of_the_other_member_ends_the_wait():
    rule = ready()
    hear(rule, 100, GROUP, (BOTH, BOTH))
    assert hear(rule, 105, PRESENT, (0,), epoch=6) == []
    assert hear(rule, 105, PRESENT, (0,))[1:] == status(105, IDLE, 7)


@pytest.mark.parametrize("payload", [None, vector(np.nan), vector(1, 1)])
def test_a_member_keeps_its_values_where_a_slice_is_unusable(payload):
    rule = ready()
    hear(rule, 100, GROUP, (BOTH, BOTH))
    hear(rule, 105, PART, payload)
    assert hear(rule, 110, MEAN, payload) == status(110, IDLE, 7)
    assert rule.model.tolist() == [3, 4]


def test_a_member_that_trains_on_adds_its_progress_to_the_average():
    rule = ready(trains_on=True)
    hear(rule, 100, GROUP, (BOTH, BOTH))
    assert plain(rule.begin(102, 2))[0] == Train([3, 4])
    hear(rule, 105, PART, vector(8))
    assert hear(rule, 110, MEAN, vector(5)) == status(110, TRAINING, 7, cycle=2)
    assert rule.trained(Trained(200, vector(13, 24))) == status(200, READY, 7, cycle=2)
    assert rule.model.tolist() == [15, 26]


@pytest.mark.parametrize("was_away", [True, False])
def test_an_outdated_node_only_receives_until_it_has_a_mean_of_every_value(was_away):
    rule = ready() if was_away else member(joins=True)
    rule.begin_cycle(3)
    assert rule.begin(95, 3) == status(95, READY, newness=0, cycle=3)
    assert hear(rule, 100, GROUP, (BOTH, 1)) == status(100, REDUCING, 7, 0, cycle=3)
    hear(rule, 105, PART, vector(8))
    hear(rule, 110, MEAN, None)
    assert rule.begin(200, 4) == status(200, READY, 7, 0, cycle=4)
    hear(rule, 210, GROUP, (BOTH, 1), epoch=8)
    hear(rule, 215, PART, None, epoch=8)
    hear(rule, 220, MEAN, vector(6), epoch=8)
    assert plain(rule.begin(300, 5))[0] == Train([6, 8])


def test_a_lone_newcomer_coordinates_itself_and_then_trains():
    rule = member(joins=True, hub=ME)
    rule.overlay.ticks = 4
    assert rule.begin(1000, 1) == []
    # Others may lag by 20 ticks beyond a round of 180, and need five hops for overlay and status.
    assert rule.wake == 1070
    assert rule.alarm(1070) == []
    assert plain(rule.begin(2000, 2)) == [Train([1, 2])]
    assert rule.updated_in is None
