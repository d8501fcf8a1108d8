"""The same run alternately on one rank and on two, and the share of each phase."""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path

from .common import COMMON, MODELS, figures_of_run, spread


def measure(rounds: int) -> dict:
    return {name: on_one_and_two(name, rounds) for name in MODELS}


def on_one_and_two(model: str, rounds: int, further: Sequence[str] = ()) -> dict:
    """Return the speed-up on two ranks in each round, and the medians of the figures of merit."""
    overrides, cycles = MODELS[model]
    options = [*COMMON, *overrides, f"run.cycles={4 * cycles}", "run.warmup_cycles=0"]
    options += ["run.placement=cyclic", *further]
    found: dict[int, list[dict[str, float]]] = {1: [], 2: []}
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            for ranks, figures in found.items():
                figures.append(
                    figures_of_run(ranks, options, Path(folder) / f"{number}-{ranks}.h5")
                )
    speedups = [
        two["cycles_per_s"] / one["cycles_per_s"]
        for one, two in zip(found[1], found[2], strict=True)
    ]
    shares = {
        str(ranks): {key: statistics.median(one[key] for one in figures) for key in figures[0]}
        for ranks, figures in found.items()
    }
    return {"speedups": speedups, "medians": shares}


def table(scaling: dict) -> list[str]:
    """Return a table with the speed-up on two ranks and the share of each phase."""
    phases = ("train", "messaging", "wait", "group", "harness")
    lines = [
        f"| model | ranks | 2 ranks / 1 rank | {' | '.join(phases)} |",
        "|---" * (3 + len(phases)) + "|",
    ]
    for name, one in scaling.items():
        for ranks, figures in one["medians"].items():
            shares = " | ".join(f"{100 * figures[phase + '_share']:.1f} %" for phase in phases)
            lines.append(
                f"| {name} | {ranks} | {spread(one['speedups']) if ranks == '2' else ''} | "
                f"{shares} |"
            )
    return lines
