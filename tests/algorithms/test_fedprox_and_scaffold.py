"""FedProx and SCAFFOLD correct the gradients as their publications say."""

import numpy as np
import pytest
from support.algorithms.serial_training import SKEWED, sizes, trained
from support.runs.simulate import simulate

from healmpi.config.configuration import Config
from healmpi.messages import MODEL
from healmpi.node import Trained
from healmpi.runs import preparation
from healmpi.settings import UsageError

# FedProx and SCAFFOLD, compared with gradients written by hand. A batch contains a whole shard, so
# that the order of samples has no effect.

RATE, STEPS = 0.3, 4
WHOLE = (
    *SKEWED,
    "run.nodes=6",
    "run.cycles=3",
    f"learner.learning_rate={RATE}",
    "learner.weight_decay=0",
    "learner.batch_size=1000",
)
WHOLE = (*WHOLE, f"learner.local_steps={STEPS}")


def gradient_of(run, node: int):
    """Return the gradient of a logistic regression's mean loss on a node's shard, as a function of
    the model. float64.
    """
    chosen, config = run.config.chosen, run.config.run
    data = preparation.load(chosen, config.seed)
    rows = chosen.partition.parts(data, config.nodes, config.seed)[node]
    x, target = (
        data.scaled(data.train_x[rows]).astype(np.float64),
        np.eye(data.classes)[data.train_y[rows]],
    )

    def gradient(model: np.ndarray) -> np.ndarray:
        weight, bias = (
            model[: target.shape[1] * x.shape[1]].reshape(-1, x.shape[1]),
            model[-target.shape[1] :],
        )
        scores = np.exp(x @ weight.T + bias)
        error = (scores / scores.sum(axis=1, keepdims=True) - target) / len(x)
        return np.concatenate([(error.T @ x).ravel(), error.sum(axis=0)])

    return gradient


@pytest.mark.parametrize("mu", [0.0, 0.5])
def test_fedprox_pulls_towards_the_model_before_training(mu):
    run = simulate(*WHOLE, "run.algorithm=federated", f"learner.proximal={mu}")
    model = run.learner.initial(0).astype(np.float64)
    for _ in range(3):
        ends = []
        for node in range(1, 6):
            gradient, y = gradient_of(run, node), model.copy()
            for _ in range(STEPS):
                y = y - RATE * (gradient(y) + mu * (y - model))
            ends.append(y)
        model = np.mean(ends, axis=0)
    assert np.allclose(run.nodes[0].model, model, atol=1e-5)


def test_fedprox_works_with_adam_and_is_not_part_of_the_reported_loss():
    given = (
        *SKEWED,
        "run.algorithm=federated",
        "run.nodes=4",
        "run.cycles=2",
        "learner.optimizer=adam",
        "learner.local_steps=1",
    )
    plain, pulled = simulate(*given), simulate(*given, "learner.proximal=2.0")
    # The first step starts from the model that the job began with, where the proximal term is zero.
    assert pulled.column("train_loss").tobytes() == plain.column("train_loss").tobytes()
    longer = "learner.local_steps=5"
    assert (
        simulate(*given, longer, "learner.proximal=2.0").nodes[1].model.tobytes()
        != simulate(*given, longer).nodes[1].model.tobytes()
    )


def scaffold(
    run, clients, weights, parts=None
) -> tuple[np.ndarray, np.ndarray, dict[int, np.ndarray]]:
    """SCAFFOLD: Karimireddy et al. 2020 (arXiv 1910.06378), algorithm 1, option II.

    parts: the clients that take part in each cycle; None: all clients. Returns x, c and c_i.
    """
    x = run.learner.initial(0).astype(np.float64)
    c, own = np.zeros_like(x), {node: np.zeros_like(x) for node in clients}
    for part in parts or [clients] * run.config.run.cycles:
        dx, dc = [], []
        for node in part:
            gradient, y = gradient_of(run, node), x.copy()
            for _ in range(STEPS):
                y = y - RATE * (gradient(y) - own[node] + c)
            new = own[node] - c + (x - y) / (STEPS * RATE)
            dx.append(y - x)
            dc.append(new - own[node])
            own[node] = new
        x, c = (
            x + np.average(dx, axis=0, weights=weights),
            c + len(part) / len(clients) * np.average(dc, axis=0, weights=weights),
        )
    return x, c, own


@pytest.mark.parametrize("weighting", ["hubs", "samples"])
@pytest.mark.parametrize("algorithm, servers", [("federated", (0,)), ("gaia", (0, 3))])
def test_scaffold_with_all_clients_is_the_published_algorithm(algorithm, servers, weighting):
    """All servers have equally many clients, so that the mean of their means is the mean over all
    clients.
    """
    given = (
        *WHOLE,
        f"run.algorithm={algorithm}",
        "topology.servers=2",
        f"rule.weighting={weighting}",
        "results.audit=on",
    )
    run = simulate(*given, "rule.control_variates=true")
    clients = [node for node in range(6) if node not in servers]
    x, c, own = scaffold(run, clients, sizes(run)[clients] if weighting == "samples" else None)
    held = {node: run.nodes[node].rule._variant.variates for node in range(6)}
    assert (
        np.allclose(run.host.population.models(), [x] * 6, atol=1e-5)
        and run.complaints == []
        and run.host.end_of_cycle.audited
    )
    assert all(np.allclose(held[node].common, c, atol=1e-5) for node in range(6))
    assert (
        all(np.allclose(held[node].own, own[node], atol=1e-4) for node in clients)
        and np.abs(c).max() > 1e-3
    )
    plain = simulate(*given)
    assert not np.allclose(plain.nodes[0].model, x, atol=1e-4), (
        "with skewed labels the result differs from FedAvg's"
    )


def test_scaffold_with_some_clients_is_the_published_algorithm():
    """The common control variate changes by |S| / N times the mean change of the clients in S, so
    that it stays the mean over all.
    """
    run = simulate(
        *WHOLE,
        "run.cycles=6",
        "run.algorithm=federated",
        "rule.control_variates=true",
        "rule.participation=0.4",
        "results.audit=on",
    )
    parts = [np.flatnonzero(row).tolist() for row in run.of_kinds("messages_out", MODEL)[..., 0]]
    assert {len(part) for part in parts} == {2} and len({tuple(part) for part in parts}) > 2, (
        "two of five clients train, and they change"
    )
    x, c, own = scaffold(run, range(1, 6), None, parts)
    held = {node: run.nodes[node].rule._variant.variates for node in range(6)}
    assert (
        np.allclose(run.host.population.models(), [x] * 6, atol=1e-5)
        and run.complaints == []
        and run.host.end_of_cycle.audited
    )
    assert np.allclose(held[0].common, c, atol=1e-5) and np.abs(c).max() > 1e-3
    assert all(np.allclose(held[node].own, own[node], atol=1e-4) for node in own)
    assert np.allclose(c, np.mean(list(own.values()), axis=0), atol=1e-6)


def test_the_common_control_variate_is_the_mean_of_the_clients_variates():
    """SCAFFOLD relies on this invariant. It holds for minibatches of any size."""
    run = simulate(
        *SKEWED,
        "run.nodes=8",
        "run.cycles=6",
        "run.algorithm=federated",
        "rule.control_variates=true",
    )
    held = [run.nodes[node].rule._variant.variates for node in range(8)]
    mean = np.mean([one.own for one in held[1:]], axis=0)
    assert np.allclose(held[0].common, mean, atol=1e-6) and all(
        one.common.tobytes() == held[0].common.tobytes() for one in held
    )
    assert not held[0].own.any(), "a server does not train"


def test_clients_without_a_hub_and_newcomers_train_without_correction():
    run = simulate(
        *SKEWED, "run.nodes=6", "run.cycles=5", "run.algorithm=federated", "rule.control_variates=true", "results.audit=on",
        "faults.plan=[{cycle = 3, nodes = [0]}, {kind = 'churn', cycle = 5, nodes = [2]}]",
    )  # fmt: skip
    held = {node: run.nodes[node].rule._variant.variates for node in range(6)}
    assert all(held[node].correction() is None for node in range(1, 6)) and run.complaints == [], (
        "without a server there is no correction"
    )
    alone = run.nodes[1].rule
    (job,) = alone.begin(10**6, 6)
    assert job.correction is None
    done = trained(run, 6, 1, job.model)
    alone.trained(Trained(10**6, done.model, done.steps))
    mean = (job.model - done.model) / (done.steps * run.config.learner.learning_rate)
    assert np.allclose(held[1].own, mean, atol=1e-6), (
        "its own control variate is still the mean of its gradients"
    )


def test_control_variates_double_the_size_of_model_messages():
    given = (*SKEWED, "run.nodes=6", "topology.servers=2", "run.cycles=1", "run.algorithm=gaia")
    plain, run = simulate(*given), simulate(*given, "rule.control_variates=true")
    size = run.learner.size
    assert (run.column("messages_out") == plain.column("messages_out")).all()
    vectors = run.column("messages_out")[
        ..., [kind.carries_model for kind in run.config.chosen.kinds]
    ].sum()
    assert run.column("bytes_out").sum() - plain.column("bytes_out").sum() == 4 * size * vectors, (
        "each vector has twice the size"
    )


@pytest.mark.parametrize(
    "other", ["learner.optimizer=adam", "learner.momentum=0.9", "learner.proximal=0.1"]
)
def test_control_variates_require_plain_sgd(other):
    given = ["learner.optimizer=sgd", "rule.control_variates=true"]
    Config.load(None, given).resolve()
    with pytest.raises(
        UsageError,
        match=r"rule.control_variates = True is not allowed: expected false unless learner.optimizer = 'sgd', .*plain SGD steps",
    ):
        Config.load(None, [*given, other]).resolve()
