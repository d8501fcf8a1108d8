"""The carrier over MPI, see carrier.py.

A large vector follows its message as an MPI message of its own (transport/mpi/steps.py). Messages
of a rank are delivered in the order in which they were sent, so later ones wait for such a vector.
"""

import faulthandler
import math
import time
from collections import defaultdict, deque
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.clocks.realtime.carrier import ChannelCarrier, Put
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.messages import Message
from healmpi.transport.membership import MESSAGE
from healmpi.transport.mpi.channel import MpiChannel
from healmpi.transport.mpi.steps import APART_BYTES, LargeVectors
from healmpi.transport.wire import announce, announced, announces, decode

WATCHED_EVERY_S = 5.0
"""Seconds between two resets of the timer that ends a process that is stuck in MPI."""


class MpiCarrier(ChannelCarrier):
    """The arguments are those of ChannelCarrier."""

    def __init__(
        self, clock: RealTimeClock, channel: MpiChannel, timeout_s: float, wire_checks: bool
    ):
        super().__init__(clock, channel, timeout_s, wire_checks)
        self._mpi, self._timeout_s = channel, timeout_s
        self._vectors = LargeVectors(channel.comm, self.facts)
        # rank -> large vectors that are being received, and the messages after them
        self._coming: defaultdict[int, deque[tuple[MPI.Request | None, int, Message]]]
        self._coming = defaultdict(deque)
        self._watched = -math.inf  # when the timer was last reset

    def _send(self, rank: int, due: int, message: Message) -> None:
        vector = message.payload
        if type(vector) is not np.ndarray or vector.nbytes < APART_BYTES:
            super()._send(rank, due, message)
        elif rank not in self.all.dead:
            self._mpi.send(rank, MESSAGE, announce([(due, message)]))
            self._mpi.start(lambda: self._vectors.send([(due, message)], rank))

    def _unpack(self, buffer: Any, rank: int, put: Put) -> None:
        if announces(buffer):
            found = announced(buffer)
            requests = self._mpi.tolerate(lambda: self._vectors.receive(found, rank)) or ()
            pairs = zip(requests, found, strict=False)
            self._coming[rank] += [(request, *one) for request, one in pairs]
        elif rank in self._coming:
            self._coming[rank].append((None, *decode(buffer)))
        else:
            super()._unpack(buffer, rank, put)

    def receive(self, put: Put) -> bool:
        self._reset_timer()
        found, dead = super().receive(put), self.all.dead
        for rank, queue in [*self._coming.items()]:
            while (
                queue and (queue[0][0] is None or self._mpi.ended(queue[0][0])) and rank not in dead
            ):
                self._deliver(rank, put, *queue.popleft()[1:])
            # An incomplete vector of a dead rank never arrives, so the messages after it are lost.
            if not queue or rank in dead:
                del self._coming[rank]
        return found

    def _is_receiving(self) -> bool:
        return bool(self._coming)

    def settle(self, put: Put) -> None:
        super().settle(put)
        self._stop_timer()

    def close(self) -> None:
        self._reset_timer()
        super().close()
        self._stop_timer()
        if not self.all.dead:
            self._vectors.close()

    def _reset_timer(self) -> None:
        """Reset the timer that ends this process if an MPI call never returns.

        This can happen after a rank has died. The process then prints where it was.
        """
        if (
            self._mpi.tolerates_deaths
            and (now := time.monotonic()) > self._watched + WATCHED_EVERY_S
        ):
            self._watched = now
            faulthandler.dump_traceback_later(self._timeout_s + WATCHED_EVERY_S, exit=True)

    def _stop_timer(self) -> None:
        """Stop the timer of `_reset_timer`, for a period without MPI calls."""
        if self._mpi.tolerates_deaths:
            self._watched = -math.inf
            faulthandler.cancel_dump_traceback_later()
