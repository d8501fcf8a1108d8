"""Stores checkpoints of this version, which every later one must resume (test_stored_checkpoints.py).

    mpirun -n 2 python -m mpi4py tests/support/engine/stored_checkpoints.py tests/support/checkpoints/NAME.tar.xz

Run it when the format or the version of the computation is raised, and keep the earlier archives.
An archive has the parts of runs that were stopped after cycle 4, and in `expected.json` what the
same runs gave without a stop. format-6-heal-fast.tar.xz has FAST_RUNS, as c02d49d7 wrote them,
and format-7-learnt.tar.xz as a5114950 did. In earlier archives than that, most runs learn little.
"""

import contextlib
import json
import os
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import h5py
from support.results.digests import digests, probe
from support.runs import drawn, simulate

from healmpi.engine.provenance import TRANSPORT_PREFIXES
from healmpi.job.ranks import Ranks
from healmpi.runs import computation

STOP = 4

BASE = [*drawn.TINY, "run.nodes=10", "run.cycles=8", "elevator.hub_count=3", "topology.view_size=5"]
FAULTS = [
    "faults.loss_fraction=0.1", "faults.churn_fraction=0.1", "faults.churn_first_cycle=2", "faults.churn_last_cycle=6",
    "faults.crash_cycle=3", "faults.crash_fraction=0.2", "faults.churn_ids=reused", "faults.churn_rounding=each",
]  # fmt: skip
# Cycles are shorter than rounds, so that messages, trainings and hub groups are under way at the stop.
BUSY = [
    "clock.kind=virtual", "clock.phases=random", "clock.period_s=2", "network.profile=phones", "network.model_mb=0.3",
    "network.gemodel=[0.05, 0.3, 0.9, 0.01]", "compute.profile=stragglers",
]  # fmt: skip
ATTACK = "faults.plan=[{{kind='byzantine', cycle=2, last_cycle=7, fraction=0.3, {}}}]"
# At the stop, some nodes are down and others ask for a model.
RESTARTS = (
    "faults.plan=[{cycle=2, hubs='all', dose=3, restart_after=2, restart_from='ask'},"
    " {cycle=3, fraction=0.3, point='after_send', restart_after=3}]"
)
FAST = [*BASE, "run.algorithm=heal-fast", "run.cycles=12", "rule.outer=nesterov"]
FAST_BUSY = [*FAST, *BUSY, "clock.period_s=1"]
TRAINS_ON = ["rule.longest_wait=0", "compute.sample_ms=150"]
OVERLAY = ["run.algorithm=elevator", "run.nodes=30", "run.cycles=8", *FAULTS[1:]]

NETWORK = """from torch import nn


def normed(shape, classes):
    return nn.Sequential(nn.Linear(shape[0], 4), nn.BatchNorm1d(4), nn.Linear(4, classes))
"""
NORMED = ["data.samples=200", "model.name=custom", "model.factory=network:normed"]

# The seeds are those with which pulses, rosters, requests and lost messages are under way at the stop.
FAST_RUNS = {
    "fast": [*FAST, *FAULTS, "rule.outer=momentum"],
    "fast-busy": [*FAST_BUSY, *FAULTS, "run.seed=17"],
    "fast-eager": [*FAST_BUSY, *TRAINS_ON, "rule.weighting=samples", "model.initial=independent", "run.seed=8"],
    "fast-restarts": [*FAST_BUSY, RESTARTS],
    "fast-attacked": [*FAST_BUSY, "rule.average=median", ATTACK.format("behaviour='sign_flip+poison'"), "run.seed=19"],
    "fast-normed": [*FAST, *NORMED, "data.features=64"],  # enough values for dealing to move them
    "fast-real-time": [*FAST, "run.cycles=16", "clock.kind=realtime", "clock.period_s=0.3", "network.profile=aws"],
}  # fmt: skip

RUNS = {
    "heal": [*BASE, *FAULTS],
    "heal-busy": [*BASE, *FAULTS, *BUSY],
    "heal-no-network": [*BASE, "clock.kind=virtual", "clock.phases=random", "compute.profile=phones"],
    "heal-p2p-scaffold": [*BASE, *BUSY, *drawn.SCAFFOLD, "rule.hub_exchange=p2p", "network.model_mb=0"],
    "federated-scaffold": [*BASE, *BUSY, *drawn.SCAFFOLD, "run.algorithm=federated"],
    "heal-colluders": [*BASE, ATTACK.format("behaviour='bloc+sign_flip'")],
    "heal-omniscient": [*BASE, *BUSY, ATTACK.format("behaviour='alie', knowledge='omniscient'")],
    "federated-serial": [*BASE, "run.algorithm=federated", "learner.kind=serial"],
    "federated-normed": [*BASE, *NORMED, "run.algorithm=federated"],
    "fedbuff-normed": [*BASE, *NORMED, "run.algorithm=fedbuff", "learner.learning_rate=0.0001"],
    "gossip-newscast": [*BASE, *BUSY, "run.algorithm=gossip", "topology.name=newscast"],
    "epidemic": [*BASE, *FAULTS, "run.algorithm=epidemic"],
    **{name: [*BASE, *BUSY, f"run.algorithm={name}"] for name in ("fedasync", "fedbuff", "adpsgd")},
    "gossip-megabytes": [*BASE, "run.algorithm=gossip", "run.megabytes=0.014"],
    "overlay": OVERLAY,
    "overlay-alone": OVERLAY,
    "real-time": [*BASE, "run.algorithm=federated", "run.cycles=12", "clock.kind=realtime", "clock.period_s=0.3"],
    "heal+-ledger": [*BASE, *FAULTS, "run.algorithm=heal+", "ledger.kind=log"],
    # Two classes have changes of equal size, among which a processor's last bits would choose.
    "heal-diloco-topk": [*BASE, *BUSY, "run.algorithm=heal-diloco", "rule.codec=topk", "data.classes=3", "data.features=8"],
    **{name: [*BASE, *BUSY, f"run.algorithm={name}"] for name in ("noloco", "gasloc", "sparta")},
    "fedavg-yogi": [*BASE, "run.algorithm=fedavg", "rule.outer=yogi", "rule.outer_correction=adam"],
    "allreduce": [*BASE, *FAULTS, *BUSY, "run.algorithm=allreduce", "rule.outer=nesterov"],
    "butterfly": [*BASE, *FAULTS, *BUSY, "run.algorithm=butterfly", "rule.outer=nesterov"],
    "diloco-standby": [*BASE, *FAULTS, *BUSY, "run.algorithm=diloco-standby", "faults.crash_hubs=all"],
    **{name: [*BASE, *FAULTS, *BUSY, f"run.algorithm={name}"] for name in ("base-k", "relaysum", "sgp", "gradient-tracking")},
    **{f"{name}-restarts": [*BASE, *BUSY, f"run.algorithm={name}", RESTARTS] for name in ("diloco", "sgp")},
    "fedavg-drawn": [*BASE, *FAULTS, *BUSY, "run.algorithm=diloco-standby", "rule.participation=0.5"],
    "heal-bursts": [*BASE, *BUSY, "faults.plan=[{kind='bursts', mtbf_cycles=1.5}, {kind='loss', fraction=0.1, at_s=0.5}]"],
    **FAST_RUNS,
}  # fmt: skip
"""Every shipped rule and overlay with a state, on every clock. `-alone`: in one process."""


def learning(overrides: list[str]) -> list[str]:
    """The same run with a task that it learns in its few steps, so that its loss shows its model."""
    if overrides is OVERLAY:
        return overrides
    easy = [*overrides, "data.noise=0.3", "learner.learning_rate=0.1"]
    if NORMED[-1] in overrides:
        # A bias before BatchNorm has only rounding errors as its gradient. Adam would magnify them.
        return [*easy, "learner.optimizer=sgd", "learner.momentum=0.5"]
    return easy


def expected(path: Path) -> dict:
    """What is compared of a results file: hashes of its tables, and its last losses."""
    with h5py.File(path) as file:
        return {"tables": digests(path), "loss": file["cycles/loss"][-1].tolist()}


def store(archive: Path, runs: dict[str, list[str]], ranks: Ranks) -> None:
    folder = Path(ranks.allgather(tempfile.mkdtemp() if ranks.rank == 0 else "")[0])
    found = {}
    for name in [*os.environ]:  # parts record these variables, which name local paths
        if name.startswith(TRANSPORT_PREFIXES):
            del os.environ[name]
    if ranks.rank == 0:
        (folder / "network.py").write_text(NETWORK)
        (folder / "whole").mkdir()
    with contextlib.chdir(folder):
        for name, overrides in runs.items():
            ranks.allgather(None)
            those = Ranks() if name.endswith("-alone") else ranks
            if those.rank != ranks.rank:
                continue
            simulate.until(overrides, Path(f"{name}.h5"), STOP, those)
            found[name] = {"set": overrides}
            if not name.endswith("real-time"):
                whole = simulate.until(overrides, Path("whole", f"{name}.h5"), None, those)
                found[name] |= expected(whole) if ranks.rank == 0 else {}
    if ranks.rank == 0:
        known = {"probe": probe(), "computation": computation.VERSION, "runs": found}
        (folder / "expected.json").write_text(json.dumps(known, indent=1))
        with tarfile.open(archive, "w:xz") as packed:
            for path in sorted(folder.iterdir(), key=lambda path: path.suffix):
                if path.name not in ("whole", "__pycache__"):
                    packed.add(path, path.name)
        shutil.rmtree(folder)


if __name__ == "__main__":
    from healmpi.transport.mpi import transport as mpi

    target, sys.argv = Path(sys.argv[1]).resolve(), ["healmpi"]
    store(
        target,
        {name: learning(overrides) for name, overrides in RUNS.items()},
        Ranks(*mpi.place(), mpi),
    )
