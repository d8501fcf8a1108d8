"""Factories of torch Datasets."""

import os
import random

import numpy as np
import torch
from torch.utils.data import Dataset, TensorDataset, random_split

from healmpi.datasets.data import Data


class Points(Dataset):
    """Random points. SHIFT in the environment moves one of them."""

    def __init__(self, seed=0):
        self.x = np.random.default_rng(seed).normal(size=(120, 4))
        self.y = self.x[:, :2].argmax(axis=1)
        self.x[77, 3] += float(os.environ.get("SHIFT", "0"))

    def __len__(self):
        return len(self.y)

    def __getitem__(self, index):
        return self.x[index], self.y[index]


class Jittered(Points):
    """Points with noise from all global generators."""

    def __getitem__(self, index):
        noise = torch.rand(4).numpy() + np.random.random(4) + random.random()
        return self.x[index] + noise / 10, self.y[index]


class Breaks(Jittered):
    """Item 40 cannot be read after some cycles."""

    reads = 0

    def __getitem__(self, index):
        self.reads += index == 40
        if index == 40 and self.reads > 12:
            raise OSError("the disk is gone")
        return super().__getitem__(index)


def jittered():
    return Jittered(), Points(seed=1)


def breaks():
    return Breaks(), Points(seed=1)


def of_this_rank():
    found = Jittered()
    found.x[77, 3] += int(os.environ["PMI_RANK"])
    return found, Points(seed=1)


def two_parts():
    x = torch.randn(50, 4)
    return tuple(random_split(TensorDataset(x, (x[:, 0] > 0).long()), [35, 15]))


def fails():
    return {}["x"]


class Loads(Data):
    def load(self, seed):
        return jittered()
