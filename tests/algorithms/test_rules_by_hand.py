"""Single rounds of the rules that never wait. A model has one trained value and one buffer."""

import random

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.heal_node import ME, FixedHubs, vector

from healmpi.algorithms.adpsgd import PAIR_ANSWER, PAIR_MODEL, AdPsgd
from healmpi.algorithms.asynchronous_server import FedBuff, FedBuffSettings
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averages.robust import ClippedGossip, ClippedGossipSettings
from healmpi.algorithms.gossip import Gossip, GossipSettings
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.push_sum import INQUIRY, LATE, NOT_TAKEN, ONE, RECEIPT, TAKEN, PushSum
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, Setup, Train, Trained
from healmpi.node.pace import Pace

PACE = Pace(hop=10, model_hop=31, gather=50, scatter=70, lag=400, asynchronous=True)


def new_rule(kind, settings=None, view=(1,), hub=0, node=ME):
    overlay = FixedHubs(hub)
    overlay.view = view
    setup = Setup(node, 9, settings, overlay, vector(8, 2), random.Random(1), Mean())
    return kind(setup._replace(pace=PACE, buffers=1))


def hear(rule, kind, payload=None, number=0, cycle=1, source=1):
    return plain(rule.receive(50, [Message(kind, source, rule.node, cycle, 45, payload, number)]))


def train(rule, tick, cycle, step=0):
    rule.begin(tick, cycle)
    return plain(rule.trained(Trained(tick, rule.model + np.float32(step))))


def test_push_sum_takes_a_parcel_once_and_not_after_an_inquiry_about_it():
    rule = new_rule(PushSum)
    assert train(rule, 0, 7) == [Message(MODEL, ME, 1, 7, 0, [8, 2], ONE // 2)]
    for kind, cycle, outcome in (
        (MODEL, 1, TAKEN),
        (INQUIRY, 1, TAKEN),
        (INQUIRY, 2, NOT_TAKEN),
        (MODEL, 2, LATE),
    ):
        content = (vector(2, 5), ONE, cycle) if kind == MODEL else (None, cycle, 9)
        assert hear(rule, kind, *content) == [Message(RECEIPT, ME, 1, 7, 50, (outcome,), cycle)]
    assert (rule.model.tolist(), rule.weight, rule.model_ages) == ([4, 4], 1.5 * ONE, [(5, 6)])


@pytest.mark.parametrize(("late_parcels", "wait"), [(0, 70), (2, 280)])
def test_push_sum_waits_twice_as_long_after_each_inquiry_that_came_too_soon(late_parcels, wait):
    rule = new_rule(PushSum, view=(1, 2))
    train(rule, 0, 3)
    for _ in range(late_parcels):
        hear(rule, RECEIPT, (LATE,), source=7)
    assert train(rule, wait, 4) == []
    inquiries = [Message(INQUIRY, ME, peer, 5, wait + 1, None, 3) for peer in (1, 2)]
    assert train(rule, wait + 1, 5) == inquiries


@pytest.mark.parametrize(("outcome", "value", "weight"), [(NOT_TAKEN, 9, 1), (TAKEN, 10, 0.5)])
def test_push_sum_subtracts_a_parcel_that_it_has_taken_back_in_error(outcome, value, weight):
    rule = new_rule(PushSum)
    train(rule, 0, 1)
    train(rule, 1, 2, step=1)
    for cycle in range(3, 12):
        assert (rule.model.tolist(), rule.weight) == ([10, 3], ONE / 2)
        train(rule, 100 * cycle, cycle)
    hear(rule, RECEIPT, (outcome,), 1)
    rule.overlay.view = ()
    for cycle in (12, 13):
        train(rule, 100 * cycle, cycle)
        assert (rule.model.tolist(), rule.weight) == ([value, 2.5], weight * ONE)


def test_gossip_merges_by_age_after_its_training_and_believes_no_age_above_the_cycle():
    rule = new_rule(Gossip, GossipSettings(fanout=3, merge="age"), view=(2, 1))
    rule.adopt(vector(1, 1), 1)
    models = [Message(MODEL, ME, peer, 7, 10, [1, 1], 1) for peer in (1, 2)]
    assert plain(rule.begin(10, 7)) == [*models, Train([1, 1])]
    hear(rule, MODEL, vector(8, 4), number=99, cycle=6)
    rule.trained(Trained(60, vector(4, 0)))
    assert (plain(rule.hand_over()), rule.model_ages) == (([7, 3], 6), [(15, 1)])


@pytest.mark.parametrize(("is_late", "model"), [(False, [7, 5]), (True, [9, 4])])
def test_adpsgd_moves_by_half_of_the_difference_at_the_time_of_asking(is_late, model):
    rule = new_rule(AdPsgd, view=(0, 1, 2), node=4)
    assert plain(rule.begin(10, 1)) == [Message(PAIR_MODEL, 4, 1, 1, 10, [8, 2]), Train([8, 2])]
    assert rule.wake == 72
    rule.trained(Trained(20, vector(9, 4)))
    if is_late:
        rule.alarm(72)
    hear(rule, PAIR_ANSWER, vector(4, 6))
    assert (rule.model.tolist(), rule.wake) == (model, NEVER)


def test_a_server_of_fedbuff_divides_updates_by_the_root_of_their_staleness():
    rule = new_rule(FedBuff, FedBuffSettings(buffer_size=2, server_rate=0.5), hub=ME)
    rule.adopt(vector(8, 2), 3)
    assert hear(rule, MODEL, vector(4, 3), 3) == [Message(GLOBAL_MODEL, ME, 1, 1, 50, [8, 2], 3)]
    assert hear(rule, MODEL, vector(16, 6), 0) == [Message(GLOBAL_MODEL, ME, 1, 1, 50, [11, 4], 4)]


@pytest.mark.parametrize(("is_late", "kept"), [(False, ([1, 1], 6)), (True, ([9, 3], 0))])
def test_a_client_of_fedbuff_adopts_an_answer_that_comes_in_time(is_late, kept):
    rule = new_rule(FedBuff, FedBuffSettings())
    assert train(rule, 10, 1, step=1) == [Message(MODEL, ME, 0, 1, 10, [1, 3], 0)]
    assert rule.wake == 10 + 2 * 70
    if is_late:
        rule.alarm(150)
    hear(rule, GLOBAL_MODEL, vector(1, 1), 6)
    assert (plain(rule.hand_over()), rule.wake) == (kept, NEVER)


@pytest.mark.parametrize(("kind", "settings"), [(PushSum, None), (Gossip, GossipSettings())])
def test_an_average_that_clips_is_centred_on_the_own_model(kind, settings):
    rule = new_rule(kind, settings)
    rule.average = ClippedGossip(ClippedGossipSettings(clip_radius=2.0))
    hear(rule, MODEL, vector(72, 2), ONE)
    assert rule.model.tolist() == [8 + 2 / 2, 2]
