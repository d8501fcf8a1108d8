"""Tasks follow their formulas; custom tasks and networks give the same bits on any ranks."""

from __future__ import annotations

import math
from types import SimpleNamespace

import h5py
import numpy as np
import pytest
import torch
from support.launch import healmpi, healmpi_mpi, sets
from torch import nn

from healmpi.config.configuration import Config
from healmpi.datasets.data import dataset
from healmpi.learning.learners.kinds import LEARNERS
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.model import CustomModel
from healmpi.learning.models.logistic import Logistic
from healmpi.learning.task import Score, Task
from healmpi.learning.tasks.classification import Classification
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.next_token import NextToken
from healmpi.learning.tasks.regression import Regression
from healmpi.results.scores import goals_of, scores_of
from healmpi.runs.preparation import without_clock
from healmpi.settings import UsageError

RNG = np.random.default_rng(0)
X = RNG.standard_normal((60, 3)).astype(np.float32)
NUMBERS = (X @ np.array([[1.0, -5], [2, 0], [0, 3]]) * 40 + 900).astype(np.float32)
FLAGS = (X[:, :2] > 0.3).astype(np.float32)


def data_of(y: np.ndarray, classes: int = 0):
    return dataset("drawn", X[:40], y[:40], X[40:], y[40:], classes)


def learner_of(task, data, model=None):
    settings = LearnerSettings(weight_decay=0.0)
    return LEARNERS["auto"](settings).make(
        1, "common", model or Logistic(None), data, {0: np.arange(40)}, task=task
    )


def predictions(learner, model: np.ndarray, x: np.ndarray) -> np.ndarray:
    """The outputs of the linear model, computed with numpy in float64."""
    width = learner.task.outputs(learner.dataset)
    weights, bias = model[: 3 * width].reshape(width, 3), model[3 * width :]
    return learner.dataset.scaled(x).astype(float) @ weights.T.astype(float) + bias


def test_scores_of_regression_have_the_unit_of_the_targets():
    data = data_of(NUMBERS)
    learner = learner_of(Regression(Regression.Settings()), data)
    model = learner.initial(0)
    (found,) = learner.evaluate([model])
    mean, deviation = data.train_y.mean(0, dtype=float), data.train_y.std(0, dtype=float)
    errors = predictions(learner, model, data.test_x) * deviation + mean - data.test_y
    r2 = 1 - (errors**2).mean(0) / data.test_y.var(0, dtype=float)
    assert found.scores == pytest.approx((r2.mean(), np.sqrt((errors**2).mean(0)).mean()), rel=1e-4)
    assert found.loss == pytest.approx(((errors / deviation) ** 2).mean(), rel=1e-4)
    assert math.isnan(found.accuracy)


def test_a_model_without_numbers_has_the_worst_scores():
    learner = learner_of(Regression(Regression.Settings()), data_of(NUMBERS))
    (found,) = learner.evaluate([np.full(learner.size, np.nan, np.float32)])
    assert found.scores == (-math.inf, math.inf) and math.isnan(found.loss)


def test_scores_of_several_labels_are_counted_over_all_of_them():
    data = data_of(FLAGS)
    learner = learner_of(MultiLabel(None), data)
    model = learner.initial(0)
    (found,) = learner.evaluate([model])
    chosen, wanted = predictions(learner, model, data.test_x) > 0, data.test_y > 0
    both = (chosen & wanted).sum()
    right = chosen == wanted
    expected = 2 * both / (chosen.sum() + wanted.sum()), right.mean(), right.all(1).mean()
    assert found.scores == pytest.approx(expected)


def test_perplexity_is_the_exponential_of_the_loss_of_a_token():
    outputs = torch.randn(4, 5, 7, generator=torch.Generator().manual_seed(1))
    tokens = torch.arange(20).reshape(4, 5) % 7
    task = NextToken(None)
    shares = outputs.double().softmax(2).gather(2, tokens[..., None])
    loss = float(task.loss(outputs, tokens))
    assert loss == pytest.approx(-float(shares.log().mean()), rel=1e-5)
    means = {"loss": np.asarray(loss)} | {
        name: value.numpy() for name, value in task.measure(outputs, tokens).items()
    }
    right = float((outputs.argmax(2) == tokens).double().mean())
    assert task.evaluate(means) == pytest.approx(
        {"perplexity": math.exp(loss), "token_accuracy": right}
    )


def test_linear_regression_has_the_bits_of_plain_torch():
    data = data_of(NUMBERS)
    settings = LearnerSettings(optimizer="sgd", learning_rate=0.1, weight_decay=0.0, batch_size=40)
    task = Regression(Regression.Settings(scale_targets=False))
    learner = LEARNERS["auto"](settings).make(
        1, "common", Logistic(None), data, {0: np.arange(40)}, task=task
    )
    start = learner.initial(0)
    (result,) = learner.train([TrainJob(0, 0, 1, start)])
    plain = torch.nn.Linear(3, 2)
    with torch.no_grad():
        plain.weight.copy_(torch.tensor(start[:6]).view(2, 3))
        plain.bias.copy_(torch.tensor(start[6:]))
    # The order of the samples decides about last bits. It is drawn from the run's seed.
    from healmpi import streams

    key = streams.keys(1, "batches", [(0, 0, 1)])
    order = streams.orders(key, 0, np.array([40]), 40)[0]
    x, y = torch.tensor(data.scaled(data.train_x))[order], torch.tensor(data.train_y)[order]
    torch.nn.functional.mse_loss(plain(x), y).backward()
    torch.optim.SGD(plain.parameters(), lr=0.1).step()
    found = torch.cat([plain.weight.flatten(), plain.bias]).detach().numpy()
    assert np.array_equal(found, result.model)


OWN = """
import numpy as np
from healmpi.datasets.data import Data, dataset
from healmpi.learning.task import Score, Task

class Lines(Data):
    def load(self, seed):
        x = np.random.default_rng(0).standard_normal((300, 4)).astype(np.float32)
        y = x @ np.ones((4, 1), np.float32)
        return dataset("lines", x[:200], y[:200], x[200:], y[200:], 0)

class Absolute(Task):
    scores = (Score("mae", "EUR", higher_is_better=False),)
    def loss(self, outputs, targets):
        return (outputs - targets).abs().mean()
    def measure(self, outputs, targets):
        return {"mae": (outputs - targets).abs().mean()}

class Endless(Absolute):
    def loss(self, outputs, targets):
        return outputs.sum() * np.nan

class Nameless(Absolute):
    scores = (Score("Mean error"),)
"""

RUN = sets(
    "data.factory=own:Lines",
    "task.factory=own:Absolute",
    "model.name=logistic",
    "learner.learning_rate=0.05",
    "run.cycles=6",
    "task.goals=[1.5]",
)


@pytest.mark.mpi
def test_a_custom_task_gives_the_same_bits_on_any_number_of_ranks(tmp_path):
    (tmp_path / "own.py").write_text(OWN)
    assert healmpi("run", *RUN, "-o", "a.h5", cwd=tmp_path).code == 0
    done = healmpi_mpi("mpich", 3, "run", *RUN, "-o", "b.h5", cwd=tmp_path)
    assert done.code == 0 and "FOM mae_mean" in done.out and " EUR" in done.out, done
    with h5py.File(tmp_path / "a.h5") as one, h5py.File(tmp_path / "b.h5") as other:
        for name in ("model_crc32", "scores", "loss"):
            assert np.array_equal(one["cycles"][name][:], other["cycles"][name][:]), name
        (main,) = scores_of(one["cycles"])
        assert main == ("mae", "EUR", False) and goals_of(one) == ("1.5",)
        mean = one["cycles/scores"][:, :, 0].mean(1)
        assert one["summary/cycles_to_1.5"][()] == np.flatnonzero(mean <= 1.5)[0] + 1
        assert np.isnan(one["cycles/accuracy"][:]).all()


@pytest.mark.parametrize(
    ("options", "allowed"),
    [
        (["task.factory=own:Nameless"], "is invalid; use at most 32 lower-case letters"),
        (["task.factory=own:Endless"], "'own:Endless' is not allowed: its loss(outputs, targets)"),
        (["task.factory=own:Lines"], "derived from healmpi.learning.task.Task"),
        (["task.name=next-token"], "a token for each position"),
        (["task.name=classification"], "needs one class for each sample"),
        (["learner.kind=batched"], "requires that task.name is 'classification'"),
        (
            ['faults.plan=[{kind="byzantine", behaviour="label_flip", nodes=1}]'],
            "need class labels",
        ),
    ],
)
def test_what_does_not_fit_is_refused_before_the_run(tmp_path, options, allowed):
    (tmp_path / "own.py").write_text(OWN)
    own = [] if options[0].startswith("task") else ["task.factory=own:Absolute"]
    run = sets("data.factory=own:Lines", "model.name=logistic", "run.cycles=1", *own, *options)
    done = healmpi("run", *run, "-o", "a.h5", cwd=tmp_path)
    assert done.code == 2 and allowed in " ".join(done.err.split()), done
    assert not (tmp_path / "a.h5").exists()


def test_classification_as_a_task_gives_the_accuracy_of_the_usual_way():
    data = data_of((X[:, 0] > 0).astype(np.int64), 2)
    learner = learner_of(Classification(None), data)
    (found,) = learner.evaluate([learner.initial(0)])
    outputs = torch.tensor(predictions(learner, learner.initial(0), data.test_x))
    means = Classification(None).measure(outputs, torch.tensor(data.test_y))
    assert found.accuracy == pytest.approx(float(means["accuracy"])) and found.scores == ()


class Absolute(Task):
    factory, targets = "own:Own", "numbers"
    scores = (Score("mae", higher_is_better=False),)

    def loss(self, outputs, targets):
        return (outputs - targets).abs().mean()

    def measure(self, outputs, targets):
        return {"mae": (outputs - targets).abs().mean()}


def test_a_custom_loss_of_a_regression_gets_predictions_in_the_unit_of_the_targets():
    class Own(Regression):
        loss = Absolute.loss

    data = data_of(NUMBERS)
    learner = learner_of(Own(Own.Settings()), data)
    model, facts = learner.initial(0), learner.task.facts()
    (found,) = learner.evaluate([model])
    outputs = predictions(learner, model, data.test_x)
    errors = outputs * facts["target_std"] + facts["target_mean"] - data.test_y
    assert found.loss == pytest.approx(np.abs(errors).mean(), rel=1e-4)
    assert found.scores[1] == pytest.approx(np.sqrt((errors**2).mean(0)).mean(), rel=1e-4)


@pytest.mark.parametrize(
    ("hook", "wrong", "text"),
    [
        ("loss", lambda error: error.mean() * math.nan, "for the first samples it is nan"),
        ("loss", lambda error: error.mean().item(), r"the mean over the batch\), not a float"),
        ("loss", lambda error: error, r"not the shape \(32, 2\)"),
        ("loss", lambda error: error.mean().detach(), "must have a gradient"),
        ("loss", lambda error: error[:, 2], r"failed \(IndexError"),
        ("measure", lambda error: {"other": error.mean()}, "one number for 'mae'"),
        ("measure", lambda error: {"mae": error}, "one number for 'mae'"),
        ("measure", lambda error: error.mean(), r"failed \(TypeError"),
    ],
)
def test_a_custom_task_is_tried_before_the_run(hook, wrong, text):
    task = type("Own", (Absolute,), {hook: lambda self, outputs, targets: wrong(outputs - targets)})
    with pytest.raises(UsageError, match=f"task.factory = 'own:Own' .* its {hook}.*{text}"):
        learner_of(task(None), data_of(NUMBERS))


def test_outputs_are_not_broadcast_to_the_targets_of_a_custom_task():
    model = CustomModel("own:one", lambda shape, outputs: torch.nn.Linear(3, 1))
    with pytest.raises(UsageError, match=r"the shape \(2, 2\) for two samples, not \(2, 1\)"):
        learner_of(Absolute(None), data_of(NUMBERS), model)


def test_a_custom_task_must_say_how_the_targets_in_a_file_are_read(tmp_path):
    """Otherwise 30, 40 and 50 would become the classes 0, 1 and 2."""
    (tmp_path / "undecided.py").write_text(OWN)
    options = ["data.file=counts.npz", f"task.factory={tmp_path}/undecided.py:Absolute"]
    with pytest.raises(
        UsageError, match="its `targets` must say how to read the targets in the data file"
    ):
        Config.load(None, options).resolve()


def learner_of_file(path, task: str):
    options = [f"data.file={path}", f"task.name={task}", "model.name=logistic"]
    return without_clock(Config.load(None, options).resolve()).learner


@pytest.mark.parametrize(("task", "y"), [("regression", NUMBERS), ("multi-label", FLAGS)])
def test_targets_of_any_shape_are_learnt_like_a_row_of_them(tmp_path, task, y):
    found = []
    for shape in ((6,), (3, 2)):
        np.savez(tmp_path / "set.npz", x=X, y=np.tile(y, 3).reshape(60, *shape))
        learner = learner_of_file(tmp_path / "set.npz", task)
        assert learner.dataset.train_y.shape[1:] == shape
        (result,) = learner.train([TrainJob(0, 0, 1, learner.initial(0))])
        found.append([*result.model, *learner.evaluate([result.model])[0].scores])
    assert found[0] == pytest.approx(found[1])


@pytest.mark.parametrize("name", ["set.npz", "set.csv"])
def test_targets_that_float32_would_make_equal_are_rejected(tmp_path, name):
    y = 1.7e9 + np.arange(60) * 7 % 11
    np.savez(tmp_path / "set.npz", x=X, y=y)
    np.savetxt(tmp_path / "set.csv", np.c_[X, y], delimiter=",", header="a,b,c,y", comments="")
    with pytest.raises(UsageError, match="too close for float32; subtract the least"):
        learner_of_file(tmp_path / name, "regression")


IMAGES = RNG.integers(0, 60, (120, 3, 8, 8)) + RNG.integers(0, 196, (120, 3, 1, 1))
IMAGES = IMAGES.astype(np.uint8)
BRIGHTNESS = IMAGES.mean((2, 3)).astype(np.float32)
TEXTS = (RNG.integers(0, 7, (120, 1)) + np.arange(6)) % 7


class Characters(nn.Module):
    """A recurrent network with scores for each position."""

    def __init__(self, shape, tokens):
        super().__init__()
        self.embed, self.gru = nn.Embedding(tokens, 8), nn.GRU(8, 16, batch_first=True)
        self.out = nn.Linear(16, tokens)

    def forward(self, tokens):
        return self.out(self.gru(self.embed(tokens))[0])


class Residual(nn.Module):
    """A residual network with BatchNorm."""

    def __init__(self, shape, outputs):
        super().__init__()
        self.first = nn.Conv2d(shape[0], 8, 3, padding=1)
        self.block = nn.Sequential(
            nn.BatchNorm2d(8), nn.ReLU(), nn.Conv2d(8, 8, 3, padding=1), nn.BatchNorm2d(8)
        )
        self.out = nn.Linear(8, outputs)

    def forward(self, x):
        x = self.first(x)
        return self.out((x + self.block(x)).relu().mean((2, 3)))


class WithLogits(Residual):
    """A network that returns an object, as those of Hugging Face do."""

    def forward(self, x):
        return SimpleNamespace(loss=None, logits=super().forward(x))


@pytest.mark.parametrize(
    ("network", "task", "x", "y", "classes"),
    [
        (Characters, NextToken(None), TEXTS, (TEXTS + 1) % 7, 7),
        (Residual, Classification(None), IMAGES, BRIGHTNESS.argmax(1), 3),
        (Residual, Regression(Regression.Settings()), IMAGES, BRIGHTNESS, 0),
        (Residual, MultiLabel(None), IMAGES, (BRIGHTNESS > 127).astype(np.float32), 0),
        (WithLogits, Classification(None), IMAGES, BRIGHTNESS.argmax(1), 3),
        (WithLogits, Regression(Regression.Settings()), IMAGES, BRIGHTNESS, 0),
    ],
)
def test_a_custom_network_learns_a_task_with_the_same_bits_on_any_rank(
    network, task, x, y, classes
):
    data = dataset("drawn", x[:100], y[:100], x[100:], y[100:], classes)
    shards = dict(enumerate(np.split(np.arange(100), 4)))

    def trained(nodes: list[int]) -> tuple[bytes, object]:
        learner = LEARNERS["auto"](LearnerSettings(batch_size=5, local_epochs=10)).make(
            1,
            "common",
            CustomModel("nets:network", network),
            data,
            {node: shards[node] for node in nodes},
            [25] * 4,
            task=task,
        )
        start = learner.initial(3)
        results = learner.train([TrainJob(node, 0, 1, start) for node in nodes])
        before, after = learner.evaluate([start, results[-1].model])
        assert after.loss < before.loss
        return results[-1].model.tobytes(), repr(after)

    assert trained([3]) == trained([0, 1, 3])


def test_an_object_without_logits_is_rejected_with_its_type():
    def pair(shape, classes):
        net = nn.Linear(2, classes)
        net.register_forward_hook(lambda module, inputs, output: SimpleNamespace(scores=output))
        return net

    x, y = np.ones((9, 2), np.float32), np.arange(9) % 3
    data = dataset("drawn", x, y, x, y, 3)
    with pytest.raises(
        ValueError, match=r"the shape \(2, 3\) for two samples, not SimpleNamespace"
    ):
        LEARNERS["serial"](LearnerSettings()).make(
            1, "common", CustomModel("nets:pair", pair), data, {0: np.arange(9)}
        )
    assert torch.is_grad_enabled()
