"""Compares what D-PSGD and epidemic learning learn in healmpi and in decentralizepy.

    python jobs/benchmarks/decentralizepy_check.py decentralizepy [--seeds 6]

The argument is a clone of https://github.com/sacs-epfl/decentralizepy, which needs the package
smallworld. This script needs Linux with user namespaces and `ip`.

decentralizepy is by Dhasade et al. 2023; docs/findings.md compares with its commit a5d46be. Its own
nodes run here, with the shards, the graph and the first weights of healmpi's run. Each side draws
its own batches and partners. Plain torch scores the final models of both.

12 nodes with about two digits each train a logistic regression for 15 cycles. On the ring, a batch
is a whole shard, so nothing is left to chance and the weights must agree up to rounding.

All graphs here are regular. Where degrees differ, as in FedLay, the two programs do not compute the
same: decentralizepy's D-PSGD has Metropolis-Hastings weights, and healmpi's fixed graphs have equal
ones.
"""

import json
import pkgutil
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import h5py
import numpy as np
import torch
import torch._dynamo  # each node would import it for its optimizer, in seconds
from costs.command_line import Parser
from costs.common import Row, markdown
from healmpi_analysis.statistics import difference
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import DataLoader, TensorDataset

import healmpi
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs.preparation import prepare

NODES, CYCLES, RATE, FANOUT = 12, 15, 0.02, 3
PIXELS, DIGITS = 784, 10
WHOLE_SHARD = 10_000
DPSGD = "node.DPSGDNode:DPSGDNode", "sharing.Sharing:Sharing"
EPIDEMIC = (
    "node.EpidemicLearning.EL_Local:EL_Local",
    "sharing.PlainAverageSharing:PlainAverageSharing",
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
    """classes: those of decentralizepy's node and of its averaging."""

    options: dict[str, Any]
    classes: tuple[str, str]
    batch_size: int = 64


RING = {"topology.name": "ring", "rule.name": "epidemic"}
REGULAR = {"topology.name": "random-regular", "topology.degree": 4, "rule.name": "dsgd"}
SAMPLED = {"topology.name": "complete", "rule.name": "epidemic", "rule.fanout": FANOUT}
CASES = {
    "D-PSGD, ring, whole shards as batches": Case(RING, DPSGD, WHOLE_SHARD),
    "D-PSGD, random 4-regular graph": Case(REGULAR, DPSGD),
    "epidemic learning, 3 random partners": Case(SAMPLED, EPIDEMIC),
}


def their_models(case: Case, config: Config, x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Train in decentralizepy, on these samples. Returns [nodes, parameters]."""
    from rivals_parts.with_decentralizepy import Team, run

    def logistic() -> torch.nn.Module:
        model = torch.nn.Linear(PIXELS, DIGITS)
        vector_to_parameters(torch.tensor(prepared.learner.initial(0)), model.parameters())
        return model

    prepared = prepare(config, Ranks())
    shards = [
        TensorDataset(torch.tensor(x[rows]), torch.tensor(y[rows])) for rows in prepared.parts
    ]
    kind, sharing = (pkgutil.resolve_name(f"decentralizepy.{name}") for name in case.classes)
    team = Team(
        kinds=dict.fromkeys(range(NODES), kind),
        sharing=sharing,
        links=[list(config.chosen.topology.links(node)) for node in range(NODES)],
        build=logistic,
        batches=lambda node: DataLoader(shards[node], case.batch_size, shuffle=True),
        optimizer={"lr": RATE},
        cycles=CYCLES,
        seed=config.run.seed,
        fanout=FANOUT,
    )
    return np.array([parameters_to_vector(state.values()).numpy() for state in run(team)])


def accuracy(models: np.ndarray, x: np.ndarray, y: np.ndarray) -> float:
    """The mean over models [nodes, parameters]."""
    weights, biases = torch.tensor(models).split([DIGITS * PIXELS, DIGITS], dim=1)
    logits = torch.tensor(x) @ weights.reshape(-1, DIGITS, PIXELS).mT + biases[:, None]
    return float((logits.argmax(2).numpy() == y).mean())


def compare(case: Case, seed: int) -> tuple[float, float, float]:
    """The accuracies of healmpi and of decentralizepy, and the largest difference of a weight."""
    options = TASK | case.options | {"learner.batch_size": case.batch_size, "run.seed": seed}
    with tempfile.TemporaryDirectory() as folder:
        healmpi.Experiment(options).run(Path(folder, "ours.h5"), progress=False, world="local")
        with h5py.File(Path(folder, "ours.h5")) as file:
            ours = file["models/parameters"][:]

    overrides = [f"{option}={json.dumps(value)}" for option, value in options.items()]
    config = Config.load(None, overrides).resolve()
    data = config.chosen.data.load(seed)
    theirs = their_models(case, config, data.scaled(data.train_x).reshape(-1, PIXELS), data.train_y)

    test = data.scaled(data.test_x).reshape(-1, PIXELS), data.test_y
    return accuracy(ours, *test), accuracy(theirs, *test), float(np.abs(ours - theirs).max())


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("decentralizepy", type=Path, help="folder with its source")
    parser.number("--seeds", 2, 1000, default=6, help="number of seeds")
    options = parser.parse_args()
    parser.require("ip")
    source = options.decentralizepy / "src"
    if not (source / "decentralizepy").is_dir():
        parser.error(f"{source} has no folder decentralizepy; expected a clone of its repository")
    sys.path.insert(0, str(source))
    print(markdown([row(name, options.seeds) for name in CASES]))


def row(name: str, seeds: int) -> Row:
    found = [compare(CASES[name], seed) for seed in range(1, seeds + 1)]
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
