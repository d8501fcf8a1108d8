"""The learners 'serial' and 'vmap' on the CPU or a GPU, compared with a plain torch loop.

A perceptron, LeNet5 and a small GPT train in federated learning, measured as in floor.py. Also
counts the models that 'vmap' uploads per training, and on a GPU its peak memory. On a CPU, 'vmap'
is the slower learner, so 'auto' never chooses it.
"""

import gc
import statistics
from collections.abc import Sequence

import torch

from .common import MODELS, Row, markdown, spread
from .in_process import TorchLoop, host_rate, prepared_run

# name -> options. A measurement has three cycles.
ON_DEVICE = {
    "MLP 200-200": MODELS["mlp"][0],
    "LeNet5": MODELS["lenet5"][0],
    "GPT, 2 layers of width 64": [
        *("data.dataset=shakespeare", "data.partition=iid", "model.layers=2", "model.width=64"),
        *("learner.local_steps=2", "learner.batch_size=8"),
    ],
}


def measure(rounds: int, device: str) -> dict:
    return {name: compared(overrides, device, rounds) for name, overrides in ON_DEVICE.items()}


def compared(overrides: Sequence[str], device: str, rounds: int) -> dict:
    """Return the trainings per second of the torch loop and of each learner, in each round.

    Also returns the uploads of the vmap learner per training, and its peak bytes on a GPU.
    """

    def prepare(kind: str) -> tuple:
        own = ["run.algorithm=federated", "run.cycles=3", f"learner.device={device}"]
        return prepared_run([*own, *overrides, f"learner.kind={kind}"])

    # The vmap learner runs first and alone, so that the peak is its own.
    gc.collect()
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
    runs = {"vmap": prepare("vmap")}
    host_rate(*runs["vmap"])
    counts = runs["vmap"][1].learner.staging
    found: dict = {
        "uploads": counts.uploads / counts.downloads,
        "bytes": torch.cuda.max_memory_allocated() if device == "cuda" else None,
    }
    runs["serial"] = prepare("serial")
    bare = TorchLoop(*runs["serial"])
    for _ in range(rounds):
        found.setdefault("loop", []).append(bare.rate(3))
        for kind, run in runs.items():
            found.setdefault(kind, []).append(host_rate(*run))
    return found


def table(found: dict) -> str:
    return markdown([_row(name, one) for name, one in found.items()])


def _row(name: str, one: dict) -> Row:
    def by_loop(kind: str) -> str:
        return spread([ours / bare for ours, bare in zip(one[kind], one["loop"], strict=True)])

    return {
        "100 nodes": name,
        "torch loop, trainings/s": f"{statistics.median(one['loop']):.0f}",
        "serial / loop": by_loop("serial"),
        "vmap / loop": by_loop("vmap"),
        "vmap: uploads per training": f"{one['uploads']:.2f}",
        "vmap: GB on the GPU": "-" if one["bytes"] is None else f"{one['bytes'] / 1e9:.2f}",
    }
