"""GASLoC, NoLoCo and SPARTA follow their formulas. Peers wait for each other, but not for ever."""

import random
from dataclasses import replace

import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.gasloc import GASLoC, GASLoCSettings
from healmpi.algorithms.noloco import NoLoCo, NoLoCoSettings
from healmpi.algorithms.sparta import Sparta, SpartaSettings
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES, MODEL, Message
from healmpi.node import NEVER, Overlay, Setup, Train, Trained
from healmpi.node.pace import LOCKSTEP, Pace
from healmpi.settings import UsageError

SIZE = 40
TIMED = Pace(hop=10, model_hop=15, gather=15, scatter=15, work=100, lag=7, asynchronous=True)


class Peers(Overlay):
    """An overlay in which a node knows all others."""

    def __init__(self, node: int, nodes: int):
        self._peers = tuple(peer for peer in range(nodes) if peer != node)

    def peers(self):
        return self._peers


def team(rule, settings, nodes: int, pace: Pace = LOCKSTEP, buffers: int = 0) -> list:
    """Return the nodes of a run, with different models."""
    models = np.random.default_rng(1).normal(size=(nodes, SIZE)).astype(np.float32)
    return [
        rule(
            Setup(node, nodes, settings, Peers(node, nodes), model, random.Random(1), Mean(),
                  pace=pace, buffers=buffers, seed=3)
        )
        for node, model in enumerate(models)
    ]  # fmt: skip


def play(nodes: list, cycle: int, dead: int | None = None) -> tuple[np.ndarray, np.ndarray, list]:
    """Run a cycle in lockstep. Return the models before and after the trainings, and the messages.

    dead: a node whose messages are lost, and that receives none
    """
    rng, tick = np.random.default_rng(cycle), 2 * cycle
    before = np.stack([one.model for one in nodes]).astype(np.float64)
    trained = (before + 0.1 * rng.normal(size=before.shape)).astype(np.float32)
    sent = []
    for one, model in zip(nodes, trained, strict=True):
        (train,) = one.begin(tick, cycle)
        assert isinstance(train, Train) and train.model is one.model
        sent += one.trained(Trained(tick, model))
    for one in nodes:
        assert one.wake == tick + 1
        one.receive(tick + 1, [m for m in sent if m.target == one.node and dead not in m[1:3]])
        one.alarm(tick + 1)
    return before, trained.astype(np.float64), sent


def models(nodes: list) -> np.ndarray:
    return np.stack([one.model for one in nodes])


# Formulas, recomputed in double precision.


@pytest.mark.parametrize(("alpha", "beta", "gamma"), [(0.5, 0.7, 0.7), (0.3, 0.9, 0.4)])
def test_noloco_takes_the_published_step(alpha, beta, gamma):
    settings = NoLoCoSettings(alpha, beta, gamma)
    pair, momentum = team(NoLoCo, settings, 2), np.zeros((2, SIZE))
    for cycle in range(1, 5):
        phi, theta, sent = play(pair, cycle, dead=1 if cycle == 3 else None)
        if cycle == 3:
            np.testing.assert_array_equal(models(pair), theta, "each keeps its own progress")
            continue
        learnt = (phi - theta).sum(axis=0)
        momentum = alpha * momentum - beta / 2 * learnt - gamma / 2 * (phi - phi[::-1])
        np.testing.assert_allclose(models(pair), phi + momentum, atol=1e-6)
    size = SIZE if beta == gamma else 2 * SIZE
    assert [len(one.payload) for one in sent] == [size] * 2
    assert NoLoCo.vector_size(settings, SIZE) == size


def test_gasloc_averages_with_its_peers_and_takes_an_outer_step():
    nodes, before, mixing = team(GASLoC, GASLoCSettings(0.7, 0.5), 3), None, np.full((3, 3), 1 / 3)
    for cycle in range(1, 5):
        phi, theta, _ = play(nodes, cycle, dead=2 if cycle == 3 else None)
        gossip = [[0.5, 0.5, 0], [0.5, 0.5, 0], [0, 0, 1]] if cycle == 3 else mixing
        ahead = phi + 0.7 * (theta - phi)
        momentum = 0 if before is None else 0.5 * (ahead - before)
        np.testing.assert_allclose(models(nodes), gossip @ ahead + momentum, atol=1e-6)
        before = ahead


@pytest.mark.parametrize("rule", [NoLoCo, GASLoC])
def test_buffers_are_only_averaged(rule):
    settings = rule.Settings() if rule is NoLoCo else GASLoCSettings(1.0, 0.5)
    pair = team(rule, settings, 2, buffers=3)
    for cycle in (1, 2):
        _, trained, _ = play(pair, cycle)
        mean, found = trained.mean(axis=0), models(pair)
        np.testing.assert_allclose(found[:, -3:], [mean[-3:]] * 2, rtol=1e-5)
    assert (abs(found - mean)[:, :-3] > 1e-3).any()


@pytest.mark.parametrize("rule", [NoLoCo, GASLoC, Sparta])
def test_a_node_with_an_infinite_model_recovers(rule):
    settings = SpartaSettings(entries=1.0) if rule is Sparta else rule.Settings()
    pair = team(rule, replace(settings, outer_rate=0.7) if rule is GASLoC else settings, 2)
    pair[0].model = np.full(SIZE, np.inf, np.float32)
    for cycle in range(1, 5):
        play(pair, cycle)
        assert np.isfinite(models(pair)).all()


def test_sparta_averages_the_same_few_entries_on_all_nodes():
    nodes, places = team(Sparta, SpartaSettings(entries=0.1), 3), set()
    for cycle in range(1, 31):
        _, trained, sent = play(nodes, cycle)
        found = models(nodes)
        (averaged,) = np.nonzero((found != trained).any(axis=0))
        assert len(averaged) == 4 and {len(one.payload) for one in sent} == {4}
        expected = trained.copy()
        expected[:, averaged] = trained[:, averaged].mean(axis=0)
        np.testing.assert_allclose(found, expected, rtol=1e-6)
        places |= set(averaged.tolist())
    assert len(places) > 30, "others in each cycle"


# Waiting, where messages and training take time.


def model(source: int, cycle: int) -> Message:
    return Message(MODEL, source, 0, cycle, 0, np.full(SIZE, 10.0 * source, np.float32))


def timed(nodes: int) -> Sparta:
    """Return a node that averages whole models."""
    return team(Sparta, SpartaSettings(entries=1.0), nodes, TIMED)[0]


def test_a_node_waits_for_its_peers_but_not_for_ever():
    one, zeros = timed(3), np.zeros(SIZE, np.float32)
    one.begin(1000, 1)
    one.receive(1010, [model(1, 1)])
    assert len(one.trained(Trained(1050, zeros))) == 2
    assert one.wake == 1000 + 7 + 100 + 10 + 2 * 5, "others train longer, and send to two peers"
    one.receive(1060, [model(2, 1)])
    assert one.wake == NEVER and one.model[0] == 10

    one.begin(2000, 2)
    one.trained(Trained(2050, zeros))
    one.receive(2060, [model(1, 2), model(1, 3)])
    assert one.wake == 2127 and one.model[0] == 0, "node 2 has crashed"
    one.alarm(one.wake)
    assert one.model[0] == 5

    one.begin(3000, 3)
    one.receive(3001, [model(2, 2)])
    one.trained(Trained(3050, zeros))
    assert one.wake == NEVER and one.model[0] == 5, "it was early, and only one was there last time"


def test_nodes_stay_in_the_same_round():
    """A pair could not average if one node was still busy when the other began."""
    run = simulate(
        *drawn.TINY, "run.nodes=12", "run.cycles=9", "run.algorithm=noloco", "clock.kind=virtual",
        "network.profile=aws", "compute.profile=stragglers", "clock.patience=1",
    )  # fmt: skip
    assert run.column("trained").all() and {one.updated_in for one in run.nodes.values()} == {9}


# In complete runs. Ranks, crashes, checkpoints and simulated time are tested with all algorithms.


def test_only_the_averaged_entries_count_as_bytes():
    run = simulate(
        "data.dataset=mnist10k", "model.name=logistic", "data.samples=300", "learner.local_steps=1",
        "run.algorithm=sparta", "run.nodes=4", "run.cycles=2", "rule.entries=0.01",
    )  # fmt: skip
    sent = round(0.01 * run.learner.size)
    assert (run.of_kinds("bytes_out", MODEL) == 3 * (HEADER_BYTES + 4 * sent)).all()


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (["run.algorithm=noloco", "rule.average=median", "rule.tolerated=1"], "at most 2 models"),
        (["run.algorithm=sparta", "rule.participation=0.5"], "in which all nodes take part"),
        (["run.algorithm=sparta", "faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=alie"],
         "send whole models"),
    ],
)  # fmt: skip
def test_what_makes_no_sense_is_rejected(given, words):
    with pytest.raises(UsageError, match=words):
        Config.load(None, given).resolve()
