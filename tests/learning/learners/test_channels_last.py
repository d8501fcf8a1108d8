"""Convolutional networks get channels-last images if they compute the same with them."""

import json
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from support.learning.small_learners import chosen
from support.results.compare import assert_same, tables
from support.runs.simulate import execute, until
from torch import nn

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.files import stored_options
from healmpi.learning.learners.kinds import Serial, Vmap
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.model import CustomModel
from healmpi.learning.models.cnn import Cnn
from healmpi.learning.models.resnet20 import Resnet20
from healmpi.learning.privacy.options import PrivacySettings

SIDE, WIDTH, CLASSES = 6, 16, 3
USUAL = "learner.memory_format=contiguous"


def images(channels=3, count=40):
    rng = np.random.default_rng(1)
    x = rng.standard_normal((count, channels, SIDE, SIDE), np.float32)
    y = np.arange(count) % CLASSES
    return Dataset("images", x, y, x, y, CLASSES, x.shape[1:], np.array(0.0), np.array(1.0))


class Net(nn.Module):
    """A convolution, BatchNorm, `flatten(network, features)` and a linear layer."""

    def __init__(self, flatten, channels=3, width=WIDTH):
        super().__init__()
        self.convolution = nn.Conv2d(channels, width, 3, padding=1)
        self.norm = nn.BatchNorm2d(width)
        self.last = nn.Linear(width * SIDE**2, CLASSES)
        self.flatten = flatten

    def forward(self, x):
        return self.last(self.flatten(self, self.norm(self.convolution(x)).relu()))


def flattened(network, features):
    return features.flatten(1)


def viewed(network, features):
    return features.view(len(features), -1)


def in_memory_order(network, features):
    return features.as_strided((len(features), features[0].numel()), (features[0].numel(), 1))


def changed_through_a_view(network, features):
    """`reshape` returns a view in the usual format, and a copy with channels last."""
    features = features.clone()
    features.reshape(len(features), -1)[:, ::2] *= 2
    return features.flatten(1)


def only_if(condition, flatten):
    return lambda network, x: (flatten if condition(network, x) else flattened)(network, x)


def with_gradient(change):
    def flatten(network, features):
        if features.requires_grad:
            features.register_hook(lambda gradient: change(None, gradient).view(gradient.shape))
        return nn.functional.max_pool2d(features, 1).flatten(1)

    return flatten


def learner_of(model, data=None, samples=16, kind=Serial, privacy=None, **options):
    if not hasattr(model, "expect"):
        model = CustomModel("test:net", model)
    kind = chosen(kind, optimizer="sgd", learning_rate=0.01, batch_size=8, **options)
    shards = {0: np.arange(samples)}
    return kind.make(1, "common", model, data or images(), shards, privacy=privacy)


def trained(learner, cycles=1):
    model = learner.initial(0)
    for cycle in range(1, cycles + 1):
        model = learner.train([TrainJob(0, 0, cycle, model)])[0].model
    return model


def formats_seen(learner):
    """Whether the first layer's output has its channels last, in training and in evaluation."""
    seen = {}
    first = next(part for part in learner.flat.module.modules() if isinstance(part, nn.Conv2d))
    first.register_forward_hook(
        lambda part, _, out: seen.update({part.training: out.stride(1) == 1})
    )
    learner.evaluate([trained(learner)])
    return [seen[True], seen[False]]


FAST = {
    "colour": (lambda: Net(flattened), 3),
    "grey": (lambda: Net(flattened, channels=1), 1),
    "cnn": (Cnn(None), 3),
    "resnet20": (chosen(Resnet20), 3),
}


@pytest.mark.parametrize(("model", "channels"), FAST.values(), ids=FAST)
def test_a_network_learns_and_scores_the_same_with_channels_last(model, channels):
    fast = learner_of(model, images(channels), samples=8)
    usual = learner_of(model, images(channels), samples=8, memory_format="contiguous")
    assert formats_seen(fast) == [True, True]
    assert formats_seen(usual) == [False, False]
    np.testing.assert_allclose(trained(fast), trained(usual), atol=1e-3)
    scores = [learner.evaluate([trained(usual)])[0] for learner in (fast, usual)]
    assert scores[0].loss == pytest.approx(scores[1].loss, rel=1e-4)


NOISES = {
    "dropout": lambda network, x: nn.functional.dropout(x, 0.3, network.training),
    "dropout in place": lambda network, x: nn.functional.dropout(
        x + 1, 0.3, network.training, True
    ),
    "dropout of channels": lambda network, x: nn.functional.dropout2d(x, 0.3, network.training),
    "noise": lambda network, x: x + torch.randn_like(x),
    "mask": lambda network, x: x * torch.empty_like(x).bernoulli_(0.5),
}


@pytest.mark.parametrize("noise", NOISES.values(), ids=NOISES)
def test_random_numbers_in_feature_maps_are_no_obstacle(noise):
    learner = learner_of(lambda: Net(lambda network, x: noise(network, x).flatten(1)))
    assert formats_seen(learner) == [True, True]


def with_last_layer_of_zeros():
    network = Net(in_memory_order)
    nn.init.zeros_(network.last.weight)
    return network


UNFIT = {
    "view": lambda: Net(viewed),
    "view in evaluation": lambda: Net(only_if(lambda network, x: not network.training, viewed)),
    "view of a gradient": lambda: Net(with_gradient(viewed)),
    "strides": lambda: Net(in_memory_order),
    "strides in training": lambda: Net(only_if(lambda net, x: net.training, in_memory_order)),
    "strides in evaluation": lambda: Net(only_if(lambda net, x: not net.training, in_memory_order)),
    "strides for one sample": lambda: Net(only_if(lambda net, x: len(x) == 1, in_memory_order)),
    "strides of a gradient": lambda: Net(with_gradient(in_memory_order)),
    "strides behind zeros": with_last_layer_of_zeros,
    "a copy for a view": lambda: Net(changed_through_a_view),
    "few channels": lambda: Net(flattened, width=4),
}


@pytest.mark.parametrize("model", UNFIT.values(), ids=UNFIT)
def test_a_network_that_fails_or_computes_something_else_keeps_its_format_and_bits(model):
    learner = learner_of(model, samples=17)
    usual = learner_of(model, samples=17, memory_format="contiguous")
    assert learner.memory_format == "contiguous"
    assert trained(learner).tobytes() == trained(usual).tobytes()


def test_a_view_in_a_branch_that_the_trial_misses_is_computed_in_the_usual_format():
    taken = []

    def rarely(network, features):
        if torch.rand(()) > 0.1:
            return features.flatten(1)
        taken.append(features.is_contiguous())
        return -viewed(network, features)

    learner = learner_of(lambda: Net(rarely))
    expected = trained(learner_of(lambda: Net(rarely), memory_format="contiguous"), cycles=30)
    taken.clear()
    np.testing.assert_allclose(trained(learner, cycles=30), expected, atol=1e-4)
    assert taken[:2] == [False, True]


def centred(network, features):
    return (features - features.mean(0)).flatten(1)


@pytest.mark.parametrize(("flatten", "parts"), [(flattened, [100, 100, 50]), (centred, [250])])
def test_an_evaluation_is_split_unless_the_network_mixes_samples(flatten, parts):
    data = images(count=250)
    learner, seen = learner_of(lambda: Net(flatten), data), []
    network = learner.flat.module
    network.register_forward_pre_hook(lambda network, inputs: seen.append(len(inputs[0])))
    (found,) = learner.evaluate([learner.initial(0)])
    assert (learner.memory_format, seen) == ("channels-last", parts)
    loss = nn.functional.cross_entropy(
        network(torch.tensor(data.test_x)), torch.tensor(data.test_y)
    )
    assert found.loss == pytest.approx(loss.item(), rel=1e-5)


def test_vmap_and_dp_sgd_keep_the_usual_format():
    private = PrivacySettings(unit="sample", noise=1.0)
    assert learner_of(Cnn(None), kind=Vmap).memory_format == "contiguous"
    assert learner_of(Cnn(None), privacy=private).memory_format == "contiguous"


# Runs.

NETWORK = """from torch import nn

class Net(nn.Conv2d):
    def __init__(self):
        super().__init__(3, 16, 3)
        self.last = nn.Linear(256, 3)

    def forward(self, x):
        return self.last(super().forward(x).relu().reshape(len(x), -1))
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """The options of a run with a small convolutional network."""
    monkeypatch.chdir(tmp_path)
    data = images()
    np.savez("images.npz", x=data.train_x, y=data.train_y)
    Path("network.py").write_text(NETWORK)
    options = ["run.algorithm=fedavg", "run.nodes=2", "run.cycles=3", "data.file=images.npz"]
    return [*options, f"model.factory={tmp_path}/network.py:Net"]


def stored(path):
    with h5py.File(path) as file:
        option = json.loads(file["config"].attrs["json"])["learner"]["memory_format"]
        return option, file["provenance"].attrs["memory_format"]


def test_a_run_stores_its_format_and_resumes_with_its_bits(run):
    whole = execute(run, Path("whole.h5"))
    until(run, Path("stopped.h5"), 1)
    assert_same(tables(until(run, Path("stopped.h5"), None)), tables(whole), "resumed")
    assert stored("whole.h5") == stored("stopped.h5") == ("auto", "channels-last")


def test_a_run_of_a_version_without_the_option_goes_on_in_the_usual_format(run, monkeypatch):
    whole = execute([*run, USUAL], Path("whole.h5"))
    until([*run, USUAL], Path("stopped.h5"), 1)
    given_in = stored_options.given_in
    # Its user cannot have set the option.
    monkeypatch.setattr(
        stored_options, "given_in", lambda *facts: given_in(*facts) - {"learner.memory_format"}
    )
    assert_same(tables(until(run, Path("stopped.h5"), None)), tables(whole), "resumed")
    assert stored("stopped.h5") == ("contiguous", "contiguous")


def test_a_stopped_run_keeps_its_format_if_the_trial_would_now_choose_another(run, monkeypatch):
    whole = execute([*run, USUAL], Path("whole.h5"))
    with monkeypatch.context() as patch:
        patch.setattr("healmpi.learning.learners.channels_last.OUTPUT_TOLERANCE", -1.0)
        until(run, Path("stopped.h5"), 1)
    assert_same(tables(until(run, Path("stopped.h5"), None)), tables(whole), "resumed")
    assert stored("stopped.h5") == ("auto", "contiguous")


@pytest.mark.parametrize("model", ["logistic", "mlp", "lenet5"])
def test_runs_without_an_effect_of_the_option_are_stored_as_before(model):
    table = Config.load(None, [f"model.name={model}"]).resolve().stored_table()
    assert table["learner"]["memory_format"] == "contiguous"
