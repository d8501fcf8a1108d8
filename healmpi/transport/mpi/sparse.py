"""Delivers pairs of numbers to ranks that do not know who has some for them.

An exchange ends by a consensus (consensus.py), so a rank pays for its own messages and one allreduce.
"""

from array import array
from collections import defaultdict
from collections.abc import Iterable, Sequence

from mpi4py import MPI

from healmpi.transport.backoff import Backoff
from healmpi.transport.mpi.consensus import Consensus


class SparseExchange:
    """The exchanges of one rank.

    - comm: a communicator on which no other messages are sent from rank to rank
    - rank_of: the rank of each node
    """

    def __init__(self, comm: MPI.Intracomm, rank_of: Sequence[int]):
        self._comm, self._rank, self._rank_of = comm, comm.Get_rank(), rank_of
        self._status, self._consensus = MPI.Status(), Consensus(comm)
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
        for rank, parcel in parcels.items():
            self._consensus.post(array("q", parcel), rank, tag)
        self._consensus.begin(0)
        while self._consensus.poll() is None:
            if (probe := comm.Improbe(MPI.ANY_SOURCE, tag, status)) is None:
                patience.rest()
            else:
                numbers = array("q", bytes(status.Get_count(MPI.BYTE)))
                probe.Recv([numbers, MPI.BYTE])  # its send has begun, so this cannot hang
                found += numbers
                patience.renew()
        return [*zip(found[::2], found[1::2], strict=True)]

    def close(self) -> None:
        """Free the communicator of the consensus. No exchange may be open."""
        self._consensus.close()
