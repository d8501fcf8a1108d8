"""Measures the processor time of a tick, for both ways to close it (transport/mpi/steps.py).

    mpirun -n 8 python -m mpi4py jobs/benchmarks/tick_cost.py [TICKS]

In each tick every rank sends one small message to another rank, which changes from tick to tick.
The two ways alternate for seven rounds. A round gives the mean over all ranks and ticks, and the
lowest and the median round are printed. If ranks share cores, their polls are part of that time.
"""

from __future__ import annotations

import statistics
import sys
import time

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.messages import MODEL, Message
from healmpi.transport.mpi import steps
from healmpi.transport.mpi.transport import MPI, mpi_version, place

ROUNDS = 7


def tick_us(transport: MpiTransport, ticks: int) -> float:
    """Microseconds of processor time for each rank and tick."""
    rank, ranks = place()
    transport.allreduce()
    begun = time.process_time()
    for tick in range(ticks):
        target = (rank + 1 + tick % (ranks - 1)) % ranks
        transport.act(rank, tick, [Message(MODEL, rank, target, 0, tick, None, 0)])
        assert len(transport.advance(tick, tick + 1).inbox[rank]) == 1
    return 1e6 * MPI.COMM_WORLD.allreduce(time.process_time() - begun) / ranks / ticks


def main() -> None:
    rank, ranks = place()
    if ranks < 2 or not all(word.isdecimal() and int(word) for word in sys.argv[1:]):
        sys.exit(__doc__)
    ticks = int(sys.argv[1]) if sys.argv[1:] else max(20, 2000 // ranks)
    ways = {}
    for name, most in (("counts", ranks), ("consensus", 0)):
        steps.MOST_COUNTING = most
        ways[name] = MpiTransport(ranks, 1, Mean(), 600.0)
    rounds = [{name: tick_us(way, ticks) for name, way in ways.items()} for _ in range(ROUNDS)]
    for name, way in ways.items():
        way.finish()
        found = [one[name] for one in rounds]
        if rank == 0:
            print(
                f"{' '.join(mpi_version().split())}, {ranks} ranks, {name}: "
                f"lowest {min(found):.1f} us, median {statistics.median(found):.1f} us"
            )


if __name__ == "__main__":
    main()
