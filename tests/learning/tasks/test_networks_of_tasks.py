"""Custom networks as their authors write them work on any task."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn

from healmpi.learning.data import dataset
from healmpi.learning.learners.kinds import LEARNERS
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.model import CustomModel
from healmpi.learning.tasks.classification import Classification
from healmpi.learning.tasks.multi_label import MultiLabel
from healmpi.learning.tasks.next_token import NextToken
from healmpi.learning.tasks.regression import Regression

RNG = np.random.default_rng(0)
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


@pytest.mark.slow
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
