"""Measures what healmpi costs, compared with a bound or a baseline in the same run.

Takes about 20 minutes on 2 cores. Leave them idle meanwhile.

    bash jobs/setup.sh && . jobs/mpi-env.sh
    .venv/bin/python jobs/benchmarks/run.py [--rounds 3] [--only floor] [--json FILE]
    .venv/bin/python jobs/benchmarks/run.py --only device --device cuda

Each group of measurements is a file in jobs/benchmarks/costs, whose head says how it measures.

- floor: cycles of 100 nodes in one process, compared with a plain torch loop.
- device: the same for the learners 'serial' and 'vmap', on the CPU or a GPU (--device).
- scaling: two ranks, compared with one, and the share of each phase.
- algorithms: a cycle of each algorithm, compared with its training.
- clock: simulated time, compared with lockstep.
- messaging: models between two ranks, compared with mpi4py's Send and Recv.
- crowds: time and memory of Elevator with up to a million nodes.
- codecs: packing and unpacking a model, compared with a copy.
- ledger: CIDs and proofs, compared with SHA-256.
- memory: time and memory of runs on files of 100 MB and 1 GB.
- estimates: the memory that is expected of unlike runs, compared with their peaks.
- scoring: time and memory of scoring a large model, compared with a cycle without.
- tables: reading a csv file of 200 MB, compared with pandas.
- merging: time and memory of merging and verifying a thousand parts.
- trace: a run with `--trace`, compared with the same run without.
"""

from __future__ import annotations

import argparse
import importlib
import json
from pathlib import Path

from costs.common import machine

GROUPS = (
    *("floor", "device", "scaling", "algorithms", "clock", "scoring"),
    *("messaging", "crowds", "codecs", "ledger", "memory", "tables", "merging", "trace"),
    "estimates",
)


def main() -> None:
    options = _options()
    report: dict = {"machine": machine(options.device)}
    print(f"Machine: {report['machine']}. Medians, with the range of the ratios.")
    for name in [options.only] if options.only else GROUPS:
        # The processes of `crowds` import this file again, and torch would add to their memory.
        group = importlib.import_module(f"costs.{name}")
        device = [options.device] if name == "device" else []
        report[name] = found = group.measure(options.rounds, *device)
        print("", *group.table(found), sep="\n", flush=True)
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
    if options.device == "cuda":
        import torch

        if not torch.cuda.is_available():
            found = f"torch {torch.__version__} finds no GPU"
            parser.error(f"--device = 'cuda' is not allowed: {found}; use 'cpu'")
    return options


if __name__ == "__main__":
    main()
