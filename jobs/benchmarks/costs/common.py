"""What several measurements share: options, runs under mpirun, and the form of a result."""

from __future__ import annotations

import os
import platform
import re
import statistics
import subprocess
import sys
from pathlib import Path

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


def figures_of_run(ranks: int, overrides: list[str], out: Path) -> dict[str, float]:
    """Run healmpi under mpirun and return its figures of merit."""
    command = [*mpirun(ranks), "-m", "mpi4py", "-m", "healmpi", "run", "-o", str(out)]
    command += [part for override in overrides for part in ("--set", override)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True)
    return {
        name: float(value)
        for name, value in re.findall(r"^FOM (\S+) (\S+)", done.stdout, re.MULTILINE)
    }


def mpirun(ranks: int, prefix: str = sys.prefix) -> list[str]:
    return [f"{prefix}/bin/mpirun", "-n", str(ranks), f"{prefix}/bin/python"]


def spread(values: list[float], digits: int = 2) -> str:
    """Return the median, and the range in parentheses."""
    form = f".{digits}f"
    return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"
