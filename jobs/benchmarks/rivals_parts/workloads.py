"""The five workloads of FedAvg. In a cycle, each node passes over its shard in three steps."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import nn

from healmpi import streams
from healmpi.config.configuration import Config

TEST_SAMPLES = 500

type Samples = tuple[torch.Tensor, torch.Tensor]


def users_cnn() -> nn.Module:
    """A network as users write it, for 3 x 32 x 32 pixels."""
    first = nn.Conv2d(3, 32, 3), nn.ReLU(), nn.MaxPool2d(2)
    second = nn.Conv2d(32, 64, 3), nn.ReLU(), nn.MaxPool2d(2)
    head = nn.Flatten(), nn.Linear(64 * 6 * 6, 128), nn.ReLU(), nn.Linear(128, 10)
    return nn.Sequential(*first, *second, *head)


@dataclass(frozen=True, slots=True)
class Workload:
    """- model: a `model.name`, or a function that builds a user's network
    - samples: of each node
    - has_cifar_shape: whether the digits are padded and repeated to 3 x 32 x 32 pixels
    """

    model: str | Callable[[], nn.Module]
    nodes: int
    cycles: int
    rate: float = 0.1
    samples: int = 90
    batch_size: int = 32
    dataset: str = "mnist10k"
    has_cifar_shape: bool = False


WORKLOADS = {
    "perceptron": Workload("mlp", nodes=20, cycles=40),
    "lenet5": Workload("lenet5", nodes=20, cycles=25),
    "cnn": Workload(users_cnn, nodes=6, cycles=15, rate=0.05, has_cifar_shape=True),
    "resnet20": Workload("resnet20", nodes=3, cycles=10, has_cifar_shape=True),
    "gpt": Workload(
        "gpt", nodes=3, cycles=10, rate=0.02, samples=24, batch_size=8, dataset="shakespeare"
    ),
}


class Job:
    """What each program gets: a workload, its samples in memory, and the first network."""

    def __init__(self, workload: Workload, seed: int):
        self.workload = workload
        self.seed = seed
        self.options: dict[str, Any] = {"run.seed": seed}
        if isinstance(workload.model, str):
            self.options["model.name"] = workload.model
        if workload.dataset == "shakespeare":
            self.options["task.name"] = "next-token"
        table = self.options | {"data.dataset": workload.dataset}
        chosen = Config.load(None, [f"{k}={v}" for k, v in table.items()]).resolve().chosen
        data = chosen.data.load(seed)
        generator = torch.Generator().manual_seed(seed)

        def drawn(x: Any, y: Any, count: int) -> Samples:
            rows = torch.randperm(len(y), generator=generator)[:count].numpy()
            inputs = torch.tensor(data.scaled(x[rows]))
            if workload.has_cifar_shape:
                inputs = nn.functional.pad(inputs, (2, 2, 2, 2), "replicate").repeat(1, 3, 1, 1)
            return inputs, torch.tensor(y[rows]).long()

        x, y = drawn(data.train_x, data.train_y, workload.nodes * workload.samples)
        self.shards = list(zip(x.split(workload.samples), y.split(workload.samples), strict=True))
        self.test = drawn(data.test_x, data.test_y, TEST_SAMPLES)

        # The others get the batches and the first weights that healmpi draws from the seed.
        self._orders = [self._orders_of(node) for node in range(workload.nodes)]
        torch.manual_seed(streams.whole(seed, "init common"))
        if callable(workload.model):
            self.network = workload.model()
        else:
            self.network = chosen.model.build(x.shape[1:], data.classes)

    def _orders_of(self, node: int) -> torch.Tensor:
        trainings = [(node, 0, cycle + 1) for cycle in range(1 + self.workload.cycles)]
        keys = streams.keys(self.seed, "batches", trainings)
        samples = self.workload.samples
        return torch.from_numpy(streams.orders(keys, 0, np.full(len(keys), samples), samples))

    def shuffles(self, node: int) -> Iterator[Samples]:
        """The shard of a node, in the order of each cycle."""
        x, y = self.shards[node]
        return ((x.index_select(0, order), y[order]) for order in self._orders[node])

    def passes(self, node: int) -> Iterator[list[Samples]]:
        """The batches of each cycle. A DataLoader would be slower: it collates sample by sample."""
        size = self.workload.batch_size
        for x, y in self.shuffles(node):
            yield list(zip(x.split(size), y.split(size), strict=True))


def loss(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """The cross entropy of samples, or of the positions of texts."""
    return nn.functional.cross_entropy(outputs.flatten(0, -2), targets.flatten())
