"""Benchmark `average`: the average of one vector per rank, compared with MPI_Allreduce.

healmpi's average has the same bits on any number of ranks. MPI_Allreduce may add in any order, and
here it computes only the sum.
"""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.bench import buffers
from healmpi.bench.case import FLOAT_BYTES, MODEL_BYTES, Bound, Case, Setting, Traffic
from healmpi.bench.shared import Copy, Sum, hub_groups, reduction


class AverageCase(Case):
    """An average over all ranks of the case. divides: False if the result is the sum."""

    benchmark, awaits, divides = "average", "a member's part of a vector", True

    def __init__(self, size: int, ranks: int, needs: Sequence[Case] = ()):
        super().__init__(size, ranks, needs=needs or [Sum(ranks=ranks), Copy(size)])
        self._floats = size // FLOAT_BYTES

    def fill(self, first: int) -> None:
        self._vectors = [
            buffers.vector(self.rank, self.key.ranks, number, self._floats)
            for number in range(first, first + self.steps)
        ]
        self._results: list[np.ndarray | None] = []

    def check(self, first: int) -> str:
        ranks = self.key.ranks
        for number, one in enumerate(self._results, first):
            expected = buffers.total(ranks, number, self._floats)
            expected /= np.float32(ranks if self.divides else 1)
            if wrong := buffers.difference(one, expected, f"average {number}"):
                return wrong
        return ""

    def end(self) -> None:
        self._vectors, self._results = [], []

    def bound(self, least: Callable[[Case], float]) -> Bound:
        ranks, (one_number, copy) = self.key.ranks, map(least, self.needs)
        what = (
            "an MPI_Allreduce of one number or copying 2 (n - 1) / n of the bytes, whichever "
            "takes longer"
        )
        return Bound(max(one_number, 2 * (ranks - 1) / ranks * copy), f"{what} once")

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        count = len(set(hosts))
        return Traffic(1, 2 * (count - 1) / count * self.key.bytes)


class Healmpi(AverageCase):
    """healmpi's hub group: scatter slices, average them in the order of ranks, gather.

    The communicator exists already.
    """

    variant = "healmpi"

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._groups = hub_groups(comm, timeout_s)

    def step(self, place: int) -> None:
        groups, mine = self._groups, reduction(self.comm, 0, self._vectors[place])
        groups.prepare(mine, self._floats)
        groups.scatter(mine)
        groups.gather(mine)
        self._results.append(groups.result(mine))

    def close(self) -> None:
        self._groups.close()


class Allreduce(AverageCase):
    """MPI_Allreduce with MPI_SUM into a new array."""

    variant, divides = "allreduce", False

    def step(self, place: int) -> None:
        result = np.empty(self._floats, np.float32)
        self.comm.Allreduce([self._vectors[place], MPI.FLOAT], [result, MPI.FLOAT])
        self._results.append(result)


def cases(setting: Setting) -> Sequence[Case]:
    """Both variants, for all ranks."""
    sizes = setting.sizes_or(MODEL_BYTES)
    return [kind(size, setting.size) for size in sizes for kind in (Healmpi, Allreduce)]
