"""Replays a trace of spot machines with healmpi.Peer and torchft, and compares the losses.

    pip install torchft==0.2.0 opentelemetry-sdk==1.39.1
    python jobs/benchmarks/spot.py healmpi/data/bamboo-p3-trace.csv 2> spot.log

The trace has rows of `milliseconds,add|remove,name`, like those of Bamboo (Thorpe et al., NSDI 2023;
MIT licence). It is compressed to the time of --steps, and thinned to --processes machines.

peer       healmpi.Peer, without any process that outlives its machine.
peer-wait  The same with `wait=True`.
torchft    Averages gradients at every step. Its lighthouse never dies. It is left out if it is not
           installed.

Finished runs are kept in the file of --results and are not repeated, so delete it when the code or
the trace has changed. docs/library.md explains the figures. torchft listens on all addresses,
so each run has a network with only loopback. This needs Linux with user namespaces and `ip`.

All train on the same batches, with AdamW and --beta1 0.7, which helps peers and DDP alike. A step
sleeps for 0.5 s, as if for a GPU, and exchanges overlap with the next sleep. The learning rate
follows the clock, so every method finishes its schedule. Without --rate, each has the best of three
rates on a further seed. torchft notices a death after 0.3 s, and gives newcomers the optimizer's state.
A kill closes connections at once.
"""

import argparse
import functools
import importlib
import importlib.util
import os
import sys
from dataclasses import replace
from pathlib import Path

from costs.command_line import Parser
from costs.common import Row, machine, markdown
from learners.runs import PEER, PEERS, WAITING_PEER, Results, Run, open_results
from learners.tables import Series, Study, excess, interval
from learners.team import carry_out, prepare
from spot_parts import trace
from spot_parts.methods import METHODS
from spot_parts.replay import Outcome, replay

MODEL = "transformer"
TUNING_SEED = -1
"""Rates are chosen on a seed that is not measured."""


def main() -> None:
    options, machines, results = arguments()
    base = Run(
        MODEL,
        options.steps,
        options.step_ms / 1000,
        processes=options.processes,
        seed=TUNING_SEED,
        beta1=options.beta1,
    )
    study = Study(results, options.seeds)

    def measured() -> dict[str, Series | None]:
        return {method: series_of(study, base, method, options) for method in options.methods}

    def wanted() -> list[Run]:
        """Take one seed at a time, so that its methods run side by side and meet the same load."""
        return sorted(results.lacked_by(measured), key=lambda run: (run.seed, run.rate))

    os.environ["TORCHFT_USE_OTEL"] = "false"
    for method in options.methods:
        importlib.import_module(METHODS[method].module)
    prepare()
    failed = carry_out(wanted, results, options.side_by_side, functools.partial(replay, machines))

    by_method = measured()
    rows = [row(series, by_method) for series in by_method.values() if series]
    print(f"Machine: {machine()}.\n\n{markdown(rows)}")
    if failed:
        sys.exit(f"Runs that have failed, and whose rows are left out: {len(failed)}.")


def series_of(study: Study, base: Run, method: str, options: argparse.Namespace) -> Series | None:
    run = replace(base, method=method)
    if method in PEERS:
        run = replace(run, period=options.local_steps)
    usual_rate = METHODS[method].usual_rate
    if options.rate or options.usual_rate:
        return study.series(replace(run, rate=options.rate or usual_rate))
    return study.tuned_around(run, usual_rate)


def row(series: Series, by_method: dict[str, Series | None]) -> Row:
    return {
        "method": series.run.method,
        "rate": series.rate_text,
        "loss": interval(series.losses),
        "above peers": excess(series, by_method.get(PEER)),
        "above waiting peers": excess(series, by_method.get(WAITING_PEER)),
        "steps made, %": f"{100 * series.mean('steps_share'):.1f}",
        "pace, %": f"{100 * series.mean('pace'):.1f}",
        "kills": f"{series.mean('kills'):.1f}",
        "crashes": f"{series.mean('crashes'):.1f}",
    }


def arguments() -> tuple[argparse.Namespace, list[trace.Machine], Results]:
    parser = Parser(__doc__)
    methods = [name for name, method in METHODS.items() if importlib.util.find_spec(method.module)]
    add = parser.add_argument
    add("trace", type=Path, metavar="TRACE")
    add("--methods", nargs="+", choices=methods, default=methods)
    parser.number("--processes", 1, 1000, default=8, help="the most machines at a time")
    parser.number("--seeds", 1, 1000, default=3, help="number of seeds")
    parser.number("--steps", 1, 10**6, default=640, help="of a machine that never dies or waits")
    parser.number("--step-ms", 1, 10**6, default=500, help="least time of a step")
    parser.number(
        "--rate", 1e-9, 1000, help="a learning rate for all, instead of a search for each"
    )
    add("--usual-rate", action="store_true", help="do not search for the best learning rate")
    parser.number("--beta1", 0.0, 0.9999, default=0.7, help="the momentum of AdamW")
    parser.number("--local-steps", 0, 10**6, default=0, help="between averages; 0: peers choose")
    parser.number("--side-by-side", 1, 1000, default=3, help="number of runs at a time")
    add("--results", type=Path, help="by default out/spot-TRACE.jsonl")
    options = parser.parse_args()

    parser.require("ip")
    try:
        machines = trace.read(options.trace)
        for seed in range(TUNING_SEED, options.seeds):
            trace.thinned(machines, options.processes, seed)
    except (OSError, ValueError) as error:
        parser.error(f"{options.trace} is not usable as a trace: {error}")
    path = options.results or Path(f"out/spot-{options.trace.stem}.jsonl")
    return options, machines, open_results(parser, path, Outcome)


if __name__ == "__main__":
    main()
