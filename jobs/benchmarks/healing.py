"""Measures how long hubs need to average again after all of them were killed.

    . jobs/mpi-env.sh && python jobs/benchmarks/healing.py [RUNS]

Six ranks host one node each, two of them hubs, under Open MPI with ULFM. Nodes wait for answers
until a deadline (clock.slack_ms), and several deadlines pass one after another until new hubs
average. Runs with two values of the option show how many deadlines these are. The rest is the time
that detection, MPI and Python need.

Give each rank an idle core. Otherwise the runs are INVALID, and their times only a rough guide.
"""

import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import h5py
from costs.command_line import Parser
from costs.common import spread
from testbed.launching import sets

SLACKS_MS = (20, 60)

SETTINGS = (
    *("run.nodes=6", "run.cycles=9", "elevator.hub_count=2"),
    # Without this, all of so few nodes act as hubs after the crash, and a whole cycle is lost.
    "elevator.counts_itself=true",
    *("data.dataset=synthetic", "data.samples=300", "model.name=logistic"),
    *("clock.kind=realtime", "clock.period_s=1"),
    *("faults.real=true", "faults.crash_cycle=5", "faults.crash_hubs=all"),
)


def healed_ms(slack_ms: float, seed: int, folder: Path) -> tuple[float, float] | None:
    """Return the milliseconds from the first crash until all others have noticed it, and until hubs
    average again.

    Returns None if there were no new hubs.
    """
    path = folder / f"{slack_ms}-{seed}.h5"
    settings = sets(*SETTINGS, f"clock.slack_ms={slack_ms}", f"run.seed={seed}")
    launcher = [f"{sys.prefix}/bin/mpirun", "--with-ft", "ulfm", "-n", "6", sys.executable]
    command = [*launcher, "-m", "mpi4py", "-m", "healmpi", "run", *settings, "-o", path]
    subprocess.run(command, capture_output=True, timeout=120, check=False)
    with h5py.File(path) as file:
        found = file["summary"]
        if found.attrs["verdict"] != "VALID":
            print(f"slack {slack_ms} ms, seed {seed}: the run is INVALID", file=sys.stderr)
        return (found["noticed_ms"][()], found["healed_ms"][()]) if "healed_ms" in found else None


def main() -> None:
    parser = Parser(__doc__)
    parser.number("runs", 1, 1000, nargs="?", default=20, help="for each value of the option")
    runs = parser.parse_args().runs
    medians = []
    with tempfile.TemporaryDirectory() as name:
        for slack_ms in SLACKS_MS:
            found = [healed_ms(slack_ms, seed, Path(name)) for seed in range(1, runs + 1)]
            known = [one for one in found if one is not None]
            if not known:
                sys.exit(f"slack {slack_ms} ms: no run had new hubs; are the cores idle?")
            noticed, healed = zip(*known, strict=True)
            medians.append(statistics.median(healed))
            print(
                f"slack {slack_ms} ms, {len(known)} of {runs} runs: detected after "
                f"{spread(noticed, 0)} ms, averaged again after {spread(healed, 0)} ms",
                flush=True,
            )
    deadlines = (medians[1] - medians[0]) / (SLACKS_MS[1] - SLACKS_MS[0])
    print(
        f"{deadlines:.1f} successive deadlines, and "
        f"{medians[0] - deadlines * SLACKS_MS[0]:.0f} ms for everything else"
    )


if __name__ == "__main__":
    main()
