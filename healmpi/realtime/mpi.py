"""Sends messages between ranks in real time, over MPI.

Sends are non-blocking, and a rank receives messages when it polls for them. A large vector follows
its message as an MPI message of its own (transport/steps.py). Messages of a rank are delivered in
the order in which they were sent, so later ones wait for such a vector. Communication among all
ranks, and which of them are alive, is handled by transport/membership.py.
"""

from __future__ import annotations

import time
from collections import deque
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.algorithms.averaging import Average
from healmpi.messages import Message
from healmpi.realtime.transport import Carrier, Put, RealTimeTransport
from healmpi.transport.clock import RealTimeClock, WallClock
from healmpi.transport.interface import Facts, rank_of_nodes
from healmpi.transport.membership import Membership, job
from healmpi.transport.mpi import cores_are_shared, tolerates_deaths
from healmpi.transport.steps import APART_BYTES, LargeVectors
from healmpi.transport.wire import announce, announced, announces, decode, encode, pieces
from healmpi.transport.wire_checks import WireChecks

MOST_OPEN = 256
"""Number of open sends after which completed ones are removed."""

AT_A_TIME = 256
"""Maximum number of messages that are received before nodes can process them."""

NAP_S = 50e-6
"""How long an idle rank sleeps at a time if ranks share cores."""

TAG = 0


class MpiCarrier(Carrier):
    """The carrier over MPI.

    - shared: whether there are more ranks than cores
    - tolerates_deaths: see Membership
    """

    def __init__(
        self,
        parent: MPI.Intracomm,
        facts: Facts,
        timeout_s: float,
        shared: bool,
        wire_checks: bool,
        tolerates_deaths: bool,
    ):
        self.all: Membership = Membership(parent, timeout_s, shared, tolerates_deaths)
        self._protocol, self.rank, self.size = parent.Dup(), parent.Get_rank(), parent.Get_size()
        self._facts, self._shared = facts, shared
        self._checks = WireChecks(self.rank, facts) if wire_checks else None
        self._open: list[MPI.Request] = []  # sends under way; each keeps its buffer alive
        self._vectors = LargeVectors(self._protocol, facts)
        # rank -> large vectors that are being received, and the messages after them
        self._coming: dict[int, deque[tuple[MPI.Request | None, int, Message]]] = {}
        self._sent, self._received = [0] * self.size, [0] * self.size
        self._status = MPI.Status()
        if tolerates_deaths:
            job.take(self.all)

    @property
    def dead(self) -> set[int]:
        return self.all.dead

    def begin(self, watch: WallClock, tick: int) -> None:
        self.all.begin(watch, tick)
        self._facts.counts.update(
            clock_offset_us=self.all.offset_ns // 1000, clock_error_us=-(-self.all.error_ns // 1000)
        )

    # Messages.

    def send(self, rank: int, due: int, message: Message) -> None:
        if rank in self.dead:
            return
        vector, tolerate = message[5], self.all.tolerate
        apart = type(vector) is np.ndarray and vector.nbytes >= APART_BYTES and self._checks is None
        if self._checks is not None:
            buffer = self._checks.sealed(pieces(message, due), rank)
        else:
            buffer = announce([(due, message)]) if apart else encode(message, due)
        tolerate(
            self._protocol,
            lambda: self._open.append(self._protocol.Isend([buffer, MPI.BYTE], rank, TAG)),
        )
        if apart:
            tolerate(
                self._protocol,
                lambda: self._open.extend(self._vectors.send([(due, message)], rank)),
            )
        self._sent[rank] += 1
        if len(self._open) >= MOST_OPEN:
            self._forget()

    def _forget(self) -> None:
        """Remove sends that have completed."""
        self._open[:] = [one for one in self._open if not self.all.ended(self._protocol, one)]

    def receive(self, put: Put) -> bool:
        self.all.reset_timer()
        improbe, status, taken = self._protocol.Improbe, self._status, 0
        tolerate = self.all.tolerate
        while taken < AT_A_TIME:
            probe = tolerate(self._protocol, lambda: improbe(MPI.ANY_SOURCE, TAG, status))
            if probe is None:
                break
            buffer: Any = np.empty(status.Get_count(MPI.BYTE), np.uint8)
            rank = status.Get_source()
            tolerate(self._protocol, lambda: probe.Recv([buffer, MPI.BYTE]))  # noqa: B023 - called now
            taken += 1
            if rank not in self.dead:
                self._received[rank] += 1
                self._unpack(buffer, rank, put)
        for rank, queue in [*self._coming.items()]:
            while (
                queue
                and (queue[0][0] is None or self.all.ended(self._protocol, queue[0][0]))
                and rank not in self.dead
            ):
                put(*queue.popleft()[1:])
            if rank in self.dead:
                # An incomplete vector of a dead rank will never arrive, so the messages after it
                # are dropped too.
                del self._coming[rank]
        self.all.receive_announcement()
        if self._open:
            self._forget()
        return taken > 0

    def _unpack(self, buffer: Any, rank: int, put: Put) -> None:
        if self._checks is not None:
            buffer = self._checks.opened(buffer, rank)
            if buffer is None:
                return
        behind = self._coming.setdefault(rank, deque())
        if announces(buffer):
            found = announced(buffer)
            requests = self._vectors.receive(found, rank)
            behind += [(request, *one) for request, one in zip(requests, found, strict=True)]
        elif behind:
            behind.append((None, *decode(buffer)))
        else:
            put(*decode(buffer))

    def settle(self, put: Put) -> None:
        coming = self.all.settle(self._sent, lambda: self.receive(put))
        patience = self.all.patience()
        while (
            any(
                self._received[rank] < sent[self.rank]
                for rank, sent in coming.items()
                if rank != self.rank and rank not in self.dead
            )
            or any(self._coming.values())
            or self._open
        ):
            if self.receive(put):
                patience.renew()
            else:
                patience.rest()
        self.all.stop_timer()

    def rest(self, seconds: float) -> None:
        if self._shared:
            time.sleep(min(seconds, NAP_S))

    def close(self) -> None:
        self.all.stop_timer()
        if self.all.tolerates_deaths:
            return  # communicators with dead ranks cannot be freed, and live ranks still use `all`
        offset_ns, _ = self.all.compare()
        self._facts.counts["clock_drift_us"] = (offset_ns - self.all.offset_ns) // 1000
        self._vectors.close()
        self._protocol.Free()
        self.all.close()


def transport(
    clock: RealTimeClock,
    nodes: int,
    model_size: int,
    average: Average,
    timeout_s: float,
    wire_checks: bool,
) -> RealTimeTransport:
    """Create this rank's real-time transport over MPI. For the arguments see MpiTransport."""
    facts, size = Facts(), MPI.COMM_WORLD.Get_size()
    rank_of = rank_of_nodes(nodes, size)
    carrier = MpiCarrier(
        MPI.COMM_WORLD,
        facts,
        timeout_s,
        cores_are_shared(MPI.COMM_WORLD),
        wire_checks,
        tolerates_deaths(),
    )
    return RealTimeTransport(clock, rank_of.__getitem__, model_size, average, carrier, facts)
