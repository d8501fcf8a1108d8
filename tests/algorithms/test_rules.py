"""Gossip and epidemic learning follow their steps, and all algorithms equal a serial computation."""

import random
from dataclasses import replace

import numpy as np
import pytest
from simulate import simulate

from healmpi import streams
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.epidemic import Epidemic, EpidemicSettings
from healmpi.algorithms.gossip import Gossip, GossipSettings
from healmpi.algorithms.heal.rule import GLOBAL_MODEL
from healmpi.engine.audit import recompute
from healmpi.learning.learners.learner import TrainJob
from healmpi.messages import GROUP_REDUCTION, MODEL, Message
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


# Complete runs, compared with a few lines of numpy without nodes, messages or ticks.


def train_of(run, cycle: int):
    """Return a function that trains a node's model as the learner does, for the serial
    computation.
    """
    learner = run.learner
    return lambda node, start: (
        learner.train([TrainJob(node, 0, cycle, np.ascontiguousarray(start, np.float32))])[0].model
    )


def mean(vectors) -> np.ndarray:
    return np.mean(np.array(vectors, np.float64), axis=0)


@pytest.mark.parametrize("algorithm, distances", [("ring", (-1, 1)), ("chord", (1, 2, 4))])
def test_epidemic_on_a_static_graph_is_decentralized_sgd(algorithm, distances):
    n, cycles = 7, 3
    run = simulate(
        *SMALL,
        f"run.nodes={n}",
        f"run.cycles={cycles}",
        f"run.algorithm={algorithm}",
        "model.initial=independent",
    )
    learner = run.learner
    models = [learner.initial(node) for node in range(n)]
    for cycle in range(1, cycles + 1):
        train = train_of(run, cycle)
        trained = [train(node, models[node]) for node in range(n)]
        # Each node receives the models of the nodes at these distances.
        models = [
            mean([trained[node], *(trained[(node - distance) % n] for distance in distances)])
            for node in range(n)
        ]
    assert np.allclose(models, run.host.population.models(), atol=1e-6)


def test_epidemic_on_a_complete_graph_gives_all_nodes_the_same_average():
    run = simulate(
        *SMALL, "run.nodes=6", "run.cycles=2", "run.algorithm=custom", "topology.name=complete", "rule.name=epidemic",
        "model.initial=independent",
    )  # fmt: skip
    models = [run.learner.initial(node) for node in range(6)]
    for cycle in (1, 2):
        train = train_of(run, cycle)
        models = [mean([train(node, models[node]) for node in range(6)])] * 6
    assert np.allclose(models, run.host.population.models(), atol=1e-6)


def test_federated_is_fedavg():
    run = simulate(
        *SMALL,
        "run.nodes=6",
        "run.cycles=3",
        "run.algorithm=federated",
        "model.initial=independent",
    )
    models = [run.learner.initial(node) for node in range(6)]
    for cycle in (1, 2, 3):
        train = train_of(run, cycle)
        models = [mean([train(node, models[node]) for node in range(1, 6)])] * 6
    assert np.allclose(models, run.host.population.models(), atol=1e-6)


def test_gaia_averages_at_each_server_and_then_among_servers():
    run = simulate(
        *SMALL, "run.nodes=9", "topology.servers=3", "run.cycles=3", "run.algorithm=gaia"
    )
    models = [run.learner.initial(0)] * 9
    for cycle in (1, 2, 3):
        train = train_of(run, cycle)
        parts = [
            mean([train(node, models[node]) for node in (server + 1, server + 2)])
            for server in (0, 3, 6)
        ]
        models = [mean(parts)] * 9
    assert np.allclose(models, run.host.population.models(), atol=1e-6)


@pytest.mark.parametrize("merge", ["plain", "age"])
def test_gossip_equals_a_serial_computation_with_the_same_messages(merge):
    """The receivers are random. Given the messages of the run, each model is an average followed by
    a training.
    """
    n, cycles = 8, 4
    run = simulate(
        *SMALL, f"run.nodes={n}", f"run.cycles={cycles}", "run.algorithm=custom", "topology.name=ring", "rule.name=gossip",
        f"rule.merge={merge}", "model.initial=independent",
    )  # fmt: skip
    rules = [run.nodes[node].rule for node in range(n)]
    rngs = [streams.picker(run.config.run.seed, "learning", node, 0) for node in range(n)]
    models, ages = [run.learner.initial(node) for node in range(n)], [0] * n
    for cycle in range(1, cycles + 1):
        to = [
            rngs[node].sample(tuple(sorted({(node - 1) % n, (node + 1) % n})), 1)[0]
            for node in range(n)
        ]
        merged, older = [], []
        for node in range(n):
            sources = sorted({node, *(source for source in range(n) if to[source] == node)})
            weights = [
                ages[source] if merge == "age" and any(ages[one] for one in sources) else 1
                for source in sources
            ]
            merged.append(
                np.average(
                    np.array([models[source] for source in sources], np.float64),
                    axis=0,
                    weights=weights,
                )
            )
            older.append(max(ages[source] for source in sources))
        train = train_of(run, cycle)
        models, ages = [train(node, merged[node]) for node in range(n)], [age + 1 for age in older]
    assert (
        np.allclose(models, run.host.population.models(), atol=1e-6)
        and [rule.age for rule in rules] == ages
    )


def test_settings_are_frozen():
    settings = GossipSettings(fanout=1)
    assert replace(settings, fanout=2).fanout == 2 and settings.fanout == 1
    with pytest.raises(AttributeError):
        settings.fanout = 2


# Traffic.


# Models sent in a cycle with n=100 and c=20, as published or by the formula of the topology.
MODELS = {
    "federated": 2 * 99, "gaia": 2 * 95 + 5 * 4, "gossip": 100, "epidemic": 100 * 10, "ring": 100 * 2, "chord": 100 * 7,
}  # fmt: skip


@pytest.mark.parametrize("algorithm", MODELS)
def test_the_number_of_models_sent_in_a_cycle_follows_the_formula(algorithm):
    run = simulate(
        "data.dataset=synthetic", "data.samples=300", "data.features=3", "model.name=logistic", "run.nodes=100", "run.cycles=4",
        f"run.algorithm={algorithm}", "learner.local_steps=1", "evaluation.every=0",
    )  # fmt: skip
    sent = run.of_kinds("messages_out", MODEL, GLOBAL_MODEL, GROUP_REDUCTION).sum(axis=(1, 2))
    assert sent.tolist() == [MODELS[algorithm]] * 4


def test_fedlay_sends_about_as_many_models_as_published():
    counts = []
    for seed in range(1, 6):
        run = simulate(
            "data.dataset=synthetic", "data.samples=300", "data.features=3", "model.name=logistic", "run.nodes=100", "run.cycles=1",
            "run.algorithm=fedlay", f"run.seed={seed}", "learner.local_steps=1", "evaluation.every=0",
        )  # fmt: skip
        links = sum(len(node.view) for node in run.nodes.values())
        counts.append(int(run.of_kinds("messages_out", MODEL)[0].sum()))
        assert counts[-1] == links
    print(f"models in a cycle: {counts}; published 956")
    assert all(940 <= count <= 1000 for count in counts)
