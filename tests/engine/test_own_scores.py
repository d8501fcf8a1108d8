"""Scores by class, and a node's score on its own labels or on the test samples of its owners."""

from __future__ import annotations

import h5py
import numpy as np
import pytest
import torch
from support.runs.simulate import execute, simulate

from healmpi.engine.end_of_cycle import own_accuracy
from healmpi.runs import preparation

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


DIGITS = (
    "data.dataset=mnist10k",
    "data.partition=shards",
    "model.name=mlp",
    "learner.local_steps=3",
    "run.nodes=5",
    "run.cycles=3",
)


def hits_of(run, model) -> np.ndarray:
    """Return how many test samples of each class a model classifies correctly."""
    data = preparation.load(run.config.chosen, run.config.run.seed)
    torch.nn.utils.vector_to_parameters(
        torch.from_numpy(model.copy()),
        (module := run.config.chosen.model.build(data.input_shape, 10)).parameters(),
    )
    with torch.no_grad():
        found = module(torch.from_numpy(data.scaled(data.test_x))).argmax(1).numpy()
    return np.array([(found[data.test_y == label] == label).sum() for label in range(10)])


def test_hits_by_class_equal_a_count_over_the_test_samples():
    run = simulate(*DIGITS, "run.algorithm=ring", "learner.local_steps=40", "run.cycles=1")
    model = run.nodes[2].model
    (evaluation,) = run.learner.evaluate([model])
    assert (
        evaluation.hits.dtype == np.int64
        and evaluation.hits.tolist() == hits_of(run, model).tolist()
        and evaluation.hits.any()
    )
    assert evaluation.accuracy == evaluation.hits.sum() / run.learner.tested.sum()


def test_the_accuracy_on_own_labels_has_the_same_bits_alone_and_among_other_nodes():
    rng = np.random.default_rng(1)
    tested = rng.integers(50, 99, 40) * (np.arange(40) != 3)
    hits, labels = rng.integers(0, 50, (2, 30, 40))
    labels[7] = 0
    alone = [own_accuracy(right, tested, mine) for right, mine in zip(hits, labels, strict=True)]
    np.testing.assert_array_equal(own_accuracy(hits, tested, labels), alone)
    assert np.flatnonzero(np.isnan(alone)).tolist() == [7]


def test_a_models_accuracy_on_its_own_shard_is_weighted_by_the_labels_that_it_holds():
    hits, tested = np.array([8, 1, 0]), np.array([10, 10, 0])
    assert own_accuracy(hits, tested, np.array([5, 0, 0])) == 0.8, "a node with a single label"
    assert own_accuracy(hits, tested, np.array([3, 1, 0])) == pytest.approx(0.75 * 0.8 + 0.25 * 0.1)
    assert own_accuracy(hits, tested, np.array([3, 1, 96])) == pytest.approx(
        0.75 * 0.8 + 0.25 * 0.1
    ), "labels without test samples are ignored"
    assert np.isnan(own_accuracy(hits, tested, np.array([0, 0, 4]))), (
        "there are no test samples with its labels"
    )
    assert own_accuracy(hits, tested, tested) == pytest.approx(9 / 20), (
        "with the labels of the test set it equals the accuracy"
    )


def test_accuracy_by_class_and_on_own_labels_is_stored_and_consistent(tmp_path):
    """Labels are skewed, so that nodes do better on their own labels than on all."""
    given = [
        *DIGITS,
        "run.algorithm=custom",
        "topology.name=complete",
        "rule.name=isolated",
        "learner.local_steps=30",
        "evaluation.every=2",
    ]
    with h5py.File(execute(given, tmp_path / "a.h5")) as file:
        own, accuracy = file["cycles/own_accuracy"][:], file["cycles/accuracy"][:]
        by_class, tested = file["cycles/class_accuracy"][:], file["partition/test_counts"][:]
        assert np.isnan(own[0]).all() and np.isnan(by_class[0]).all(), "cycle 1 is not evaluated"
        assert (own[1:] > accuracy[1:] + 0.2).all(), "each shard has two labels"
        print("accuracy", accuracy[-1], "on the own labels", own[-1], "by class", by_class[-1])
        mean = (by_class[-1] * tested).sum() / tested.sum()
        assert mean == pytest.approx(accuracy[-1].mean(), abs=1e-6), (
            "the mean over classes, weighted by frequency, is the accuracy"
        )


def test_runs_without_learning_have_no_classes(tmp_path):
    with h5py.File(execute(["run.algorithm=elevator", "run.cycles=2"], tmp_path / "a.h5")) as file:
        assert file["cycles/class_accuracy"].shape == (2, 0) and file[
            "partition/test_counts"
        ].shape == (0,)
        assert np.isnan(file["cycles/own_accuracy"][:]).all()
