"""The models of heal-fast are those of FedAvg, of DiLoCo, and of eager updates."""

import numpy as np
import pytest
import torch
from support.algorithms.serial_training import SKEWED, trained
from support.runs.simulate import check_valid, simulate

from healmpi.algorithms.heal_fast.notes import SLICE

NODES, CYCLES = 12, 6
FAST = (*SKEWED, "run.algorithm=heal-fast", "results.audit=on", "learner.learning_rate=0.1")
RUN = (*FAST, f"run.nodes={NODES}", f"run.cycles={CYCLES}")
TIMED = (
    *("clock.kind=virtual", "network.profile=uniform", "compute.profile=uniform"),
    *("data.partition=iid", "data.alpha=0.5", "learner.local_steps=1", "learner.batch_size=10"),
    "compute.sample_ms=50",
)
"""A training takes 0.5 s, and a message 10 ms."""


def first_model(run) -> np.ndarray:
    return run.learner.initial(0)


def trained_by_all(run, cycle: int, starts) -> np.ndarray:
    starts = np.broadcast_to(starts, (run.config.run.nodes, starts.shape[-1]))
    return np.array(
        [trained(run, cycle, node, one.copy()).model for node, one in enumerate(starts)]
    )


def assert_close(found, expected, moved_from) -> None:
    error = np.abs(found - expected).max()
    print(f"largest error {error:.1e}")
    assert error < 2e-6 and np.abs(expected - moved_from).max() > 0.01


@pytest.mark.parametrize(
    "more",
    [(), (*TIMED, "clock.period_s=1"), ("run.nodes=3",), ("run.nodes=20", "data.features=1")],
    ids=["lockstep", "waiting", "three nodes", "fewer values than hubs"],
)  # fmt: skip
def test_without_faults_all_nodes_hold_the_mean_of_the_trained_models(more):
    run = simulate(*RUN, *more)
    check_valid(run)
    model = first_model(run)
    for cycle in range(1, CYCLES + 1):
        model = trained_by_all(run, cycle, model).mean(axis=0)
    assert_close(run.host.result(True).models, model, first_model(run))


def test_the_outer_step_is_nesterovs_of_torch():
    """DiLoCo, algorithm 1."""
    run = simulate(*RUN, "rule.outer=nesterov")
    weights = torch.nn.Parameter(torch.tensor(first_model(run)))
    optimizer = torch.optim.SGD([weights], lr=0.7, momentum=0.9, nesterov=True)
    for cycle in range(1, CYCLES + 1):
        model = weights.detach().numpy()
        weights.grad = torch.tensor(model - trained_by_all(run, cycle, model).mean(axis=0))
        optimizer.step()
    assert_close(run.host.result(True).models, weights.detach().numpy(), first_model(run))


@pytest.mark.parametrize(("outer", "eta", "mu"), [("none", 1.0, 0.0), ("nesterov", 0.7, 0.9)])
def test_a_node_that_trains_meanwhile_adds_its_progress_to_the_answer(outer, eta, mu):
    """The next training begins 5 ms after a node has sent, and the answers take 20 ms."""
    eager = "clock.period_s=0.505", "rule.longest_wait=0", f"rule.outer={outer}"
    run = simulate(*RUN, *TIMED, *eager)
    common = starts = first_model(run)
    momentum = np.zeros_like(common)
    for cycle in range(1, CYCLES + 1):
        sent = common + (trained_by_all(run, cycle, starts) - starts)
        starts = sent - eta * mu * mu * momentum  # the part of the step that is known in advance
        change = common - sent.mean(axis=0)
        momentum = mu * momentum + change
        common = common - eta * (change + mu * momentum)
    assert_close(run.host.result(True).models, starts, first_model(run))


def test_the_random_model_of_a_newcomer_never_enters_an_average():
    """Nothing is learnt, so after the first average only such a model could move the global one."""
    still = *RUN, "model.initial=independent", "learner.learning_rate=1e-12", "run.cycles=12"
    churn = 'faults.plan=[{kind="churn", cycle=3, last_cycle=9, fraction=0.25}]'
    for clock in ((), (*TIMED, "clock.period_s=1")):
        calm, run = simulate(*still, *clock), simulate(*still, *clock, churn)
        newcomers = run.column("incarnation")[-1] > 0
        assert newcomers.sum() >= NODES / 2
        assert run.of_kinds("messages_out", SLICE)[-1, newcomers].all()
        models = run.host.result(True).models
        assert np.abs(models - calm.host.result(True).models).max() < 1e-6
