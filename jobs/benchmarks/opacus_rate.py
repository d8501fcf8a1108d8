"""Measures DP-SGD on one node, compared with a plain loop with Opacus. Takes about a minute.

    python jobs/benchmarks/opacus_rate.py [ROUNDS]

Each trains the same network on the same 1000 samples, with SGD, batches of 32 and one thread. One
loop uses the DataLoader of `make_private`, the other indexes tensors, which is faster. All three
alternate. The result is steps per second of processor time in the fastest round, and the median of
the ratios of all rounds.
"""

import time
import warnings
from collections.abc import Callable

import numpy as np
import torch
from costs.command_line import Parser
from costs.common import Row, markdown, spread
from opacus import PrivacyEngine
from torch.utils.data import DataLoader, TensorDataset

from healmpi.config.configuration import Config
from healmpi.learning.learners.learner import TrainJob

SAMPLES, BATCH, RATE = 1000, 32, 0.1
STEPS = -(-SAMPLES // BATCH)

MODELS = {
    "logistic regression on Spambase": ("model.name=logistic", "data.dataset=spambase"),
    "perceptron 200-200 on digits": ("model.name=mlp", "data.dataset=mnist10k"),
    "LeNet5": ("model.name=lenet5", "data.dataset=mnist10k"),
}
COMMON = (
    *("privacy.unit=sample", "privacy.noise=1.0", "learner.optimizer=sgd"),
    *(f"learner.learning_rate={RATE}", "learner.weight_decay=0.0", f"learner.batch_size={BATCH}"),
)


def passes(options: tuple[str, ...]) -> list[Callable[[int], object]]:
    """Return functions that do one pass in a given cycle: of healmpi, and of the two loops."""
    config = Config.load(None, [*COMMON, *options]).resolve()
    chosen = config.chosen
    data = chosen.data.load(1)
    shards = {0: np.arange(SAMPLES)}
    learner = chosen.learner.make(1, "common", chosen.model, data, shards, privacy=config.privacy)
    x, y = (
        torch.from_numpy(data.scaled(data.train_x[:SAMPLES])),
        torch.tensor(data.train_y[:SAMPLES]),
    )
    network = chosen.model.build(data.input_shape, data.classes)
    network, optimizer, loader = PrivacyEngine().make_private(
        module=network,
        optimizer=torch.optim.SGD(network.parameters(), lr=RATE),
        data_loader=DataLoader(TensorDataset(x, y), batch_size=BATCH),
        noise_multiplier=1.0,
        max_grad_norm=1.0,
    )

    def loop(batches) -> None:
        for inputs, targets in batches:
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(network(inputs), targets).backward()
            optimizer.step()

    def indexed():
        for _ in range(STEPS):
            rows = (torch.rand(SAMPLES) < 1 / STEPS).nonzero()[:, 0]
            yield x[rows], y[rows]

    return [
        lambda cycle: learner.train([TrainJob(0, 0, cycle, learner.initial(0))]),
        lambda cycle: loop(loader),
        lambda cycle: loop(indexed()),
    ]


def main() -> None:
    parser = Parser(__doc__)
    parser.number("rounds", 1, 1000, nargs="?", default=9)
    rounds = parser.parse_args().rounds
    warnings.filterwarnings("ignore", "Secure RNG turned off|Full backward hook is firing")
    print(markdown([row(name, rounds) for name in MODELS]))


def row(name: str, rounds: int) -> Row:
    ways = passes(MODELS[name])
    rates = np.zeros((rounds + 1, len(ways)))
    for cycle, in_cycle in enumerate(rates, 1):
        for place, way in enumerate(ways):
            begun = time.process_time()
            way(cycle)
            in_cycle[place] = STEPS / (time.process_time() - begun)
    ours, loader, indexed = rates[1:].T  # the first round warms up
    return {
        "steps per second": name,
        "healmpi": f"{ours.max():,.0f}",
        "Opacus": f"{loader.max():,.0f}",
        "ratio": spread((ours / loader).tolist()),
        "Opacus without DataLoader": f"{indexed.max():,.0f}",
        "ratio to that": spread((ours / indexed).tolist()),
    }


if __name__ == "__main__":
    main()
