"""Algorithms give the models of a serial computation, and send as many as their formulas say."""

from dataclasses import replace

import numpy as np
import pytest
from support.runs.simulate import simulate

from healmpi import streams
from healmpi.algorithms.gossip import GossipSettings
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.learning.learners.learner import TrainJob
from healmpi.messages import GROUP_REDUCTION, MODEL

SMALL = (
    "data.dataset=synthetic",
    "data.samples=200",
    "data.features=4",
    "model.name=logistic",
    "learner.optimizer=sgd",
)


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
