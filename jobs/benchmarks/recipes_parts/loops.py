"""The recipes that have their own loop."""

import contextlib
import functools
import math
from collections.abc import Callable, Sequence
from importlib import resources

import numpy as np
import torch
from recipes_parts.muon import Muon
from recipes_parts.worker import Result, Worker
from torch import nn, optim

import healmpi
from healmpi.peer.demo.workload import (
    HELD_OUT_SAMPLES,
    LETTERS,
    Samples,
    Split,
    Transformer,
    split_shakespeare,
)

GPT_WARMUP_STEPS = 50
MUON_DECAY_PART = 0.4
"""The last part of the steps, in which the rates fall to 0."""

ADAMW_TO_MUON = 0.15
"""The ratio of their rates."""

LSTM_DECAY_PART = 0.2
"""The last part of the steps, which has a quarter of the rate."""


class Lstm(nn.Module):
    """Predicts the next letter. It begins like the model of torch's example word_language_model."""

    def __init__(self, width: int = 48):
        super().__init__()
        self.letters = nn.Embedding(LETTERS, width)
        self.lstm = nn.LSTM(width, width, batch_first=True)
        self.head = nn.Linear(width, LETTERS)
        for weight in self.letters.weight, self.head.weight:
            nn.init.uniform_(weight, -0.1, 0.1)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        hidden, _ = self.lstm(self.letters(text))
        return self.head(hidden)


@functools.cache
def split_digits() -> Split:
    with np.load(resources.files("healmpi") / "data" / "mnist10k.npz") as file:
        order = np.random.default_rng(0).permutation(len(file["labels"]))
        images = torch.from_numpy(file["images"][order].reshape(-1, 784))
        labels = torch.from_numpy(file["labels"][order])
    samples = Samples(images.float() / 255, labels.long())
    return Split(samples.at(slice(HELD_OUT_SAMPLES, None)), samples.at(slice(HELD_OUT_SAMPLES)))


def gpt_with_adamw(worker: Worker) -> Result:
    """Clipping, weight decay on the matrices, a warm-up, and a cosine down to a tenth."""
    model = Transformer()
    groups = [
        {"params": [tensor for tensor in model.parameters() if tensor.dim() > 1]},
        {
            "params": [tensor for tensor in model.parameters() if tensor.dim() < 2],
            "weight_decay": 0,
        },
    ]
    optimizer = optim.AdamW(groups, worker.run.rate, (0.9, 0.99), weight_decay=0.1, fused=True)

    def schedule(step: int) -> float:
        cosine = 0.55 + 0.45 * math.cos(math.pi * step / worker.run.steps)
        return min((step + 1) / GPT_WARMUP_STEPS, cosine)

    return train(worker, model, [optimizer], schedule, split_shakespeare(), batch=8, clip=1.0)


def gpt_with_muon(worker: Worker) -> Result:
    """Muon for the hidden matrices and AdamW for the rest, with clipping and without a warm-up."""
    model = Transformer()
    layers = nn.ModuleList([model.attention_in, model.attention_out, model.perceptron])
    hidden = [tensor for tensor in layers.parameters() if tensor.dim() == 2]
    others = [tensor for tensor in model.parameters() if tensor not in {*hidden}]
    rate = worker.run.rate
    optimizers = [
        Muon(hidden, rate),
        optim.AdamW(others, ADAMW_TO_MUON * rate, (0.9, 0.95), weight_decay=0.1, fused=True),
    ]

    def schedule(step: int) -> float:
        return min(1, (1 - step / worker.run.steps) / MUON_DECAY_PART)

    return train(worker, model, optimizers, schedule, split_shakespeare(), batch=8, clip=1.0)


def cnn_with_batchnorm(worker: Worker) -> Result:
    """SGD with momentum and weight decay, and a cosine down to 0."""

    def block(inputs: int, outputs: int) -> nn.Module:
        convolution = nn.Conv2d(inputs, outputs, 3, stride=2, padding=1, bias=False)
        return nn.Sequential(convolution, nn.BatchNorm2d(outputs), nn.ReLU())

    blocks = block(1, 8), block(8, 16), block(16, 32)
    model = nn.Sequential(nn.Unflatten(1, (1, 28, 28)), *blocks, nn.Flatten(), nn.Linear(512, 10))
    optimizer = optim.SGD(model.parameters(), worker.run.rate, momentum=0.9, weight_decay=5e-4)

    def schedule(step: int) -> float:
        return 0.5 + 0.5 * math.cos(math.pi * step / worker.run.steps)

    return train(worker, model, [optimizer], schedule, split_digits(), batch=16, clip=None)


def lstm_with_clipped_sgd(worker: Worker) -> Result:
    """Plain SGD with the clipping and the batch of that example, whose rate is 20."""
    model = Lstm()
    optimizer = optim.SGD(model.parameters(), worker.run.rate)

    def schedule(step: int) -> float:
        return 1 if step < (1 - LSTM_DECAY_PART) * worker.run.steps else 0.25

    return train(worker, model, [optimizer], schedule, split_shakespeare(), batch=20, clip=0.25)


def train(
    worker: Worker,
    model: nn.Module,
    optimizers: Sequence[optim.Optimizer],
    schedule: Callable[[int], float],
    split: Split,
    batch: int,
    clip: float | None,
) -> Result:
    schedulers = [optim.lr_scheduler.LambdaLR(optimizer, schedule) for optimizer in optimizers]
    torch.manual_seed(worker.data_seed)
    batches = torch.randint(len(split.training.targets), (worker.run.steps, worker.batch(batch)))
    peer = None
    if worker.is_peer:
        peer = healmpi.Peer(model, optimizer=optimizers, **worker.peer_arguments)
    with peer or contextlib.nullcontext():
        for rows in batches:
            worker.begin_step()
            model.zero_grad()
            split.training.at(rows).loss(model).backward()
            if clip:
                nn.utils.clip_grad_norm_(model.parameters(), clip, foreach=True)
            for optimizer, scheduler in zip(optimizers, schedulers, strict=True):
                optimizer.step()
                scheduler.step()
            if peer:
                peer.step()
        rounds = peer.round if peer else 0
    with torch.no_grad():
        return Result(split.held_out.loss(model.eval()).item(), rounds)
