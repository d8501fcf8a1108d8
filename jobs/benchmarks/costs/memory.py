"""Whole runs on files of 100 MB and 1 GB: processor time, and the private memory of a rank.

Tokens are uint16 in a bin file, out of 8192 different ones, for a gpt of one layer. Floats are
float32 in x.npy, 100 for each sample, for logistic regression. Six nodes train for two cycles of two
steps, and one is scored. Private memory is RssAnon, read every 5 ms; the pages of a memory map are
not private, since the system shares them among ranks and takes them back when it needs them.

A larger model or batch needs more, and so do shorter samples, since indices and labels stay in
memory. Overlapping windows are read at once to be split.
"""

from __future__ import annotations

import resource
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np

from .common import mpirun

MEGABYTES, RANKS = (100, 1000), (1, 3)

COMMON = [
    *("run.algorithm=federated", "run.nodes=6", "run.cycles=2", "learner.local_steps=2"),
    *("learner.batch_size=16", "learner.threads=1", "evaluation.every=2", "evaluation.nodes=1"),
]

KINDS = {
    "tokens": ("train.bin", ["model.layers=1", "model.width=32"]),
    "floats": ("x.npy", ["model.name=logistic"]),
}


def measure(rounds: int) -> dict:
    """Each case runs once, whatever the number of rounds."""
    found = {}
    for kind, (name, options) in KINDS.items():
        for megabytes in MEGABYTES:
            with tempfile.TemporaryDirectory() as folder:
                path = Path(folder, name)
                (_write_tokens if kind == "tokens" else _write_floats)(path, megabytes)
                for ranks in RANKS:
                    overrides = [*COMMON, *options, f"data.file={path}"]
                    found[f"{kind} | {megabytes} | {ranks}"] = _run(ranks, overrides, Path(folder))
    return found


def _write_tokens(path: Path, megabytes: int) -> None:
    rng = np.random.default_rng(1)
    with path.open("wb") as file:
        for _ in range(megabytes):
            rng.integers(8192, size=500_000, dtype=np.uint16).tofile(file)


def _write_floats(path: Path, megabytes: int) -> None:
    rng = np.random.default_rng(1)
    x = np.lib.format.open_memmap(path, "w+", np.float32, (2500 * megabytes, 100))
    for block in np.split(x, megabytes):
        block[:] = rng.standard_normal(block.shape, np.float32)
    np.save(path.with_name("y.npy"), x[:, 0] > 0)


def _run(ranks: int, overrides: list[str], folder: Path) -> dict[str, float]:
    """The processor seconds of a rank, and the most private memory that one had, in bytes."""
    *launcher, python = mpirun(ranks)
    ids = folder / "ids"
    ids.write_text("")
    command = [*launcher, "sh", "-c", 'echo $$ >> "$0"; exec "$@"', str(ids), python]
    command += ["-m", "mpi4py", "-m", "healmpi", "run", "--force", "-o", str(folder / "run.h5")]
    command += [part for override in overrides for part in ("--set", override)]
    before, peak = _seconds_of_children(), 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak = max([peak, *map(_private_bytes, ids.read_text().split())])
            time.sleep(0.005)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return {"seconds": (_seconds_of_children() - before) / ranks, "peak_bytes": peak}


def _seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _private_bytes(process: str) -> int:
    try:
        _, _, rest = Path("/proc", process, "status").read_text().partition("RssAnon:")
    except OSError:
        return 0  # the rank has ended
    return 1024 * int(rest.split()[0]) if rest else 0


def table(found: dict) -> list[str]:
    """The measurements as lines of Markdown."""
    lines = ["| data | MB | ranks | processor seconds | private GB |", "|---|---:|---:|---:|---:|"]
    for name, one in found.items():
        lines.append(f"| {name} | {one['seconds']:.0f} | {one['peak_bytes'] / 1e9:.2f} |")
    return lines
