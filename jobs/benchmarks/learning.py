"""Measures how kills, 8 bits and an outer optimizer change what healmpi.Peer learns.

    python jobs/benchmarks/learning.py kills codec
    python jobs/benchmarks/learning.py outer --models transformer

kills     Each of four peers is killed once and restarted: every 100 of the 400 steps.
codec     Four peers on loopback, with float32 and with rule.codec = 'int8'.
outer     Averages every 20 steps, with and without the outer optimizer of DiLoCo.

Finished runs are kept in the file of --results and are not repeated, so delete it when the code has
changed. Each team has a network namespace of its own.
This needs Linux with user namespaces, `ip` and scipy.

Each process trains on its part of the data, with batches of 8, a warm-up and a cosine. A peer's step
sleeps until 50 to 55 ms are over, as if for a GPU. Each method has its best learning rate on the
first seed, among at least three that differ by factors of two. gain.py compares peers with DDP.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import shutil
import signal
import sys
from pathlib import Path

import torch
from costs.common import machine
from learners.process import optimizer_for
from learners.runs import LOCAL, PEER, Results, Run
from learners.tables import Row, Study, Tables, markdown
from learners.team import carry_out
from learners.workloads import WORKLOADS

PARTS = {
    "kills": Tables.kills,
    "codec": Tables.codec,
    "outer": Tables.outer,
}
METHODS = (LOCAL, PEER)


def main() -> None:
    options, results = arguments()
    studies = [
        Tables(
            study=Study(results, options.seeds, searches_rate=not options.usual_rate),
            base=Run(model, options.steps, options.step_ms / 1000),
        )
        for model in options.models
    ]

    def rows(part: str) -> list[Row]:
        return [row for study in studies for row in PARTS[part](study)]

    def wanted() -> list[Run]:
        results.missing.clear()
        for part in options.parts:
            rows(part)
        return [run for run in results.missing if run.method in options.methods]

    prepare(options.models)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files go too
    failed = carry_out(wanted, results, options.side_by_side)
    print(f"Machine: {machine()}.")
    for part in options.parts:
        print(f"\n{part}\n\n{markdown(rows(part))}")
    if failed:
        sys.exit(f"Runs that have failed, and whose rows are left out: {len(failed)}.")


def prepare(models: list[str]) -> None:
    """Import and load here what each forked process would otherwise have to."""
    torch.set_num_threads(1)
    importlib.import_module("healmpi.peer.peer")
    optimizer_for(torch.nn.Linear(1, 1), "adamw").step()
    for model in models:
        WORKLOADS[model].split()
    gc.freeze()  # or the first collection in each process would copy most of the memory


def arguments() -> tuple[argparse.Namespace, Results]:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="+", choices=PARTS)
    add("--models", nargs="+", choices=WORKLOADS, default=["transformer", "cnn"])
    add("--methods", nargs="*", choices=METHODS, default=METHODS, help="to run; none only prints")
    add("--seeds", type=int, default=3, help="number of seeds")
    add("--steps", type=int, default=400)
    add("--step-ms", type=int, default=50, help="least time of a step, where time matters")
    add("--usual-rate", action="store_true", help="do not search for the best learning rate")
    add("--side-by-side", type=int, default=8, help="number of sleeping processes at a time")
    add("--results", type=Path, default=Path("out/learning.jsonl"))
    options = parser.parse_args()

    for name in ("seeds", "steps", "step-ms", "side-by-side"):
        if (value := getattr(options, name.replace("-", "_"))) < 1:
            parser.error(f"--{name} = {value} is not allowed: expected 1 or more")
    if options.methods and not shutil.which("ip"):
        parser.error("this script needs the program ip")
    try:
        return options, Results(options.results)
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"--results = {options.results} is not usable as a file of results: {error}")


if __name__ == "__main__":
    main()
