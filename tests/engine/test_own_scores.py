"""A node's own score depends on the test samples of its owners alone."""

from __future__ import annotations

import numpy as np
import pytest
from simulate import simulate

TASKS = """
from healmpi.learning.task import Score, Task
from healmpi.learning.tasks.regression import Regression

class Explained(Task):
    targets, scores = "numbers", [Score("explained")]
    def prepare(self, data):
        self.variance = float(data.test_y.var())
    def loss(self, outputs, targets):
        return (outputs - targets).square().mean()
    def measure(self, outputs, targets):
        return {"explained": 1 - self.loss(outputs, targets) / self.variance}

class Robust(Regression):
    def loss(self, outputs, targets):
        return (outputs - targets).abs().mean()
"""


@pytest.mark.parametrize("task", ["", "Explained", "Robust"])
def test_own_r2_compares_with_the_variance_of_the_nodes_own_targets(tmp_path, task):
    """The owners' targets lie far apart. The last owner has a single test sample."""
    rng, owners = np.random.default_rng(0), np.repeat([0, 1, 2], [100, 100, 10])
    x = np.column_stack([owners, rng.normal(size=210)])
    np.savez(tmp_path / "a.npz", x=x, y=10 * owners + rng.normal(size=210), site=owners)
    (tmp_path / "tasks.py").write_text(TASKS)
    run = simulate(
        f"data.file={tmp_path / 'a.npz'}",
        f"task.factory={tmp_path / 'tasks.py'}:{task}" if task else "task.name=regression",
        *("data.owner=site", "data.partition=natural", "model.name=logistic", "run.cycles=2"),
        "run.algorithm=gossip",
    )
    data, scores = run.learner.dataset, run.rows[-1].scores
    y = data.test_y[:, 0]
    scale, shift = (1, 0) if task == "Explained" else (data.train_y.std(), data.train_y.mean())
    for node in (0, 1):
        *weights, bias = run.nodes[node].model
        errors = ((data.scaled(data.test_x) @ weights + bias) * scale + shift - y) ** 2
        own = data.test_owners == node
        assert scores[node, 0] == pytest.approx(1 - errors.mean() / y.var(), rel=1e-4)
        assert scores[node, -1] == pytest.approx(1 - errors[own].mean() / y[own].var(), rel=1e-4)
    assert task == "Explained" or np.isnan(scores[2, -1])
