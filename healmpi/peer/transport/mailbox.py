"""Carries bytes between ranks that do not work in step, in a thread beside the user's own.

It has a communicator of its own, and after its creation nothing is collective. A rank that leaves
sends END to all others, and each answers with END. END is the last message in each direction, so
when all have arrived, nothing is left for MPI_Finalize to stumble over.
"""

import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.settings import UsageError
from healmpi.transport.parts import cut, parts_of

PIECE_BYTES = 2**30
"""Longer messages are split, since MPI before version 4 counts in 31 bits."""

END = 0
"""A tag. The others are 1 + 2 * lane for the last piece of a message, and one more before it."""

NAP_S, BUSY_NAP_S, IDLE_NAP_S = 1e-4, 1e-3, 5e-3
"""Pauses between polls: the first, the longest during a transfer, and the longest otherwise."""

_UNFINISHED: list[Any] = []
"""Requests that have missed a deadline. MPI may still use their buffers."""


class Mailbox:
    """The messages of one rank. One thread uses it at a time; any may call `wake`.

    All ranks create it together, within `timeout_s`. Raises UsageError.

    - launched: the number of processes that the launcher has started

    - arrived: source, lane and bytes of complete messages; the caller removes them
    - ended: the ranks that have left, or have noted that this one has
    """

    def __init__(self, launched: int, timeout_s: float):
        _check(launched)
        self.rank, self.size = MPI.COMM_WORLD.Get_rank(), MPI.COMM_WORLD.Get_size()
        self.arrived = deque[tuple[int, int, memoryview]]()
        self.ended, self._told = set[int](), set[int]()  # END has come from them, and gone to them
        self._sends: list[MPI.Request] = []  # each keeps its buffer alive
        # By source and lane: the request, the buffer, and whether it is a last piece.
        self._receives: dict[tuple[int, int], list[tuple[MPI.Request, np.ndarray, bool]]] = {}
        self._woken, self._status = threading.Event(), MPI.Status()
        self._comm, request = MPI.COMM_WORLD.Idup()
        deadline = time.monotonic() + timeout_s
        while not request.Test():
            if time.monotonic() > deadline:
                _UNFINISHED.append((self._comm, request))
                raise UsageError(
                    f"rank {self.rank} has waited {timeout_s:g} s for the other ranks to create "
                    "their Peer. All ranks must do so; if some need longer, raise `timeout`"
                )
            time.sleep(BUSY_NAP_S)

    @staticmethod
    def before_finalize(method: Callable[[], None]) -> None:
        """Call a method, if its object still exists, when the script calls MPI.Finalize()."""
        weak = weakref.WeakMethod(method)

        def call(*_: object) -> None:
            if (found := weak()) is not None:
                found()

        # MPI deletes the attributes of COMM_SELF first, while it can still be used.
        MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=call), None)

    def send(self, target: int, data: Any, lane: int) -> None:
        """Begin to send a message. Messages keep their order within a lane.

        data: bytes-like, or a tuple of such parts, which arrive joined. They must not change
        """
        if target in self._told:
            return
        pieces = cut(parts_of(data), PIECE_BYTES)
        for number, piece in enumerate(pieces, 1):
            has_more = number < len(pieces)
            tag = 1 + 2 * lane + has_more
            self._sends.append(self._comm.Isend([piece, MPI.BYTE], target, tag))

    def end(self, target: int) -> None:
        """Send nothing more to a rank, and let it do the same."""
        if target not in self._told:
            self._told.add(target)
            self._sends.append(self._comm.Isend([b"", MPI.BYTE], target, END))

    def poll(self) -> None:
        """Let transfers proceed, without waiting."""
        status = self._status
        while (found := self._comm.Improbe(status=status)) is not None:
            source, tag = status.Get_source(), status.Get_tag()
            buffer = np.empty(status.Get_count(MPI.BYTE), np.uint8)
            if tag == END:
                found.Recv([buffer, MPI.BYTE])  # it is empty, and has arrived
                self.ended.add(source)
                self.end(source)
            else:
                lane, has_more = divmod(tag - 1, 2)
                piece = found.Irecv([buffer, MPI.BYTE]), buffer, not has_more
                self._receives.setdefault((source, lane), []).append(piece)
        for (source, lane), pieces in [*self._receives.items()]:
            buffers = []
            for request, buffer, is_last in [*pieces]:
                if not request.Test():
                    break
                buffers.append(buffer)
                if is_last:
                    whole = np.concatenate(buffers) if len(buffers) > 1 else buffer
                    self.arrived.append((source, lane, whole.data))
                    del pieces[: len(buffers)], buffers[:]
            if not pieces:
                del self._receives[source, lane]
        if self._sends and MPI.Request.Testsome(self._sends):
            self._sends = [*filter(None, self._sends)]

    def wait(self, seconds: float) -> None:
        """Poll for at most this time, until a message is there or `wake` is called."""
        deadline, nap_s = time.monotonic() + seconds, NAP_S
        self.poll()
        while not self.arrived and (left := deadline - time.monotonic()) > 0:
            if self._woken.wait(min(nap_s, left)):
                self._woken.clear()
                return
            nap_s = min(2 * nap_s, BUSY_NAP_S if self._sends or self._receives else IDLE_NAP_S)
            self.poll()

    def wake(self) -> None:
        """End the current or the next `wait`."""
        self._woken.set()

    def has_left(self, rank: int) -> bool:
        """Whether a rank has ended, and all that it has sent has arrived."""
        return rank in self.ended and all(source != rank for source, _ in self._receives)

    def close(self, timeout_s: float) -> bool:
        """Leave. Returns whether all ranks have noted it in time."""
        others, deadline = {*range(self.size)} - {self.rank}, time.monotonic() + timeout_s
        for rank in others:
            self.end(rank)
        while others - self.ended or self._sends or self._receives:
            if time.monotonic() > deadline:
                _UNFINISHED.append(self)
                return False
            time.sleep(BUSY_NAP_S)
            self.poll()
        self._comm.Free()
        return True


def _check(launched: int) -> None:
    if not MPI.Is_initialized() or MPI.Is_finalized():
        raise UsageError("a Peer needs MPI after MPI.Init_thread() and before MPI.Finalize()")
    if MPI.Query_thread() < MPI.THREAD_MULTIPLE:
        raise UsageError(
            "a Peer calls MPI in a second thread, but MPI was started without MPI_THREAD_MULTIPLE. "
            "Leave mpi4py.rc.thread_level at 'multiple', or give the Peer `listen` and `key`"
        )
    if launched > 1 and MPI.COMM_WORLD.Get_size() == 1:
        raise UsageError(
            f"the launcher has started {launched} processes, but MPI sees only this one. "
            f"Use the launcher that belongs to {MPI.get_vendor()[0]}, which mpi4py has loaded"
        )
