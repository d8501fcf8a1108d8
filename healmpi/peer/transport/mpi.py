"""The transport of peers that mpirun or srun has started. An address is the number of a rank.

Ranks know how many they are. So each goes on averaging until all have finished or left, and then
the first rank that has finished sends the mean of their last models, so that all have the same bits.
That goes piece by piece and in place, so it needs no memory for a further model.
"""

import logging
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from typing import Any

import numpy as np

from healmpi.peer.protocol.environment import LARGE, NumberedTransport
from healmpi.settings import UsageError
from healmpi.transport.connection_state import State

LOG = logging.getLogger("healmpi.peer")

FINISHED, REQUEST, RESULT = range(LARGE + 1, LARGE + 4)
"""The lanes for the notice that a loop has ended, the request for a piece, and that piece."""

PIECE_VALUES = 2**20

NOT_FINITE = b"-"
"""Stands for each piece of a model that has diverged."""

CLOSE_TIMEOUT_S = 120.0
"""Longest wait for the threads of the other ranks when this one leaves."""

RECEIVE_POLL_S = 0.05


class MpiTransport(NumberedTransport):
    """The transport over MPI, among so many `launched` ranks. Raises UsageError.

    result: set it to this rank's last model before `close`, which overwrites it with the common
    one. A read-only array is replaced by a copy
    """

    def __init__(self, launched: int, timeout_s: float):
        try:
            from healmpi.peer.transport.mailbox import Mailbox
        except (ImportError, RuntimeError) as error:  # the latter: mpi4py finds no MPI
            raise UsageError(
                f"under mpirun or srun a Peer needs mpi4py and MPI ({str(error).splitlines()[0]}). "
                "Install them, or give the Peer `listen` and `key`"
            ) from None
        box = Mailbox(launched, timeout_s)
        self._box = box
        self.before_finalize = box.before_finalize
        self.address = str(box.rank)
        self._others = {*range(box.size)} - {box.rank}
        # The second one stands in if rank 0 leaves at once.
        self._seeds = sorted({0, box.rank - 1}) if box.rank else []
        self.seeds = [*map(str, self._seeds)]
        self.has_join = bool(self.seeds)
        self.is_rank = True
        self._states: dict[int, State | None] = {}  # of the ranks in use, as last reported
        self._finished: set[int] = set()
        self.result: np.ndarray | None = None
        # For `close`, by source and lane.
        self._kept: defaultdict[tuple[int, int], deque[memoryview]] = defaultdict(deque)

    @property
    def may_found(self) -> bool:
        return self._box.ended.issuperset(self._seeds)

    def id_of(self, address: str) -> int | None:
        return int(address) if address.isdecimal() and int(address) < self._box.size else None

    def send(self, address: str, data: Any, lane: int) -> None:
        self._states.setdefault(int(address), None)
        self._box.send(int(address), data, lane)

    def limit_queues(self, values: int) -> None:
        """Do nothing. The ranks are one job of one user, and MPI cannot disconnect one of them."""

    def receive(self) -> Any | None:
        while self._box.arrived:
            source, lane, data = self._box.arrived.popleft()
            if lane == FINISHED:
                self._finished.add(source)
            elif lane > FINISHED:
                self._kept[source, lane].append(data)
            else:
                return data
        return None

    def changes(self) -> Iterator[tuple[str, State]]:
        for rank, reported in [*self._states.items()]:
            state = State.LOST if rank in self._box.ended else State.UP
            self._states[rank] = state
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
        if self.result is not None and self.finish():
            self.result = np.require(self.result, np.float32, ["C_CONTIGUOUS", "WRITEABLE"])
            first = min(self._finished)
            if first == self._box.rank:
                self._lead(self.result)
            else:
                self._follow(first, self.result)
        if not self._box.close(CLOSE_TIMEOUT_S):
            LOG.warning("rank %s leaves, but not all others have answered", self.address)

    def _lead(self, own: np.ndarray) -> None:
        """Replace each piece by the mean of the finite models, and send it to all."""
        followers = sorted(self._finished - {self._box.rank})
        absent: set[int] = set()  # they are still asked, so that a late one gets the mean too
        is_finite = _is_finite(own)
        for piece in _pieces(own):
            total = np.zeros(len(piece))
            count = 0
            if is_finite:
                total += piece
                count += 1
            for rank in followers:
                self._box.send(rank, _request_for(own), REQUEST)
                answer = None if rank in absent else self._await(rank, RESULT, CLOSE_TIMEOUT_S)
                if answer is None:
                    absent.add(rank)
                    self._kept[rank, RESULT].clear()
                elif len(answer) == piece.nbytes:
                    total += np.frombuffer(answer, np.float32)
                    count += 1
            if count:
                np.divide(total, count, out=piece)
            for rank in followers:
                self._box.send(rank, piece, RESULT)

    def _follow(self, first: int, own: np.ndarray) -> None:
        """Send each piece when it is asked for, and replace it by the mean."""
        patience_s = CLOSE_TIMEOUT_S * self._box.size  # the first rank may wait for each other one
        is_finite = _is_finite(own)
        for piece in _pieces(own):
            request = self._await(first, REQUEST, patience_s)
            if request is None or bytes(request) != _request_for(own):
                return  # the first rank is gone, or its model has another size
            self._box.send(first, piece if is_finite else NOT_FINITE, RESULT)
            mean = self._await(first, RESULT, patience_s)
            if mean is None:
                return
            piece[:] = np.frombuffer(mean, np.float32)

    def _await(self, rank: int, lane: int, timeout_s: float) -> memoryview | None:
        """A message of the last average; None if the rank has left without it, or is late."""
        deadline = time.monotonic() + timeout_s
        while True:
            while self.receive() is not None:  # the node has stopped
                pass
            if self._kept[rank, lane]:
                return self._kept[rank, lane].popleft()
            if self._box.has_left(rank):
                return None
            if time.monotonic() > deadline:
                LOG.warning("rank %d does not answer, so the ranks' last models may differ", rank)
                return None
            self._box.wait(RECEIVE_POLL_S)


def _pieces(model: np.ndarray) -> list[np.ndarray]:
    return [model[start : start + PIECE_VALUES] for start in range(0, len(model), PIECE_VALUES)]


def _is_finite(model: np.ndarray) -> bool:
    return all(np.isfinite(piece).all() for piece in _pieces(model))


def _request_for(model: np.ndarray) -> bytes:
    return len(model).to_bytes(8, "little")
