"""Benchmarks `latency`, `bandwidth` and `bidirectional`: messages between two ranks.

They measure the same as osu_latency, osu_bw and osu_bibw.
"""

from collections.abc import Callable, Sequence
from typing import Any, ClassVar

import numpy as np
from mpi4py import MPI

from healmpi.bench import buffers
from healmpi.bench.case import Bound, Case, Setting, Traffic
from healmpi.bench.shared import Copy

SIZES = (0, 1, 2, 4, *(8**power for power in range(1, 9)))
"""Up to 16 MiB. An empty message has a latency, but no bandwidth."""

BURST, BURST_BYTES = 64, 2**23
"""Number of messages in a burst. Bursts of large messages are shorter, but have at least two."""


class RankPair(Case):
    """Messages between two ranks.

    - moves: if False, the same calls go to MPI_PROC_NULL and send nothing; the bound uses their
      time
    - bounded_by: what the bound consists of
    - replies: whether the second rank also sends messages
    """

    by_first = True
    bounded_by: ClassVar[str]
    replies: ClassVar[bool] = True

    def __init__(self, memory: Any, size: int, degree: int = 0, moves: bool = True):
        self._memory, self._moves, self.reported = memory, moves, moves
        calls = (buffers.HostMemory(), buffers.WORD_BYTES, degree, False)
        needs = (type(self)(*calls), Copy(size)) if moves else ()
        self.variant = memory.name if moves else "calls"
        super().__init__(size, 2 if moves else 1, degree, needs)
        self._burst = max(1, degree)

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self.other = 1 - self.rank if self._moves else MPI.PROC_NULL

    def begin(self) -> None:
        shape = self.steps * self._burst, self.key.bytes
        self.out, self.into = self._memory.allocate(*shape), self._memory.allocate(*shape)

    def fill(self, first: int) -> None:
        buffers.write(self.out.words, self.rank, first * self._burst)
        self.out.copy_in()

    def sends(self, place: int) -> list[MPI.Request]:
        """Start to send the messages of a step."""
        burst = range(place * self._burst, (place + 1) * self._burst)
        if self._memory.staged:
            for one in burst:
                self.out.before_send(one)
        return [self.comm.Isend(self.out.parts[one], self.other) for one in burst]

    def receives(self, place: int) -> list[MPI.Request]:
        """Start to receive the messages of a step."""
        burst = range(place * self._burst, (place + 1) * self._burst)
        return [self.comm.Irecv(self.into.parts[one], self.other) for one in burst]

    def wait(self, requests: Sequence[MPI.Request], place: int) -> None:
        """Wait until the messages of a step have been sent and received."""
        MPI.Request.Waitall(requests)
        if self._memory.staged:
            for one in range(place * self._burst, (place + 1) * self._burst):
                self.into.after_receive(one)

    def check(self, first: int) -> str:
        if not self._moves or (self.rank == 0 and not self.replies):
            return ""
        self.into.copy_back()
        return buffers.first_error(self.into.words, self.other, first * self._burst)

    def end(self) -> None:
        del self.out, self.into

    def bound(self, least: Callable[[Case], float]) -> Bound:
        calls, copy = map(least, self.needs)
        return Bound(calls + self._burst * copy, self.bounded_by)


class Latency(RankPair):
    """One rank calls Send, the other Recv, then the reverse."""

    benchmark, awaits, parts = "latency", "the message or its reply", 2
    # Each rank makes two of the four calls, one after the other. Calls of both ranks at the same
    # time do not add up.
    bounded_by = "one mpi4py call without data, plus one copy of the bytes"

    def step(self, place: int) -> None:
        out, into, staged = self.out, self.into, self._memory.staged
        if self.rank == 0:
            if staged:
                out.before_send(place)
            self.comm.Send(out.parts[place], self.other)
        self.comm.Recv(into.parts[place], self.other)
        if staged:
            into.after_receive(place)
        if self.rank == 1:
            if staged:
                out.before_send(place)
            self.comm.Send(out.parts[place], self.other)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(2, 2 * self.key.bytes)


class Bandwidth(RankPair):
    """One rank calls Isend for all messages, the other Irecv, and then replies."""

    benchmark, unit, replies = "bandwidth", "MB/s", False
    awaits = "a burst of messages, or the answer to it"
    bounded_by = "the burst's mpi4py calls without data, plus one copy of the bytes"

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._answer = [np.zeros(0, np.uint8), MPI.BYTE]  # an empty message

    def step(self, place: int) -> None:
        if self.rank == 0:
            MPI.Request.Waitall(self.sends(place))
            self.comm.Recv(self._answer, self.other)
        else:
            self.wait(self.receives(place), place)
            self.comm.Send(self._answer, self.other)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(2, self._burst * self.key.bytes)


class Bidirectional(RankPair):
    """Both ranks call Irecv and Isend for all messages."""

    benchmark, unit, awaits = "bidirectional", "MB/s", "a burst of messages"
    # Each rank copies the messages that it receives, on its own core.
    bounded_by = "a rank's mpi4py calls without data, plus one copy of the received bytes"

    @property
    def moved(self) -> int:
        return 2 * super().moved

    def step(self, place: int) -> None:
        self.wait(self.receives(place) + self.sends(place), place)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(1, self._burst * self.key.bytes)


def cases(setting: Setting) -> Sequence[Case]:
    """One case per benchmark and size."""
    memory = setting.memory
    bursts = [
        (size, max(2, min(BURST, BURST_BYTES // size))) for size in setting.sizes_or(SIZES, 1)
    ]
    return [
        *(Latency(memory, size) for size in setting.sizes_or(SIZES, 0)),
        *(kind(memory, *burst) for kind in (Bandwidth, Bidirectional) for burst in bursts),
    ]
