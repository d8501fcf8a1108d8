"""The data and the model of all scripts."""

import os
import random

import numpy as np
import torch
import witness
from torch import nn

BATCH = 4

SAMPLES = torch.randn(int(os.environ.get("SAMPLES", 16)), 4, generator=torch.Generator())


class Layers:
    """For a module. It draws from the generators of torch, numpy and Python."""

    def add_layers(self, has_statistics=False):
        norm = nn.BatchNorm1d(8) if has_statistics else nn.Identity()
        self.backbone = nn.Sequential(nn.Linear(4, 8), norm, nn.Tanh(), nn.Dropout(0.2))
        self.head = nn.Linear(8, 1)

    def loss(self, x):
        noise = random.gauss(0, 0.01) + np.random.normal(0, 0.01) if self.training else 0
        return (self.head(self.backbone(x + noise)) - x[:, :1]).square().mean()


def loader(samples=SAMPLES):
    return torch.utils.data.DataLoader(samples, BATCH, shuffle=True)


def drawn_part(count=12):
    """A split that is the same on all machines only if their generators are."""
    indices = torch.utils.data.random_split(SAMPLES, [count, len(SAMPLES) - count])[0].indices
    witness.note("draw", [indices, random.random(), np.random.random()])
    return SAMPLES[indices]


def falling(optimizer, factor=0.95):
    """Each step has another rate, so that a record shows which step it is."""
    return torch.optim.lr_scheduler.ExponentialLR(optimizer, factor)


def gan_losses(maker, critic, real):
    """Those of the maker and of the critic, each computed when it is asked for."""
    for sign in -1, 1:
        yield sign * (critic(maker(torch.randn_like(real))).mean() - critic(real).square().mean())
