"""Measures what healmpi.Peer costs with models of up to GPT-2's size, as ratios to baselines.

    python jobs/benchmarks/sizes.py
    python jobs/benchmarks/sizes.py --millions 30 --measures bytes loopback --json out/sizes.json

bytes       What a peer sends in a round, against the least that an average in float32 needs.
loopback    A round without pauses, against gloo's all-reduce.
gpu         A loop that sleeps as if for a GPU, with the default options: its pace and what that costs.
prediction  The pace that `healmpi predict` expects of that loop.

docs/library.md explains the figures. Each team has a network namespace of its own. This needs
Linux with user namespaces and `ip`. Leave the cores idle.

Times and bytes of rounds are means after a warm-up. If the peers' mean of the bytes is below 1
in float32, some rounds have lacked a peer. gloo sums one vector in place, without encryption.

In `gpu` the model is in bfloat16, so its tensors take the path of a GPU's, block by block. A step of
SGD changes all values, and then sleeps until 0.3 s are over. The time in `peer.step()` is added to
that. Further memory is the peak of a process above its bare model, from joining to closing.

To measure another version, put its checkout into PYTHONPATH.
"""

import argparse
import gc
import importlib
import json
import math
import signal
import sys
from pathlib import Path

import torch
from costs.command_line import Parser
from costs.common import machine, markdown
from sizes_parts import loops
from sizes_parts.study import MEASURES, Study, TrialFailed
from sizes_parts.trial import Trial

import healmpi

CODECS = ["auto", "none", "bf16", "int8", "int4", "int2"]
USUAL_CODECS = ["auto", "none", "int2"]

MEASURED_MILLIONS = 600
"""By default, the rounds on loopback average about so many values, but they are 5 to 40."""


def main() -> None:
    options = arguments()
    prepare()
    columns: dict[str, dict[str, str]] = {}
    trials = {}
    failures = []
    for millions in options.millions:
        size = f"{millions:g} million"
        study = study_of(millions, options)
        columns[size] = {}
        trials[size] = study.figures
        for measure in options.measures:
            try:
                columns[size].update(MEASURES[measure](study))
            except TrialFailed as failure:
                failures.append(f"{measure} at {size} ({failure})")
            if options.json:
                results = {"machine": machine(), "table": columns, "trials": trials}
                options.json.write_text(json.dumps(results, indent=1))
    print(f"Machine: {machine()}. {options.peers} peers.\n\n{table(columns)}")
    if failures:
        sys.exit(f"Failed: {'; '.join(failures)}.")


def prepare() -> None:
    """Import here what would otherwise count as the memory of a peer."""
    torch.set_num_threads(1)
    importlib.import_module(healmpi.Peer.__module__)
    torch.optim.SGD([torch.zeros(1)])
    gc.freeze()  # or the first collection in each process would copy most of the memory
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files go too


def study_of(millions: float, options: argparse.Namespace) -> Study:
    base = Trial(
        work=loops.sleeping,
        parameters=round(millions * 1e6),
        processes=options.peers,
        rounds=options.rounds or min(40, max(5, math.ceil(MEASURED_MILLIONS / millions))),
        codec=options.codecs[0],
        step_s=options.step_ms / 1000,
        least_s=options.least_s,
    )
    return Study(base, options.codecs)


def table(columns: dict[str, dict[str, str]]) -> str:
    labels = dict.fromkeys(label for column in columns.values() for label in column)
    rows = []
    for label in labels:
        cells = {size: column.get(label, "failed") for size, column in columns.items()}
        rows.append({"parameters": label} | cells)
    return markdown(rows)


def arguments() -> argparse.Namespace:
    parser = Parser(__doc__)
    add = parser.add_argument
    parser.number("--millions", 0.05, 2000, nargs="+", default=[3.7, 30, 124], help="of parameters")
    parser.number("--peers", 2, 64, default=2)
    add("--measures", nargs="+", choices=MEASURES, default=[*MEASURES])
    codecs_help = "for bytes; loopback has the first, and gpu the default"
    add("--codecs", nargs="+", choices=CODECS, default=USUAL_CODECS, help=codecs_help)
    parser.number("--rounds", 1, 10_000, help="least number that is measured; by default 5 to 40")
    parser.number(
        "--step-ms", 0.0, 10_000, default=1.0, help="a step's sleep in bytes and loopback"
    )
    parser.number("--least-s", 0.0, 1000, default=5.0, help="least time of a measurement of peers")
    add("--json", type=Path, help="a file for the table and the figures of each process")
    options = parser.parse_args()

    parser.require("ip")
    if options.json:
        try:
            options.json.parent.mkdir(parents=True, exist_ok=True)
            options.json.touch()
        except OSError as error:
            parser.error(f"--json = {options.json} cannot be written: {error.strerror}")
    return options


if __name__ == "__main__":
    main()
