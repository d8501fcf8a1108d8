"""One rank of many_ranks.py: runs commands of healmpi, and counts each cycle with mpi_meter.py.

    mpirun -n 8 python -m mpi4py jobs/benchmarks/counted_rank.py PLAN.json

| key of the plan | value |
|---|---|
| commands | name -> the cycles after which the command is left, and the arguments of `healmpi` |
| limits | "module:NAME" -> a new value of that constant |
| nap_s | how long MPI sleeps when it has nothing to do; 0 leaves MPI as it is |

Rank k writes k.json beside the plan: for each name, the counts of each cycle but the first. Every
second cycle counts lines instead of time.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from mpi_meter import Meter


class Enough(BaseException):
    """Leaves a command, so that hundreds of ranks need not wait for its results file."""


class Cycles:
    """Takes the counts whenever a transport ends a cycle."""

    def __init__(self, meter: Meter):
        self._meter, self._wanted = meter, 0
        self._found: list[dict[str, float]] = []

    def watch(self, kind: Any) -> None:
        """Take the counts of transports of this class."""
        plain = kind.end_cycle

        def end_cycle(transport: Any, *arguments: Any) -> None:
            plain(transport, *arguments)
            self._take()

        kind.end_cycle = end_cycle

    def of_command(self, cycles: int, arguments: list[str]) -> list[dict[str, float]]:
        """Run this many cycles of a command. Returns the counts of all but the first."""
        from healmpi.cli import dispatch

        self._wanted, self._found = cycles, []
        with contextlib.suppress(Enough):
            code = dispatch.main(arguments)
            sys.exit(f"healmpi {' '.join(arguments)} has ended too early, with exit code {code}")
        return self._found[1:]

    def _take(self) -> None:
        counts = self._meter.take()
        for name in ("own_s", "all_s") if len(self._found) % 2 else ("lines",):
            del counts[name]
        self._found.append(counts)
        is_last = len(self._found) == self._wanted
        self._meter.count_lines(len(self._found) % 2 == 1 and not is_last)
        if is_last:
            raise Enough


def sleep_in_mpi(nap_s: float) -> None:
    """Let MPI sleep about this long whenever it finds nothing to do. Call this before it starts."""
    nap_ns = str(round(1e9 * nap_s))
    os.environ.update(
        OMPI_MCA_mpi_yield_when_idle="1",
        OMPI_MCA_threads_pthreads_yield_strategy="nanosleep",
        OMPI_MCA_threads_pthreads_nanosleep_time=nap_ns,
        MPIR_CVAR_CH4_PROGRESS_THROTTLE="true",
        MPIR_CVAR_CH4_PROGRESS_THROTTLE_NO_PROGRESS_COUNT="1",
    )
    # MPICH always sleeps for a microsecond. This allows Linux to wake it later.
    Path("/proc/self/timerslack_ns").write_text(nap_ns)


def wait_for_all(folder: Path) -> None:
    """Sleep until all ranks are here. Within MPI_Init they would keep the others from starting.

    The deadline is that of the launch.
    """
    ranks = int(os.environ.get("OMPI_COMM_WORLD_SIZE") or os.environ["PMI_SIZE"])
    (folder / f"{os.getpid()}.here").touch()
    while len(list(folder.glob("*.here"))) < ranks:
        time.sleep(ranks / 100)
    if ranks > 100:
        os.nice(19)  # or they leave no time to the launcher, which has to answer them


def raise_again(error: BaseException) -> NoReturn:
    raise error


def main() -> None:
    path = Path(sys.argv[1])
    plan = json.loads(path.read_text())
    if plan["nap_s"]:
        sleep_in_mpi(plan["nap_s"])
        wait_for_all(path.parent)

    import mpi_meter

    cycles = Cycles(mpi_meter.install())

    from healmpi.job import process
    from healmpi.transport.mpi import transport

    for place, value in plan["limits"].items():
        module, name = place.split(":")
        constants = vars(importlib.import_module(module))
        assert name in constants, f"there is no {place}"
        constants[name] = value
    for clock in ("lockstep", "simulated"):
        importlib.import_module(f"healmpi.clocks.{clock}.mpi")
    for kind in transport.MpiRank.__subclasses__():
        cycles.watch(kind)
    process.fail = raise_again  # otherwise Enough would abort the job
    found = {name: cycles.of_command(*command) for name, command in plan["commands"].items()}
    path.with_name(f"{transport.place()[0]}.json").write_text(json.dumps(found))


if __name__ == "__main__":
    main()
