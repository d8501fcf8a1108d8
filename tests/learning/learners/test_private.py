"""DP-SGD (Abadi et al. 2016), compared with Opacus used directly, and with autograd."""

from __future__ import annotations

import copy
from dataclasses import replace

import numpy as np
import pytest
import torch
from support.learning.small_learners import blobs, chosen
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from healmpi.datasets.data import Dataset
from healmpi.datasets.targets import IGNORED
from healmpi.learning.augmentation import augmented
from healmpi.learning.learners.kinds import Auto, Batched, Serial, Vmap
from healmpi.learning.learners.learner import TrainJob, run_to_end
from healmpi.learning.model import CustomModel
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.mlp import Mlp, perceptron
from healmpi.learning.models.resnet20 import Resnet20
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.learning.task import Score, Task
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.next_token import NextToken
from healmpi.learning.tasks.regression import Regression
from healmpi.settings import UsageError

opacus = pytest.importorskip("opacus")
pytestmark = pytest.mark.filterwarnings("ignore:Secure RNG turned off")
plain_opacus = pytest.mark.filterwarnings("ignore:Full backward hook is firing")

BLOBS = blobs().load(1)
SGD = {"optimizer": "sgd", "learning_rate": 1.0, "weight_decay": 0.0}
FAINT = 1e-12


def make(model=None, data=BLOBS, samples=8, noise=FAINT, clip=0.1, task=None, kind=Auto, **more):
    """A learner for node 0. By default a step has all its samples."""
    if not hasattr(model, "build"):
        model = CustomModel("nets:net", model) if model else chosen(Mlp, hidden=[9])
    privacy = PrivacySettings(unit="sample", noise=noise, clip_norm=clip) if noise else None
    what = 1, "common", model, data, {0: np.arange(samples)}
    return chosen(kind, **(SGD | more)).make(*what, task=task, privacy=privacy)


def train(learner, cycle=1, model=None):
    return learner.train([TrainJob(0, 0, cycle, learner.initial(0) if model is None else model)])[0]


def data_of(x, y, classes):
    return Dataset("made", x, y, x, y, classes, x.shape[1:], np.array(0.0), np.array(1.0), ())


def samples_of(data, count):
    return torch.from_numpy(data.scaled(data.train_x[:count])), torch.tensor(data.train_y[:count])


def assert_clips_each_sample(model, data=BLOBS, task=None, loss=cross_entropy, left_out=()):
    """Compare a step with one backward pass for each sample, in a network without hooks."""
    learner, plain = (
        make(model, data, task=task, noise=noise, kind=Serial) for noise in (FAINT, 0)
    )
    network, trained = plain.flat.module.train(), plain.flat.trainable
    wanted = torch.zeros(len(plain.flat.gradient))
    for at, (x, y) in enumerate(zip(*samples_of(data, 8), strict=True)):
        if at not in left_out:
            found = torch.autograd.grad(loss(network(x[None]), y[None]), trained)
            gradient = torch.cat([one.flatten() for one in found])
            wanted += gradient * min(1, 0.1 / gradient.norm()) / 8
    step = (learner.initial(0) - train(learner).model)[: len(wanted)]
    assert wanted.norm() > 0.01
    np.testing.assert_allclose(step, wanted, atol=2e-6)


@plain_opacus
def test_steps_equal_those_of_the_optimizer_of_opacus():
    options = {"momentum": 0.5, "weight_decay": 0.1}
    learner = make(samples=40, clip=1.5, batch_size=10, local_steps=3, **options)
    network = perceptron([9], (6,), 3)
    vector_to_parameters(torch.tensor(learner.initial(0)), network.parameters())
    wrapped = opacus.GradSampleModule(network)
    optimizer = opacus.optimizers.DPOptimizer(
        torch.optim.SGD(network.parameters(), lr=1.0, **options),
        noise_multiplier=0.0,
        max_grad_norm=1.5,
        expected_batch_size=10,
    )
    batches = [*learner._batches_of(TrainJob(0, 0, 1, learner.initial(0)), None)]
    assert {len(y) for _, y in batches} != {10}
    for x, y in batches:
        optimizer.zero_grad()
        cross_entropy(wrapped(x), y).backward()
        optimizer.step()
    wanted = parameters_to_vector(network.parameters()).detach()
    np.testing.assert_allclose(train(learner).model, wanted, atol=1e-5)


def test_each_sample_enters_each_batch_by_chance():
    learner = make(samples=95, batch_size=10, local_steps=2000)
    batches = [x for x, _ in learner._batches_of(TrainJob(0, 0, 1, learner.initial(0)), None)]
    sizes = np.array([len(x) for x in batches])
    assert learner.spending(0, 2000) == (FAINT, 0.1, 2000)
    assert sizes.mean() == pytest.approx(95 * 0.1, rel=0.03)
    assert sizes.var() == pytest.approx(95 * 0.1 * 0.9, rel=0.1)
    counts = torch.cat(batches).unique(dim=0, return_counts=True)[1]
    assert len(counts) == 95 and 140 < counts.min() < counts.max() < 260


def wide():
    return nn.Sequential(nn.Linear(6, 1000), nn.ReLU(inplace=True), nn.Linear(1000, 3))


def test_each_step_adds_its_own_noise_even_with_an_empty_batch():
    learner = make(wide, samples=3, noise=50.0, clip=0.001, batch_size=2, local_steps=25)
    job = TrainJob(0, 0, 1, learner.initial(0))
    assert min(len(y) for _, y in learner._batches_of(job, None)) == 0
    # The expected batch has 1.5 samples.
    assert (train(learner).model - job.model).std() == pytest.approx(50 * 0.001 / 1.5 * 5, rel=0.02)


def test_noise_is_repeated_only_for_the_same_training():
    learner = make(wide, noise=1000.0, clip=0.001, momentum=0.001)
    start = learner.initial(0)
    near = np.nextafter(start, np.float32(9))
    noises = []
    for cycle, model in ((1, start), (1, start), (2, start), (1, near)):
        learner.forget(0)
        noises.append(train(learner, cycle, model).model - model)
    noises.append(train(learner).model - start)  # with the state of the optimizer
    assert noises[0].tobytes() == noises[1].tobytes()
    assert np.abs(np.corrcoef(noises[1:]) - np.eye(4)).max() < 0.05


def test_a_job_has_the_same_bits_in_steps_and_on_another_rank():
    def dropping():
        return nn.Sequential(nn.Linear(6, 9), nn.Dropout(), nn.Linear(9, 3))

    options = {"samples": 20, "noise": 1.0, "batch_size": 2, "optimizer": "adam"}
    whole, paused, lending, other = (make(dropping, **options) for _ in range(4))
    for cycle in (1, 2):
        job = TrainJob(0, 0, cycle, whole.initial(0))
        wanted = whole.train([job])[0].model.tobytes()
        assert run_to_end(paused.in_steps([job]))[0].model.tobytes() == wanted
        packed = other.train_packed(copy.deepcopy(lending.pack_job(job)))
        assert lending.unpack_result(packed).model.tobytes() == wanted


@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_a_sample_whose_gradient_is_not_finite_adds_nothing(value):
    x = BLOBS.train_x.copy()
    x[7] = value
    assert_clips_each_sample(chosen(Mlp, hidden=[9]), replace(BLOBS, train_x=x), left_out=[7])


def test_a_batch_that_is_split_for_lack_of_memory_gives_the_same_step(monkeypatch):
    monkeypatch.setattr("healmpi.learning.privacy.sample_gradients.MOST_VALUES", 31000)
    assert_clips_each_sample(wide)


class Recurrent(nn.Module):
    def __init__(self, kind=nn.LSTM):
        super().__init__()
        self.lstm, self.out = kind(2, 4, batch_first=True), nn.Linear(4, 3)

    def forward(self, x):
        return self.out(self.lstm(x.view(len(x), 3, 2))[0][:, -1])


class Adapted(nn.Module):
    """A frozen layer with a frozen BatchNorm, and LoRA."""

    def __init__(self):
        super().__init__()
        self.base = nn.Sequential(nn.Linear(6, 3), nn.BatchNorm1d(3)).requires_grad_(False).eval()
        self.down, self.up, self.unused = nn.Linear(6, 2), nn.Linear(2, 3), nn.Linear(1, 1)

    def forward(self, x):
        return self.base(x) + self.up(self.down(x))


def normalized():
    return nn.Sequential(nn.Linear(6, 64), nn.BatchNorm1d(64), nn.Linear(64, 3))


def wrapped():
    return opacus.GradSampleModule(wide())


def wrapped_part():
    return nn.Sequential(opacus.GradSampleModule(nn.Linear(6, 5)), nn.Linear(5, 3))


def fixed():
    return opacus.validators.ModuleValidator.fix(normalized())


def fixed_lstm():
    return opacus.validators.ModuleValidator.fix(Recurrent())


def dp_lstm():
    return Recurrent(opacus.layers.DPLSTM)


@pytest.mark.parametrize("factory", [Adapted, wrapped, wrapped_part, fixed, fixed_lstm, dp_lstm])
def test_custom_networks_and_those_of_opacus_are_clipped_for_each_sample(factory):
    assert_clips_each_sample(factory)


def images(shape):
    rng = np.random.default_rng(1)
    return data_of(rng.standard_normal((8, *shape), np.float32), np.arange(8) % 3, 3)


@pytest.mark.parametrize(
    "model", [chosen(Lenet5), chosen(Lenet5, pooling="average"), chosen(Resnet20, norm="group")]
)
def test_shipped_networks_for_images_are_clipped_for_each_sample(model):
    assert_clips_each_sample(model, images((1, 28, 28)))


def embedding(shape, classes):
    return nn.Sequential(nn.Embedding(classes, 4, padding_idx=1), nn.Linear(4, classes))


@pytest.mark.parametrize("model", [embedding, chosen(Gpt, layers=1, width=8)])
def test_a_padded_text_counts_with_the_mean_of_its_own_targets(model):
    x, y = np.random.default_rng(1).integers(1, 7, size=(2, 8, 5))
    is_padding = np.arange(5) > np.arange(8)[:, None]
    x[is_padding], y[is_padding] = 0, IGNORED

    def loss(outputs, y):
        return cross_entropy(outputs[0], y[0], ignore_index=IGNORED)

    assert_clips_each_sample(model, data_of(x, y, 7), NextToken(None), loss)


@pytest.mark.parametrize("task", [chosen(Regression, scale_targets=False), MultiLabel(None)])
def test_other_tasks_are_clipped_for_each_sample(task):
    data = data_of(BLOBS.train_x, (BLOBS.train_x[:, :2] > 0).astype(np.float32), 0)
    assert_clips_each_sample(chosen(Mlp, hidden=[9]), data, task, task.loss)


class Own(Task):
    factory, scores = "tasks:Own", (Score("hits"),)

    def loss(self, outputs, targets):
        return cross_entropy(outputs, targets, label_smoothing=0.2)

    def measure(self, outputs, targets):
        return {"hits": (outputs.argmax(1) == targets).float().mean()}


class Contrastive(Own):
    def loss(self, outputs, targets):
        return cross_entropy(outputs @ outputs.T, torch.arange(len(outputs)))


class Optimizing(Own):
    def optimizer(self, parameters):
        return torch.optim.SGD(parameters)


def test_a_custom_task_is_clipped_for_each_sample():
    assert_clips_each_sample(wide, task=Own(None), loss=Own(None).loss)


class Centre(nn.Module):
    def forward(self, x):
        return x - x.mean(0).detach() if self.training else x


class Counts(nn.Module):
    def __init__(self, kind):
        super().__init__()
        self.register_buffer("seen", torch.zeros(1, dtype=kind))

    def forward(self, x):
        if self.training:
            self.seen.add_((x > 0).sum())
        return x


class Tied(nn.Module):
    def __init__(self):
        super().__init__()
        self.first = nn.Linear(6, 3)

    def forward(self, x):
        return self.first(x) + x @ self.first.weight.T


class InPlace(Tied):
    def forward(self, x):
        return self.first(x).add_(1)


def after(layer, *arguments):
    return lambda: nn.Sequential(layer(*arguments), nn.Linear(6, 3))


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"model": normalized}, r"layer 1 \(BatchNorm1d\) mixes .* use GroupNorm"),
        ({"model": chosen(Resnet20), "data": images((1, 8, 8))}, "bn1 .* model.norm = 'group'"),
        ({"model": after(Centre)}, r"layer 0 \(Centre\).* mixes the samples"),
        ({"model": after(Counts, torch.float32)}, r"layer 0 \(Counts\) keeps statistics"),
        ({"model": after(Counts, torch.int64)}, r"layer 0 \(Counts\) keeps statistics"),
        ({"model": lambda: Recurrent()}, r"layer lstm \(LSTM\).* opacus.layers.DPLSTM"),
        ({"model": Tied}, r"first.weight of the layer first \(Linear\); freeze it"),
        ({"model": InPlace}, r"write x = x \+ y"),
        ({"kind": Batched}, "learner.kind = 'batched' .* use 'serial' or 'auto'"),
        ({"kind": Vmap}, "learner.kind = 'vmap' .* use 'serial' or 'auto'"),
        ({"task": Optimizing(None)}, "use learner.optimizer"),
        ({"task": Contrastive(None)}, "must be a mean over the samples"),
        ({"data": replace(BLOBS, augment=lambda x, y: (x, y))}, "may mix samples"),
    ],
)
def test_what_would_void_the_guarantee_is_refused(options, sentence):
    with pytest.raises(UsageError, match=sentence):
        make(**options)


def test_only_the_shipped_augmentation_is_allowed():
    data = images((1, 8, 8))
    plain, changed = (
        train(make(data=one, batch_size=1, local_steps=20)).model
        for one in (data, augmented(data, "crop+flip"))
    )
    assert np.abs(plain - changed).max() > 0.001
    with pytest.raises(UsageError, match="may mix samples"):
        make(data=augmented(replace(data, augment=lambda x, y: (x, y)), "flip"))


@plain_opacus
def test_one_node_reaches_the_accuracy_of_a_plain_loop_with_opacus():
    data = blobs(1600, 0.5).load(1)
    learner = make(None, data, 800, 2.0, 1.0, learning_rate=0.2, batch_size=40, local_epochs=10)
    with torch.random.fork_rng():
        torch.manual_seed(1)
        network = perceptron([9], (6,), 3)
        vector_to_parameters(torch.tensor(learner.initial(0)), network.parameters())
        samples = torch.utils.data.TensorDataset(*samples_of(data, 800))
        private, optimizer, loader = opacus.PrivacyEngine().make_private(
            module=network,
            optimizer=torch.optim.SGD(network.parameters(), lr=0.2),
            data_loader=torch.utils.data.DataLoader(samples, batch_size=40),
            noise_multiplier=2.0,
            max_grad_norm=1.0,
        )
        for _ in range(10):
            for x, y in loader:
                optimizer.zero_grad()
                cross_entropy(private(x), y).backward()
                optimizer.step()
    theirs = parameters_to_vector(network.parameters()).detach().numpy()
    before, ours, plain = learner.evaluate([learner.initial(0), train(learner).model, theirs])
    assert plain.accuracy > before.accuracy + 0.3
    assert ours.accuracy == pytest.approx(plain.accuracy, abs=0.02)
