"""The models and their data. They are small, so that many processes can share a core."""

from __future__ import annotations

import functools
import statistics
from collections.abc import Callable
from importlib import resources
from typing import NamedTuple

import numpy as np
import torch
from learners.transformer import DeepTransformer
from torch import nn

from healmpi.peer.demo.workload import (
    HELD_OUT_SAMPLES,
    Samples,
    Split,
    Transformer,
    split_shakespeare,
)

HELD_OUT_BATCH = 50


def cnn() -> nn.Module:
    return nn.Sequential(
        nn.Unflatten(1, (1, 28, 28)),
        nn.Conv2d(1, 8, kernel_size=5, stride=2),
        nn.ReLU(),
        nn.Conv2d(8, 16, kernel_size=5, stride=2),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(256, 64),
        nn.ReLU(),
        nn.Linear(64, 10),
    )


def perceptron() -> nn.Module:
    """Half a million parameters, which travel in 32 fragments."""
    return nn.Sequential(nn.Linear(784, 672), nn.ReLU(), nn.Linear(672, 10))


@functools.cache
def split_digits() -> Split:
    with np.load(resources.files("healmpi") / "data" / "mnist10k.npz") as file:
        order = np.random.default_rng(0).permutation(len(file["labels"]))
        images = torch.from_numpy(file["images"][order].reshape(-1, 784))
        labels = torch.from_numpy(file["labels"][order])
    samples = Samples(images.float() / 255, labels.long())
    return Split(samples.at(slice(HELD_OUT_SAMPLES, None)), samples.at(slice(HELD_OUT_SAMPLES)))


class Workload(NamedTuple):
    """A model, its data, and the learning rate of AdamW around which the search begins.

    - is_skewed: each process has classes of its own
    """

    build: Callable[[], nn.Module]
    split: Callable[[], Split]
    usual_rate: float
    is_skewed: bool = False

    @torch.no_grad()
    def held_out_loss(self, model: nn.Module) -> float:
        batches = torch.arange(HELD_OUT_SAMPLES).view(-1, HELD_OUT_BATCH)
        samples = self.split().held_out
        return statistics.fmean(samples.at(batch).loss(model).item() for batch in batches)


WORKLOADS = {
    "transformer": Workload(Transformer, split_shakespeare, usual_rate=0.004),
    "cnn": Workload(cnn, split_digits, usual_rate=0.016),
    "half-million": Workload(lambda: DeepTransformer(2), split_shakespeare, usual_rate=0.002),
    "million": Workload(lambda: DeepTransformer(4), split_shakespeare, usual_rate=0.001),
    "skewed": Workload(perceptron, split_digits, usual_rate=0.001, is_skewed=True),
}
