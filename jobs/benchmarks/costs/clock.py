"""Cycles per second in simulated time, compared with lockstep.

Spambase runs in one process, without a network and with nodes in ten regions. LeNet5 runs in these
regions on two ranks, compared with one.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from .common import COMMON, MODELS, figures_of_run, spread
from .scaling import on_one_and_two

# name -> options
CLOCKS = {
    "lockstep": [],
    "no network": ["clock.kind=virtual"],
    "ten regions": ["clock.kind=virtual", "network.profile=aws", "compute.profile=uniform"],
}


def measure(rounds: int) -> dict:
    return {name: _clock(name, rounds) for name in ("gossip", "epidemic", "federated", "heal")}


def _clock(name: str, rounds: int) -> dict:
    own = [*COMMON, *MODELS["logistic"][0], f"run.algorithm={name}", "run.cycles=60"]
    rates: dict[str, list[float]] = {clock: [] for clock in CLOCKS}
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            for clock, overrides in CLOCKS.items():
                out = Path(folder) / f"{number}-{clock[:2]}.h5"
                rates[clock].append(figures_of_run(1, [*own, *overrides], out)["cycles_per_s"])
    ratios = {
        clock: [one / other for one, other in zip(found, rates["lockstep"], strict=True)]
        for clock, found in rates.items()
    }
    ranks = on_one_and_two("lenet5", rounds, [f"run.algorithm={name}", *CLOCKS["ten regions"]])
    return ratios | {"two ranks": ranks["speedups"]}


def table(found: dict) -> list[str]:
    lines = [
        "| algorithm | simulated time / lockstep | ten regions / lockstep | LeNet5: 2 ranks / 1 |",
        "|---|---|---|---|",
    ]
    for name, one in found.items():
        cells = (spread(one[column]) for column in ("no network", "ten regions", "two ranks"))
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return lines
