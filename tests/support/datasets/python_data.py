"""Runs with data that are given in Python, and Datasets for them."""

from __future__ import annotations

import contextlib
import json
import random
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

from healmpi.datasets.formats.in_python import data_of
from healmpi.plugins.objects import offered

SMALL = {"run.algorithm": "gossip", "run.cycles": 2, "learner.batch_size": 8}


def table(samples: int = 90, seed: int = 0) -> tuple[np.ndarray, np.ndarray]:
    """Float64 features, and three classes that can be learnt from them."""
    x = np.random.default_rng(seed).normal(size=(samples, 5))
    return x, x[:, :3].argmax(axis=1)


class Plain:
    """A Dataset without a base class. reads: the index of each item that was read."""

    def __init__(self, x: Any, y: Any):
        self.x, self.y, self.reads = x, y, []

    def __len__(self) -> int:
        return len(self.y)

    def __getitem__(self, index: int) -> Any:
        self.reads.append(index)
        return self.x[index], self.y[index]


class Noisy(Plain):
    """Adds noise from all three global generators. noise: what was added, read by read."""

    def __init__(self, x: Any, y: Any):
        super().__init__(x, y)
        self.noise: list[tuple[float, float, float]] = []

    def __getitem__(self, index: int) -> Any:
        x, y = super().__getitem__(index)
        self.noise.append((float(torch.rand(())), np.random.random(), random.random()))
        return x + sum(self.noise[-1]) / 10, y


def overrides(options: dict[str, Any]) -> list[str]:
    """Options as `--set` takes them, after those of a small run."""
    options = {"run.nodes": 4} | SMALL | options
    return [f"{name}={json.dumps(value)}" for name, value in options.items()]


@contextlib.contextmanager
def given(
    train: Any, test: Any = None, options: dict[str, Any] | None = None, model: Any = None
) -> Iterator[list[str]]:
    """Context manager: the overrides of a small run with these data."""
    options = dict(options or {})
    found = data_of(train, test, options)
    with contextlib.ExitStack() as stack:
        for name, *what in (("data", found.data, found.digest), ("model", model)):
            if what[0] is not None:
                options[f"{name}.factory"] = stack.enter_context(offered(f"{name}.factory", *what))
        yield overrides(options | found.options)
