"""Times a plain MPI_Allreduce, with which results/headline.py compares the cycles of a run."""

from __future__ import annotations

import time

import numpy as np
from mpi4py import MPI

REPEATS = 5


def allreduce_seconds(floats: int) -> float:
    """Median time of the slowest rank to sum float32 [floats] over all ranks.

    Called on all ranks together. The calls end because the ranks have just met.
    """
    world = MPI.COMM_WORLD
    vector = np.ones(floats, np.float32)
    total = np.empty_like(vector)
    world.Allreduce(vector, total)  # opens the connections and maps the memory
    seconds = np.zeros(REPEATS)
    for repeat in range(REPEATS):
        world.Barrier()
        started = time.perf_counter()
        world.Allreduce(vector, total)
        seconds[repeat] = time.perf_counter() - started
    world.Allreduce(MPI.IN_PLACE, seconds, MPI.MAX)
    return float(np.median(seconds))
