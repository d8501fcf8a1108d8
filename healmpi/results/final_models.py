"""Reads the final models of the nodes from a results file."""

from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.config.identity import Identity
from healmpi.results.curves import Attacks
from healmpi.results.info import identity_of, open_run
from healmpi.results.upgrade import Upgraded
from healmpi.settings import UsageError

NETWORK_FACTS = "network_facts"
"""Attribute of `provenance`, see runs/stored_reading.py."""


class FinalModel(NamedTuple):
    """A final model.

    - vector: float32 [size]
    - origin: whose model it is, in words
    - identity: identity of the run
    - folder: the folder that held the run's custom files; None: it had none
    - provenance: the attributes of that group
    """

    vector: np.ndarray
    origin: str
    identity: Identity
    folder: Path | None
    provenance: dict[str, Any]


def read(path: Path, node: int | None) -> FinalModel:
    """The final model of a node.

    - node: None for the average over the nodes that are alive and not Byzantine

    Raises UsageError if the file has no such model, and ResultsError if it cannot be read.
    """
    with open_run(path) as stored:
        file = Upgraded(stored)
        models = file["models"]
        has_model = models["sha256"][:] != b""
        if not has_model.any():
            raise UsageError(
                "OUT.h5", str(path), "expected the results of a complete run that trains models"
            )
        if "parameters" not in models:
            again = "--resume --set results.save_models=true"
            allowed = (
                "it contains no models, because results.save_models was false. To add them, repeat "
                f"the `healmpi run` command with {again} (a real-time run must be started afresh)"
            )
            raise UsageError("OUT.h5", str(path), allowed)
        if node is not None:
            if not 0 <= node < len(has_model) or not has_model[node]:
                allowed = (
                    f"expected a node with a final model: {_ranges(np.flatnonzero(has_model))}"
                )
                raise UsageError("--node", node, allowed)
            if (lacks := _lacks_local_values(file))[node]:
                allowed = (
                    "expected a node that has trained its layers of model.local: "
                    f"{_ranges(np.flatnonzero(has_model & ~lacks)) or 'there is none'}"
                )
                raise UsageError("--node", node, allowed)
            vector, origin = models["parameters"][node], f"the model of node {node}"
        elif local := identity_of(file).config.get("model", {}).get("local"):
            allowed = (
                "each node has a model of its own, and their average is nobody's; select a node "
                f"with --node, or with `node` in Python: {_ranges(np.flatnonzero(has_model))}"
            )
            raise UsageError("model.local", local, allowed)
        else:
            chosen = has_model & (file["cycles/alive"][-1] != 0)
            chosen &= ~Attacks(file["faults"], len(chosen)).byzantine(file["cycles/cycle"][-1:])[0]
            if not chosen.any():
                allowed = (
                    "no live, non-Byzantine node is left to average; select a node with --node"
                )
                raise UsageError("OUT.h5", str(path), allowed)
            vector, origin = _average(models, np.flatnonzero(chosen))
        facts = dict(file["provenance"].attrs)
        return FinalModel(vector, origin, identity_of(file), folder_of(facts), facts)


def _lacks_local_values(file: Upgraded) -> np.ndarray:
    """Whether the layers of `model.local` of each node are still the initial ones: bool [nodes]."""
    cycles = file["cycles"]
    count, nodes = cycles["alive"].shape
    if not (count and identity_of(file).config["model"]["local"]):
        return np.zeros(nodes, bool)
    lives = cycles["incarnation"][:]
    return np.logical_not(((cycles["trained"][:] != 0) & (lives == lives[-1])).any(axis=0))


def _average(models: Any, nodes: np.ndarray) -> tuple[np.ndarray, str]:
    """The average of these nodes' models, and its description."""
    total = np.zeros(models["parameters"].shape[1])
    for node in nodes:  # one at a time, since all of them may not fit into memory
        total += models["parameters"][node]
    different = len(set(models["sha256"][nodes].tolist()))
    who = f"{len(nodes)} live node{'s' if len(nodes) > 1 else ''}"
    what = "the common model" if different == 1 else "the average of the models"
    return (total / len(nodes)).astype(np.float32), f"{what} of {who}"


def folder_of(facts: Any) -> Path | None:
    for name in ("model_file", "samples_file"):
        if facts.get(name):
            return Path(str(facts[name]).partition(", ")[0]).parent
    return None


def _ranges(numbers: np.ndarray) -> str:
    """Ascending numbers in a short form: '0 to 3, 5'."""
    groups = np.split(numbers, np.flatnonzero(np.diff(numbers) > 1) + 1) if len(numbers) else []
    return ", ".join(f"{one[0]} to {one[-1]}" if len(one) > 1 else str(one[0]) for one in groups)
