"""Draws runs in simulated time whose timing is the default, and in which all hubs crash.

    python tests/support/clocks/drawn_races.py 300

This prints the worst of so many draws. tests/clocks/simulated/test_default_timing.py checks a few.
"""

import random
import sys
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import numpy as np
from support.runs.simulate import Simulated, simulate

from healmpi.config.catalogue import ALGORITHMS
from healmpi.config.configuration import Config

BASE = (
    "data.dataset=synthetic",
    "data.samples=1000",
    "data.features=300",
    "model.name=logistic",
    "learner.local_steps=1",
    "clock.kind=simulated",
    "network.model_mb=1",
    "evaluation.every=100000",
)
PROFILES = {
    "uniform": ("network.rate_mbit=10", "network.latency_ms=20"),
    "aws": (),
    "homes": (),
    "phones": (),
    "lan": (),
}
HEAL = ("heal", "heal+")
OTHERS = sorted(ALGORITHMS.keys() - {"central", "elevator", *HEAL})

SELF_PACED = ("federated-standby", "butterfly")
"""With a budget in seconds, their rounds take several cycles."""

CYCLES, CRASH_CYCLE = 30, 15
SECONDS = {"uniform": 150, "aws": 100, "homes": 200, "phones": 200, "lan": 2}
"""About twenty rounds of HEAL."""


class Measured(NamedTuple):
    """What a drawn run has shown.

    - load: the time for which the busiest link had messages to carry, as a share of the run
    - pause: the time without an average after the crash, in usual rounds, of the median node
    """

    load: float
    pause: float
    options: tuple[str, ...]


def drawn(seed: int) -> tuple[str, ...]:
    """The options of a run. Every second one is of HEAL."""
    rng = random.Random(seed)
    algorithm = rng.choice(OTHERS if seed % 2 else HEAL)
    profile = rng.choice(sorted(PROFILES))
    options = [f"run.algorithm={algorithm}", f"run.nodes={2 * rng.randint(4, 24)}"]
    options += [f"run.seed={seed}", f"network.profile={profile}", *PROFILES[profile]]
    if (algorithm in HEAL and rng.random() < 0.5) or algorithm in SELF_PACED:
        options.append(f"run.seconds={SECONDS[profile]}")
        moment = f"at_s={SECONDS[profile] / 2}"
    else:
        options.append(f"run.cycles={CYCLES}")
        moment = f"cycle={CRASH_CYCLE}"
    if Config.load(None, [*BASE, *options]).resolve(1).hubs_wanted:
        options.append(f"faults.plan=[{{hubs='all', {moment}}}]")
    return tuple(options)


def column(run: Simulated, name: str) -> np.ndarray:
    return np.array([row.column(name) for row in run.rows])


def load_of(run: Simulated) -> float:
    busy = [np.nansum(column(run, name), axis=0).max() for name in ("uplink_s", "downlink_s")]
    return max(busy) / run.rows[-1].time_s


def pause_of(run: Simulated) -> float:
    crash_s = run.faults[0].tick / 1e6
    survivors = column(run, "averaged_s")[:, run.rows[-1].alive]
    averages = [np.unique(times[np.isfinite(times)]) for times in survivors.T]
    usual = np.median(np.concatenate([np.diff(times[times <= crash_s]) for times in averages]))
    first = [min(times[times > crash_s], default=np.inf) for times in averages]
    return (np.median(first) - crash_s) / usual


def measure(seed: int, *further: str) -> Measured:
    options = (*drawn(seed), *further)
    run = simulate(*BASE, *options)
    heals = run.config.run.algorithm in HEAL
    return Measured(load_of(run), pause_of(run) if heals else 0.0, options)


def longest_backlog(seed: int) -> float:
    """The longest queue at a link in a race of seconds, in rounds on the slowest link."""
    rng = random.Random(seed)
    profile = rng.choice(sorted(PROFILES))
    options = *BASE, f"run.algorithm={rng.choice(OTHERS)}", f"run.nodes={2 * rng.randint(4, 12)}"
    options += f"run.seed={seed}", f"network.profile={profile}", *PROFILES[profile]
    options += (f"clock.phases={rng.choice(('common', 'random'))}",)
    round_s = simulate(*options, "run.cycles=1").rows[0].time_s
    run = simulate(*options, f"run.seconds={12 * round_s}")
    busy = np.nan_to_num(np.hstack([column(run, "uplink_s"), column(run, "downlink_s")]))
    backlog, longest = np.zeros(busy.shape[1]), 0.0
    for queued in busy:
        backlog = np.maximum(0, backlog + queued - run.rows[0].time_s)
        longest = max(longest, backlog.max())
    return longest / round_s


if __name__ == "__main__":
    found = [measure(seed) for seed in range(int(sys.argv[1]))]
    for name in ("load", "pause"):
        for one in sorted(found, key=lambda one: -getattr(one, name))[:8]:
            print(f"{name} {getattr(one, name):.2f}: {' '.join(one.options)}")
    backlogs = {seed: longest_backlog(seed) for seed in range(len(found))}
    for seed in sorted(backlogs, key=backlogs.get, reverse=True)[:8]:
        print(f"backlog {backlogs[seed]:.2f}: seed {seed}")
