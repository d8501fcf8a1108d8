"""The transport in one process: it hosts all nodes, passes messages by reference, and needs no MPI.

It is the reference for the transport over MPI (mpi.py): the same configuration and seed give the
same bits in both.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.transport.clock import Lockstep
from healmpi.transport.hub_groups import GuardedAverage, LockstepGroups, Reduction
from healmpi.transport.interface import (
    FAILED,
    Facts,
    Seconds,
    TickEnd,
    TransportBase,
    nothing,
    source_of,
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

    def gather(self, value: Any) -> list[Any]:
        return [value]

    def allgather(self, value: Any) -> list[Any]:
        return [value]

    def add_up(self, values: np.ndarray) -> np.ndarray:
        return values

    def finish(self) -> None:
        pass


class LocalTransport(SingleProcess):
    """The transport in lockstep.

    - model_size: number of floats in a model
    - direct: see Transport
    """

    clock = Lockstep()

    def __init__(self, model_size: int, average: Average, direct: bool = True):
        super().__init__(average)
        self.direct = direct
        self.hub_groups = LockstepGroups(0, model_size, lambda node: 0, self._backend)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        inbox, rest = self._inbox, []
        for action in actions:
            if type(action) is Message:
                inbox[action[2]].append(action)
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        inbox, self._inbox = self._inbox, defaultdict(list)
        for messages in inbox.values():
            messages.sort(key=source_of)
        self.hub_groups.begin_close()
        following = wake if wake == FAILED or not (inbox or self.hub_groups.busy()) else tick + 1
        return TickEnd(following, self.hub_groups.end_close(following, ()), inbox)
