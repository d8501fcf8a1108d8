"""The serial learner trains and evaluates correctly, with results that depend only on the node."""

from __future__ import annotations

import math
import sys
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from support.learning.small_learners import (
    NETS,
    Task,
    blobs,
    chosen,
    cycles,
    last_accuracy,
    make_learner,
    own,
)
from torch import nn

from healmpi import streams
from healmpi.datasets.formats.mnist import Mnist10k
from healmpi.datasets.formats.spambase import Spambase
from healmpi.engine.scoring import Scorer
from healmpi.learning.learners import device
from healmpi.learning.learners.kinds import Serial
from healmpi.learning.learners.learner import Learner, TrainJob
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.logistic import Logistic
from healmpi.plugins.finding import PREFIX
from healmpi.settings import UsageError


@pytest.fixture
def nets(tmp_path, monkeypatch):
    """Create a module with custom networks in the current folder."""
    (tmp_path / "healmpi_test_nets.py").write_text(NETS)
    (tmp_path / "healmpi_test_broken.py").write_text("this is no Python")
    monkeypatch.chdir(tmp_path)
    yield "healmpi_test_nets"
    sys.modules.pop(f"{PREFIX}healmpi_test_nets", None)


def scores(learner: Learner, models) -> list[tuple[float, float]]:
    """Return accuracy and loss of each model."""
    return [(one.accuracy, one.loss) for one in learner.evaluate(models)]


# Training.


LEARNERS = {
    "adam kept": {"optimizer": "adam"},
    "adam fresh": {"optimizer": "adam", "optimizer_state": "fresh"},
    "adamw": {"optimizer": "adamw"},
    "momentum kept": {"optimizer": "sgd", "momentum": 0.9, "learning_rate": 0.05},
    "sgd steps": {"optimizer": "sgd", "learning_rate": 0.05, "local_steps": 7, "batch_size": 20},
}


def test_copying_models_through_a_staging_vector_gives_the_same_bits():
    """Models take this way to a GPU. The test needs none."""
    direct, staged = make_learner(Task()), make_learner(Task())
    staged.staging = device.Staging(staged.flat.vector, apart=True)
    assert cycles(direct, range(4), 3) == cycles(staged, range(4), 3)
    models = [direct.newcomer(node, 0) for node in range(3)]
    assert scores(direct, models) == scores(staged, models)


def test_momentum_requires_sgd():
    Serial.check(Serial.Settings(optimizer="sgd", momentum=0.5))
    Serial.check(Serial.Settings(optimizer="adam"))
    with pytest.raises(
        UsageError,
        match=r"learner\.momentum = 0\.5 is not allowed: expected 0 unless learner\.optimizer is 'sgd'",
    ):
        Serial.check(Serial.Settings(optimizer="adam", momentum=0.5))


@pytest.mark.parametrize("learner", LEARNERS.values(), ids=LEARNERS)
def test_a_nodes_result_does_not_depend_on_other_nodes_or_the_order_of_jobs(learner):
    task = Task(learner=learner)
    alone = cycles(make_learner(task, [7]), [7], 4)[7]
    together = cycles(make_learner(task), range(10), 4)
    backwards = cycles(make_learner(task), range(9, -1, -1), 4)
    assert alone == together[7] == backwards[7]
    assert together == backwards
    assert len({history[-1] for history in together.values()}) == 10


def test_with_dropout_and_batch_norm_results_do_not_depend_on_other_nodes(nets):
    task = Task(model=own(f"{nets}:Drop"))
    alone, together = (
        cycles(make_learner(task, [7]), [7], 3)[7],
        cycles(make_learner(task), range(10), 3)[7],
    )
    assert alone == together


def test_with_lenet5_results_do_not_depend_on_other_nodes():
    task = Task(chosen(Mnist10k), chosen(Lenet5), nodes=100)
    assert (
        cycles(make_learner(task, [7]), [7], 2)[7]
        == cycles(make_learner(task, [3, 7, 50]), [50, 7, 3], 2)[7]
    )


@pytest.mark.parametrize(
    ("optimizer", "settings"),
    [("adam", {}), ("adamw", {}), ("sgd", {"momentum": 0.9}), ("sgd", {})],
)
def test_training_gives_the_same_result_as_a_plain_torch_loop(optimizer, settings):
    task = Task(
        learner={
            "optimizer": optimizer,
            "learning_rate": 0.01,
            "weight_decay": 0.02,
            "local_epochs": 2,
            **settings,
        }
    )
    learner = make_learner(task, [4])
    data, parts = task.load()
    rows = parts[4]
    x, y = torch.from_numpy(data.scaled(data.train_x[rows])), torch.from_numpy(data.train_y[rows])
    module = task.model.build((6,), 3)
    nn.utils.vector_to_parameters(torch.from_numpy(learner.initial(4).copy()), module.parameters())
    kind = {"adam": torch.optim.Adam, "adamw": torch.optim.AdamW, "sgd": torch.optim.SGD}[optimizer]
    plain = kind(module.parameters(), lr=0.01, weight_decay=0.02, **settings)

    model, losses = learner.initial(4), []
    for cycle in (1, 2, 3):
        result = learner.train([TrainJob(4, 0, cycle, model)])[0]
        model, losses = result.model, []
        key = streams.keys(1, "batches", [(4, 0, cycle)])
        for turn in range(2):
            for index in torch.from_numpy(
                streams.orders(key, turn, np.array([len(y)]), len(y))[0]
            ).split(32):
                plain.zero_grad()
                loss = nn.functional.cross_entropy(module(x[index]), y[index])
                loss.backward()
                plain.step()
                losses.append(loss.item())
    expected = nn.utils.parameters_to_vector(module.parameters()).detach().numpy()
    assert np.allclose(model, expected, rtol=1e-4, atol=1e-6), np.abs(model - expected).max()
    assert result.loss == pytest.approx(np.mean(losses), rel=1e-4)
    assert result.samples == 2 * len(y)


def test_training_returns_a_new_read_only_model_and_does_not_change_the_old_one():
    learner = make_learner(Task())
    given = learner.initial(0).copy()
    before = given.copy()
    result = learner.train([TrainJob(0, 0, 1, given)])[0]
    assert np.array_equal(given, before)
    assert result.model.dtype == np.float32 and not result.model.flags.writeable
    assert not np.shares_memory(result.model, given)
    assert not np.array_equal(result.model, given)
    assert result.seconds > 0
    kept = result.model.copy()
    learner.train([TrainJob(1, 0, 1, given)])
    assert np.array_equal(result.model, kept), "later trainings do not change earlier results"


def test_local_steps_shuffle_each_pass_and_include_the_short_last_batch():
    # 81 samples per node give batches of 32, 32 and 17. Seven steps are two passes and one step.
    learner = make_learner(Task(learner={"local_steps": 7}))
    result = learner.train([TrainJob(0, 0, 1, learner.initial(0))])[0]
    assert result.samples == 2 * 81 + 32


def test_newcomers_and_forgotten_nodes_start_with_a_new_optimizer():
    task = Task()
    learner, untouched = make_learner(task), make_learner(task)
    start = learner.initial(2)
    fresh = untouched.train([TrainJob(2, 0, 2, start)])[0].model.tobytes()
    learner.train([TrainJob(2, 0, 1, start)])
    assert learner.train([TrainJob(2, 0, 2, start)])[0].model.tobytes() != fresh, (
        "Adam's moments were kept"
    )
    learner.forget(2)
    learner.forget(9)
    assert learner.train([TrainJob(2, 0, 2, start)])[0].model.tobytes() == fresh
    newcomer = make_learner(task).train([TrainJob(2, 1, 2, start)])[0].model.tobytes()
    assert learner.train([TrainJob(2, 1, 2, start)])[0].model.tobytes() == newcomer != fresh


def test_a_diverged_model_has_a_loss_that_is_not_finite_and_does_not_stop_the_run():
    learner = make_learner(
        Task(
            learner={
                "optimizer": "sgd",
                "learning_rate": 1000.0,
                "weight_decay": 900.0,
                "local_steps": 40,
            }
        )
    )
    result = learner.train([TrainJob(0, 0, 1, learner.initial(0))])[0]
    assert not math.isfinite(result.loss)
    accuracy, loss = scores(learner, [result.model])[0]
    assert 0 <= accuracy <= 1 and not math.isfinite(loss)


def test_a_module_that_replaces_a_float_buffer_is_rejected_before_the_start(nets):
    with pytest.raises(
        UsageError, match=r"model\.factory.*replaced buffer seen; it must change it in place"
    ):
        make_learner(Task(model=own(f"{nets}:Replaces")))


# Evaluation.


def test_evaluation_returns_accuracy_and_mean_loss_over_the_test_set():
    task = Task(blobs(5000, 0.5))
    learner = make_learner(task, [0])
    data, _ = task.load()
    module = task.model.build((6,), 3)
    nn.utils.vector_to_parameters(torch.from_numpy(learner.initial(0).copy()), module.parameters())
    with torch.no_grad():
        out, y = module(torch.from_numpy(data.scaled(data.test_x))), torch.from_numpy(data.test_y)
    accuracy, loss = scores(learner, [learner.initial(0)])[0]
    assert accuracy == pytest.approx(float((out.argmax(1) == y).float().mean()))
    assert loss == pytest.approx(float(nn.functional.cross_entropy(out, y)), rel=1e-5)


def test_equal_models_are_evaluated_once():
    learner = make_learner(Task())
    calls = []
    learner.flat.module.register_forward_hook(lambda *_: calls.append(1))
    one, other = learner.newcomer(0, 1), learner.newcomer(0, 2)
    scorer = SimpleNamespace(evaluate=Scorer(learner).score)
    results = scores(scorer, [one, other, one.copy(), one, other.copy()])
    assert len(calls) == 2
    assert (
        results[0] == results[2] == results[3]
        and results[1] == results[4]
        and results[0] != results[1]
    )
    assert scores(scorer, np.stack([one, other, one, other, one])) == [
        results[i] for i in (0, 1, 0, 1, 0)
    ]
    assert learner.evaluate([]) == []


def test_evaluation_does_not_affect_training(nets):
    task = Task(model=own(f"{nets}:Drop"))
    watched, plain = make_learner(task, [7]), cycles(make_learner(task, [7]), [7], 3)[7]
    model = watched.initial(7)
    for cycle in (1, 2, 3):
        model = watched.train([TrainJob(7, 0, cycle, model)])[0].model
        watched.evaluate([model, watched.newcomer(7, 5)])
    assert model.tobytes() == plain[-1]


def test_logistic_regression_on_half_of_spambase_exceeds_88_percent():
    learner = {"optimizer": "sgd", "learning_rate": 0.1, "weight_decay": 0.0}
    accuracy = last_accuracy(Task(chosen(Spambase), chosen(Logistic), learner, nodes=2), 10)
    assert accuracy > 0.88


def test_lenet5_on_half_of_mnist10k_exceeds_90_percent_in_three_epochs():
    accuracy = last_accuracy(Task(chosen(Mnist10k), chosen(Lenet5), nodes=2), 3)
    assert accuracy > 0.9
