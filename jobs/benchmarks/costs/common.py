"""What several measurements share: options, runs under mpirun, and the form of a result."""

import os
import platform
import statistics
import sys

from tabulate import tabulate

Row = dict[str, str]
"""The cells of a table's row, by their headings."""

# name -> (options, cycles of a measurement)
MODELS = {
    "lenet5": (["model.name=lenet5", "data.dataset=mnist10k", "learner.optimizer=adam"], 3),
    "mlp": (
        [
            "model.name=mlp",
            "data.dataset=mnist10k",
            "learner.optimizer=sgd",
            "learner.learning_rate=0.05",
        ],
        10,
    ),
    "logistic": (
        [
            "model.name=logistic",
            "data.dataset=spambase",
            "learner.optimizer=sgd",
            "learner.learning_rate=0.1",
        ],
        20,
    ),
}


COMMON = [
    "run.nodes=100",
    "evaluation.every=0",
    "results.audit=off",
    "results.views_every=0",
    "run.warmup_cycles=8",
    "learner.weight_decay=0.0",
]


def machine(device: str = "cpu") -> str:
    """Describe this machine, with its GPU if the device is one."""
    machine = f"{platform.platform()}, {len(os.sched_getaffinity(0))} cores"
    if device == "cpu":
        return machine
    import torch

    return f"{machine}, {torch.cuda.get_device_name()}"


def mpirun(ranks: int, prefix: str = sys.prefix) -> list[str]:
    return [f"{prefix}/bin/mpirun", "-n", str(ranks), f"{prefix}/bin/python"]


def spread(values: list[float], digits: int = 2) -> str:
    """Return the median, and the range in parentheses."""
    form = f".{digits}f"
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"


def markdown(rows: list[Row]) -> str:
    if not rows:
        return "No row is complete."
    return tabulate(rows, headers="keys", tablefmt="github", disable_numparse=True)
