"""Compares what D-PSGD and epidemic learning learn in healmpi and in decentralizepy.

    git clone https://github.com/sacs-epfl/decentralizepy
    pip install smallworld
    python jobs/benchmarks/decentralizepy_check.py decentralizepy [--seeds 6]

decentralizepy is by Dhasade et al. 2023; docs/findings.md compares with its commit a5d46be. Its own
nodes run here, each in a process, and talk over TCP on 127.0.0.1. They get the shards, the graph
and the first weights of healmpi's run. Each side draws its own batches and partners. Plain torch
scores the final models of both.

12 nodes with about two digits each train a logistic regression for 15 cycles. On the ring, a batch
is a whole shard, so nothing is left to chance and the weights must agree up to rounding.

All graphs here are regular. Where degrees differ, as in FedLay, the two programs do not compute the
same: decentralizepy's D-PSGD has Metropolis-Hastings weights, and healmpi's fixed graphs have equal
ones.
"""

from __future__ import annotations

import argparse
import importlib
import json
import logging
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import h5py
import numpy as np
import torch
from costs.common import Row, markdown
from healmpi_analysis.statistics import difference
from torch.utils.data import DataLoader, TensorDataset

import healmpi
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs.preparation import prepare

NODES, CYCLES, RATE, FANOUT = 12, 15, 0.02, 3
PIXELS, DIGITS = 784, 10
WHOLE_SHARD = 10_000
DEADLINE_S = 300
DPSGD = "decentralizepy.node.DPSGDNode", "decentralizepy.sharing.Sharing"
EPIDEMIC = (
    "decentralizepy.node.EpidemicLearning.EL_Local",
    "decentralizepy.sharing.PlainAverageSharing",
)

TASK = {
    "run.algorithm": "custom",
    "run.nodes": NODES,
    "run.cycles": CYCLES,
    "data.dataset": "mnist10k",
    "data.partition": "shards",
    "data.shards_per_node": 2,
    "model.name": "logistic",
    "learner.optimizer": "sgd",
    "learner.learning_rate": RATE,
    "learner.weight_decay": 0.0,
    "evaluation.every": 0,
    "results.save_models": True,
}


class Case(NamedTuple):
    """modules: those of decentralizepy's node and of its averaging."""

    options: dict[str, Any]
    modules: tuple[str, str]
    batch_size: int = 64


RING = {"topology.name": "ring", "rule.name": "epidemic"}
REGULAR = {"topology.name": "random-regular", "topology.degree": 4, "rule.name": "dsgd"}
SAMPLED = {"topology.name": "complete", "rule.name": "epidemic", "rule.fanout": FANOUT}
CASES = {
    "D-PSGD, ring, whole shards as batches": Case(RING, DPSGD, WHOLE_SHARD),
    "D-PSGD, random 4-regular graph": Case(REGULAR, DPSGD),
    "epidemic learning, 3 random partners": Case(SAMPLED, EPIDEMIC),
}


class Shard:
    """A node's samples, with the interface of decentralizepy's data sets."""

    __testing__ = False

    def __init__(self, rank: int, *place: object, x: np.ndarray, y: np.ndarray, random_seed: int):
        self._samples = TensorDataset(torch.tensor(x), torch.tensor(y))
        self.random_seed = random_seed

    def get_trainset(self, batch_size: int, shuffle: bool) -> DataLoader:
        return DataLoader(self._samples, batch_size, shuffle)

    def get_testset(self) -> None:
        """The models are scored after the run."""


class Logistic(torch.nn.Linear):
    """The model, with the interface of decentralizepy's. It is created without arguments."""

    first_weights: np.ndarray
    shared_parameters_counter = None

    def __init__(self) -> None:
        super().__init__(PIXELS, DIGITS)
        torch.nn.utils.vector_to_parameters(torch.tensor(self.first_weights), self.parameters())

    def dump_weights(self, folder: str, node: int, cycle: int) -> None:
        weights = torch.nn.utils.parameters_to_vector(self.parameters())
        np.save(f"{folder}/{node}.npy", weights.detach().numpy())


def run_their_node(
    node: int, case: Case, links: list, shard: dict, weights: np.ndarray, folder: Path, port: int
) -> None:
    from decentralizepy.mappings.Linear import Linear

    def named(prefix: str, module: str) -> dict[str, str]:
        return {f"{prefix}_package": module, f"{prefix}_class": module.rpartition(".")[2]}

    Logistic.first_weights = weights
    node_module, sharing_module = case.modules
    classes = {"dataset_package": __name__, "dataset_class": "Shard", "model_class": "Logistic"}
    epoch = {"rounds": 1, "full_epochs": True, "batch_size": case.batch_size, "shuffle": True}
    loss = {"loss_package": "torch.nn", "loss_class": "CrossEntropyLoss"}
    addresses = {"addresses_filepath": folder / "addresses.json", "offset": port}
    config = {
        "DATASET": classes | shard,
        "OPTIMIZER_PARAMS": {
            "optimizer_package": "torch.optim",
            "optimizer_class": "SGD",
            "lr": RATE,
        },
        "TRAIN_PARAMS": named("training", "decentralizepy.training.Training") | epoch | loss,
        "COMMUNICATION": named("comm", "decentralizepy.communication.TCP") | addresses,
        "SHARING": named("sharing", sharing_module),
        "NODE": {"graph_degree": FANOUT},
    }
    # Its own graph has sets, from which `random.sample` does not draw.
    graph = SimpleNamespace(n_procs=NODES, neighbors=links.__getitem__)
    kind = getattr(importlib.import_module(node_module), node_module.rpartition(".")[2])
    never = CYCLES + 1
    ended = kind(
        node,
        0,
        Linear(1, NODES),
        graph,
        config,
        CYCLES,
        folder,
        folder,
        logging.ERROR,
        never,
        never,
    )
    ended.communication.context.destroy(linger=5000)  # others wait for its last message


def run_together(arguments: list[tuple]) -> None:
    """Run a node of decentralizepy for each tuple."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([Path(__file__).stem, "torch._dynamo", *DPSGD, *EPIDEMIC])
    processes = [context.Process(target=run_their_node, args=own, daemon=True) for own in arguments]
    for process in processes:
        process.start()
    for process in processes:
        process.join(DEADLINE_S)
        if process.exitcode != 0:
            sys.exit("a node of decentralizepy has failed or does not end")


def accuracy(models: np.ndarray, x: np.ndarray, y: np.ndarray) -> float:
    """The mean over models [nodes, parameters]."""
    weights, biases = torch.tensor(models).split([DIGITS * PIXELS, DIGITS], dim=1)
    logits = torch.tensor(x) @ weights.reshape(-1, DIGITS, PIXELS).mT + biases[:, None]
    return float((logits.argmax(2).numpy() == y).mean())


def compare(case: Case, seed: int, folder: Path, port: int) -> tuple[float, float, float]:
    """The accuracies of healmpi and of decentralizepy, and the largest difference of a weight."""
    options = TASK | case.options | {"learner.batch_size": case.batch_size, "run.seed": seed}
    healmpi.Experiment(options).run(folder / "ours.h5", progress=False, world="local")
    with h5py.File(folder / "ours.h5") as file:
        ours = file["models/parameters"][:]

    overrides = [f"{option}={json.dumps(value)}" for option, value in options.items()]
    config = Config.load(None, overrides).resolve()
    run = prepare(config, Ranks())
    data = config.chosen.data.load(seed)
    links = [list(config.chosen.topology.links(node)) for node in range(NODES)]
    x = data.scaled(data.train_x).reshape(-1, PIXELS)
    (folder / "addresses.json").write_text(json.dumps({"0": "127.0.0.1"}))
    arguments = []
    for node, rows in enumerate(run.parts):
        shard = {"x": x[rows], "y": data.train_y[rows], "random_seed": 1000 * seed + node}
        arguments.append((node, case, links, shard, run.learner.initial(node), folder, port))
    run_together(arguments)
    theirs = np.array([np.load(folder / f"{node}.npy") for node in range(NODES)])

    test = data.scaled(data.test_x).reshape(-1, PIXELS), data.test_y
    return accuracy(ours, *test), accuracy(theirs, *test), float(np.abs(ours - theirs).max())


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("decentralizepy", type=Path, help="folder with its source")
    parser.add_argument("--seeds", type=int, default=6, help="number of seeds")
    parser.add_argument("--port", type=int, default=19000, help="its nodes use the next 24 ports")
    options = parser.parse_args()
    source = options.decentralizepy / "src"
    if not (source / "decentralizepy").is_dir():
        parser.error(f"{source} has no folder decentralizepy; expected a clone of its repository")
    sys.path.insert(0, str(source))
    os.environ["PYTHONPATH"] = os.pathsep.join(
        sys.path
    )  # the fork server does not inherit sys.path
    print(markdown([row(name, options.seeds, options.port) for name in CASES]))


def row(name: str, seeds: int, port: int) -> Row:
    found = []
    for seed in range(1, seeds + 1):
        with tempfile.TemporaryDirectory() as folder:
            found.append(compare(CASES[name], seed, Path(folder), port))
    ours, theirs, distances = np.array(found).T
    gap = difference((100 * (ours - theirs)).tolist())
    return {
        "": name,
        "healmpi": f"{ours.mean():.3f} (s.d. {ours.std(ddof=1):.3f})",
        "decentralizepy": f"{theirs.mean():.3f} (s.d. {theirs.std(ddof=1):.3f})",
        "difference, points": f"{gap.mean:+z.1f} [{gap.low:+z.1f}, {gap.high:+z.1f}]",
        "weights differ by up to": f"{distances.max():.1g}",
    }


if __name__ == "__main__":
    main()
