"""FedAsync, FedBuff and AD-PSGD follow their formulas, learn in both clocks, and are audited."""

import random

import numpy as np
import pytest
from support.algorithms.star_of_nodes import SPAMBASE, Star, message, vector
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.algorithms.adpsgd import PAIR_ANSWER, PAIR_MODEL, AdPsgd
from healmpi.algorithms.asynchronous_server import (
    FedAsync,
    FedAsyncSettings,
    FedBuff,
    FedBuffSettings,
)
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.messages import MODEL
from healmpi.node import NEVER, Setup, Train, Trained
from healmpi.settings import NoSettings


def made(kind, settings, node: int):
    return kind(Setup(node, 6, settings, Star(node), vector(2, 4), random.Random(1), Mean()))


# FedAsync and FedBuff.


def test_fedasync_mixes_each_model_by_its_staleness():
    server = made(FedAsync, FedAsyncSettings(mixing=0.6, staleness_power=0.5), 0)
    assert server.begin(0, 1) == [], "a server does not train"
    answers = server.receive(
        1, [message(MODEL, 1, 4, 8), message(MODEL, 2, 0, 0), message(MODEL, 3, 1, 1)]
    )
    expected, models = np.array([2.0, 4.0]), ([4, 8], [0, 0], [1, 1])
    for staleness, (answer, model) in enumerate(zip(answers, models, strict=True)):
        alpha = 0.6 / np.sqrt(1 + staleness)
        expected = (1 - alpha) * expected + alpha * np.array(model)
        assert (
            answer.kind == GLOBAL_MODEL
            and answer.number == staleness + 1
            and answer.target == staleness + 1
        )
        np.testing.assert_allclose(answer.payload, expected, rtol=1e-6)
    server.receive(2, [message(MODEL, 1, 5, 5, number=3)])
    np.testing.assert_allclose(
        server.model, 0.4 * expected + 0.6 * 5, rtol=1e-6, err_msg="trained on the newest version"
    )


def test_fedbuff_makes_a_step_when_enough_updates_have_arrived():
    server = made(FedBuff, FedBuffSettings(buffer_size=3, server_rate=2.0), 0)
    first, second = server.receive(1, [message(MODEL, 1, 1, 0), message(MODEL, 2, 0, 3)])
    assert first.payload.tolist() == second.payload.tolist() == [2, 4] and server.version == 0
    server.version = 3  # as if the server had made as many steps since
    server.receive(2, [message(MODEL, 3, 4, 4, number=0)])
    expected = np.array([2, 4]) + 2 / 3 * (
        np.array([1, 0]) + np.array([0, 3]) + np.array([4, 4]) / np.sqrt(1 + 3)
    )
    np.testing.assert_allclose(server.model, expected, rtol=1e-6)
    assert server.version == 4


@pytest.mark.parametrize("kind", [FedAsync, FedBuff])
def test_a_client_trains_the_servers_model_and_reports_its_version(kind):
    client = made(kind, kind.Settings(), 1)
    (train,) = client.begin(0, 1)
    assert isinstance(train, Train) and train.model is client.model
    (sent,) = client.trained(Trained(0, vector(3, 7)))
    assert (sent.kind, sent.target, sent.number) == (MODEL, 0, 0) and sent.payload.tolist() == (
        [3, 7] if kind is FedAsync else [1, 3]
    )
    client.receive(2, [message(GLOBAL_MODEL, 0, 9, 9, number=5, cycle=0)])
    assert client.model.tolist() == [3, 7], "an answer to an earlier request"
    client.receive(2, [message(GLOBAL_MODEL, 0, 9, 9, number=5)])
    assert (
        client.model.tolist() == [9, 9]
        and client.version == 5
        and client.wake == NEVER
        and client.updated_in == 1
    )


# AD-PSGD.


def test_pairs_average_and_add_what_they_learn_in_the_meantime():
    """The sum of both models changes only by what the two nodes have learnt."""
    active, passive = made(AdPsgd, NoSettings(), 0), made(AdPsgd, NoSettings(), 1)
    passive.model = vector(10, 0)
    ask, train = active.begin(0, 1)
    assert ask.kind == PAIR_MODEL and ask.target % 2 == 1 and isinstance(train, Train)
    assert [type(one) for one in passive.begin(0, 1)] == [Train], (
        "nodes with odd ids send no request"
    )
    active.trained(Trained(0, vector(3, 4)))  # the update is (1, 0)
    (answer,) = passive.receive(1, [ask])
    assert (
        answer.kind == PAIR_ANSWER
        and answer.payload.tolist() == [10, 0]
        and passive.model.tolist() == [6, 2]
    )
    # the update is (0, 8), computed from the model before averaging
    passive.trained(Trained(1, vector(10, 8)))
    assert passive.model.tolist() == [6, 10]
    active.receive(2, [answer])
    assert active.model.tolist() == [7, 2] and (active.model + passive.model).tolist() == [
        2 + 10 + 1,
        4 + 0 + 8,
    ]


def test_a_neighbour_that_does_not_answer_changes_nothing():
    active = made(AdPsgd, NoSettings(), 0)
    active.begin(0, 1)
    active.alarm(active.wake)
    late = message(PAIR_ANSWER, 1, 100, 100)
    assert active.receive(9, [late]) == [] and active.model.tolist() == [2, 4]


@pytest.mark.parametrize("clock", ["lockstep", "virtual"])
@pytest.mark.parametrize("name", ["fedasync", "fedbuff", "adpsgd"])
def test_asynchronous_algorithms_learn_in_both_clocks_and_are_audited(name, clock):
    run = simulate(
        *SPAMBASE,
        "run.nodes=20",
        "run.cycles=25",
        f"run.algorithm={name}",
        f"clock.kind={clock}",
        "results.audit=on",
    )
    accuracy = run.accuracy()
    print(f"{name}, {clock}: {accuracy[[0, 9, 24]].round(3)}")
    assert accuracy[-1] > 0.85 and run.host.end_of_cycle.audited and not run.complaints


def test_the_audit_finds_a_wrong_combination_of_models(monkeypatch):
    right = Mean.combine
    monkeypatch.setattr(
        Mean,
        "combine",
        lambda self, vectors, shares: right(self, vectors, shares) + np.float32(1e-3),
    )
    run = simulate(*drawn.TINY, "run.nodes=4", "run.cycles=2", "run.algorithm=fedasync")
    assert (
        "cycle 1: a combination of 2 models differs from its serial recomputation" in run.complaints
    )
