"""The post of peers that mpirun or srun has started. An address is the number of a rank.

Ranks know how many they are. So each goes on averaging until all have finished or left, and then
takes the model of the first rank that has finished its loop, so that all have the same bits.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import numpy as np

from healmpi.peer.post import LARGE
from healmpi.settings import UsageError
from healmpi.transport.tcp.links import State

LOG = logging.getLogger("healmpi.peer")

FINISHED, RESULT = LARGE + 1, LARGE + 2
"""The lanes for the notice that a loop has ended, and for the last model."""

CLOSING_S = 120.0
"""Longest wait for the threads of the other ranks when this one leaves."""


class RankPost:
    """The post over MPI; see post.py:Post. The arguments are those of Mailbox. Raises UsageError.

    result: set it to this rank's last model before `close`, which puts the common one in its place
    """

    def __init__(self, launched: int, timeout_s: float):
        try:
            from healmpi.transport.mpi.mailbox import Mailbox
        except (ImportError, RuntimeError) as error:  # the latter: mpi4py finds no MPI
            raise UsageError(
                f"under mpirun or srun a Peer needs mpi4py and MPI ({str(error).splitlines()[0]}). "
                "Install them, or give the Peer `listen` and `key`"
            ) from None
        self._box = box = Mailbox(launched, timeout_s)
        self.before_finalize = box.before_finalize
        self.address, self._others = str(box.rank), {*range(box.size)} - {box.rank}
        # The second one stands in if rank 0 leaves at once.
        self._seeds = sorted({0, box.rank - 1} if box.rank else ())
        self.seeds = [*map(str, self._seeds)]
        self._states: dict[int, State | None] = {}  # of the ranks in use, as last reported
        self._finished: set[int] = set()
        self.result: np.ndarray | None = None
        self._given: np.ndarray | None = None

    @property
    def may_found(self) -> bool:
        return self._box.ended.issuperset(self._seeds)

    def id_of(self, address: str) -> int | None:
        return int(address) if address.isdecimal() and int(address) < self._box.size else None

    def send(self, address: str, data: bytes, lane: int) -> None:
        self._states.setdefault(int(address), None)
        self._box.send(int(address), data, lane)

    def receive(self) -> Any | None:
        while self._box.arrived:
            source, lane, data = self._box.arrived.popleft()
            if lane == FINISHED:
                self._finished.add(source)
            elif lane == RESULT:
                self._given = np.frombuffer(data, np.float32)
            else:
                return data
        return None

    def changes(self) -> Iterator[tuple[str, State]]:
        for rank, reported in [*self._states.items()]:
            state = self._states[rank] = State.LOST if rank in self._box.ended else State.UP
            if state is not reported:
                yield str(rank), state

    def forget(self, address: str) -> None:
        self._states.pop(int(address), None)

    def wait(self, seconds: float) -> None:
        self._box.wait(seconds)

    def wake(self) -> None:
        self._box.wake()

    def finish(self) -> bool:
        if self._box.rank not in self._finished:
            self._finished.add(self._box.rank)
            for rank in self._others:
                self._box.send(rank, b"!", FINISHED)
        return self._others <= self._finished | self._box.ended

    def close(self) -> None:
        box, first = self._box, None
        if self.result is not None and self.finish():
            first = min(self._finished)
            for rank in self._others if first == box.rank else ():
                box.send(rank, self.result, RESULT)
        if not box.close(CLOSING_S, first):
            LOG.warning("rank %d leaves, but not all others have answered", box.rank)
        while self.receive() is not None:  # the result may be among what has arrived
            pass
        if self._given is not None:
            self.result = self._given
