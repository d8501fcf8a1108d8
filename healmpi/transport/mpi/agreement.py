"""How all ranks of MPI agree outside of a run, in a number of steps that is their logarithm.

All ranks call these functions together. Each begins with a reduction, in which a waiting rank
sleeps, and raises StepTimeout if a rank does not come. So the blocking calls after it end.
"""

from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.transport.backoff import Backoff
from healmpi.transport.interface import LONGEST_WAIT_S, StepTimeout

START_S = 600.0
"""Maximum wait until all ranks have started."""

_all_started = False


def reduced(comm: MPI.Intracomm, values: np.ndarray, op: MPI.Op, patience: Backoff) -> np.ndarray:
    """Reduce a short array over the ranks of any communicator, without blocking a core."""
    found = np.empty_like(values)
    request = comm.Iallreduce(values, found, op)
    while not request.Test():
        patience.rest()
    return found


def largest(number: int) -> int:
    """The largest number of all ranks, an int64."""
    global _all_started
    limit_s, rank = LONGEST_WAIT_S if _all_started else START_S, MPI.COMM_WORLD.Get_rank()
    mine = np.array([number], np.int64)
    try:
        found = reduced(MPI.COMM_WORLD, mine, MPI.MAX, Backoff(True, limit_s, rank))
    except StepTimeout:
        raise StepTimeout(
            f"rank {rank} has waited {limit_s:g} s for the other ranks: "
            "one has not reached this point"
        ) from None
    _all_started = True
    return int(found[0])


def lowest(value: Any) -> Any:
    """The value of the lowest rank on which it is not None; None if there is no such rank."""
    world = MPI.COMM_WORLD
    size = world.Get_size()
    root = size - largest(0 if value is None else size - world.Get_rank())
    return None if root == size else world.bcast(value, root)


def gather(value: Any) -> list[Any]:
    """The values of all ranks on rank 0, and an empty list on the others."""
    largest(0)
    return MPI.COMM_WORLD.gather(value, 0) or []


def unless_same(digest: int | None, value: Any) -> list[Any]:
    """The values of all ranks if their digests differ, and otherwise an empty list.

    - digest: from 0 to 2**63 - 1; None differs from everything
    """
    # Only None gives a positive number, so one reduction shows it.
    mine = 1 if digest is None else -digest
    found = largest(mine)
    return MPI.COMM_WORLD.allgather(value) if found > 0 or largest(mine != found) else []
