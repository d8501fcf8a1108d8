"""What could mislead is said in Python as on the command line, and for every run."""

import pytest
import torch
from support.launch import healmpi as command
from torch import nn

import healmpi
from healmpi.learning.task import Score, Task

SHORT = {"run.algorithm": "fedavg", "run.nodes": 3, "run.cycles": 2}

generator = torch.Generator().manual_seed(0)
X = torch.randn(600, 4, generator=generator)
Y = (X[:, 0] > 0).long()


def linear():
    return nn.Linear(4, 2)


class Jittered(torch.utils.data.Dataset):
    def __init__(self, rows=slice(500)):
        self.x, self.y = X[rows], Y[rows]

    def __len__(self):
        return len(self.y)

    def __getitem__(self, index):
        return self.x[index] + torch.randn(4), self.y[index]


CLEAN = X[500:], Y[500:]


@pytest.mark.parametrize(
    ("test", "expected"),
    [
        (CLEAN, []),
        (Jittered(slice(500, None)), ["test has random transforms, which can"]),
    ],
)
def test_each_run_says_if_its_scored_samples_have_random_transforms(test, expected, capsys):
    for _ in range(2):
        healmpi.Experiment(SHORT, model=linear, train=Jittered(), test=test).run(progress=False)
        notes = [line for line in capsys.readouterr().err.splitlines() if "transforms" in line]
        assert len(notes) == len(expected) and all(
            map(str.__contains__, notes, expected, strict=True)
        )


@pytest.mark.parametrize(("test", "validation"), [(None, 0), (None, 0.2), (CLEAN, 0.2)])
def test_samples_with_random_transforms_are_not_held_out(test, validation):
    options = SHORT | {"data.validation_fraction": validation}
    with pytest.raises(healmpi.UsageError, match=r"held-out samples would have \w+ random"):
        healmpi.Experiment(options, model=linear, train=Jittered(), test=test).run(progress=False)


class Constant(nn.Linear):
    def forward(self, x):
        return 0 * super().forward(x) + torch.tensor([1.0, 0.0])[: self.out_features]


@pytest.mark.parametrize(
    ("targets", "outputs", "baseline"),
    [
        ((X[:, 0] > 1.5).long(), 2, "always choosing the most frequent class"),
        (X[:, :1], 1, "always predicting the mean"),
    ],
)
def test_a_result_that_is_no_better_than_a_constant_says_so(targets, outputs, baseline, capsys):
    options = SHORT | {"run.cycles": 8, "learner.learning_rate": 0.1}
    bad, good = (
        healmpi.Experiment(
            options, model=lambda kind=kind: kind(4, outputs), train=(X, targets)
        ).run(progress=False)
        for kind in (Constant, nn.Linear)
    )
    assert bad.valid and f"no better than {baseline}, VALID" in repr(bad)
    (note,) = bad.notes
    assert note.startswith(f"the run ends no better than {baseline}, which has")
    assert capsys.readouterr().err.count(note) == 1
    assert good.notes == [] and "no better" not in repr(good)


def test_a_run_that_measures_speed_need_not_learn():
    data = X, (X[:, 0] > 1.5).long()
    options = SHORT | {"results.headline": True}
    result = healmpi.Experiment(options, model=lambda: Constant(4, 2), train=data).run(
        progress=False
    )
    assert result.valid and not any("no better" in note for note in result.notes)


def test_suites_count_such_runs(tmp_path, capsys):
    base = {"run.nodes": 3, "run.cycles": 3, "run.algorithm": "fedavg", "model.name": "logistic"}
    base |= {
        "data.dataset": "synthetic",
        "data.noise": 1e6,
        "data.samples": 40,
        "data.test_fraction": 0.025,
    }
    axes = {"seed": [1, 2]}
    healmpi.Suite({"base": base, "axes": axes}).run(tmp_path / "out", progress=False)
    note = "note: no better than always choosing the most frequent class: 2 of 2 runs, first"
    assert note in capsys.readouterr().err
    options = "".join(f"{name} = {value!r}\n" for name, value in base.items())
    (tmp_path / "s.toml").write_text(f"[base]\n{options}[axes]\nseed = [1, 2]")
    assert note in command("suite", "s.toml", "-o", "out", cwd=tmp_path).out


class Segmentation(Task):
    targets = "numbers"
    scores = (Score("pixel_accuracy"),)

    def loss(self, outputs, targets):
        return nn.functional.cross_entropy(outputs, targets.long())

    def measure(self, outputs, targets):
        return {"pixel_accuracy": (outputs.argmax(1) == targets).float().mean()}


class Advised(Segmentation):
    def outputs(self, data):
        return 3

    def output_shape(self, data):
        return 3, 6, 6


def test_a_segmentation_is_told_what_it_needs_and_then_learns():
    images = torch.randn(200, 1, 6, 6, generator=generator)
    data = images, torch.bucketize(images[:, 0], torch.tensor([-0.5, 0.5]))
    options = SHORT | {"run.cycles": 20, "learner.learning_rate": 0.2}

    def run(model, task):
        return healmpi.Experiment(options, model=model, train=data, task=task).run(progress=False)

    with pytest.raises(healmpi.UsageError, match="masks need a task of your own"):
        run(lambda: nn.Conv2d(1, 3, 1), None)
    with pytest.raises(healmpi.UsageError, match=r"not \(2, 3, 6, 6\); .* output_shape\(data\)"):
        run(lambda: nn.Conv2d(1, 3, 1), Segmentation)
    result = run(lambda shape, classes: nn.Conv2d(1, classes, 1), Advised)
    assert result.figures["pixel_accuracy_mean"] > 0.85
