"""Compares the simulation of peers, and `healmpi predict`, with real peers on slow links.

    python jobs/benchmarks/predicted.py

Four peers train a perceptron with half a million parameters on digits, with SGD. Each has its own
classes, so rare or late averages do harm. With kills, two of them are killed in turn, restart 20
steps later, and download the model. A real peer is a process in a network namespace of its own,
whose steps mostly sleep. The simulation (learners/simulated.py) has the same first weights and
batches. Of the machines it knows only the nominal rate, round trip and time of a step.

A real run is valid if its steps have taken their nominal time within 10 %, and if its peers have
lost nobody but those that were killed. The table of means has only pairs with a valid run. The goal
is to predict the steps between averages within 20 %, and the final loss within 0.03.

Finished runs are kept in the folder of --results and are not repeated, so delete it when the code
has changed. This needs Linux with user namespaces, `ip`, `tc`, /dev/net/tun and scipy.
"""

from __future__ import annotations

import argparse
import itertools
import logging
import shutil
import signal
import sys
from pathlib import Path

from costs.common import machine
from learners.agreement import Pair, rows_of_means, rows_of_runs
from learners.runs import PEER, Outcome, Results, Run
from learners.simulated import simulate
from learners.tables import TEAM, USUAL_SGD_RATE, markdown
from learners.team import carry_out, train
from learning import prepare

MODEL = "skewed"
STEP_S = 0.2
ROUND_TRIP_MS = 20
VICTIMS = 2

FIRST_SEED = 3
"""The simulation was built with the runs of earlier seeds in view, so they cannot test it."""


def main() -> None:
    options = arguments()
    runs = runs_of(options)
    real = Results(options.results / "real.jsonl")
    simulated = Results(options.results / "simulated.jsonl")

    def missing_in(results: Results) -> list[Run]:
        return [run for run in runs if not results.of([run])]

    prepare([MODEL])
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files go too
    places = TEAM * options.teams
    failed = carry_out(lambda: missing_in(simulated), simulated, places, simulate)
    failed += carry_out(lambda: missing_in(real), real, places, train_with_log)

    pairs = [Pair(run, *real.of([run]), *simulated.of([run])) for run in runs if run not in failed]
    print(f"Machine: {machine()}.")
    print(f"\n{markdown(rows_of_runs(pairs))}")
    print(f"\n{markdown(rows_of_means(pairs))}")
    if failed:
        sys.exit(f"Runs that have failed, and whose rows are left out: {len(failed)}.")


def runs_of(options: argparse.Namespace) -> list[Run]:
    seeds = range(FIRST_SEED, FIRST_SEED + options.seeds)
    cases = itertools.product(seeds, options.mbit, (False, True))
    return [
        Run(
            model=MODEL,
            steps=options.steps,
            step_s=STEP_S,
            method=PEER,
            processes=TEAM,
            optimizer="sgd",
            rate=USUAL_SGD_RATE,
            seed=seed,
            link_mbit=mbit,
            round_trip_ms=ROUND_TRIP_MS,
            kills=kills,
            victims=VICTIMS,
        )
        for seed, mbit, kills in cases
    ]


def train_with_log(run: Run, folder: Path) -> Outcome:
    """Carry out a real run, whose output says whom each peer has lost."""
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    return train(run, folder)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--mbit", type=float, nargs="+", default=[5.0, 2.0], help="the rates of the links")
    add("--seeds", type=int, default=3, help="number of seeds")
    add("--steps", type=int, default=240)
    add("--teams", type=int, default=1, help="number of teams at a time")
    add("--results", type=Path, default=Path("out/predicted"))
    options = parser.parse_args()

    given = [(name, getattr(options, name)) for name in ("seeds", "steps", "teams")]
    for name, value in [*given, *(("mbit", mbit) for mbit in options.mbit)]:
        if not value >= 1:
            parser.error(f"--{name} = {value} is not allowed: expected 1 or more")
    if not (shutil.which("ip") and shutil.which("tc")):
        parser.error("this script needs the programs ip and tc")
    return options


if __name__ == "__main__":
    main()
