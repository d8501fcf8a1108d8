"""Gossip and epidemic learning follow their steps, tested as events and actions."""

import random

import numpy as np
from support.runs.simulate import simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.epidemic import Epidemic, EpidemicSettings
from healmpi.algorithms.gossip import Gossip, GossipSettings
from healmpi.engine.audit import recompute
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, Setup, Train, Trained

ME = 5
SMALL = (
    "data.dataset=synthetic",
    "data.samples=200",
    "data.features=4",
    "model.name=logistic",
    "learner.optimizer=sgd",
)


class FixedPeers:
    """An overlay with these peers."""

    def __init__(self, *peers: int):
        self._peers = peers

    def peers(self):
        return self._peers


def vector(*values: float) -> np.ndarray:
    return np.array(values, np.float32)


def gossip(*peers: int, merge="plain") -> Gossip:
    return Gossip(setup(GossipSettings(fanout=1, merge=merge), *peers))


def epidemic(*peers: int, fanout=0) -> Epidemic:
    return Epidemic(setup(EpidemicSettings(fanout), *peers))


def setup(settings, *peers: int) -> Setup:
    return Setup(ME, 100, settings, FixedPeers(*peers), vector(2, 4), random.Random(1), Mean())


def model(source: int, *values: float, age: int = 0, cycle: int = 1) -> Message:
    return Message(MODEL, source, ME, cycle, 0, vector(*values), age)


# Gossip.


def test_gossip_sends_its_model_to_one_random_neighbour_before_it_trains():
    rule, targets = gossip(7, 8, 9), []
    for cycle in range(300):
        (sent,) = rule.begin(10 * cycle, cycle)
        assert sent.kind == MODEL and sent.payload is rule.model
        targets.append(sent.target)
        rule.alarm(10 * cycle + 1)
    assert all(70 <= targets.count(peer) <= 130 for peer in (7, 8, 9))


def test_the_receiver_merges_by_averaging_then_trains():
    rule = gossip(7)
    rule.begin(0, 1)
    rule.receive(1, [model(7, 4, 8), model(9, 6, 0)])
    (train,) = rule.alarm(1)
    assert isinstance(train, Train) and train.model.tolist() == [4, 4] and rule.updated_in == 1
    assert (
        rule.trained(Trained(1, vector(1, 1))) == []
        and rule.model.tolist() == [1, 1]
        and rule.wake == NEVER
    )


def test_a_node_that_receives_no_model_trains_nevertheless():
    rule = gossip(7)
    rule.begin(0, 1)
    (train,) = rule.alarm(1)
    assert train.model.tolist() == [2, 4] and rule.updated_in is None


def test_merging_by_age_weights_models_by_their_number_of_trainings():
    rule = gossip(7, merge="age")
    rule.begin(0, 1)
    assert rule.alarm(1) and rule.trained(Trained(1, vector(2, 4))) == [] and rule.age == 1
    (sent,) = rule.begin(5, 4)
    assert sent.number == 1
    rule.receive(6, [model(7, 6, 8, age=3, cycle=4)])
    (train,) = rule.alarm(6)
    assert train.model.tolist() == [5, 7] and rule.age == 3, (
        "its own model has the weight 1/4, and the age is that of the oldest"
    )


def test_the_age_of_a_model_is_limited_to_what_is_possible():
    rule = gossip(7, merge="age")
    rule.begin(0, 1)
    rule.alarm(1)
    rule.trained(Trained(1, vector(2, 4)))
    rule.begin(5, 3)
    rule.receive(6, [model(7, 6, 8, age=10**9, cycle=3)])
    assert rule.alarm(6)[0].model.tolist() == [5, 7] and rule.age == 3


def test_models_of_another_cycle_are_ignored():
    for rule in (gossip(7), epidemic(7)):
        rule.begin(0, 2)
        if isinstance(rule, Epidemic):
            rule.trained(Trained(0, vector(2, 4)))
        rule.receive(1, [model(7, 100, 100, cycle=1)])
        rule.alarm(1)
        assert rule.model.tolist() == [2, 4]


# Epidemic learning.


def test_epidemic_trains_first_and_sends_to_all_its_neighbours():
    rule = epidemic(7, 8, 9)
    (train,) = rule.begin(0, 1)
    assert isinstance(train, Train) and train.model is rule.model
    trained = vector(3, 3)
    sent = rule.trained(Trained(0, trained))
    assert [one.target for one in sent] == [7, 8, 9] and all(one.payload is trained for one in sent)


def test_with_a_fanout_epidemic_sends_to_as_many_random_neighbours():
    rule, targets = epidemic(*range(10, 20), fanout=3), []
    for cycle in range(100):
        rule.begin(10 * cycle, cycle)
        sent = [one.target for one in rule.trained(Trained(10 * cycle, vector(1, 1)))]
        assert len(set(sent)) == 3
        targets += sent
        rule.alarm(10 * cycle + 1)
    assert all(15 <= targets.count(peer) <= 48 for peer in range(10, 20))


def test_epidemic_averages_the_received_models_with_its_own():
    rule = epidemic(7, 8, 9)
    rule.begin(0, 1)
    rule.trained(Trained(0, vector(3, 3)))
    rule.receive(1, [model(7, 6, 0), model(8, 0, 9)])
    assert rule.alarm(1) == [] and rule.model.tolist() == [3, 4] and rule.updated_in == 1


def test_without_received_models_epidemic_keeps_its_own():
    rule = epidemic(7)
    rule.begin(0, 1)
    rule.trained(Trained(0, vector(3, 3)))
    assert rule.alarm(1) == [] and rule.model.tolist() == [3, 3] and rule.updated_in is None


def test_the_audit_finds_a_wrong_average():
    run = simulate(*SMALL, "run.nodes=8", "run.cycles=2", "run.algorithm=ring", "results.audit=on")
    records, average = {node: run.nodes[node].rule.record for node in range(8)}, Mean()
    assert recompute(2, records, average) == []
    wrong = records[3]._replace(result=replace_bit(records[3].result))
    assert (
        "node 3: average of the models of [2, 3, 4] differs"
        in recompute(2, records | {3: wrong}, average)[0]
    )
    assert (
        "averaged models from nodes [4], but those nodes sent no model"
        in recompute(2, records | {4: records[4]._replace(sent=None)}, average)[0]
    )


def replace_bit(values: np.ndarray) -> np.ndarray:
    changed = values.copy()
    changed.view(np.uint32)[0] ^= 1
    return changed
