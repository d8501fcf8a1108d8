"""AUC, macro F1 and custom scores are those of the whole test set, not means over its batches."""

from __future__ import annotations

import h5py
import numpy as np
import pytest
import scipy.stats
import torch
from support.launch import healmpi_mpi, sets
from support.runs.simulate import execute

import healmpi
from healmpi.learning import class_scores
from healmpi.learning.learners import whole_test_set
from healmpi.learning.task import Score
from healmpi.learning.tasks.classification import Classification

OPTIONS = {"run.algorithm": "allreduce", "run.nodes": 2, "run.cycles": 1}


def samples(count: int, classes: int = 2) -> tuple[torch.Tensor, torch.Tensor]:
    """Sorted by class, so that most batches of a test set have a single one."""
    y = torch.arange(count) * classes // count
    return torch.randn(count, 4, generator=torch.Generator().manual_seed(count)) + y[:, None], y


def mann_whitney(ratings, wanted) -> float:
    ratings, wanted = np.asarray(ratings), np.asarray(wanted, bool)
    pairs = scipy.stats.mannwhitneyu(ratings[wanted], ratings[~wanted]).statistic
    return pairs / wanted.sum() / (~wanted).sum()


def trained(options, train, test, outputs, **code):
    """The score of a run, and the outputs of its model for the test set."""
    code |= {"model": lambda: torch.nn.Linear(4, outputs), "train": train, "test": test}
    result = healmpi.Experiment(OPTIONS, options, **code).run(progress=False)
    assert result.valid
    return result.score, result.model()(test[0]).detach()


def flags(labels, classes: int) -> np.ndarray:
    return np.eye(classes, dtype=bool)[labels]


def test_the_examples_in_the_manual_of_scikit_learn_have_their_values():
    """Those of `roc_curve` with `roc_auc_score`, and of `f1_score` with average='macro'."""
    ratings = np.array([[0.1], [0.4], [0.35], [0.8]])
    assert class_scores.auc(ratings, np.array([[0], [0], [1], [1]], bool)) == 0.75
    chosen, wanted = flags([0, 2, 1, 0, 0, 1], 4), flags([0, 1, 2, 0, 1, 2], 4)
    assert class_scores.macro_f1(chosen, wanted) == pytest.approx(0.267, abs=5e-4)


def test_a_tie_counts_half_and_a_label_that_no_sample_has_is_left_out():
    rng = np.random.default_rng(0)
    ratings, wanted = (
        rng.integers(4, size=(200, 2)),
        flags([0] * 200, 2) & (rng.random((200, 1)) < 0.3),
    )
    assert class_scores.auc(ratings, wanted) == pytest.approx(
        mann_whitney(ratings[:, 0], wanted[:, 0])
    )


@pytest.mark.parametrize("classes", [2, 3])
def test_the_auc_of_a_run_is_the_mann_whitney_statistic_of_the_test_set(classes):
    test = samples(3000, classes)
    score, outputs = trained({"task.score": "auc"}, samples(90, classes), test, classes)
    shares = outputs.double().softmax(1)
    areas = [mann_whitney(shares[:, label], test[1] == label) for label in range(classes)]
    assert score == pytest.approx(np.mean(areas), abs=1e-5) and abs(score - 0.5) > 0.02


@pytest.mark.parametrize("name", ["auc", "macro_f1"])
@pytest.mark.parametrize("task", ["classification", "multi-label"])
def test_the_scores_of_a_run_are_those_of_torchmetrics(task, name):
    functional = pytest.importorskip("torchmetrics.functional")
    train, test, kind = samples(90, 3), samples(3000, 3), {"task": "multiclass", "num_classes": 3}
    if task == "multi-label":
        train, test = ((x, (x[:, :3] > 1.5).float()) for x, _ in (train, test))
        kind = {"task": "multilabel", "num_labels": 3}
    score, outputs = trained({"task.name": task, "task.score": name}, train, test, 3)
    metric = functional.auroc if name == "auc" else functional.f1_score
    expected = metric(outputs, test[1].long(), average="macro", **kind)
    assert score == pytest.approx(float(expected), abs=1e-4)


class Ranking(Classification):
    scores = (Score("ranking"),)

    def measure(self, outputs, targets):
        margin = outputs[:, 1] - outputs[:, 0]
        ill, well = margin[targets == 1], margin[targets == 0]
        return {"ranking": (ill[:, None] > well).float().mean() if len(ill) * len(well) else 0.5}


class Hits(Classification):
    scores = (Score("hits"),)

    def measure(self, outputs, targets):
        return {"hits": (outputs.argmax(1) == targets).float().mean()}


def test_a_custom_score_is_that_of_the_whole_test_set():
    test = samples(4000)
    score, outputs = trained({}, samples(90), test, 2, task=Ranking)
    assert score == pytest.approx(mann_whitney(outputs[:, 1] - outputs[:, 0], test[1]), abs=1e-5)
    assert abs(score - 0.5) > 0.02


def test_only_means_are_computed_on_a_test_set_with_too_many_outputs(monkeypatch):
    monkeypatch.setattr(whole_test_set, "MOST_OUTPUTS", 7999)
    train, test = samples(90), samples(4000)
    score, outputs = trained({}, train, test, 2, task=Hits)
    assert score == pytest.approx(float((outputs.argmax(1) == test[1]).float().mean()))
    with pytest.raises(healmpi.UsageError, match=r"has 8,000 outputs.*must return means"):
        trained({}, train, test, 2, task=Ranking)
    with pytest.raises(healmpi.UsageError, match="all test samples at once"):
        trained({"task.score": "auc"}, train, test, 2)


def test_a_score_that_cannot_be_computed_is_refused():
    train = samples(90)
    with pytest.raises(healmpi.UsageError, match="expected one of 'auc', 'macro_f1', 'accuracy'"):
        trained({"task.score": "f2"}, train, samples(50), 2)
    with pytest.raises(healmpi.UsageError, match="needs test samples with different labels"):
        trained({"task.score": "auc"}, train, samples(50, 1), 2)


def write_table(path, count: int, classes: int = 2) -> None:
    path.parent.mkdir(exist_ok=True)
    x, y = samples(count, classes)
    rows = [f"{row[0]:.4f},{row[1]:.4f},{label}\n" for row, label in zip(x, y, strict=True)]
    path.write_text("a,b,label\n" + "".join(rows))


@pytest.mark.mpi
@pytest.mark.parametrize("is_local", [False, True])
def test_the_auc_has_the_same_bits_on_any_number_of_ranks(is_local, tmp_path, monkeypatch):
    """With local data each node has its own, unless its test samples are all of one class."""
    for name, count, classes in (("Bonn", 2200, 2), ("Kiel", 60, 1), ("Ulm", 300, 2)):
        write_table(tmp_path / "sites" / f"{name}-train.csv", 80 + count // 100)
        write_table(tmp_path / "sites" / f"{name}-test.csv", count, classes)
    options = [
        *("data.folder=sites", "data.label=label", "task.score=auc", "model.name=logistic"),
        *("run.algorithm=allreduce", "run.cycles=2"),
        "data.local=true" if is_local else "data.partition=natural",
    ]
    monkeypatch.chdir(tmp_path)
    execute(options, tmp_path / "a.h5")
    done = healmpi_mpi("mpich", 2, "run", *sets(*options), "-o", "b.h5", cwd=tmp_path)
    assert done.code == 0 and "FOM averaged_auc_mean" in done.out, done
    with h5py.File("a.h5") as one, h5py.File("b.h5") as other:
        scores = one["cycles/scores"][:]
        assert np.array_equal(scores, other["cycles/scores"][:], equal_nan=True)
    own = scores[-1, :, -1]
    assert np.isnan(own).tolist() == [False, True, False]
    assert abs(own[0] - 0.5) > 0.1, "its batches alone would give about 0.5"
