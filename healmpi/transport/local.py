"""What transports in one process share: it hosts all nodes, and needs no MPI."""

from collections.abc import Iterable
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.transport.hub_groups import GuardedAverage, Reduction
from healmpi.transport.interface import (
    Facts,
    Seconds,
    TransportBase,
    nothing,
)


class LocalGroupBackend:
    """The backend for one process, which hosts all members. It averages in node order."""

    def __init__(self, facts: Facts, average: GuardedAverage):
        self._facts, self._average = facts, average

    together = False

    def prepare(self, reduction: Reduction, size: int) -> None:
        self._facts.add("communicators_reused" if reduction.reused else "communicators_created")

    def scatter(self, reduction: Reduction) -> None:
        pass

    def gather(self, reduction: Reduction) -> None:
        pass

    def result(self, reduction: Reduction) -> np.ndarray | None:
        return self._average(
            [reduction.vectors[member] for member in reduction.members], reduction.counted
        )

    def abandon(self, reduction: Reduction) -> None:
        self._facts.add("reductions_abandoned")

    def end_cycle(self) -> None:
        pass


class SingleProcess(TransportBase):
    """Base class of the single-process transports in lockstep and in simulated time.

    average: how hubs average
    """

    def __init__(self, average: Average):
        self.rank, self.size = 0, 1
        self.seconds, self.facts, self.idle_work = Seconds(), Facts(), nothing
        self.idle_ranks = None
        super().__init__(average)
        self._backend = LocalGroupBackend(self.facts, self._average)

    def allreduce(self, decision: int = 0) -> int:
        return decision

    def totals(self, values: np.ndarray) -> np.ndarray:
        return values

    def deliver(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        return [*pairs]

    def gather(self, value: Any) -> list[Any]:
        return [value]

    def allgather(self, value: Any) -> list[Any]:
        return [value]

    def add_up(self, values: np.ndarray) -> np.ndarray:
        return values

    def finish(self) -> None:
        pass
