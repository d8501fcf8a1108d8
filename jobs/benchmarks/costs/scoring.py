"""A cycle that scores 8 samples, compared with one that does not: 25 million parameters, 4 ranks.

Each rank has one node, which makes one step of SGD in a cycle. Every second cycle of a run is
scored, and the first two are left out. Times are processor seconds, as a mean over the ranks. Memory
is the largest VmHWM of a rank, which includes the libraries. With `allreduce` all nodes hold the same
model. With `ring` they do not, so that `consensus_distance` has to add them up. That sum is skipped
if all models have the same CRC-32. The times include the SHA-256 by which equal models are found
and scored once.
"""

import json
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

import numpy as np

from .common import markdown, mpirun, spread

RANKS = 4
ALGORITHMS = ("allreduce", "ring")
OPTIONS = [
    *(f"run.nodes={RANKS}", "model.name=mlp", "model.hidden=[3500, 3500, 3500]"),
    *("data.dataset=synthetic", "data.features=100", "data.classes=10", "data.test_samples=8"),
    *("learner.optimizer=sgd", "learner.local_steps=1", "learner.batch_size=8"),
    *("learner.threads=1", "evaluation.every=2"),
]


def measure(rounds: int) -> dict:
    """A round is a pair of cycles."""
    return {algorithm: _launch(algorithm, rounds) for algorithm in ALGORITHMS}


def _launch(algorithm: str, rounds: int) -> dict:
    command = [*mpirun(RANKS), "-m", "mpi4py", "-m", __name__]
    command += [f"run.algorithm={algorithm}", f"run.cycles={2 * (rounds + 1)}"]
    folder = Path(__file__).parents[1]
    return json.loads(subprocess.check_output(command, cwd=folder, timeout=1800))


def table(measured: dict) -> str:
    rows = [
        {
            "algorithm": algorithm,
            "cycle, s": f"{statistics.median(run['plain_s']):.2f}",
            "scored, s": f"{statistics.median(run['scored_s']):.2f}",
            "ratio": spread(np.divide(run["scored_s"], run["plain_s"]).tolist()),
            "peak MB": f"{run['peak_bytes'] / 1e6:.0f}",
        }
        for algorithm, run in measured.items()
    ]
    return markdown(rows)


def _on_rank(overrides: list[str]) -> None:
    """Run the cycles. The first rank prints the measurements as JSON."""
    from healmpi.clocks.lockstep.host import LockstepHost
    from healmpi.clocks.lockstep.mpi import MpiTransport
    from healmpi.config.configuration import Config
    from healmpi.job.ranks import Ranks
    from healmpi.runs.preparation import prepare
    from healmpi.transport.mpi import transport as mpi

    ends_s = []

    def end_cycle(*rows: object) -> None:
        ends_s.append(time.process_time())

    ranks = Ranks(*mpi.place(), mpi)
    config = Config.load(None, [*OPTIONS, *overrides]).resolve(ranks.size)
    run = prepare(config, ranks)
    timeout_s = config.limits.step_timeout_s
    transport = MpiTransport(run.placement, run.vector_size, config.chosen.average, timeout_s)
    host = LockstepHost(config, transport, run.nodes, run.learner, end_cycle, lambda state: None)
    host.run()
    host.finish()

    seconds = np.diff(ranks.allgather(ends_s[1:])).mean(axis=0).tolist()
    peak_kb = int(re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1])
    peak = 1024 * max(ranks.allgather(peak_kb))
    if ranks.rank == 0:
        print(json.dumps({"plain_s": seconds[::2], "scored_s": seconds[1::2], "peak_bytes": peak}))


if __name__ == "__main__":
    _on_rank(sys.argv[1:])
