"""Compares results, apart from what depends on the number of ranks or on interruptions.

Results are those of a file (`tables`) or of a run without one (`simulate.bits`).
"""

from __future__ import annotations

import pickle
import random
from collections.abc import Sequence
from pathlib import Path

import h5py
import numpy as np
from support.launch import ROOT, run_many
from support.results.digests import fixed_length

GROUPS = ("cycles", "overlay", "groups", "faults", "partition", "models")


def tables(path: Path) -> dict[str, np.ndarray]:
    """Return all datasets of a file except durations and facts about ranks."""
    found = {}
    with h5py.File(path) as file:
        for group in GROUPS:
            if group in file:
                for name, item in file[group].items():
                    found[f"{group}/{name}"] = fixed_length(item)
    return {
        name: value
        for name, value in found.items()
        if "seconds" not in name and "phase" not in name
    }


def assert_same(one: dict, other: dict, what: str) -> None:
    """Fail if a table differs. `what` is named in the message."""
    assert one.keys() == other.keys()
    for name in one.keys() - {"communicators"}:
        assert one[name].tobytes() == other[name].tobytes(), f"{what}: {name} differs"


def bits_on_ranks(
    flavour: str, ranks: int, runs: Sequence[list[str]], folder: Path, cwd: Path = ROOT
) -> list[dict]:
    """Return `simulate.bits` of each run on several ranks, all in one mpirun."""
    run_many(flavour, ranks, list(runs), folder, cwd, "bits")
    return [pickle.loads((folder / f"{place}.pickle").read_bytes()) for place in range(len(runs))]


def assert_same_on_ranks(
    flavour: str,
    ranks: int,
    runs: Sequence[list[str]],
    alone: Sequence[dict],
    folder: Path,
    cwd: Path = ROOT,
) -> dict[int, dict]:
    """Fail unless runs give the same bits on several ranks as in one process.

    Each run is dealt to one of the two MPIs, at random, so that a test that calls this with both
    covers all runs. Runs with fewer nodes than ranks are omitted.

    - alone: the bits of each run in one process
    - Returns the bits on several ranks by the run's number.
    """
    of_mpich = random.Random(len(runs)).sample(range(len(runs)), len(runs) // 2)
    numbers = [
        number
        for number, expected in enumerate(alone)
        if (number in of_mpich) == (flavour == "mpich") and expected["alive"].shape[1] >= ranks
    ]
    results = bits_on_ranks(flavour, ranks, [runs[number] for number in numbers], folder, cwd)
    found = dict(zip(numbers, results, strict=True))
    for number, one in found.items():
        assert_same(alone[number], one, f"{runs[number]} on {ranks} ranks")
    return found
