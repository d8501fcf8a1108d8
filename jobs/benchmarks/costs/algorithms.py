"""A cycle of each algorithm with one node per core, compared with its training.

The result is the duration of a cycle, divided by the training time of the slowest rank. For
Spambase, whose training takes a millisecond, it is only informative.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import h5py

from .common import COMMON, MODELS, figures_of_run, spread

NODES = dict.fromkeys(("federated", "gossip", "epidemic", "ring", "chord", "fedlay"), 2) | {
    "gaia": 4,
    "heal": 4,
}
"""Algorithm -> number of nodes on two ranks. Both servers of gaia need a worker, and among two
nodes Elevator would make both hubs.
"""


def measure(rounds: int) -> dict:
    return {
        name: {model: _overhead(name, model, rounds) for model in ("lenet5", "logistic")}
        for name in NODES
    }


def _overhead(name: str, model: str, rounds: int) -> list[float]:
    """Return, for each round, the duration of the cycles without evaluation, divided by the
    training time of the slowest rank.
    """
    overrides, cycles = MODELS[model]
    ratios = []
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            out = Path(folder) / f"{number}.h5"
            own = [f"run.algorithm={name}", f"run.nodes={NODES[name]}", f"run.cycles={6 * cycles}"]
            figures_of_run(2, [*COMMON, *overrides, *own, "run.warmup_cycles=0"], out)
            with h5py.File(out) as file:
                phases = [phase.decode() for phase in file["cycles/phase"][:]]
                by_rank = (
                    file["cycles/seconds"][2:]
                    .reshape(-1, 2, NODES[name] // 2, len(phases))
                    .sum(axis=2)
                )
            train = by_rank[:, :, phases.index("train")].max(axis=1)
            whole = (by_rank.sum(axis=2) - by_rank[:, :, phases.index("evaluation")]).max(axis=1)
            ratios.append(float(whole.sum() / train.sum()))
    return ratios


def table(found: dict) -> list[str]:
    return ["| algorithm | LeNet5: cycle / training | Spambase |", "|---|---|---|"] + [
        f"| {name} | {spread(one['lenet5'])} | {spread(one['logistic'])} |"
        for name, one in found.items()
    ]
