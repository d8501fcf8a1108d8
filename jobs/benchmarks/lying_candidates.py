"""Measures what nodes gain in heal+ by lying about their links.

    python jobs/benchmarks/lying_candidates.py [SEEDS]

20 nodes on `phones` have 5 hubs, and hubs take the median of their models and of their averages. The
liars are the nodes with the lowest ids, and claim the best possible link. A row shows the seats that
they hold at the end, and the honest nodes' accuracy after 60 simulated seconds, as means over seeds.
"""

import math
import statistics
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import h5py

import healmpi
from healmpi.node.hubs import Candidate
from healmpi.overlay.elevator import Elevator, ElevatorSettings
from healmpi.settings import option

BASE = {
    "run.algorithm": "heal+",
    "run.nodes": 20,
    "run.seconds": 60.0,
    "clock.kind": "simulated",
    "network.profile": "phones",
    "network.model_mb": 2.0,
    "compute.profile": "uniform",
    "compute.sample_ms": 10.0,
    "model.name": "logistic",
    "learner.optimizer": "sgd",
    "learner.learning_rate": 0.03,
    "learner.local_steps": 3,
    "rule.average": "median",
    "evaluation.every_s": 60.0,
    "results.audit": "off",
}
ATTACK = "poison"


class WithLiars(Elevator):
    """Elevator in which some nodes claim an infinite score."""

    @dataclass(frozen=True, slots=True)
    class Settings(ElevatorSettings):
        """Elevator's options, and who lies."""

        liars: int = option(0, "The nodes with ids below this lie.", low=0)

    def hub_score(self, node: Candidate) -> float:
        return math.inf if node.id < self.settings.liars else super().hub_score(node)


def outcome(count: int, lie: bool, attack: bool, seed: int, file: Path) -> tuple[int, float]:
    """Return the seats of the first `count` nodes, and the accuracy of the honest ones."""
    options: dict[str, Any] = {"run.seed": seed, "topology.options": {"liars": count * lie}}
    if attack:
        options["faults.byzantine_nodes"] = list(range(count))
        options["faults.byzantine_behaviour"] = ATTACK
    healmpi.Experiment(BASE | options, topology=WithLiars).run(file, progress=False, force=True)
    with h5py.File(file) as results:
        seats = int(results["cycles/is_hub"][-1, :count].sum())
        score = "honest_averaged_accuracy_mean" if attack else "averaged_accuracy_mean"
        return seats, float(results["summary"][score][()])


def main(seeds: int = 6) -> None:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "run.h5")
        for count in (1, 3):
            for attack in (False, True):
                for lie in (False, True):
                    runs = [outcome(count, lie, attack, seed + 1, file) for seed in range(seeds)]
                    seats, scores = zip(*runs, strict=True)
                    print(
                        f"{count} nodes, attack: {attack}, lie: {lie}: "
                        f"{statistics.mean(seats):.1f} seats, accuracy {statistics.mean(scores):.3f} "
                        f"({min(scores):.3f} to {max(scores):.3f})",
                        flush=True,
                    )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
