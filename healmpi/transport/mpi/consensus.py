"""Closes a step among many ranks by a consensus (NBX: Hoefler, Siebert, Lumsdaine, PPoPP 2010).

Messages are sent synchronously, so a send completes only when its receiver has taken the message.
A rank whose sends have all completed enters a nonblocking allreduce, and goes on receiving. When
that completes, every rank has entered it, so no message is under way. The allreduce also finds the
earliest proposed tick.

A rank makes one send for each of its messages and one allreduce of 8 bytes, on any number of ranks.
"""

import contextlib
from array import array
from typing import Any

from mpi4py import MPI

BYTE = MPI.BYTE


class Consensus:
    """Sends the messages of a step, and finds out with the other ranks that all have arrived.

    messages: the communicator on which they travel
    """

    def __init__(self, messages: MPI.Intracomm):
        self._comm, self._issend = messages.Dup(), messages.Issend
        # Sends that may not have been received yet; each keeps its buffer alive.
        self._unconfirmed: list[MPI.Request] = []
        self._proposal, self._earliest = array("q", [0]), array("q", [0])
        self._arguments = [self._proposal, MPI.INT64_T], [self._earliest, MPI.INT64_T], MPI.MIN
        self._prepared: MPI.Prequest | None = None
        with contextlib.suppress(NotImplementedError):  # not available before MPI 4
            self._prepared = self._comm.Allreduce_init(*self._arguments)
        self._entered: MPI.Request | None = None  # the allreduce of this step

    def post(self, buffer: Any, rank: int, tag: int) -> None:
        """Start to send a message. This is not allowed between `begin` and the end of the step."""
        self._unconfirmed.append(self._issend([buffer, BYTE], rank, tag))

    def begin(self, proposal: int) -> None:
        """Start to close the step."""
        self._proposal[0], self._entered = proposal, None

    def poll(self) -> tuple[int, int] | None:
        """0, since no message is left to wait for, and the earliest proposal of all ranks.

        Returns None if a message of any rank may still be under way.
        """
        if self._entered is None:
            sends = self._unconfirmed
            while sends:
                if not sends[-1].Test():
                    return None
                sends.pop()
            self._entered = self._enter()
        return (0, self._earliest[0]) if self._entered.Test() else None

    def _enter(self) -> MPI.Request:
        if self._prepared is None:
            return self._comm.Iallreduce(*self._arguments)
        self._prepared.Start()
        return self._prepared

    def close(self) -> None:
        """Free the communicator. No step may be closing."""
        if self._prepared is not None:
            self._prepared.Free()
        self._comm.Free()
