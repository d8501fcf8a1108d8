"""Exchanges messages over MPI in steps, which end when all messages have arrived.

No rank knows in advance how many messages it will receive. There are two ways to close a step, and
in both the ranks also agree on the next tick (Hoefler, Siebert, Lumsdaine, PPoPP 2010):

- Among few ranks, each reports to each other one how many messages it has sent (PEX, StepCounts).
  A rank leaves the step when it has all reports and all the messages that they count. This takes
  one trip through the network, but work for every rank.
- Many ranks find a consensus that all messages have arrived (NBX, consensus.py). This takes more
  trips, but the work grows only with the logarithm of their number.

A rank that has left a step may already send in the next one, but in none after that. So the tag of
a message is the parity of its step.

A large vector is an MPI message of its own (LargeVectors). Its receive is posted when the message
that announces it is processed. So once a rank has all messages, all its receives are posted and the
matching sends have started, and waiting for them cannot hang.

`Steps.close` is one long function on purpose. The processor's caches are cold after each MPI call,
and with short functions a tick takes a tenth longer. Sending a vector in two halves helps in one
direction, but takes up to twice as long when models travel both ways.
"""

import contextlib
import math
import time
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.messages import Message
from healmpi.transport.backoff import LOOKS, Backoff
from healmpi.transport.interface import Facts, Seconds
from healmpi.transport.mpi.consensus import Consensus
from healmpi.transport.wire import (
    FLOAT32,
    NOTICE,
    announce,
    announced,
    announces,
    decode,
    encode,
    pieces,
)
from healmpi.transport.wire_checks import WireChecks

OPEN_MPI = MPI.Get_library_version().startswith("Open MPI")

APART_BYTES = 2**12 if OPEN_MPI else 2**16
"""Vectors of at least this many bytes are sent as a separate MPI message, after their header.

From this size on, a second MPI message takes less time than copying the vector, as measurements
show.
"""

RECEIVED = "vectors_received"
"""Name of the counter in Facts for the large vectors that a rank has received."""

SMALL_BYTES = 4096

# Local names, since they are used for each message.
ANY_SOURCE, BYTE, NDARRAY, WAIT_ALL = MPI.ANY_SOURCE, MPI.BYTE, np.ndarray, MPI.Request.Waitall

MOST_PAIRS = 1 if OPEN_MPI else 8
"""Up to this number of ranks, each sends its report to each other rank as a separate message.

Measured with MPICH, this takes half as long as MPI's all-to-all exchange for two ranks, and equally
long for eight. With Open MPI the all-to-all exchange is always faster.
"""

MOST_COUNTING = 32
"""Up to this number of ranks a step is closed by StepCounts, and beyond it by Consensus.

On one machine the two cost the same between 32 and 64 ranks; on a network that is not measured. To
force a way, tests and benchmarks set it on all ranks before they create a transport.
"""

UNKNOWN = 2**30 - 1
"""Stands for the number of messages of a step until it is known. It is larger than any."""

PROPOSAL = 1
"""Position of the proposed next tick in a report; the number of messages precedes it."""


class Steps:
    """The steps of one rank.

    - put: receives each message with the tick in which it is due
    - lost: called if a damaged message was dropped
    - new_backoff: returns a new Backoff
    - checks: None if messages have no checksums
    - idle_work: work that this rank can do while it waits; returns whether there was any

    - notices: received messages that are addressed to this rank instead of a node
    - number: index of the current step
    """

    def __init__(
        self,
        parent: MPI.Intracomm,
        put: Callable[[int, Message], None],
        lost: Callable[[], None],
        new_backoff: Callable[[], Backoff],
        checks: WireChecks | None,
        seconds: Seconds,
        facts: Facts,
        idle_work: Callable[[], bool],
    ):
        self._comm, self._put, self._lost = parent.Dup(), put, lost
        self._new_backoff, self._checks, self._seconds = new_backoff, checks, seconds
        self._idle_work = idle_work
        self.notices: list[Message] = []
        self.number = 0
        # Open operations of this step; each keeps its buffer alive.
        self._open: list[MPI.Request] = []
        self._vectors = LargeVectors(self._comm, facts)
        # Vectors of at least this many bytes are MPI messages of their own.
        self._apart = APART_BYTES if checks is None else math.inf
        # rank -> messages with large vectors, and when they are due
        self._held: defaultdict[int, list[tuple[int, Message]]] = defaultdict(list)
        self._closing: StepCounts | Consensus = (
            StepCounts(self._comm, self._open)
            if parent.Get_size() <= MOST_COUNTING
            else Consensus(self._comm)
        )
        self._improbe = self._comm.Improbe
        self._status = MPI.Status()  # of the message that is being received
        self._small = memoryview(bytearray(SMALL_BYTES))  # buffer for small messages
        self._into_small = [self._small, BYTE]
        # Maximum size of a small message in bytes.
        self._most = SMALL_BYTES if checks is None else 0
        self._backoff, self._waits_in = new_backoff(), -1  # for this step
        self._eager = self._backoff.eager

    def send(self, rank: int, due: int, message: Message) -> None:
        """Start to send a message.

        A message with a large vector is held back until the step ends or a smaller message to the
        same rank follows, so that several vectors are sent one right after the other.
        """
        payload = message.payload
        if type(payload) is NDARRAY:
            assert payload.dtype == FLOAT32, "a model is float32"
            if payload.nbytes >= self._apart:
                # Check this before the announcement, since the receiver will wait for the vector.
                assert payload.flags.c_contiguous, "a model is contiguous"
                self._held[rank].append((due, message))
                return
        if rank in self._held:
            self._release(rank)  # messages must keep their order
        self._closing.post(
            encode(message, due)
            if self._checks is None
            else self._checks.sealed(pieces(message, due), rank),
            rank,
            self.number & 1,
        )

    def _release(self, rank: int) -> None:
        """Announce all large vectors for this rank in one message, and start to send them."""
        held = self._held.pop(rank)
        self._closing.post(announce(held), rank, self.number & 1)
        self._open += self._vectors.send(held, rank)

    def close(self, proposal: int) -> int:
        """End the step: receive all messages that were sent to this rank in it.

        Each rank proposes a next tick. Returns the earliest proposal. Raises StepTimeout.
        """
        if self._held:
            for rank in [*self._held]:
                self._release(rank)
        begun = time.perf_counter()
        self._closing.begin(proposal)
        # Receive messages while the step is being closed. This is one function because a step
        # takes a tenth longer if it is split.
        poll, improbe, status = self._closing.poll, self._improbe, self._status
        tag, eager = self.number & 1, self._eager
        put, small, into_small, most = self._put, self._small, self._into_small, self._most
        coming, received = UNKNOWN, 0
        looks = 0  # unsuccessful polls in a row
        moving_since = moving_s = 0.0
        while True:
            if coming == UNKNOWN and (reports := poll()):
                coming, following = reports
            if coming <= received:
                break
            probe = improbe(ANY_SOURCE, tag, status)
            if probe is None:
                if moving_since:
                    moving_s += time.perf_counter() - moving_since
                    moving_since = 0.0
                looks = looks + 1 if looks < eager else self._wait(looks + 1)
                continue
            moving_since = moving_since or time.perf_counter()
            looks, received, size = 0, received + 1, status.Get_count(BYTE)
            if size <= most:
                probe.Recv(into_small)
                buffer: Any = small[:size].tobytes()
            elif (buffer := self._receive_large(probe, size)) is None:
                continue
            if announces(buffer):
                self._take_vectors(buffer)
                continue
            due, message = decode(buffer)
            if message.kind == NOTICE:
                self.notices.append(message)
            else:
                put(due, message)
        # This cannot hang: all ranks are closing the step, and none leaves it before it has
        # received all of its messages.
        if self._open:
            moving_since = moving_since or time.perf_counter()
            WAIT_ALL(self._open)
            self._open.clear()
        self.number += 1
        self._add_time(begun, moving_since, moving_s)
        return following

    def _add_time(self, begun: float, moving_since: float, moving_s: float) -> None:
        """Account for the time of a step that has ended.

        - moving_since: start of the current unbroken period of moving messages; 0 if there is none
        - moving_s: seconds spent on moving messages before that
        """
        ended = time.perf_counter()
        moving_s += ended - moving_since if moving_since else 0.0
        self._seconds.messaging += moving_s
        self._seconds.wait += ended - begun - moving_s

    def _wait(self, looks: int) -> int:
        """Work or sleep after this many unsuccessful polls in a row.

        Returns the new count of unsuccessful polls. Raises StepTimeout.
        """
        if self._waits_in != self.number:
            self._waits_in, self._backoff = self.number, self._new_backoff()
        elif looks == self._eager + 1:
            self._backoff.renew()
        if looks > LOOKS:
            started = time.perf_counter()
            if self._idle_work():
                self._seconds.wait -= time.perf_counter() - started
                return 0
        self._backoff.rest()
        return looks

    def _take_vectors(self, buffer: Any) -> None:
        """Start to receive the vectors that are announced in this buffer."""
        found, put = announced(buffer), self._put
        self._open += self._vectors.receive(found, self._status.Get_source())
        for due, message in found:
            put(due, message)

    def _receive_large(self, probe: MPI.Message, size: int) -> Any:
        """Receive a message into a buffer of its own. Returns None if it is damaged."""
        buffer = np.empty(size, np.uint8)
        probe.Recv([buffer, BYTE])
        if self._checks is None:
            return buffer
        opened = self._checks.opened(buffer, self._status.Get_source())
        if opened is None:
            self._lost()
        return opened

    def take_notices(self) -> list[Message]:
        """Remove and return the notices that have arrived."""
        taken, self.notices = self.notices, []
        return taken

    def finish(self) -> None:
        """Free all communicators after the last step."""
        self._vectors.close()
        self._closing.close()
        self._comm.Free()


class StepCounts:
    """Exchanges the reports that close a step: the number of sent messages and a proposed tick.

    All requests are persistent if MPI supports that, which halves the time.

    - messages: the communicator on which the messages travel
    - sends: gets the request of each message; the caller waits for them
    """

    def __init__(self, messages: MPI.Intracomm, sends: list[MPI.Request]):
        self._comm, own, size = messages.Dup(), messages.Get_rank(), messages.Get_size()
        self._isend, self._sends = messages.Isend, sends
        self._outgoing, self._incoming = (array("q", bytes(2 * 8 * size)) for _ in range(2))
        self._others = [2 * rank for rank in range(size) if rank != own]
        self._prepared: list[MPI.Prequest] = []
        self._open: list[MPI.Request] = []  # the last one is tested first
        if size <= MOST_PAIRS:
            self._prepared = [
                prepare([memoryview(numbers)[2 * rank : 2 * rank + 2], MPI.INT64_T], rank)
                for prepare, numbers in (
                    (self._comm.Send_init, self._outgoing),
                    (self._comm.Recv_init, self._incoming),
                )
                for rank in range(size)
                if rank != own
            ]
        else:
            with contextlib.suppress(NotImplementedError):  # not available before MPI 4
                self._prepared = [self._comm.Alltoall_init(*self._buffers())]

    def _buffers(self) -> tuple[list[object], list[object]]:
        return [self._outgoing, MPI.INT64_T], [self._incoming, MPI.INT64_T]

    def post(self, buffer: Any, rank: int, tag: int) -> None:
        """Start to send a message. This is not allowed while reports are being exchanged."""
        self._sends.append(self._isend([buffer, BYTE], rank, tag))
        self._outgoing[2 * rank] += 1

    def begin(self, proposal: int) -> None:
        """Start to exchange reports."""
        outgoing, self._proposal = self._outgoing, proposal
        for place in self._others:
            outgoing[place + PROPOSAL] = proposal
        for request in self._prepared:
            request.Start()
        self._open = [*self._prepared] or [self._comm.Ialltoall(*self._buffers())]

    def poll(self) -> tuple[int, int] | None:
        """Number of messages sent to this rank, and the earliest proposal of all ranks.

        Returns None if a report is still missing.
        """
        requests = self._open
        while requests:
            if not requests[-1].Test():
                return None
            requests.pop()
        outgoing, incoming, count = self._outgoing, self._incoming, 0
        earliest = self._proposal
        for place in self._others:
            outgoing[place] = 0
            count += incoming[place]
            if incoming[place + PROPOSAL] < earliest:
                earliest = incoming[place + PROPOSAL]
        return count, earliest

    def close(self) -> None:
        """Free the communicator. No exchange may be open."""
        for request in self._prepared:
            request.Free()
        self._comm.Free()


class LargeVectors:
    """Transfers large vectors between ranks without copying them.

    Each is received directly into the array that the node will own, on a separate communicator. MPI
    keeps the order of messages between two ranks, so vectors match their announcements without
    tags. The transfers of several vectors are started back to back, because MPI may copy a vector
    when its transfer starts, and each copy evicts Python's data from the caches.
    """

    def __init__(self, parent: MPI.Intracomm, facts: Facts):
        self._comm, self._counts = parent.Dup(), facts.counts
        self._counts[RECEIVED] = 0

    def send(self, sent: Iterable[tuple[int, Message]], rank: int) -> list[MPI.Request]:
        """Start to send the vectors of announced messages (wire.announce).

        They must be contiguous float32, and nobody may change them.
        """
        return [self._comm.Isend([message.payload, MPI.FLOAT], rank) for _, message in sent]

    def receive(self, found: Sequence[tuple[int, Message]], rank: int) -> list[MPI.Request]:
        """Start to receive the vectors that `rank` has announced.

        They go into the arrays that wire.announced has created, which become read-only.
        """
        requests = [self._comm.Irecv([message.payload, MPI.FLOAT], rank) for _, message in found]
        for _, message in found:
            message.payload.setflags(write=False)
        self._counts[RECEIVED] += len(found)
        return requests

    def close(self) -> None:
        self._comm.Free()
