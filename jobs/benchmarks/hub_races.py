"""Races heal+ against a server with an equal link and the all-reduce, all with default options.

    python jobs/benchmarks/hub_races.py [DRAWS [FIRST]]

Each draw has 12 to 48 nodes, a quarter of them hubs, a network, a model's size, a codec and faults.
A row shows the simulated seconds until an accuracy of 0.85 on skewed digits, as geometric means of
two seeds. Ten draws take about four minutes on one core.
"""

import random
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any

import h5py

import healmpi

Options = dict[str, Any]

GOAL = 0.85
LONGEST_S = 3000.0
"""A run that misses the goal counts with this time."""

BASE = {
    "run.seconds": LONGEST_S,
    "run.until_goal": True,
    "clock.kind": "simulated",
    "compute.profile": "uniform",
    "compute.sample_ms": 10.0,
    "data.partition": "dirichlet",
    "model.name": "logistic",
    "learner.optimizer": "sgd",
    "learner.learning_rate": 0.03,
    "learner.local_steps": 3,
    "task.goals": [GOAL],
    "evaluation.every_s": 2.0,
    "evaluation.nodes": 4,
    "results.audit": "off",
    "results.views_every": 0,
}
NETWORKS: dict[str, Options] = {
    "10 Mbit/s": {"network.profile": "uniform", "network.rate_mbit": 10.0},
    "30 Mbit/s": {"network.profile": "uniform", "network.rate_mbit": 30.0},
    "phones": {"network.profile": "phones"},
    "homes": {"network.profile": "homes"},
    "aws": {"network.profile": "aws"},
}
RIVALS: dict[str, Options] = {
    "server": {"run.algorithm": "federated-standby"},
    "all-reduce": {"run.algorithm": "butterfly"},
    "all-reduce that trains on": {"run.algorithm": "butterfly", "rule.trains_on": True},
}


def faults_for(hubs: int) -> dict[str, Options]:
    """The kinds of faults by name. Crashes hit as many nodes in each algorithm."""
    churn = {"kind": "churn", "fraction": 0.125, "at_s": 10.0, "every_s": 20.0}
    of_hubs = {"hubs": "all", "dose": hubs, "at_s": 10.0, "every_s": 40.0, "restart_after_s": 6.0}
    return {
        "no faults": {},
        "churn": {"faults.plan": [churn], "faults.newcomer_start": "ask"},
        "hubs crash": {"faults.plan": [of_hubs]},
        "nodes crash": {"faults.plan": [{"mtbf_s": 15.0, "restart_after_s": 6.0}]},
    }


def drawn(number: int) -> tuple[str, Options]:
    """Return a description of a setting, and its options."""
    rng = random.Random(number)
    nodes = 4 * rng.randint(3, 12)
    network = rng.choice(sorted(NETWORKS))
    model_mb = rng.choice((1.0, 2.0, 5.0, 10.0))
    codec = rng.choice(("none", "none", "int8"))
    faults, of_faults = rng.choice(sorted(faults_for(nodes // 4).items()))
    options = {"run.nodes": nodes, "network.model_mb": model_mb, "rule.codec": codec}
    text = f"{nodes} nodes, {network}, {model_mb:g} MB, codec {codec}, {faults}"
    return text, options | NETWORKS[network] | of_faults


def seconds(options: Options, number: int, file: Path) -> float:
    """Return the geometric mean of the seconds until the goal."""
    times = []
    for seed in (2 * number + 1, 2 * number + 2):
        experiment = healmpi.Experiment(BASE | options | {"run.seed": seed})
        experiment.run(file, progress=False, force=True)
        with h5py.File(file) as results:
            reached = results["summary"].get(f"seconds_to_{GOAL}")
            times.append(LONGEST_S if reached is None else float(reached[()]))
    return statistics.geometric_mean(times)


def race(number: int, file: Path) -> dict[str, float]:
    """Print the times of a draw. Returns that of heal+ over that of each rival."""
    text, options = drawn(number)
    plus = {"run.algorithm": "heal+", "elevator.hub_count": options["run.nodes"] // 4}
    own = seconds(options | plus, number, file)
    rivals = {name: seconds(options | rival, number, file) for name, rival in RIVALS.items()}
    times = ", ".join(f"{name} {time:.0f} ({own / time:.2f})" for name, time in rivals.items())
    print(f"{text}: heal+ {own:.0f} s, {times}", flush=True)
    return {name: own / time for name, time in rivals.items()}


def main(count: int = 10, first: int = 0) -> None:
    with tempfile.TemporaryDirectory() as folder:
        races = [race(number, Path(folder, "race.h5")) for number in range(first, first + count)]
    for name in RIVALS:
        ratios = [of_race[name] for of_race in races]
        spread = f"from {min(ratios):.2f} to {max(ratios):.2f}"
        print(f"heal+ to the {name}: median {statistics.median(ratios):.2f}, {spread}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
