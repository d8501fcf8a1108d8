"""Each training enters the global model of heal-fast once, with its node's share, at any timing."""

import numpy as np
import pytest
from support.algorithms.serial_training import SKEWED, sizes, trained
from support.runs import drawn
from support.runs.simulate import simulate

from healmpi.algorithms.heal_fast.rule import HealFast

NODES = 9
"""Odd, so that a change that counts twice does not have the share of a smaller team."""

MARKED = 5
"""Number of trainings of each node that change its model. Later ones let the run come to rest."""

UNEVEN = (
    *("run.algorithm=heal-fast", f"run.nodes={NODES}", "run.cycles=55", "topology.most_hubs=3"),
    *("data.dataset=synthetic", "data.samples=160", "data.features=200", "model.name=logistic"),
    *("learner.local_steps=1", "learner.batch_size=10", "evaluation.every=55"),
    *("clock.kind=virtual", "clock.phases=random", "clock.period_s=1"),
    *("compute.profile=stragglers", "compute.sample_ms=60"),
    *("network.profile=phones", "network.model_mb=0.2"),
)
"""A training takes 0.6 s, and several cycles on a straggler."""

LOSS = {"kind": "loss", "cycle": 2, "last_cycle": 30, "fraction": 0.05}
CRASH = {"kind": "crash", "cycle": 4, "hubs": "all", "point": "after_send"}


def weights_of_trainings(monkeypatch, *overrides: str, first_cycle: int = 1, nodes: int = NODES):
    """Return a run, and how far each marked training has moved the global model.

    A marked training adds 1 to places of its own, which lie in all slices. The weights are
    [nodes, MARKED, places].
    """
    counts = np.zeros(nodes, int)
    take_training = HealFast.trained

    def take_marked(rule, event):
        model = rule.model.copy()
        is_due = rule._cycle >= first_cycle
        if is_due and counts[rule.node] < MARKED:
            model[rule.node * MARKED + counts[rule.node] :: nodes * MARKED] += 1
        counts[rule.node] += is_due
        return take_training(rule, event._replace(model=model))

    monkeypatch.setattr(HealFast, "trained", take_marked)
    run = simulate(*UNEVEN, f"run.nodes={nodes}", *overrides)
    alive = np.flatnonzero(run.column("alive")[-1])
    assert counts[alive].min() > MARKED and counts.max() > 2 * counts.min()
    moved = run.host.result(True).models[alive[0]] - run.learner.initial(0)
    places = len(moved) // (nodes * MARKED)
    return run, moved[: places * nodes * MARKED].reshape(places, nodes, MARKED).transpose(1, 2, 0)


def plan(*events: dict) -> str:
    return f"faults.plan={drawn.toml_list(list(events))}"


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("wait", [0, 100], ids=["eager", "waiting"])
def test_with_uneven_speeds_and_losses_each_training_has_the_weight_one_nth(
    seed, wait, monkeypatch
):
    options = f"run.seed={seed}", f"rule.longest_wait={wait}", plan(LOSS)
    run, weights = weights_of_trainings(monkeypatch, *options)
    assert run.column("messages_dropped").sum() > 50
    np.testing.assert_allclose(weights, 1 / NODES, atol=1e-5)


@pytest.mark.parametrize("seed", [1, 2, 3, 6])
def test_if_all_hubs_crash_each_training_of_the_others_still_counts_once(seed, monkeypatch):
    """A change keeps the share that its node had when it was first sent."""
    run, weights = weights_of_trainings(monkeypatch, f"run.seed={seed}", plan(LOSS, CRASH))
    alive = run.column("alive")[-1]
    team_sizes = np.arange(alive.sum(), NODES + 1)
    has_share = np.isclose(weights[..., np.newaxis], 1 / team_sizes, atol=1e-5)
    assert has_share[alive].all(axis=2).any(axis=2).all(), weights[alive]
    assert alive.sum() < NODES and has_share[alive, ..., 0].any() and has_share[..., -1].any()
    is_lost = np.isclose(weights, 0, atol=1e-5)
    assert (has_share.any(axis=3) | is_lost)[~alive].all(), weights[~alive]


def test_with_more_than_64_nodes_each_training_counts_once_although_slices_move(monkeypatch):
    nodes = 71
    large = "data.samples=1000", "data.features=400", "run.cycles=40", "evaluation.every=40"
    large += (
        "rule.probe_share=0.25",
    )  # in smaller pieces, jitter hides which three links are fast
    run, weights = weights_of_trainings(monkeypatch, *large, plan(LOSS, CRASH), nodes=nodes)
    alive = run.column("alive")[-1]
    assert alive.sum() < nodes
    counts = np.round(weights * nodes)
    assert (counts[alive] == 1).all(), np.unique(counts[alive], return_counts=True)
    assert counts[~alive].max() == 1


@pytest.mark.parametrize("seed", [1, 3])
def test_weighted_by_samples_even_the_first_training_has_its_nodes_share(seed, monkeypatch):
    skewed = "data.partition=dirichlet", "data.alpha=0.5", "rule.weighting=samples"
    run, weights = weights_of_trainings(monkeypatch, f"run.seed={seed}", *skewed)
    samples = sizes(run)
    assert samples.max() > 2 * samples.min()
    shares = samples / samples.sum()
    np.testing.assert_allclose(weights.T, np.broadcast_to(shares, weights.T.shape), atol=1e-5)


def test_with_nesterov_each_training_moves_the_model_by_its_share_of_the_whole_step(monkeypatch):
    """In the first cycles slices still move, and a new hub only estimates their momentum."""
    outer = "rule.outer=nesterov", "rule.outer_rate=0.7", "rule.outer_momentum=0.5"
    _, weights = weights_of_trainings(monkeypatch, *outer, first_cycle=4)
    np.testing.assert_allclose(weights, 0.7 / (1 - 0.5) / NODES, rtol=1e-3)


def test_weighted_by_samples_the_global_model_is_that_of_fedavg():
    fast = "run.algorithm=heal-fast", "rule.weighting=samples", "learner.learning_rate=0.1"
    run = simulate(*SKEWED, *fast, f"run.nodes={NODES}", "run.cycles=5")
    samples = sizes(run)
    assert samples.max() > 3 * samples.min()
    model = run.learner.initial(0)
    for cycle in range(1, 6):
        models = [trained(run, cycle, node, model).model for node in range(NODES)]
        model = np.average(models, axis=0, weights=samples)
    assert np.abs(model - run.learner.initial(0)).max() > 0.01
    assert np.abs(run.host.result(True).models - model).max() < 2e-6
