"""Measures what healmpi costs, compared with a bound or a baseline in the same run.

Leave two cores idle meanwhile.

    bash jobs/setup.sh && . jobs/mpi-env.sh
    .venv/bin/python jobs/benchmarks/run.py [--rounds 3] [--only floor] [--json FILE]
    .venv/bin/python jobs/benchmarks/run.py --only device --device cuda

Each group of measurements is a file in jobs/benchmarks/costs, whose head says how it measures.

- floor: cycles of 100 nodes in one process, compared with a plain torch loop.
- device: the same for the learners 'serial' and 'vmap', on the CPU or a GPU (--device).
- scoring: time and memory of scoring a large model, compared with a cycle without.
- messaging: models between two ranks, compared with mpi4py's Send and Recv.
- codecs: packing and unpacking a model, compared with a copy.
- estimates: the memory that is expected of unlike runs, compared with their peaks.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

import torch
from costs import codecs, device, estimates, floor, messaging, scoring
from costs.common import machine

GROUPS = {
    "floor": floor,
    "device": device,
    "scoring": scoring,
    "messaging": messaging,
    "codecs": codecs,
    "estimates": estimates,
}


def main() -> None:
    options = _options()
    report: dict = {"machine": machine(options.device)}
    print(f"Machine: {report['machine']}. Medians, with the range of the ratios.")
    for name in [options.only] if options.only else GROUPS:
        group = GROUPS[name]
        further = [options.device] if group is device else []
        report[name] = group.measure(options.rounds, *further)
        print(f"\n{group.table(report[name])}", flush=True)
    if options.json:
        options.json.write_text(json.dumps(report, indent=1))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each kind")
    parser.add_argument("--only", choices=GROUPS, help="only this group")
    parser.add_argument(
        "--device", choices=("cpu", "cuda"), default="cpu", help="of group `device`"
    )
    parser.add_argument("--json", type=Path, help="also write the numbers to this file")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds = {options.rounds} is not allowed: expected 1 or more")
    if options.device == "cuda" and not torch.cuda.is_available():
        found = f"torch {torch.__version__} finds no GPU"
        parser.error(f"--device = 'cuda' is not allowed: {found}; use 'cpu'")
    return options


if __name__ == "__main__":
    main()
