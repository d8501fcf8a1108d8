"""Measures what healmpi costs, compared with a bound or a baseline in the same run.

Leave two cores idle meanwhile.

    bash jobs/setup.sh && . jobs/mpi-env.sh
    .venv/bin/python jobs/benchmarks/run.py [--rounds 3] [--only floor]
    .venv/bin/python jobs/benchmarks/run.py --only device --device cuda

Each group of measurements is a file in jobs/benchmarks/costs, whose head says how it measures.

- floor: cycles of 100 nodes in one process, compared with a plain torch loop.
- device: the same for the learners 'serial' and 'vmap', on the CPU or a GPU (--device).
- scoring: time and memory of scoring a large model, compared with a cycle without.
- messaging: models between two ranks, compared with mpi4py's Send and Recv.
- codecs: packing and unpacking a model, compared with a copy.
- estimates: the memory that is expected of unlike runs, compared with their peaks.
"""

import torch
from costs import codecs, device, estimates, floor, messaging, scoring
from costs.command_line import Parser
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
    parser = Parser(__doc__)
    parser.number("--rounds", 1, 1000, default=3, help="measurements of each kind")
    parser.add_argument("--only", choices=GROUPS, help="only this group")
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu", help="of `device`")
    options = parser.parse_args()
    if options.device == "cuda" and not torch.cuda.is_available():
        found = f"torch {torch.__version__} finds no GPU"
        parser.error(f"--device = 'cuda' is not allowed: {found}; use 'cpu'")
    print(f"Machine: {machine(options.device)}. Medians, with the range of the ratios.")
    for name in [options.only] if options.only else GROUPS:
        group = GROUPS[name]
        further = [options.device] if group is device else []
        print(f"\n{group.table(group.measure(options.rounds, *further))}", flush=True)


if __name__ == "__main__":
    main()
