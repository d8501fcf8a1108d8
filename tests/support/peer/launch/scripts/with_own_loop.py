"""Loops of one's own. With ALONE=1 they are plain torch, and do not import healmpi."""

import contextlib
import itertools
import os

import torch
import witness
from parts import SAMPLES, Layers, drawn_part, falling, gan_losses, loader
from torch import nn


class NoPeer(contextlib.AbstractContextManager):
    """The loops that those of a Peer replace."""

    def __init__(self, model, **arguments):
        pass

    def steps(self, end):
        return range(end)

    def batches(self, loader, end):
        return itertools.islice(itertools.chain.from_iterable(itertools.repeat(loader)), end)

    def step(self):
        pass

    def __exit__(self, *_):
        pass


if os.environ.get("ALONE"):
    Peer = NoPeer
else:
    from healmpi import Peer


class Net(Layers, nn.Module):
    def __init__(self, has_statistics=False):
        super().__init__()
        self.add_layers(has_statistics)


def descend(model, optimizer, scheduler, x):
    witness.step([optimizer], x)
    optimizer.zero_grad()
    model.loss(x).backward()
    optimizer.step()
    scheduler.step()


def train(name, model, steps, samples=SAMPLES, kind=torch.optim.AdamW):
    optimizer = kind([tensor for tensor in model.parameters() if tensor.requires_grad], lr=0.02)
    scheduler = falling(optimizer)
    with (
        witness.training(name, model),
        Peer(model, optimizer=optimizer, scheduler=scheduler) as peer,
    ):
        for x in peer.batches(loader(samples), steps):
            descend(model, optimizer, scheduler, x)
            peer.step()


def pretraining():
    train("pretrained", Net(), 10)


def two_stages():
    """The second begins from a pruned model, and trains only its head."""
    model = Net(has_statistics=True)
    train("dense", model, 10)
    with torch.no_grad():
        model.head.weight[:, ::2] = 0
    model.backbone.requires_grad_(False)
    train("pruned", model, 7, drawn_part(), torch.optim.SGD)


def folds():
    for fold in range(3):
        train(f"fold-{fold}", Net(), 6, drawn_part())


def unfreezing():
    """The backbone learns from step 5 on, and the head until step 12."""
    model = Net()
    model.backbone.requires_grad_(False)
    optimizer = torch.optim.AdamW(model.parameters(), 0.02)
    scheduler = falling(optimizer)
    with (
        witness.training("model", model),
        Peer(model, optimizer=optimizer, scheduler=scheduler) as peer,
    ):
        for step in peer.steps(16):
            model.backbone.requires_grad_(step >= 5)
            model.head.requires_grad_(step < 12)
            descend(model, optimizer, scheduler, SAMPLES[torch.randint(len(SAMPLES), [4])])
            peer.step()
    drawn_part()


def gan():
    model = nn.ModuleList([nn.Sequential(nn.Linear(4, 4), nn.Dropout(0.2)), nn.Linear(4, 1)])
    optimizers = [torch.optim.Adam(part.parameters(), 0.01) for part in model]
    schedulers = [falling(optimizers[0]), falling(optimizers[1], 0.9)]
    with (
        witness.training("gan", model),
        Peer(model, optimizer=optimizers, scheduler=schedulers) as peer,
    ):
        for real in peer.batches(loader(), 10):
            witness.step(optimizers, real)
            for optimizer, loss in zip(optimizers, gan_losses(*model, real), strict=True):
                optimizer.zero_grad()
                loss.backward()
                optimizer.step()
            for scheduler in schedulers:
                scheduler.step()
            peer.step()
