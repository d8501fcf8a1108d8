"""The examples qgm.py, choco.py and dfedsam.py follow the equations of their papers.

Each is compared with a loop in numpy that has its own gradient and its own mixing matrix. A batch
holds all samples of a node, so their order does not matter.
"""

import numpy as np
import pytest
from support.launch import ROOT
from support.runs.simulate import simulate

from healmpi.messages import named

NODES, CYCLES, RATE, FEATURES, CLASSES = 7, 6, 0.2, 9, 2
SIZE = (FEATURES + 1) * CLASSES

COMMON = [
    "data.dataset=synthetic",
    "data.samples=280",
    f"data.features={FEATURES}",
    "data.partition=dirichlet",
    "model.name=logistic",
    "model.initial=independent",
    "learner.optimizer=sgd",
    f"learner.learning_rate={RATE}",
    "learner.batch_size=1000",
    "topology.name=dumbbell",
    f"run.nodes={NODES}",
    f"run.cycles={CYCLES}",
]

CLOCKS = pytest.mark.parametrize(
    "clock",
    [[], ["clock.kind=virtual", "network.profile=aws", "compute.profile=phones"]],
    ids=["lockstep", "simulated"],
)


def mixing_matrix() -> np.ndarray:
    """Metropolis-Hastings weights of cliques of 3 and 4 nodes, with a link between them."""
    links = np.zeros((NODES, NODES))
    links[:3, :3] = links[3:, 3:] = links[2, 3] = links[3, 2] = 1
    np.fill_diagonal(links, 0)
    degrees = links.sum(axis=1)
    matrix = links / (1 + np.maximum.outer(degrees, degrees))
    return matrix + np.diag(1 - matrix.sum(axis=1))


W = mixing_matrix()


class Run:
    """A run of an example, and what a loop needs to repeat it. Row i of a matrix is node i."""

    def __init__(self, rule: str, *overrides: str):
        self.run = simulate(*COMMON, f"rule.factory={ROOT}/docs/examples/{rule}", *overrides)
        learner = self.run.learner
        data = learner.dataset
        shards = [learner._shards[node] for node in range(NODES)]
        self._samples = [(data.scaled(data.train_x[rows]), data.train_y[rows]) for rows in shards]
        self.initial = np.array([learner.initial(node) for node in range(NODES)], np.float64)
        self.final = np.array([self.run.nodes[node].model for node in range(NODES)])

    def gradients(self, models: np.ndarray) -> np.ndarray:
        """The gradient of each node's mean cross entropy at its model."""
        gradients = []
        for model, (x, y) in zip(models, self._samples, strict=True):
            weights = model[:-CLASSES].reshape(CLASSES, FEATURES)
            odds = np.exp(x @ weights.T + model[-CLASSES:])
            errors = odds / odds.sum(axis=1, keepdims=True) - np.eye(CLASSES)[y]
            gradients.append(np.append(errors.T @ x, errors.sum(axis=0)) / len(y))
        return np.array(gradients)

    def assert_ends_with(self, models: np.ndarray) -> None:
        np.testing.assert_allclose(self.final, models, atol=5e-6)


@CLOCKS
@pytest.mark.parametrize("schedule", ["constant", "linear"])
def test_quasi_global_momentum_follows_algorithm_1_of_lin_2021(schedule, clock):
    beta = 0.8
    run = Run(
        "qgm.py:QGM",
        f"rule.options.beta={beta}",
        "learner.local_steps=1",
        f"learner.schedule={schedule}",
        *clock,
    )
    x = run.initial
    m_hat = np.zeros_like(x)
    for t in range(CYCLES):
        eta = RATE * (1 - t / CYCLES) if schedule == "linear" else RATE
        m = beta * m_hat + run.gradients(x)
        x_next = W @ (x - eta * m)
        d = (x - x_next) / eta
        m_hat = beta * m_hat + (1 - beta) * d
        x = x_next
    run.assert_ends_with(x)


def test_with_local_steps_quasi_global_momentum_is_that_of_one_step():
    run = Run("qgm.py:QGM", "learner.local_steps=3")
    x = run.initial
    m_hat = np.zeros_like(x)
    for _ in range(CYCLES):
        y = x
        for _ in range(3):
            y = y - RATE * (0.9 * m_hat + run.gradients(y))
        m_hat = 0.9 * m_hat + 0.1 * (x - W @ y) / (3 * RATE)
        x = W @ y
    run.assert_ends_with(x)


def top_k(rows: np.ndarray, k: int) -> np.ndarray:
    thresholds = np.sort(abs(rows), axis=1)[:, [-k]]
    return np.where(abs(rows) >= thresholds, rows, 0)


@CLOCKS
def test_choco_sgd_follows_algorithm_2_of_koloskova_2019(clock):
    gamma, k = 0.4, 5
    run = Run(
        "choco.py:Choco",
        f"rule.options.gamma={gamma}",
        f"rule.options.share={k / SIZE}",
        "learner.local_steps=1",
        # Without it, the weights of the two classes would change by equal amounts.
        "learner.weight_decay=0.1",
        *clock,
    )
    x = run.initial
    x_hat = np.zeros_like(x)
    for _ in range(CYCLES):
        x = x - RATE * (run.gradients(x) + 0.1 * x)
        x_hat = x_hat + top_k(x - x_hat, k)
        x = x + gamma * (W - np.eye(NODES)) @ x_hat
    run.assert_ends_with(x)


def test_the_bytes_of_choco_sgd_are_those_of_its_indices_and_values():
    run = Run("choco.py:Choco", "data.features=499", "rule.options.share=0.02").run
    header, layout, entries = 32, 24, 20
    degrees = np.array([2, 2, 3, 4, 3, 3, 3])
    expected = degrees * (header + layout + entries * (4 + 4))
    assert run.learner.size == 1000
    assert (run.of_kinds("bytes_out", named("mixing"))[:, :, 0] == expected).all()


@CLOCKS
def test_dfedsam_follows_algorithm_1_of_shi_2023_with_the_default_learner(clock):
    rho, steps = 0.3, 3
    run = Run(
        "dfedsam.py:DFedSAM", f"rule.options.rho={rho}", f"learner.local_steps={steps}", *clock
    )
    x = run.initial
    for _ in range(CYCLES):
        y = x
        for _ in range(steps):
            g = run.gradients(y)
            delta = rho * g / np.linalg.norm(g, axis=1, keepdims=True)
            y = y - RATE * run.gradients(y + delta)
        x = W @ y
    assert run.run.config.learner.kind == "auto"
    run.assert_ends_with(x)
