"""HEAL's deadlines and late messages, if messages take time and nodes drift apart."""

import random

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import ME, FixedHubs, vector

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.agreement import (
    ASKED,
    GROUP_COMMIT,
    GROUP_PROMISE,
    GROUP_PROPOSE,
    REFUSED,
    WITNESS,
)
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import BACK, GLOBAL_MODEL
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import MODEL, Message
from healmpi.node import (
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

PACE = Pace(
    hop=10, model_hop=30, gather=50, scatter=70, work=100, lag=400, asynchronous=True, start_lag=25
)
ATTEMPT = 3 * 10 + 2 * 30 + 400


class Servers(FixedHubs):
    """Fixed servers with four clients."""

    view = (20, 21, 22, 23)

    def followers(self):
        return 4 if self.is_hub() else 0


def timed(*hubs, joins=False, lineage=None, **options):
    """Return a rule whose model has one trained value and one buffer."""
    settings = HealSettings(fanout=1, group_attempts=2, **options)
    setup = Setup(ME, 100, settings, Servers(*hubs), vector(1, 2), random.Random(1), Mean())
    return Heal(setup._replace(pace=PACE, buffers=1, joins=joins, lineage=lineage))


def hear(rule, tick, kind, source, payload=None, number=0, cycle=1):
    return plain(rule.receive(tick, [Message(kind, source, ME, cycle, tick - 4, payload, number)]))


def sent(kind, target, tick, payload=None, number=0, cycle=1):
    return Message(kind, ME, target, cycle, tick, payload, number)


@pytest.mark.parametrize(
    ("options", "hubs", "among_hubs", "ticks"),
    [
        ({}, 1, 0, 13),
        ({}, 2, ATTEMPT, 13),
        ({"confirm_commits": True}, 2, ATTEMPT + 10, 15),
        ({"hub_exchange": "p2p"}, 2, 70, 4),
    ],
)
def test_a_round_is_training_gathering_averaging_and_scattering(options, hubs, among_hubs, ticks):
    settings = HealSettings(delta_ticks=2, group_attempts=2, **options)
    assert Heal.round_time(settings, PACE, hubs) == 100 + 2 * 50 + among_hubs + 70
    assert Heal.round_ticks(settings) == ticks


# A client of hub 0.


def awaiting(**options):
    rule = timed(0, **options)
    rule.begin(1000, 1)
    assert plain(rule.end_training(Trained(1100, vector(3, 4), 5))) == [
        sent(MODEL, 0, 1100, [3, 4])
    ]
    return rule


def unanswered(**options):
    rule = awaiting(trains_on=True, **options)
    assert rule.wake == 1000 + 400 + 2 * 25
    rule.alarm(1450)
    return rule


def test_a_client_waits_two_rounds_and_repeats_its_model_for_a_server_that_is_back():
    rule = awaiting()
    assert rule.wake == 1100 + 2 * 400 + 150 + ATTEMPT + 70
    assert not rule.waits_in_vain()
    assert hear(rule, 1200, GLOBAL_MODEL, 1, number=BACK) == []
    assert hear(rule, 1200, GLOBAL_MODEL, 0, number=BACK) == [sent(MODEL, 0, 1200, [3, 4])]


def test_a_newcomer_asks_in_five_rounds_before_it_trains():
    rule = timed(0, joins=True, newcomers_ask=True)
    for cycle in range(1, 6):
        request = [sent(MODEL_REQUEST, 0, cycle, cycle=cycle)]
        assert (
            rule.begin(cycle, cycle) == hear(rule, cycle, GLOBAL_MODEL, 0, number=BACK) == request
        )
    assert plain(rule.begin(6, 6)) == [Train([1, 2])]


def test_an_idle_client_adopts_only_the_late_answer_that_it_is_owed():
    lineage = Lineage()
    rule = unanswered(lineage=lineage)
    hear(rule, 1500, GLOBAL_MODEL, 1, vector(9, 9))
    hear(rule, 1500, GLOBAL_MODEL, 0, vector(9, 9), cycle=0)
    for payload in None, vector(np.nan, 9), vector(5, 6), vector(9, 9):
        hear(rule, 1500, GLOBAL_MODEL, 0, payload)
    assert (rule.model.tolist(), rule.updated_in, rule.model_ages) == ([5, 6], 1, [(4, 0)])
    assert lineage.steps_open == 0


def test_an_answer_during_a_training_gets_its_update_but_keeps_trained_buffers():
    rule = unanswered(lineage=Lineage())
    rule.begin(2000, 2)
    hear(rule, 2050, GLOBAL_MODEL, 0, vector(10, 20))
    assert rule.hand_over()[0].tolist() == [10, 20]
    (message,) = rule.trained(Trained(2100, vector(4, 7)))
    assert message.payload.tolist() == rule.model.tolist() == [11, 7]
    assert not message.payload.flags.writeable


@pytest.mark.parametrize(("keeps_answers", "model"), [(True, [10, 20]), (False, [4, 7])])
def test_an_answer_that_is_a_round_late_can_stand_in_for_the_next(keeps_answers, model):
    rule = unanswered(keeps_answers=keeps_answers, lineage=Lineage())
    rule.begin(2000, 2)
    rule.trained(Trained(2600, vector(4, 7)))
    assert rule.wake == 2601
    hear(rule, 2600, GLOBAL_MODEL, 0, vector(10, 20))
    rule.alarm(2601)
    assert rule.model.tolist() == model


# A single server.


def test_a_quorum_is_of_the_clients_that_send_models():
    rule = timed(ME, quorum=0.5, hubs_train=True)
    rule.begin(1000, 1)
    rule.trained(Trained(1010, vector(1, 1)))
    assert hear(rule, 1020, MODEL_REQUEST, 20) == hear(rule, 1030, MODEL, 21, vector(3, 5)) == []
    answers = [sent(GLOBAL_MODEL, client, 1040, [2, 3]) for client in (20, 21, 22)]
    assert hear(rule, 1040, MODEL_REQUEST, 22)[1:] == answers


@pytest.mark.parametrize(
    ("late", "at_once", "next_round"),
    [
        ("next", [], [sent(GLOBAL_MODEL, 21, 2150, [2, 3])]),
        ("drop", [sent(GLOBAL_MODEL, 21, 1200)], []),
    ],
)
def test_a_late_model_counts_in_the_next_round_or_gets_an_empty_answer(late, at_once, next_round):
    rule = timed(ME, late=late, hubs_train=True)
    rule.begin(1000, 1)
    hear(rule, 1020, MODEL_REQUEST, 20)
    assert rule.alarm(rule.wake)[1:] == [sent(GLOBAL_MODEL, 20, 1150)]
    assert hear(rule, 1200, MODEL, 21, vector(3, 5)) == at_once
    rule.trained(Trained(1210, vector(1, 1)))
    rule.begin(2000, 2)
    assert plain(rule.alarm(rule.wake))[1:] == next_round


def test_a_server_that_is_back_calls_the_clients_whose_models_it_lacks_once():
    rule = timed(ME, 23)
    rule.restart()
    hear(rule, 900, MODEL, 21, vector(3, 5))
    assert rule.begin(1000, 1) == [sent(GLOBAL_MODEL, node, 1000, number=BACK) for node in (20, 22)]
    assert rule.begin(2000, 2) == []


# Several hubs. This one collects until tick 1150.


def collecting(*hubs, **options):
    rule = timed(*hubs, **options)
    rule.averagings = []
    rule.begin(1000, 1)
    hear(rule, 1100, MODEL, 20, vector(3, 5))
    return rule


def refusal(target, tick):
    return [sent(GROUP_PROMISE, target, tick, number=REFUSED)]


def test_a_node_that_will_not_propose_or_join_says_so():
    assert hear(awaiting(), 1120, GROUP_PROPOSE, 1) == refusal(1, 1120)
    assert hear(collecting(1, ME), 1120, GROUP_PROMISE, 7, number=ASKED) == refusal(7, 1120)
    assert hear(collecting(ME, 7), 1120, GROUP_PROMISE, 7, number=ASKED) == []


def test_a_refusal_ends_an_attempt_at_once():
    rule = collecting(1, 2, ME)
    assert rule.alarm(1150) == [sent(GROUP_PROMISE, 1, 1150, number=ASKED)]
    assert rule.wake == 1150 + ATTEMPT
    assert hear(rule, 1160, GROUP_PROMISE, 1, number=REFUSED, cycle=0) == []
    assert hear(rule, 1160, GROUP_PROMISE, 2, number=REFUSED) == []
    assert hear(rule, 1160, GROUP_PROMISE, 1, number=REFUSED)[0][:3] == (GROUP_PROMISE, ME, 2)
    assert hear(rule, 1170, GROUP_PROMISE, 2, number=REFUSED) == [
        GroupReport(2, 505, ME, "alone", False, 1, (ME,)),
        sent(GLOBAL_MODEL, 20, 1170, [3, 5]),
    ]
    assert plain(rule.averagings) == [
        ("clients", 1, [(20, 1, [3, 5], 1)], 1),
        ("hubs", 1, [(ME, 1, [3, 5], 1)], 1),
    ]


@pytest.mark.parametrize(("trains_on", "behind"), [(False, 400), (True, 2 * 25)])
def test_a_coordinator_commits_once_all_have_answered_also_across_a_checkpoint(trains_on, behind):
    rule = collecting(ME, 7, 8, trains_on=trains_on)
    assert rule.alarm(1150) == [sent(GROUP_PROPOSE, hub, 1150) for hub in (7, 8)]
    assert rule.wake == 1150 + 20 + behind
    for number in (ASKED, REFUSED):
        assert hear(rule, 1160, GROUP_PROMISE, 8, number=number) == []
    assert hear(rule, 1160, GROUP_PROMISE, 7, number=1, cycle=0) == []
    commit = sent(GROUP_COMMIT, 7, 1165, (ME, 7, 1, 1), 2 * 305)
    assert hear(rule, 1165, GROUP_PROMISE, 7, number=9) == [commit]
    agreement = rule._as_hub.agreement
    agreement.restore(agreement.state())
    entry = EnterGroup(305, (ME, 7), (1, 1), [3, 5], False, may_round=True)
    assert plain(rule.alarm(rule.wake)) == [entry]
    assert rule.wake == 1175 + 2 * 30 + 2
    assert rule.averaged(GroupAveraged(1200, 304, vector(9, 9))) == []
    report = GroupReport(0, 305, ME, "empty", False, 1, (ME, 7))
    assert rule.averaged(GroupAveraged(1200, 305, None)) == [report]


def test_a_coordinator_that_has_sent_two_lists_of_members_is_reported_and_passed_over():
    rule = collecting(1, ME, 7, confirm_commits=True)
    assert hear(rule, 1120, GROUP_PROPOSE, 1) == []
    assert rule.alarm(1150)[1:] == [sent(GROUP_PROMISE, 1, 1150, number=1)]
    assert hear(rule, 1155, GROUP_PROPOSE, 7) == refusal(7, 1155)
    assert hear(rule, 1160, GROUP_COMMIT, 1, (1, ME, 1, 1), ~(2 * 301)) == []
    assert rule.wake == 1166
    (group,) = rule.alarm(1166)
    assert group.checked and group.epoch >> 26 == 301

    witness = WITNESS - 301
    lists = [sent(GROUP_PROMISE, hub, 1200, (1, ME), witness) for hub in (1, 7)]
    assert rule.abandoned(GroupAbandoned(1200, group.epoch))[1:] == lists
    assert hear(rule, 1210, GROUP_PROMISE, 7, (1, ME), witness) == []
    split = GroupReport(0, group.epoch, 1, "split", False, 1, (1, ME))
    assert hear(rule, 1210, GROUP_PROMISE, 7, (1, 7), witness) == [split]
    assert hear(rule, 1210, GROUP_PROMISE, 7, (1, 7), witness) == []
    proposals = [sent(GROUP_PROPOSE, hub, 1150 + ATTEMPT, number=1) for hub in (1, 7)]
    assert rule.alarm(rule.wake) == proposals


def test_without_a_group_an_average_of_the_last_round_counts_but_does_not_end_the_wait():
    rule = collecting(1, ME, 7, hub_exchange="p2p", weighting="models")
    assert hear(rule, 1120, HUB_AVERAGE, 1, vector(7, 9), 3, cycle=0) == []
    assert plain(rule.alarm(1150)) == [sent(HUB_AVERAGE, hub, 1150, [3, 5], 1) for hub in (1, 7)]
    assert hear(rule, 1160, HUB_AVERAGE, 7, vector(np.nan, 0), 1) == []
    assert plain(rule.alarm(rule.wake)) == [
        GroupReport(0, 105, ME, "averaged", False, 1, (1, ME, 7)),
        sent(GLOBAL_MODEL, 20, 1150 + 70 + 400, [6, 8]),
    ]
    assert plain(rule.averagings[1].used) == [(1, 0, [7, 9], 3), (ME, 1, [3, 5], 1)]


def test_each_of_several_messages_in_one_tick_gets_its_answer():
    messages = [
        Message(MODEL, 1, ME, 1, 1190, vector(1, 1)),
        Message(MODEL_REQUEST, 2, ME, 1, 1190),
        Message(GLOBAL_MODEL, 3, ME, 1, 1190),
        Message(GROUP_PROPOSE, 4, ME, 1, 1190),
    ]
    empty = [sent(GLOBAL_MODEL, client, 1200) for client in (1, 2)]
    assert awaiting().receive(1200, messages) == empty + refusal(4, 1200)
