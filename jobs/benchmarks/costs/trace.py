"""Processor time of a run with `--trace`, divided by that of the same run without.

Both alternate in one process. The time includes joining the trace and merging the results, but not
imports and loading data. Each ratio is of two neighbouring runs.
"""

from __future__ import annotations

import contextlib
import io
import statistics
import tempfile
import time
from pathlib import Path

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.preparation import prepare
from healmpi.runs.trace.request import Request

from .common import MODELS, spread

MAIN = Path(__file__).parents[2] / "main.toml"
SMALL = [*MODELS["logistic"][0], "run.nodes=100"]

RUNS = {
    "the main job, 4 cycles": (MAIN, ["run.cycles=4", "faults.crash_cycle=3"]),
    "100 logistic models, 50 cycles": (None, [*SMALL, "run.cycles=50"]),
    "the same, 200 cycles": (None, [*SMALL, "run.cycles=200"]),
    "the same in simulated time, 15 cycles": (
        None,
        [*SMALL, "run.cycles=15", "clock.kind=virtual", "network.profile=lan"],
    ),
}


def measure(rounds: int) -> dict:
    found = {}
    for name, (file, overrides) in RUNS.items():
        config, runs = Config.load(file, overrides).resolve(), {False: [], True: []}
        for turn in range(rounds):
            for is_traced in (turn % 2 == 0, turn % 2 == 1):
                runs[is_traced].append(_run(config, is_traced))
        plain, traced = ([seconds for seconds, _ in runs[one]] for one in (False, True))
        found[name] = {"plain_s": plain, "traced_s": traced, "bytes": runs[True][0][1]}
    return found


def _run(config: Config, is_traced: bool) -> tuple[float, int]:
    """Return the processor time of a run, and the size of its trace."""
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stderr(io.StringIO()):
        out, trace = Path(folder, "out.h5"), Path(folder, "out.json")
        prepared, options = prepare(config, Ranks()), Options(trace=Request(trace))
        started = time.process_time()
        run_one.execute(prepared, Ranks(), out, lambda state: None, options if is_traced else None)
        return time.process_time() - started, trace.stat().st_size if is_traced else 0


def table(found: dict) -> list[str]:
    lines = ["| run | without, s | with / without | trace, MB |", "|---|---:|---:|---:|"]
    for name, one in found.items():
        ratios = [a / b for a, b in zip(one["traced_s"], one["plain_s"], strict=True)]
        plain_s = statistics.median(one["plain_s"])
        lines.append(f"| {name} | {plain_s:.2f} | {spread(ratios)} | {one['bytes'] / 1e6:.2f} |")
    return lines
