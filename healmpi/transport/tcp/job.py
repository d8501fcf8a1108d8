"""The ranks of `--hosts` as a job, and their channels over TCP.

No launcher and no daemon takes part, so a run survives the death of any host. connect.py creates the
job, and connections.py carries its messages and notices deaths.

MPI_Comm_connect cannot replace this: Open MPI needs a common server for it, which can die too, and
MPICH has no fault tolerance.

Nothing in a message is unpickled. A rank needs 5 open files for each other one. A power cut loses
the end of that host's journal for `healmpi replay`.

After an outage shorter than `--host-timeout`, all messages arrive late. With Linux before 6.15, that
holds only for outages of up to half the timeout. The first live rank prints the output. In a suite,
each experiment with another clock than real time runs on one rank.
"""

import itertools
import os
import socket
import sys
from collections.abc import Callable, Sequence
from typing import Any

from healmpi.machine import cores
from healmpi.transport import plain
from healmpi.transport.interface import LONGEST_WAIT_S
from healmpi.transport.membership import FIRST, Membership
from healmpi.transport.tcp.connections import Connections
from healmpi.transport.tcp.returns import Returns


class TcpChannel:
    """A channel over TCP, see transport/membership.py:Channel. number: the same on all ranks."""

    shared = True

    def __init__(self, connections: Connections, number: int):
        self._connections, self._number = connections, number
        self.rank, self.size, self.dead = connections.rank, connections.size, connections.dead
        self.flush = connections.flush

    def send(self, rank: int, tag: int, data: bytes) -> None:
        self._connections.send(rank, self._number, tag, data)

    def receive(self, tag: int) -> tuple[int, Any] | None:
        arrived, key = self._connections.arrived, (self._number, tag)
        if key not in arrived:
            self._connections.poll()
        if key not in arrived:
            return None
        found = arrived[key].popleft()
        if not arrived[key]:
            del arrived[key]
        return found

    def pack(self, value: Any) -> bytes:
        return plain.pack(value)

    def unpack(self, data: Any) -> Any:
        return plain.unpack(data)

    def is_sending(self) -> bool:
        return False  # ZeroMQ's thread sends by itself

    def rest(self, seconds: float) -> None:
        if not any(
            number == self._number and tag < FIRST for number, tag in self._connections.arrived
        ):
            self._connections.wait(seconds)

    def close(self) -> None:
        arrived = self._connections.arrived
        for key in [key for key in arrived if key[0] == self._number]:
            del arrived[key]


class TcpJob:
    """The ranks of `--hosts`, see transport/interface.py:Job. All create it together.

    release: frees the port of this rank
    """

    WORLD = "tcp"

    def __init__(self, connections: Connections, returns: Returns, release: Callable[[], None]):
        self.connections, self._channels = connections, itertools.count()
        self._returns, self._release = returns, release
        self._all = Membership(self.channel(), LONGEST_WAIT_S)

    def channel(self) -> TcpChannel:
        return TcpChannel(self.connections, next(self._channels))

    def place(self) -> tuple[int, int]:
        return self._all.rank, self._all.size

    def mpi_version(self) -> str:
        return "none"

    def allgather(self, value: Any) -> list[Any]:
        return self._all.allgather(value)

    def _here(self) -> Sequence[tuple[int, frozenset[int]]]:
        """The ranks on this host, each with its cores."""
        host = socket.gethostname()
        found = self.allgather((host, self._all.rank, cores.GIVEN))
        return [(rank, given) for name, rank, given in found if name == host]

    def local_rank(self) -> int:
        return sum(rank < self._all.rank for rank, _ in self._here())

    def ranks_and_cores(self) -> tuple[int, int]:
        here = self._here()
        return len(here), len({core for _, given in here for core in given})

    def tolerates_deaths(self) -> bool:
        return True

    def first(self) -> int:
        return self._all.first

    def dead(self) -> set[int]:
        return self._all.dead

    def are_back(self, needs_all: bool) -> bool:
        return self._returns.are_back(self._all.dead, needs_all)

    def leave(self, code: int) -> None:
        self.connections.close()
        self._release()

    def abort(self, code: int) -> None:
        sys.stdout.flush()
        os._exit(code)
