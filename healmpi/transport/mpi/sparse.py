"""Delivers pairs of numbers to ranks that do not know who has some for them.

This is the non-blocking consensus (NBX) of Hoefler, Siebert and Lumsdaine, PPoPP 2010. A synchronous
send completes only when it has been matched, and a rank enters a barrier once its own sends have.
So nothing is under way when the barrier completes. A rank pays for its own messages and the barrier.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable, Sequence

from mpi4py import MPI

from healmpi.transport.backoff import Backoff


class SparseExchange:
    """The exchanges of one rank.

    - comm: a communicator on which no other messages are sent from rank to rank
    - rank_of: the rank of each node
    """

    def __init__(self, comm: MPI.Intracomm, rank_of: Sequence[int]):
        self._comm, self._rank, self._rank_of = comm, comm.Get_rank(), rank_of
        self._status = MPI.Status()
        # A rank that has left an exchange may already send in the next one, but in none after that.
        self._tag = 0

    def deliver(self, pairs: Iterable[tuple[int, int]], patience: Backoff) -> list[tuple[int, int]]:
        """See Transport.deliver."""
        comm, status, tag = self._comm, self._status, self._tag
        self._tag = 1 - tag
        parcels = defaultdict[int, list[int]](list)
        for pair in pairs:
            parcels[self._rank_of[pair[0]]] += pair
        found = parcels.pop(self._rank, [])
        sends = [
            comm.Issend([array("q", numbers), MPI.INT64_T], rank, tag)
            for rank, numbers in parcels.items()
        ]
        barrier: MPI.Request | None = None
        while barrier is None or not barrier.Test():
            while sends and sends[-1].Test():
                sends.pop()
            if barrier is None and not sends:
                barrier = comm.Ibarrier()
            elif (probe := comm.Improbe(MPI.ANY_SOURCE, tag, status)) is None:
                patience.rest()
            else:
                numbers = array("q", bytes(status.Get_count(MPI.BYTE)))
                probe.Recv([numbers, MPI.INT64_T])  # its send has begun, so this cannot hang
                found += numbers
                patience.renew()
        return [*zip(found[::2], found[1::2], strict=True)]
