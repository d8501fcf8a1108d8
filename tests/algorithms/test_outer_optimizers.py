"""Outer optimizers follow their publications, and momentum survives the nodes that keep it."""

import copy

import numpy as np
import pytest
import torch
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate

from healmpi.algorithms.heal.settings import HealSettings
from healmpi.algorithms.outer_optimizers import (
    ADAM,
    MOMENTUM,
    NESTEROV,
    RATES,
    YOGI,
    outer_of,
)
from healmpi.config.configuration import Config
from healmpi.config.effects.notes import notes_on
from healmpi.learning.learners.learner import TrainJob
from healmpi.settings import UsageError

SIZE = 500
SMALL = (
    "data.dataset=synthetic",
    "data.samples=300",
    "data.features=6",
    "model.name=logistic",
    "learner.optimizer=sgd",
    "results.audit=on",
)


def outer(kind: str, rate: float = 0.0, momentum: float = 0.9, **more):
    return outer_of(HealSettings(outer=kind, outer_rate=rate, outer_momentum=momentum, **more))


def models(count: int) -> list[np.ndarray]:
    """Return a start and averages of trained models that do not depend on the steps."""
    rng = np.random.default_rng(3)
    return [rng.normal(size=SIZE).astype(np.float32) for _ in range(count)]


def steps(one, means: list[np.ndarray]) -> list[np.ndarray]:
    """Take a step for each mean, and return the global models."""
    found = []
    for mean in means:
        found.append(one.step(mean))
        one.take(found[-1])
    return found


def serial(kind: str, rate: float, mu: float, start: np.ndarray, means) -> list[np.ndarray]:
    """Return the global models of the published formulas, in float64."""
    phi, m, v, found = start.astype(float), np.zeros(SIZE), np.full(SIZE, 1e-6), []
    for mean in means:
        change = phi - mean
        if kind == MOMENTUM:
            m = mu * m - rate * change
            phi = phi + m
        elif kind == NESTEROV:
            m = mu * m + change
            phi = phi - rate * (change + mu * m)
        else:
            m = mu * m + (1 - mu) * change
            v = v - 0.01 * (v - change**2 if kind == ADAM else change**2 * np.sign(v - change**2))
            phi = phi - rate * m / (np.sqrt(v) + 1e-3)
        found.append(phi)
    return found


@pytest.mark.parametrize("kind", [MOMENTUM, NESTEROV, ADAM, YOGI])
def test_steps_equal_the_published_formulas(kind):
    start, *means = models(30)
    one = outer(kind)
    assert one.step(means[0]) is means[0], "without a global model the mean is the next one"
    one.take(start)
    found = steps(one, means)
    assert np.allclose(found, serial(kind, RATES[kind], 0.9, start, means), atol=2e-4)
    assert not found[-1].flags.writeable


def test_nesterov_is_that_of_torch():
    start, *means = models(30)
    one = outer(NESTEROV)
    one.take(start)
    found = steps(one, means)
    weights = torch.nn.Parameter(torch.tensor(start))
    optimizer = torch.optim.SGD([weights], lr=0.7, momentum=0.9, nesterov=True)
    for mean, model in zip(means, found, strict=True):
        weights.grad = weights.detach() - torch.tensor(mean)
        optimizer.step()
        assert np.allclose(weights.detach(), model, atol=1e-4)


def test_adam_with_its_bias_correction_is_that_of_torch():
    """tau is tiny, since torch adds it after the correction."""
    start, *means = models(30)
    given = {"outer_initial": "zero", "outer_correction": "adam", "outer_tau": 1e-12}
    found = steps_from(outer(ADAM, 0.05, 0.8, outer_decay=0.95, **given), start, means)
    weights = torch.nn.Parameter(torch.tensor(start))
    optimizer = torch.optim.Adam([weights], lr=0.05, betas=(0.8, 0.95), eps=1e-12)
    for mean, model in zip(means, found, strict=True):
        weights.grad = weights.detach() - torch.tensor(mean)
        optimizer.step()
        assert np.allclose(weights.detach(), model, rtol=0, atol=1e-5)


def test_adam_stores_a_count_of_steps_only_for_a_bias_correction():
    start, *means = models(3)
    plain, corrected = outer(ADAM), outer(ADAM, outer_correction="adam")
    for one in (plain, corrected):
        steps_from(one, start, means)
    assert plain.state()["own"].keys() == {"model", "_buffers", "_moments"}
    assert corrected.state()["own"]["_steps"] == 2


@pytest.mark.parametrize("kind", [MOMENTUM, NESTEROV])
def test_with_rate_one_and_without_momentum_it_is_federated_averaging(kind):
    phi, *means = models(5)
    one = outer(kind, 1.0, 0.0)
    one.take(phi)
    for mean, model in zip(means, steps(one, means), strict=True):
        assert np.array_equal(model, phi - (phi - mean))
        phi = model


@pytest.mark.parametrize("kind", [MOMENTUM, NESTEROV])
def test_a_node_that_has_only_seen_the_global_models_continues_with_the_same_bits(kind):
    start, *means = models(12)
    hub, client, late = outer(kind), outer(kind), outer(kind)
    for model in [start, *steps_from(hub, start, means[:6])]:
        client.take(model)
    late.take(model)
    assert np.array_equal(client.step(means[6]), hub.step(means[6]))
    first = np.abs(late.step(means[6]) - hub.step(means[6])).max()
    for model in steps(hub, means[6:]):
        late.take(model)
    last = np.abs(late.step(start) - hub.step(start)).max()
    assert last < 0.05 * first, "a node that joined late soon has the same momentum"


def steps_from(one, start: np.ndarray, means: list[np.ndarray]) -> list[np.ndarray]:
    one.take(start)
    return steps(one, means)


@pytest.mark.parametrize(
    ("kind", "correction"),
    [(MOMENTUM, "none"), (NESTEROV, "none"), (ADAM, "none"), (ADAM, "flower"), (YOGI, "adam")],
)
def test_a_node_that_forgets_its_momentum_continues_like_a_new_one(kind, correction):
    start, *means = models(8)
    old, new = (outer(kind, outer_correction=correction) for _ in range(2))
    new.take(steps_from(old, start, means[:4])[-1])
    assert not np.allclose(copy.copy(old).step(means[4]), copy.copy(new).step(means[4]), atol=1e-3)
    old.forget()
    assert np.array_equal(steps(old, means[4:]), steps(new, means[4:]))


@pytest.mark.parametrize("kind", [MOMENTUM, NESTEROV])
def test_a_step_that_overflows_is_replaced_by_the_mean(kind):
    one, huge = outer(kind), np.full(SIZE, 3e38, np.float32)
    one.take(np.zeros(SIZE, np.float32))
    one.take(huge)
    assert one.step(-huge)[0] == -huge[0]


@pytest.mark.parametrize("kind", [ADAM, YOGI])
def test_learning_continues_after_a_change_whose_square_overflows(kind):
    one, start = outer(kind), np.zeros(SIZE, np.float32)
    one.take(start)
    one.step(np.full(SIZE, 1e30, np.float32))
    one.take(start)
    assert (one.step(np.ones(SIZE, np.float32)) > 0).all()


# Complete runs.


@pytest.mark.parametrize(
    "more",
    [
        ("run.algorithm=diloco", "rule.weighting=samples", "data.partition=dirichlet"),
        ("run.algorithm=gaia", "topology.servers=2", "rule.outer=momentum"),
        (
            "run.algorithm=gaia",
            "topology.servers=2",
            "rule.outer=nesterov",
            "rule.hub_exchange=p2p",
        ),
    ],
    ids=str,
)
def test_a_run_equals_a_serial_computation(more):
    """Servers take their steps before they average, which gives the step on the common mean."""
    run = simulate(*SMALL, "run.nodes=6", "run.cycles=5", *more)
    assert run.complaints == [] and run.host.end_of_cycle.audited
    rule, topology = run.config.chosen.rule_settings, run.config.chosen.topology
    clients = [n for n in range(6) if rule.hubs_train or n not in topology.servers]
    weights = [run.learner.samples_of(n) if rule.weighting == "samples" else 1 for n in clients]
    phi, one = run.learner.initial(0), outer(rule.outer)
    one.take(phi)
    for cycle in range(1, 6):
        jobs = [TrainJob(node, 0, cycle, phi) for node in clients]
        trained = [result.model for result in run.learner.train(jobs)]
        phi = one.step(np.average(trained, axis=0, weights=weights).astype(np.float32))
        one.take(phi)
    assert np.allclose(run.host.population.models(), [phi] * 6, atol=1e-5)


FAULTS = (
    'faults.plan=[{cycle = 3, hubs = "all"}, {cycle = 5, hubs = "one", point = "in_reduction"}, '
    '{kind = "churn", cycle = 6, fraction = 0.3}, {kind = "loss", cycle = 4, fraction = 0.1}]'
)
HARD = [*SMALL, "run.algorithm=heal-diloco", "run.nodes=14", "run.cycles=8", FAULTS]


@pytest.mark.parametrize(
    "more",
    [
        ("rule.average=median", "rule.fanout=2", "rule.outer_memory=hubs"),
        ("rule.outer=adam", "rule.participation=0.5", "rule.hub_exchange=p2p"),
        ("rule.outer=yogi", "rule.outer_correction=flower", "rule.outer_initial=zero"),
        ("rule.outer=adam", "rule.outer_correction=adam", "clock.kind=virtual"),
        ("clock.kind=virtual", "network.profile=aws", "compute.profile=phones"),
    ],
    ids=str,
)
def test_under_faults_all_averages_are_correct_and_a_run_can_be_resumed(more):
    overrides = [*HARD, *more]
    assert_same(bits(overrides), bits(overrides, stops=[3, 6]), str(more))


def test_momentum_survives_the_crash_of_all_hubs():
    """After five crashes the loss is nearly that without any. It is not if hubs alone remember it."""
    plan = ", ".join(f'{{cycle = {cycle}, hubs = "all"}}' for cycle in range(6, 30, 5))
    given = (
        "data.dataset=synthetic", "data.samples=2000", "model.name=logistic", "learner.optimizer=sgd",
        "learner.learning_rate=0.001", "run.algorithm=heal-diloco", "run.nodes=30", "topology.view_size=20", "run.cycles=30",
        "elevator.hub_count=2", "evaluation.every=30", "evaluation.nodes=3", "results.audit=off",
    )  # fmt: skip
    without, nodes, hubs = (
        np.nanmean(simulate(*given, *more).column("loss")[-1])
        for more in (
            (),
            (f"faults.plan=[{plan}]",),
            (f"faults.plan=[{plan}]", "rule.outer_memory=hubs"),
        )
    )
    assert hubs > 1.3 * without and abs(nodes - without) < 0.2 * (hubs - without)


def test_a_new_server_begins_with_the_mean_and_not_with_its_own_model():
    run = simulate(
        *SMALL, "run.algorithm=federated", "rule.outer=momentum", "run.nodes=6", "run.cycles=3",
        "faults.plan=[{kind = 'churn', cycle = 3, nodes = [0]}]",
    )  # fmt: skip
    records = [run.nodes[node].rule.record for node in range(6)]
    assert np.allclose(run.nodes[0].model, np.mean([one.sent for one in records[1:]], axis=0))


def normed(shape, classes) -> torch.nn.Module:
    """A network whose last 16 values are buffers that are averaged."""
    return torch.nn.Sequential(
        torch.nn.Linear(shape[0], 8), torch.nn.BatchNorm1d(8), torch.nn.Linear(8, classes)
    )


def test_buffers_are_averaged_without_a_step():
    run = simulate(
        *SMALL, "run.algorithm=diloco", "run.nodes=4", "run.cycles=2", "model.name=custom",
        "model.factory=test_outer_optimizers:normed",
    )  # fmt: skip
    sent = np.mean([run.nodes[node].rule.record.sent for node in range(4)], axis=0)
    same = np.isclose(run.nodes[0].model, sent, atol=1e-6)
    assert same[-16:].all() and not same[:-16].all() and run.complaints == []


def test_scaffold_and_an_outer_optimizer_are_refused():
    given = ["learner.optimizer=sgd", "rule.control_variates=true", "rule.outer=nesterov"]
    with pytest.raises(
        UsageError,
        match=r"rule.outer = 'nesterov' is not allowed: expected 'none' with rule.control_variates: ",
    ):
        Config.load(None, given).resolve()


@pytest.mark.parametrize(
    ("algorithm", "option", "end"),
    [
        ("federated", "outer_rate=0.3", "runs with rule.outer, and GASLoC"),
        (
            "gasloc",
            "outer=adam",
            "runs with rule.name = 'allreduce', 'butterfly', 'heal' or 'heal-fast'",
        ),
        (
            "noloco",
            "outer_momentum=0.1",
            "runs with rule.name = 'allreduce', 'butterfly', 'gasloc', 'heal' or 'heal-fast'",
        ),
        ("diloco", "outer_tau=0.1", "runs with rule.outer = 'adam' or 'yogi'"),
        ("diloco", "outer_rate=0.3", ""),
        ("heal-diloco", "outer=none", ""),
    ],
)
def test_options_without_an_effect_are_named(algorithm, option, end):
    config = Config.load(None, [f"run.algorithm={algorithm}", f"rule.{option}"]).resolve()
    note = f"rule.{option.partition('=')[0]} has no effect: it applies only to {end}"
    assert notes_on([config]) == ([note] if end else [])
