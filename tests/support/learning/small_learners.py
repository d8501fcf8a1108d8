"""Small learning tasks and custom networks, and serial learners for them."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from healmpi.datasets.data import Data, Dataset
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.datasets.partition import Iid
from healmpi.learning.learners.kinds import Serial
from healmpi.learning.learners.learner import Learner, TrainJob
from healmpi.learning.model import CustomModel, Model
from healmpi.learning.models.mlp import Mlp
from healmpi.plugins.finding import find

NETS = """
from dataclasses import dataclass
import torch
from torch import nn
from healmpi.settings import Section, option

class Drop(nn.Sequential):
    def __init__(self, shape, classes):
        super().__init__(nn.Linear(shape[0], 16), nn.BatchNorm1d(16, momentum=None), nn.ReLU(), nn.Dropout(0.4), nn.Linear(16, classes))

class Replaces(nn.Linear):
    def __init__(self, shape, classes):
        super().__init__(shape[0], classes)
        self.register_buffer("seen", torch.zeros(1))
    def forward(self, x):
        self.seen = self.seen + len(x)
        return super().forward(x)

def lazy(shape, classes): return nn.LazyLinear(classes)
def nothing(shape, classes): return None
def fails(shape, classes): raise RuntimeError("no luck")
def double(shape, classes): return nn.Linear(shape[0], classes).double()
def no_parameters(shape, classes): return nn.Identity()
def frozen(shape, classes): return nn.Linear(shape[0], classes).requires_grad_(False)
def too_wide(shape, classes): return nn.Linear(shape[0], classes + 1)
def wrong_input(shape, classes): return nn.Linear(shape[0] + 1, classes)
number = 5

def late(shape, classes):
    from healmpi_test_layers import wide
    return wide

class Wide(nn.Sequential):
    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        width: int = option(4, "Width of the hidden layer.", low=1)
    def __init__(self, shape, classes, settings):
        super().__init__(nn.Linear(shape[0], settings.width), nn.ReLU(), nn.Linear(settings.width, classes))
"""


def blobs(samples: int = 900, test_fraction: float = 0.1) -> Synthetic:
    return Synthetic(
        Synthetic.Settings(
            samples=samples, features=6, classes=3, noise=0.5, test_fraction=test_fraction
        )
    )


def chosen(kind, **options):
    return kind(kind.Settings(**options))


def own(factory: str) -> CustomModel:
    """Return a custom model, as `model.factory` does."""
    return CustomModel(factory, find("model.factory", factory))


@dataclass(frozen=True)
class Task:
    """A learning task for `nodes` nodes with equally large shards."""

    data: Data = field(default_factory=blobs)
    model: Model = field(default_factory=lambda: chosen(Mlp, hidden=[9]))
    learner: dict = field(default_factory=dict)
    initial: str = "common"
    nodes: int = 10
    seed: int = 1

    def load(self) -> tuple[Dataset, tuple[np.ndarray, ...]]:
        """Return the data set, and the sample indices of each node."""
        data = self.data.load(self.seed)
        return data, chosen(Iid).parts(data, self.nodes, self.seed)


def make_learner(task: Task, hosted=None) -> Learner:
    data, parts = task.load()
    shards = {node: parts[node] for node in (range(task.nodes) if hosted is None else hosted)}
    return chosen(Serial, **task.learner).make(task.seed, task.initial, task.model, data, shards)


def cycles(learner: Learner, nodes, count: int, incarnation: int = 0) -> dict[int, list[bytes]]:
    """Return the bytes of each node's model after each cycle. Nodes never average."""
    models_now = {node: learner.initial(node) for node in nodes}
    history: dict[int, list[bytes]] = {node: [] for node in nodes}
    for cycle in range(1, count + 1):
        for result in learner.train(
            [TrainJob(node, incarnation, cycle, models_now[node]) for node in nodes]
        ):
            models_now[result.node] = result.model
            history[result.node].append(result.model.tobytes())
    return history


def last_accuracy(task: Task, count: int) -> float:
    learner = make_learner(task, [0])
    model = learner.initial(0)
    for cycle in range(1, count + 1):
        model = learner.train([TrainJob(0, 0, cycle, model)])[0].model
    return learner.evaluate([model])[0].accuracy
