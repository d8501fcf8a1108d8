"""The memory that healmpi expects of unlike runs, compared with the peak that the kernel reports.

Each run has four cycles. With several ranks, the figures are sums over them. A dry run estimates
without building the model, and the run itself after that. The peaks hardly vary, so each run is
made once.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

import h5py

from .common import markdown, mpirun

SPAMBASE = ["data.dataset=spambase", "model.name=mlp", "model.hidden=[1024,1024]"]
PHONES = ["clock.kind=simulated", "network.profile=phones", "compute.profile=phones"]
FEW = ["evaluation.nodes=2", "data.test_samples=500", "learner.local_steps=2"]

RUNS = {
    "FedAvg, 200 perceptrons of 4 MB, Adam": (1, [*SPAMBASE, "run.algorithm=fedavg", "run.nodes=200"]),
    "gossip, 1,000 LeNet5": (1, ["run.algorithm=gossip", "run.nodes=1000"]),
    "HEAL, 16 ResNet-20, batches of 256": (
        1, ["model.name=resnet20", "run.nodes=16", "learner.batch_size=256"],
    ),
    "DiLoCo, 8 GPT of 50 MB": (
        1, ["run.algorithm=diloco", "data.dataset=shakespeare", "model.name=gpt", "model.width=512", "learner.batch_size=4"],
    ),
    "`heal-fast` in simulated time, 40 perceptrons": (
        1, [*SPAMBASE, *PHONES, "run.algorithm=heal-fast", "run.nodes=40"],
    ),
    "HEAL on 2 ranks, 100 perceptrons, SGD": (2, [*SPAMBASE, "run.nodes=100", "learner.optimizer=sgd"]),
    "a ring on 4 ranks, 60 perceptrons": (4, [*SPAMBASE, "run.algorithm=ring", "run.nodes=60"]),
}  # fmt: skip
"""Name -> the ranks and options of a run."""


def measure(rounds: int) -> dict:
    return {name: _measured(*run) for name, run in RUNS.items()}


def _measured(ranks: int, options: list[str]) -> dict[str, float]:
    start = [*mpirun(ranks), "-m", "mpi4py"] if ranks > 1 else [sys.executable]
    command = [*start, "-m", "healmpi", "run"]
    command += [f"--set={option}" for option in (*FEW, "run.cycles=4", *options)]
    with tempfile.TemporaryDirectory() as folder:
        shown, _ = (
            subprocess.run([*command, more], cwd=folder, capture_output=True, text=True, check=True)
            for more in ("--dry-run", "--out=run.h5")
        )
        with h5py.File(Path(folder, "run.h5")) as file:
            found = {
                name: float(file[f"ranks/{name}_memory_bytes"][:].sum())
                for name in ("expected", "peak")
            }
    number, unit = re.findall(r"memory: about ([\d.]+) (GB|MB)", shown.stderr)[0]
    return found | {"dry": ranks * float(number) * (1e9 if unit == "GB" else 1e6)}


def table(measured: dict) -> str:
    rows = [
        {
            "run": name,
            "peak, GB": f"{run['peak'] / 1e9:.1f}",
            "dry run / peak": f"{run['dry'] / run['peak']:.2f}",
            "run / peak": f"{run['expected'] / run['peak']:.2f}",
        }
        for name, run in measured.items()
    ]
    return markdown(rows)
