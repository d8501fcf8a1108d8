"""With a constant step, gradient tracking reaches the optimum of unequal quadratics; D-SGD does not."""

import numpy as np
import pytest
from support.runs.simulate import bits, simulate

from healmpi.config.configuration import Config
from healmpi.datasets.data import Data, dataset
from healmpi.datasets.partition import Partition
from healmpi.settings import UsageError

NODES, EACH = 6, 8
RNG = np.random.default_rng(4)
# Each node has its own curvature and its own optimum.
X = RNG.normal(size=(NODES, EACH, 2)) * RNG.uniform(0.7, 1.3, size=(NODES, 1, 2))
Y = X @ RNG.normal(size=(NODES, 2, 1)) + RNG.normal(size=(NODES, 1, 1))

SQUARES = [
    "data.factory=test_gradient_tracking:Lines", "partition.factory=test_gradient_tracking:InOrder",
    "data.scaling=none", "task.name=regression", "task.scale_targets=false", "model.name=logistic",
    "learner.optimizer=sgd", "learner.learning_rate=0.08", f"learner.batch_size={EACH}",
    f"run.nodes={NODES}", "run.cycles=120", "results.audit=on", "evaluation.every=0",
]  # fmt: skip
TRACKING = "run.algorithm=gradient-tracking"


class Lines(Data):
    def load(self, seed):
        x, y = X.reshape(-1, 2).astype(np.float32), Y.reshape(-1, 1).astype(np.float32)
        return dataset("lines", x, y, x[:4] + 1, y[:4], 1)


class InOrder(Partition):
    def assign(self, data, nodes, rng):
        return np.split(np.arange(len(data.train_x)), nodes)


def with_ones(x: np.ndarray) -> np.ndarray:
    return np.concatenate((x, np.ones((*x.shape[:-1], 1))), axis=-1)


def error(*options: str, live=range(NODES)) -> float:
    """Return the largest distance of a weight from the least-squares solution of the live nodes."""
    run, live = simulate(*SQUARES, *options), list(live)
    assert run.complaints == []
    best = np.linalg.lstsq(with_ones(X[live]).reshape(-1, 3), Y[live].ravel(), rcond=None)[0]
    return max(np.abs(run.nodes[node].model - best).max() for node in live)


def test_it_reaches_the_optimum_that_decentralized_sgd_misses():
    assert error(TRACKING) < 1e-5
    assert error("run.algorithm=ring") > 0.05


def test_it_follows_the_textbook_equations():
    """x <- W (x - rate y), y <- W y + new gradient - old gradient."""
    run = simulate(*SQUARES, TRACKING, "run.cycles=6")
    a, eye = with_ones(X), np.eye(NODES)
    mixing = (eye + np.roll(eye, 1, 0) + np.roll(eye, -1, 0)) / 3

    def gradients(x):
        return 2 / EACH * (a.transpose(0, 2, 1) @ (a @ x[..., None] - Y))[..., 0]

    x = np.array([run.learner.initial(node) for node in range(NODES)], np.float64)
    y = gradients(x)
    for _ in range(6):
        x, before = mixing @ (x - 0.08 * y), x
        y = mixing @ y + gradients(x) - gradients(before)
    np.testing.assert_allclose([node.model for node in run.nodes.values()], x, atol=1e-5)


@pytest.mark.parametrize(
    "options",
    [
        ['faults.plan=[{kind="loss", cycle=1, last_cycle=120, fraction=0.2}]'],
        ['faults.plan=[{kind="partition", cycle=5, last_cycle=25}]'],
        ['faults.plan=[{kind="churn", cycle=10, last_cycle=15, fraction=0.3}]'],
        [
            "clock.kind=virtual",
            "network.profile=aws",
            "network.loss=0.1",
            "compute.profile=uniform",
        ],
        ["learner.local_steps=3", "learner.learning_rate=0.03"],
        ["learner.momentum=0.3"],
        [
            "run.algorithm=custom",
            "rule.name=gradient-tracking",
            "topology.name=dumbbell",
            "run.cycles=200",
        ],
    ],
    ids=["loss", "partition", "churn", "simulated", "steps", "momentum", "unequal degrees"],
)
def test_it_still_reaches_the_optimum(options):
    assert error(TRACKING, *options) < 1e-4


def test_survivors_reach_the_optimum_of_their_own_data():
    crash = "faults.crash_cycle=20", "faults.crash_nodes=[2]", "run.cycles=200"
    assert error(TRACKING, *crash, live=[0, 1, 3, 4, 5]) < 1e-4


@pytest.mark.parametrize("topology", ["chord", "newscast", "one-peer"])
def test_links_that_change_or_go_one_way_are_refused(topology):
    chosen = "run.algorithm=custom", "rule.name=gradient-tracking", f"topology.name={topology}"
    with pytest.raises(UsageError, match="never change and go in both directions"):
        Config.load(None, [*chosen, "run.nodes=8"]).resolve()


@pytest.mark.parametrize("clock", ["clock.kind=lockstep", "clock.kind=virtual network.profile=aws"])
def test_a_resumed_run_has_the_same_bits(clock):
    loss = 'faults.plan=[{kind="loss", cycle=1, last_cycle=8, fraction=0.3}]'
    options = [*SQUARES, TRACKING, "run.cycles=8", loss, *clock.split()]
    np.testing.assert_equal(bits(options, stops=(2, 5)), bits(options))
