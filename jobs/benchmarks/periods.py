"""Compares the default period of a race in simulated time with five periods set by hand.

    python jobs/benchmarks/periods.py [DRAWS [FIRST]]

Each draw has an algorithm, 8 to 100 nodes, a network, machines, a model's size and a partition. A
row shows the simulated seconds until the goal with the default, and with the best other period. The
last lines have the ratios of all draws. 60 draws take about a quarter of an hour on one core.
"""

import math
import random
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import h5py

import healmpi
from healmpi.config.catalogue import ALGORITHMS

Options = dict[str, Any]

GOAL = 0.8
FACTORS = (0.5, 2.0, 4.0, 8.0)
"""The periods set by hand, as multiples of the default. The fifth is a whole round."""

MOST_ROUNDS = 50
"""The default gets the time of so many rounds on the slowest link."""

BASE = {
    "clock.kind": "simulated",
    "data.dataset": "synthetic",
    "data.classes": 10,
    "data.features": 40,
    "data.samples": 4000,
    "data.test_samples": 400,
    "model.name": "logistic",
    "learner.optimizer": "sgd",
    "learner.learning_rate": 0.05,
    "learner.local_steps": 3,
    "task.goals": [GOAL],
    "evaluation.nodes": 8,
    "results.audit": "off",
    "results.views_every": 0,
}
NETWORKS: dict[str, Options] = {
    "uniform": {"network.rate_mbit": 20.0, "network.latency_ms": 20.0},
    "lan": {},
    "aws": {},
    "homes": {},
    "phones": {},
}


class Outcome(NamedTuple):
    """The seconds until the goal, inf if a run has missed it, and the length of a cycle."""

    seconds: float
    period: float

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s with a period of {self.period:.3g} s"


class Draw(NamedTuple):
    """The seconds with the default period, and with the best of those set by hand."""

    options: Options
    default: Outcome
    best: Outcome

    @property
    def ratio(self) -> float:
        """It is 1 if no period set by hand is faster."""
        return self.default.seconds / min(self.default.seconds, self.best.seconds)

    def __str__(self) -> str:
        names = "run.algorithm run.nodes network.profile network.model_mb compute.profile"
        drawn = " ".join(str(self.options[name]) for name in (*names.split(), "data.partition"))
        best = self.best if math.isfinite(self.best.seconds) else "none is as fast"
        seed = self.options["run.seed"]
        return f"{self.ratio:.2f}  seed {seed}, {drawn}: default {self.default}; by hand {best}"


def drawn(seed: int) -> Options:
    rng = random.Random(seed)
    network = rng.choice(sorted(NETWORKS))
    return NETWORKS[network] | {
        "run.algorithm": rng.choice(sorted(ALGORITHMS.keys() - {"central", "elevator"})),
        "run.nodes": 2 * round(math.exp(rng.uniform(math.log(4), math.log(50)))),
        "run.seed": seed,
        "network.profile": network,
        "network.model_mb": rng.choice((0.1, 1.0, 10.0)),
        "compute.profile": rng.choice(("uniform", "stragglers", "phones")),
        "data.partition": rng.choice(("iid", "dirichlet")),
    }


def run(options: Options, file: Path) -> Outcome:
    healmpi.Experiment(BASE | options).run(file, progress=False, force=True)
    with h5py.File(file) as results:
        seconds = results["summary"].get(f"seconds_to_{GOAL}")
        period = float(results["cycles/time_s"][0])
        return Outcome(math.inf if seconds is None else float(seconds[()]), period)


def measure(seed: int, file: Path) -> Draw:
    options = drawn(seed)
    whole = run(options | {"run.cycles": 1}, file).period
    race = options | {"run.until_goal": True, "run.seconds": MOST_ROUNDS * whole}
    default = run(race, file)
    # A period that is slower than the default need not be followed to its end.
    race["run.seconds"] = min(race["run.seconds"], default.seconds)
    by_hand = []
    for period in (*(factor * default.period for factor in FACTORS), whole):
        try:
            by_hand.append(run(race | {"clock.period_s": period}, file))
        except healmpi.UsageError:
            continue  # the overlay's step does not fit into it
    return Draw(options, default, min(by_hand))


def main(count: int = 60, first: int = 0) -> None:
    draws = []
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(first, first + count):
            draws.append(measure(seed, Path(folder, "race.h5")))
            print(draws[-1], flush=True)
    ratios = [draw.ratio for draw in draws if not math.isnan(draw.ratio)]
    above = sum(ratio > 1.2 for ratio in ratios)
    print(f"{len(ratios)} of {count} draws have reached the goal with some period")
    print(f"default to best: median {statistics.median(ratios):.2f}, most {max(ratios):.2f}")
    print(f"{above} are above 1.2")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
