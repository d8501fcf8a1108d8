"""Hashes of all tables of ten runs, to verify that a refactoring changes no results.

    python tests/support/results/digests.py make tests/support/digests.json               store hashes of ten runs
    python tests/support/results/digests.py renew tests/support/digests.json newscast     update runs on a topology, or `all`
    python tests/support/results/digests.py add tests/support/digests.json                add this platform

The hashes of learnt models and accuracies depend on torch and the processor. They are stored for
each platform, which `probe` identifies. `renew` keeps only the platform on which it runs.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import h5py
import numpy as np

from healmpi.results import integrity
from healmpi.results.schema import AVERAGED, PRIVATE, ROBUST, SIMULATED, STEPS, column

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
    "cycles/hubs_hash", "cycles/piece", "cycles/disturbed", "cycles/averaged_own_score", "cycles/mean_model_score",
    *(f"cycles/{name}" for name in (*SIMULATED, *AVERAGED, *STEPS, *PRIVATE, "consensus_distance", "link_bytes")),
)  # fmt: skip
"""Tables that did not exist when the file was made."""

SERIAL = (
    *("learner.kind=serial", "learner.weight_decay=0.01"),
    *("faults.churn_ids=reused", "faults.churn_rounding=each", "topology.heals=false"),
)
"""How the stored runs were trained, their churn and their overlays."""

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
                    counts = table[...]
                    used = sorted(
                        (kind, column)
                        for column, kind in enumerate(kinds)
                        if counts[:, :, column].any()
                    )
                    found |= {
                        f"{group}/{name}/{kind}": _hash(counts[:, :, column])
                        for kind, column in used
                    }
                else:
                    found[f"{group}/{name}"] = _hash(
                        _details(file)
                        if f"{group}/{name}" == "faults/detail"
                        else fixed_length(table)
                    )
    return found


def split(tables: dict[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the hashes that are the same on all platforms, and the others."""
    learnt = {name: one for name, one in tables.items() if name in LEARNT}
    return {name: one for name, one in tables.items() if name not in learnt}, learnt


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


@functools.cache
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
    from support.runs.simulate import execute

    return [
        digests(execute(overrides, folder / f"{number}.h5"))
        for number, overrides in enumerate(jobs)
    ]


def _make() -> dict:
    from support.runs.drawn import of_algorithm, overrides, pair

    # Most topologies, each rule and each kind of fault.
    jobs = [overrides(101), *(pair(100 + number) for number in (2, 4, 6, 9, 11, 15))]
    jobs += [
        of_algorithm(7, "gaia"),
        ["run.algorithm=elevator", "run.nodes=40", "topology.view_size=20", "run.cycles=10",
         "faults.crash_fraction=0.5", "faults.crash_cycle=5"],
        ["data.dataset=synthetic", "data.partition=shards", "run.nodes=12", "run.cycles=6", "learner.local_steps=3", "evaluation.nodes=4"],
    ]  # fmt: skip
    stored = {"runs": [{"set": job} for job in jobs], "learnt": {probe(): [{} for _ in jobs]}}
    _update(stored, range(len(jobs)))
    return stored


def _update(stored: dict, numbers: Sequence[int]) -> None:
    """Repeat these runs, and replace their hashes."""
    jobs = [[*SERIAL, *stored["runs"][number]["set"]] for number in numbers]
    with tempfile.TemporaryDirectory() as folder:
        found = run_all(jobs, Path(folder))
    learnt = stored["learnt"][probe()]
    for number, tables in zip(numbers, found, strict=True):
        stored["runs"][number]["tables"], learnt[number] = split(tables)


def _add(stored: dict) -> dict:
    before = [row["tables"] for row in stored["runs"]]
    stored["learnt"][probe()] = [{} for _ in before]
    _update(stored, range(len(before)))
    assert before == [row["tables"] for row in stored["runs"]], "other tables have changed"
    return stored


def _renew(stored: dict, topology: str) -> dict:
    from healmpi.config.configuration import Config

    assert probe() in stored["learnt"], "add this platform first, with the unchanged source"
    stored["learnt"] = {probe(): stored["learnt"][probe()]}
    names = [Config.load(None, row["set"]).resolve().topology.name for row in stored["runs"]]
    _update(stored, [number for number, name in enumerate(names) if topology in (name, "all")])
    return stored


def main(command: str, file: str, *more: str) -> None:
    path = Path(file)
    change = {"add": _add, "renew": _renew}
    stored = _make() if command == "make" else change[command](json.loads(path.read_text()), *more)
    path.write_text(json.dumps(stored, indent=0) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
