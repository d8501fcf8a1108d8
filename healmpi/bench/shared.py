"""What several benchmarks share: cases for lower bounds, and healmpi's transport and hub groups."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.algorithms.averages.mean import Mean
from healmpi.bench import buffers
from healmpi.bench.case import Case
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.messages import MODEL, Message, message_of
from healmpi.transport.backoff import Backoff
from healmpi.transport.hub_groups import GuardedAverage, Reduction
from healmpi.transport.interface import Facts
from healmpi.transport.mpi.hub_groups import MpiGroupBackend
from healmpi.transport.mpi.transport import cores_are_shared

# Lower bounds.


class Copy(Case):
    """Copy a number of bytes from one array to another, on one core.

    net: whether bounds deduct the time of numpy's call, which a message does not need
    """

    benchmark, reported = "copy", False

    def __init__(self, size: int, net: bool = True):
        self.variant = "numpy" if net else "call"
        self.overhead = Copy(buffers.WORD_BYTES, net=False) if net else None
        super().__init__(size, ranks=1, needs=[self.overhead] if self.overhead else [])

    def begin(self) -> None:
        shape = self.steps, self.key.bytes
        self._out, self._into = buffers.aligned(*shape), buffers.aligned(*shape)

    def fill(self, first: int) -> None:
        self._out.fill(first % 256)
        self._into.fill(0)  # as with a real message, the target's old content is in the cache

    def step(self, place: int) -> None:
        self._into[place] = self._out[place]

    def end(self) -> None:
        del self._out, self._into


class Barrier(Case):
    """A barrier: the minimum for an exchange whose ranks do not know who sends to them."""

    benchmark, variant, reported = "barrier", "MPI_Barrier", False
    awaits = "all ranks to reach a barrier"

    def step(self, place: int) -> None:
        self.comm.Barrier()


class Sum(Case):
    """Sum of one number per rank, known to all ranks."""

    benchmark, variant, reported = "sum", "MPI_Allreduce", False
    awaits = "all ranks to reach an MPI_Allreduce"

    def begin(self) -> None:
        self._mine, self._all = np.ones(1, np.int64), np.zeros(1, np.int64)

    def step(self, place: int) -> None:
        self.comm.Allreduce([self._mine, MPI.INT64_T], [self._all, MPI.INT64_T])


# healmpi's transport and its hub groups, with one node per rank.


class TransportNode:
    """One rank of the transport.

    - floats: length of the vectors to average
    - checks: whether to send checksums, as with results.wire_checks
    """

    def __init__(self, comm: Any, timeout_s: float, floats: int = 0, checks: bool = False):
        self.rank, self.now = comm.Get_rank(), 0
        self.transport = MpiTransport(
            comm.Get_size(), floats, Mean(), timeout_s, wire_checks=checks, comm=comm
        )

    def exchange(self, sent: Sequence[tuple[int, np.ndarray]]) -> list[Message]:
        """Send models in one tick and return the received ones, sorted by sender.

        sent: pairs of the receiving rank and a model, float32 [floats]
        """
        transport, me, now = self.transport, self.rank, self.now
        if sent:
            transport.act(
                me, now, [message_of((MODEL, me, rank, 1, now, model, 0)) for rank, model in sent]
            )
        closed = transport.advance(now, now + 1)
        self.now = closed.tick
        return closed.inbox.get(me, [])

    def close(self) -> None:
        """Close the transport. Called on all ranks."""
        self.transport.finish()


def hub_groups(comm: Any, timeout_s: float) -> MpiGroupBackend:
    """Create this rank's backend for hub groups. Called on all ranks together."""
    shared, rank = cores_are_shared(comm), comm.Get_rank()
    return MpiGroupBackend(
        comm, Facts(), GuardedAverage(Mean()), lambda: Backoff(shared, timeout_s, rank)
    )


def reduction(comm: Any, epoch: int, vector: np.ndarray | None = None) -> Reduction:
    """Describe the average of a group of all ranks.

    - epoch: identifies the group; the same group uses the same communicator again
    - vector: the vector of this rank
    """
    rank, ranks = comm.Get_rank(), tuple(range(comm.Get_size()))
    one_each = (1,) * len(ranks)
    vectors = {} if vector is None else {rank: vector}
    return Reduction(
        epoch,
        ranks,
        one_each,
        False,
        ranks,
        one_each,
        (rank,),
        ranks,
        vectors=vectors,
        complete=True,
    )


def free_communicators(groups: MpiGroupBackend) -> None:
    """Free all communicators. They are kept for one cycle without use, so two cycles must end."""
    groups.end_cycle()
    groups.end_cycle()
