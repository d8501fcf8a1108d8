"""The one-peer and the Base-(k+1) graph give the exact mean after the published number of rounds."""

import math
import random

import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.dsgd import DecentralizedSGD
from healmpi.config.configuration import Config
from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, CycleStarted, Node, Setup, Step, Trained
from healmpi.node.pace import LOCKSTEP, Pace
from healmpi.overlay.base_k import BaseK, BaseKSettings
from healmpi.overlay.one_peer import OnePeer
from healmpi.overlay.topology import Start
from healmpi.settings import UsageError


def base_k(nodes: int, k: int = 1) -> BaseK:
    return BaseK(BaseKSettings(k), nodes, 0)


def nodes_of(topology, pace: Pace = LOCKSTEP) -> list[Node]:
    """Node i begins with the i-th unit vector, so the models are the rows of the mixing matrix."""
    found, count = [], topology.nodes
    for node, model in enumerate(np.eye(count, dtype=np.float32)):
        overlay = topology.overlay(Start(node, range(count), 1, random))
        rule = DecentralizedSGD(Setup(node, count, None, overlay, model, random, Mean(), pace=pace))
        found.append(Node(node, overlay, rule, pace))
    return found


def start(node: Node, tick: int, cycle: int) -> list[Message]:
    (train,) = node.handle(CycleStarted(tick, cycle))
    return node.handle(Trained(tick, train.model))


def play(nodes: list[Node], cycles, silent: int | None = None) -> np.ndarray:
    """Run cycles in which nothing is learnt, and return the models. silent: its messages are lost."""
    for cycle in cycles:
        inbox = [[] for _ in nodes]
        for node in nodes:
            for one in start(node, 2 * cycle, cycle):
                inbox[one.target] += [one] * (one.source != silent)
        for node in nodes:
            node.handle(Step(2 * cycle + 1, inbox[node.id]))
    return np.stack([node.model for node in nodes])


@pytest.mark.parametrize("rounds", range(1, 8))
@pytest.mark.parametrize("first", [1, 3])
def test_one_peer_gives_the_exact_mean_if_n_is_a_power_of_two(rounds, first):
    nodes = nodes_of(OnePeer(None, 2**rounds, 0))
    assert (play(nodes, range(first, first + rounds - 1)) == 0).any()
    assert (play(nodes, [first + rounds - 1]) == 2.0**-rounds).all()


@pytest.mark.parametrize("count", [3, 6, 20])
def test_with_other_numbers_one_peer_only_approaches_the_mean(count):
    nodes, rounds = nodes_of(OnePeer(None, count, 0)), math.ceil(math.log2(count))
    once = play(nodes, range(1, rounds + 1))
    assert once.min() > 0 and np.ptp(once) == 2.0**-rounds
    np.testing.assert_allclose(play(nodes, range(rounds + 1, 10 * rounds)), 1 / count, atol=1e-5)


@pytest.mark.parametrize("k", [1, 2, 3, 4, 7])
def test_base_k_gives_the_exact_mean_for_any_n(k):
    for count in (*range(k + 1, 42), 63, 100, 127):
        graph = base_k(count, k)
        assert graph.period <= 2 * math.log(count, k + 1) + 2
        found = play(nodes_of(graph), range(1, graph.period + 1))
        np.testing.assert_allclose(found, 1 / count, rtol=1e-5, err_msg=f"{count} nodes")


@pytest.mark.parametrize(("count", "k"), [(7, 1), (25, 1), (25, 2), (47, 2), (59, 3), (23, 4)])
def test_each_graph_of_base_k_is_symmetric_and_has_degree_k(count, k):
    graph = base_k(count, k)
    for cycle in range(1, graph.period + 1):
        mixing = play(nodes_of(graph), [cycle])
        assert (mixing == mixing.T).all() and np.count_nonzero(mixing, axis=1).max() <= k + 1


def test_base_k_takes_the_shorter_of_its_two_constructions():
    """Lengths as in the authors' code."""
    lengths = {(5, 1): 5, (6, 1): 4, (64, 1): 6, (7, 2): 4, (25, 4): 2}
    assert {case: base_k(*case).period for case in lengths} == lengths


def test_the_weight_of_a_lost_model_stays_with_the_receiver():
    graph = base_k(23, 2)
    for cycle in range(1, graph.period + 1):
        expected = play(nodes_of(graph), [cycle])
        missing = expected[:, 18].copy()
        expected[:, 18] = 0
        found = play(nodes_of(graph), [cycle], silent=18)
        np.testing.assert_allclose(found, expected + np.diag(missing), rtol=1e-6)


def test_a_node_waits_for_all_peers_of_its_round_and_keeps_its_weights():
    """Node 6 of 7 has no peer in the first two cycles, then nodes 0 and 3 with weights of 3/7."""
    pace = Pace(hop=10, model_hop=15, work=100, asynchronous=True)
    node, models = nodes_of(base_k(7, 2), pace)[6], np.eye(7, dtype=np.float32)
    for cycle in (1, 2):
        assert start(node, 1000 * cycle, cycle) == [] and node.wake == NEVER
    node.handle(Step(2500, [Message(MODEL, 0, 6, 3, 2400, models[0])]))
    assert [one.target for one in start(node, 3000, 3)] == [0, 3]
    assert node.handle(CycleStarted(3050, 4)) == [], "it is still waiting"
    node.handle(Step(3060, [Message(MODEL, 3, 6, 3, 3040, models[3])]))
    np.testing.assert_allclose(node.model, np.array([3, 0, 0, 3, 0, 0, 1]) / 7, rtol=1e-6)


@pytest.mark.parametrize(
    "clock", ["", "clock.kind=virtual network.profile=aws compute.profile=phones clock.patience=1"]
)
@pytest.mark.parametrize(("name", "count", "cycles"), [("one-peer", 8, 3), ("base-k", 5, 5)])
def test_runs_without_learning_end_with_the_mean_of_the_initial_models(name, count, cycles, clock):
    still = *drawn.TINY, f"run.nodes={count}", "model.initial=independent", "learner.optimizer=sgd"
    still += "learner.learning_rate=1e-30", f"run.cycles={cycles}"
    apart = simulate(*still, "run.algorithm=custom", "topology.name=ring", "rule.name=isolated")
    initial = apart.host.result(True).models
    run = simulate(*still, f"run.algorithm={name}", *clock.split())
    assert initial.std(axis=0).max() > 0.1 and run.complaints == []
    np.testing.assert_allclose(run.host.result(True).models, [initial.mean(0)] * count, atol=1e-6)


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (["run.algorithm=base-k", "run.nodes=4", "topology.degree=4"], "less than run.nodes"),
        (["run.algorithm=one-peer", "rule.average=median", "rule.tolerated=1"], "at most 2 models"),
    ],
)
def test_what_makes_no_sense_is_rejected(given, words):
    with pytest.raises(UsageError, match=words):
        Config.load(None, given).resolve()
