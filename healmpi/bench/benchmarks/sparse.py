"""Benchmark `sparse`: each rank sends to a few others, and no rank knows who will send to it.

- consensus: NBX (Hoefler, Siebert and Lumsdaine, PPoPP 2010). Sends are synchronous; a rank enters
  a non-blocking barrier when its messages have been received.
- alltoallv: exchange the sizes with MPI_Alltoall, then the data with MPI_Alltoallv.
- healmpi: close a tick (transport/mpi/transport.py). Messages are sent immediately, and then all
  ranks exchange the numbers of sent messages.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.bench import buffers
from healmpi.bench.case import Bound, Case, Setting, Traffic
from healmpi.bench.shared import Barrier, Copy, TransportNode
from healmpi.transport.backoff import Backoff
from healmpi.transport.mpi.transport import cores_are_shared

SIZES = (8, 4096, 2**18)
DEGREES = (1, 4, 16)


class Sparse(Case):
    """Messages to `degree` random ranks, which change in each step.

    All ranks use the same random numbers, so each knows afterwards who sent to it.
    """

    benchmark, awaits = "sparse", "a message, or for all ranks to finish the exchange"

    def __init__(self, size: int, ranks: int, degree: int):
        super().__init__(size, ranks, degree, [Barrier(ranks=ranks), Copy(size)])

    def begin(self) -> None:
        steps, degree = self.steps, self.key.degree
        self.out, self.into = (
            buffers.aligned(steps * degree, self.key.bytes).reshape(steps, degree, -1)
            for _ in range(2)
        )

    def fill(self, first: int) -> None:
        degree, ranks = self.key.degree, self.key.ranks
        rng = np.random.default_rng([buffers.SEED, first])
        self.ways = [rng.choice(ranks - 1, degree, replace=False) + 1 for _ in range(self.steps)]
        self.targets = [sorted((self.rank + ways) % ranks) for ways in self.ways]
        # Senders of the received messages, in the order of `into`.
        self.sources: list[list[int]] = []
        buffers.write(self.out.reshape(self.steps * degree, -1), self.rank, first * degree)

    def check(self, first: int) -> str:
        degree, ranks = self.key.degree, self.key.ranks
        for place, sources in enumerate(self.sources):
            expected = {int(rank) for rank in (self.rank - self.ways[place]) % ranks}
            if sorted(sources) != sorted(expected):
                return (
                    f"in exchange {first + place} messages came from ranks {sorted(sources)} "
                    f"instead of {sorted(expected)}"
                )
            for row, source in enumerate(sources):
                # Position of this message among those that its sender sent in the step.
                number = sorted((source + self.ways[place]) % ranks).index(self.rank)
                got, sent = self.into[place, row : row + 1], (first + place) * degree + number
                if wrong := buffers.first_error(got, source, sent):
                    return wrong
        return ""

    def end(self) -> None:
        del self.out, self.into

    def bound(self, least: Callable[[Case], float]) -> Bound:
        # Copying overlaps with waiting for the barrier.
        barrier, copy = map(least, self.needs)
        what = "a barrier or one copy of a rank's bytes, whichever takes longer"
        return Bound(max(barrier, self.key.degree * copy), what)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        # The rate is that of one pair of ranks, and several pairs together can exceed it. So only
        # one rank counts, with the messages that cannot stay on its machine.
        neighbours = min(Counter(hosts).values()) - 1
        return Traffic(1, max(0, self.key.degree - neighbours) * self.key.bytes)


class Consensus(Sparse):
    """Non-blocking consensus (NBX)."""

    variant = "consensus"

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._shared, self._status = cores_are_shared(comm), MPI.Status()
        self._timeout_s = timeout_s

    def begin(self) -> None:
        super().begin()
        self._spare = np.ones_like(self.into[0, 0])  # for unexpected messages

    def step(self, place: int) -> None:
        comm, status, into = self.comm, self._status, self.into[place]
        tag = place & 1  # other ranks may already be in the next exchange
        sends = [
            comm.Issend([row, MPI.BYTE], rank, tag)
            for row, rank in zip(self.out[place], self.targets[place], strict=True)
        ]
        sources: list[int] = []
        barrier, patience = None, Backoff(self._shared, self._timeout_s, self.rank)
        while True:
            message = comm.Improbe(MPI.ANY_SOURCE, tag, status)
            if message is not None:
                message.Recv(
                    [into[len(sources)] if len(sources) < len(into) else self._spare, MPI.BYTE]
                )
                sources.append(status.Get_source())
                patience.renew()
            elif barrier is None and MPI.Request.Testall(sends):
                barrier = comm.Ibarrier()
            elif barrier is not None and barrier.Test():
                break
            else:
                patience.rest()
        self.sources.append(sources)


class Alltoallv(Sparse):
    """MPI_Alltoall of the sizes, then MPI_Alltoallv."""

    variant = "alltoallv"

    def fill(self, first: int) -> None:
        super().fill(first)
        ranks, words = self.key.ranks, self.into.shape[2]
        self._word = MPI.Datatype.fromcode(self.into.dtype.char)
        self._counts = np.zeros((self.steps, ranks), np.int32)
        for counts, targets in zip(self._counts, self.targets, strict=True):
            counts[targets] = words
        self._received_counts = np.zeros((self.steps, ranks), np.int32)

    def step(self, place: int) -> None:
        sent_counts, received_counts = self._counts[place], self._received_counts[place]
        self.comm.Alltoall([sent_counts, MPI.INT32_T], [received_counts, MPI.INT32_T])
        sent = self.out[place], (sent_counts, _offsets(sent_counts)), self._word
        received = self.into[place], (received_counts, _offsets(received_counts)), self._word
        self.comm.Alltoallv(sent, received)
        self.sources.append([int(rank) for rank in np.flatnonzero(received_counts)])


def _offsets(counts: np.ndarray) -> np.ndarray:
    return np.cumsum(counts, dtype=np.int32) - counts


class Tick(Sparse):
    """A tick of healmpi's transport."""

    variant = "healmpi"

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._node = TransportNode(comm, timeout_s)

    def fill(self, first: int) -> None:
        super().fill(first)
        self._got: list[list[Any]] = []

    def step(self, place: int) -> None:
        sent = zip(self.targets[place], self.out[place].view(np.float32), strict=True)
        self._got.append(self._node.exchange(list(sent)))

    def check(self, first: int) -> str:
        for place, messages in enumerate(self._got):
            self.sources.append([one.source for one in messages])
            for row, one in enumerate(messages[: self.key.degree]):
                self.into[place, row] = one.payload.view(self.into.dtype)
        return super().check(first)

    def end(self) -> None:
        super().end()
        self._got = []

    def close(self) -> None:
        self._node.close()


def cases(setting: Setting) -> Sequence[Case]:
    """All variants with 1, 4 and 16 receivers per rank, as far as there are enough ranks."""
    return [
        kind(size, setting.size, degree)
        for degree in sorted({min(degree, setting.size - 1) for degree in DEGREES})
        for size in setting.sizes_or(SIZES)
        for kind in (Consensus, Alltoallv, Tick)
    ]
