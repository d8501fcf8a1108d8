"""Hashes of all tables of ten runs, to verify that a refactoring changes no results.

    python tests/digests.py make tests/digests.json               store hashes of ten runs
    python tests/digests.py renew tests/digests.json newscast     update runs on a topology, or `all`

The hashes of learnt models and accuracies depend on the machine. They are compared only where
`probe` shows that torch gives the same bits as on the machine that made the file.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import sys
import tempfile
from pathlib import Path

import h5py
import numpy as np

from healmpi.results import integrity
from healmpi.results.schema import ROBUST, SIMULATED, column

LEARNT = (
    "cycles/accuracy",
    "cycles/loss",
    "cycles/train_loss",
    "cycles/model_crc32",
    "models/sha256",
)
"""Tables that depend on the last bits of torch's results."""

LEFT_OUT = (
    "cycles/kind",
    "cycles/carries_model",
    "cycles/phase",
    "cycles/seconds",
    "groups/seconds",
)
"""Names and durations."""

YOUNGER = (
    "cycles/own_accuracy", "cycles/class_accuracy", "cycles/label", "partition/test_counts", "cycles/time_s",
    *(f"cycles/{name}" for name in ROBUST), "cycles/backdoor_success", "cycles/common_hubs",
    *(f"cycles/{name}" for name in SIMULATED),
)  # fmt: skip
"""Tables that did not exist when the file was made."""

SERIAL = ("learner.kind=serial",)
"""The only way to train when the file was made."""

BY_KIND = ("messages_out", "messages_in", "messages_dropped", "bytes_out", "bytes_in")


def digests(path: Path) -> dict[str, str]:
    """Return table -> hash, for everything that must not depend on how a run was executed.

    Traffic is hashed by message kind. Kinds that were never sent are left out, since files may list
    different ones.
    """
    found = {}
    with h5py.File(path) as file:
        kinds = [kind.decode() for kind in file["cycles/kind"][:]]
        for group in ("cycles", "overlay", "groups", "faults", "partition", "models"):
            for name, table in file[group].items():
                if f"{group}/{name}" in LEFT_OUT + YOUNGER or not table.size:
                    continue
                if name in BY_KIND:
                    used = sorted(
                        (kind, column)
                        for column, kind in enumerate(kinds)
                        if table[:, :, column].any()
                    )
                    found |= {
                        f"{group}/{name}/{kind}": _hash(table[:, :, column])
                        for kind, column in used
                    }
                else:
                    found[f"{group}/{name}"] = _hash(
                        _details(file)
                        if f"{group}/{name}" == "faults/detail"
                        else fixed_length(table)
                    )
    return found


def unseal(file: h5py.File, version: str = "1.4") -> None:
    """Turn a file into one of an earlier version, without digests."""
    for _, one in integrity.objects(file):
        for name in {integrity.DIGEST, integrity.ROOT_DIGEST} & set(one.attrs):
            del one.attrs[name]
    file.attrs["schema_version"] = version


def fixed_length(table: h5py.Dataset) -> np.ndarray:
    """Return a table's values. Strings get the fixed length that the schema declares, so that their
    bytes can be compared.
    """
    values = table[...]
    return values.astype(column(table.name.lstrip("/")).dtype) if values.dtype.hasobject else values


def _details(file: h5py.File) -> np.ndarray:
    """Return the details of faults, without remarks on the fault plan, whose wording may change."""
    kinds, details = fixed_length(file["faults/kind"]), fixed_length(file["faults/detail"])
    return np.where((kinds == b"none") | (kinds == b"loss"), b"", details)


def _hash(values: np.ndarray) -> str:
    return hashlib.sha256(np.ascontiguousarray(values).tobytes()).hexdigest()[:16]


def probe() -> str:
    """Return a hash of some training steps with plain torch, without healmpi."""
    import torch

    torch.set_num_threads(1)
    torch.manual_seed(1)
    state = hashlib.sha256()
    for widths in ((3, 2), (57, 2), (20, 30, 2)):
        layers = [
            part
            for one in itertools.pairwise(widths)
            for part in (torch.nn.Linear(*one), torch.nn.ReLU())
        ][:-1]
        for optimizer in (torch.optim.Adam, torch.optim.SGD):
            module = torch.nn.Sequential(*layers)
            steps = optimizer(module.parameters(), lr=0.1)
            for size in (32, 7, 1):
                steps.zero_grad()
                torch.nn.functional.cross_entropy(
                    module(torch.randn(size, widths[0])), torch.arange(size) % 2
                ).backward()
                steps.step()
            for parameter in module.parameters():
                state.update(parameter.detach().numpy().tobytes())
    return state.hexdigest()[:16]


def run_all(jobs: list[list[str]], folder: Path) -> list[dict[str, str]]:
    """Run these configurations in this process and return their hashes."""
    from simulate import execute

    return [
        digests(execute(overrides, folder / f"{number}.h5"))
        for number, overrides in enumerate(jobs)
    ]


def _make(path: Path) -> None:
    from drawn import overrides, pair, preset

    # Most topologies, each rule and each kind of fault.
    jobs = [overrides(101), *(pair(100 + number) for number in (2, 4, 6, 9, 11, 15))]
    jobs += [
        preset(7, "gaia"),
        ["run.algorithm=elevator", "run.nodes=40", "run.cycles=10", "faults.crash_fraction=0.5", "faults.crash_cycle=5"],
        ["data.dataset=synthetic", "data.partition=shards", "run.nodes=12", "run.cycles=6", "learner.local_steps=3", "evaluation.nodes=4"],
    ]  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        found = run_all(jobs, Path(folder))
    rows = [{"set": job, "tables": tables} for job, tables in zip(jobs, found, strict=True)]
    path.write_text(json.dumps({"probe": probe(), "runs": rows}, indent=0) + "\n")


def _renew(path: Path, topology: str) -> None:
    from healmpi.config import Config

    stored = json.loads(path.read_text())
    assert stored["probe"] == probe(), (
        "torch's results differ from those on the machine that made the file"
    )
    meant = [
        row
        for row in stored["runs"]
        if Config.load(None, row["set"]).resolve().topology.name == topology or topology == "all"
    ]
    with tempfile.TemporaryDirectory() as folder:
        for row, tables in zip(
            meant, run_all([[*SERIAL, *row["set"]] for row in meant], Path(folder)), strict=True
        ):
            row["tables"] = tables
    path.write_text(json.dumps(stored, indent=0) + "\n")


if __name__ == "__main__":
    if sys.argv[1] == "renew":
        _renew(Path(sys.argv[2]), sys.argv[3])
    else:
        _make(Path(sys.argv[2]))
