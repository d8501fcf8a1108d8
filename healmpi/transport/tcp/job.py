"""The ranks of `--hosts` as a job, and their channels over TCP.

No launcher and no daemon takes part, so a run survives the death of any host. Each pair of ranks
has one connection (connect.py), which carries frames: a header, then the bytes of a message.

A rank is dead when its connection ends. If its process has ended, the kernel says so at once. If
its host or the network has failed, the connection ends after a time of silence. A silent rank may
still be running, and must not write results too. So after a silence only the larger side continues,
and the ranks of the other side end themselves. A rank that loses a connection tells all others to
drop that rank.

MPI_Comm_connect cannot replace this: Open MPI needs a common server for it, which can die too, and
MPICH has no fault tolerance.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import selectors
import socket
import struct
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from healmpi.machine import cores
from healmpi.transport.interface import LONGEST_WAIT_S
from healmpi.transport.membership import FIRST, Membership

HEADER = struct.Struct("<iiq")
"""The number of the channel, the tag, and the length of the message."""

LEFT, ENDED, SILENT = -1, -2, -3
"""Why a rank is gone. A frame with one of these in place of the channel has that rank as its tag.

- LEFT: the sender itself has finished its command
- ENDED: its connection has ended, as it does when a process is killed
- SILENT: its connection was silent for too long, so it may still be running
"""

AT_A_TIME = 64
"""Maximum number of reads, or of buffers to write, before the next connection has its turn."""

PROBE_S = 0.5
"""Time between two attempts to find out whether dead ranks were started again."""

DOUBT_S = 2.0
"""A connection that is reset within this time after a long silence counts as lost through silence.

The other side may have given up on this rank in the meantime, instead of having died.
"""


Place = tuple[socket.AddressFamily, Any]
"""The family and the socket address of a rank."""


class CutOff(ConnectionError):
    """This rank must end, because the others continue without it."""


class _Peer:
    """The connection to another rank.

    - heard: when something was last read
    - doubt_until: see DOUBT_S
    - error: why a write has failed. The kernel reports this only once, and a later read finds what
      looks like a normal end.
    """

    def __init__(self, rank: int, connection: socket.socket):
        self.rank, self.socket = rank, connection
        self.outgoing: deque[memoryview] = deque()
        self.heard, self.doubt_until = time.monotonic(), 0.0
        self.error: OSError | None = None
        self._header: tuple[int, int] | None = None  # of the frame that is being read
        self._expect(HEADER.size)

    def _expect(self, length: int) -> None:
        self._buffer = bytearray(length)
        self._missing = memoryview(self._buffer)

    def read(self) -> tuple[int, int, bytearray] | None:
        """Read once. Returns channel, tag and message if a frame is complete.

        Raises OSError, and EOFError if the other side has closed the connection.
        """
        count = self.socket.recv_into(self._missing)
        if not count:
            raise self.error or EOFError
        self._missing = self._missing[count:]
        if not self._missing and self._header is None:
            channel, tag, length = HEADER.unpack(self._buffer)
            self._header = channel, tag
            self._expect(length)
        if self._missing or self._header is None:
            return None
        frame, self._header = (*self._header, self._buffer), None
        self._expect(HEADER.size)
        return frame

    def write(self) -> None:
        """Write all that is waiting. Raises OSError, BlockingIOError if the kernel takes no more."""
        outgoing = self.outgoing
        while outgoing:
            count = self.socket.sendmsg(itertools.islice(outgoing, AT_A_TIME))
            while outgoing and count >= len(outgoing[0]):
                count -= len(outgoing.popleft())
            if count:
                outgoing[0] = outgoing[0][count:]


class Connections:
    """The connections of one rank to all others. Its methods raise CutOff.

    - connected: other rank -> its socket
    - silent_s: time of silence after which the kernel ends a connection
    """

    def __init__(self, rank: int, connected: Mapping[int, socket.socket], silent_s: float):
        self.rank, self.size, self._silent_s = rank, len(connected) + 1, silent_s
        self.dead: set[int] = set()
        self._gone: dict[int, set[int]] = {why: set() for why in (LEFT, ENDED, SILENT)}
        self._peers = {other: _Peer(other, one) for other, one in connected.items()}
        # (channel, tag) -> senders and messages
        self.arrived: defaultdict[tuple[int, int], deque[tuple[int, Any]]] = defaultdict(deque)
        self._selector = selectors.EpollSelector()
        for peer in self._peers.values():
            peer.socket.setblocking(False)
            self._selector.register(peer.socket, selectors.EVENT_READ, peer)

    def send(self, rank: int, channel: int, tag: int, data: bytes = b"") -> None:
        """Send a frame, or queue it if the connection is busy. Dead ranks get nothing."""
        if (peer := self._peers.get(rank)) is not None:
            is_idle = not peer.outgoing
            peer.outgoing += memoryview(HEADER.pack(channel, tag, len(data))), memoryview(data)
            if is_idle:
                self._write(peer)

    def is_sending(self) -> bool:
        return any(peer.outgoing for peer in self._peers.values())

    def wait(self, seconds: float) -> None:
        """Sleep until a connection is ready, for at most this time."""
        # epoll itself would round up to milliseconds.
        select.select([self._selector], [], [], max(0.0, seconds))

    def poll(self) -> None:
        """Read and write what is possible without waiting."""
        for key, events in self._selector.select(0):
            peer = key.data
            if events & selectors.EVENT_READ and peer.rank in self._peers:
                self._read(peer)
            if events & selectors.EVENT_WRITE and peer.rank in self._peers:
                self._write(peer)

    def _write(self, peer: _Peer) -> None:
        try:
            peer.write()
        except BlockingIOError:
            pass
        except OSError as error:
            peer.error = peer.error or error
            peer.outgoing.clear()  # `_read` takes what has arrived, and then finds the end
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if peer.outgoing else 0)
        self._selector.modify(peer.socket, events, peer)

    def _read(self, peer: _Peer) -> None:
        now = time.monotonic()
        if now - peer.heard > self._silent_s / 2:
            peer.doubt_until = now + DOUBT_S
        peer.heard = now
        for _ in range(AT_A_TIME):
            try:
                frame = peer.read()
            except BlockingIOError:
                return
            except EOFError:
                return self._drop(peer.rank, ENDED)
            except OSError as error:
                is_certain = isinstance(error, ConnectionError) and now >= peer.doubt_until
                return self._drop(peer.rank, ENDED if is_certain else SILENT)
            if frame is None:
                continue
            channel, tag, message = frame
            if channel >= 0:
                self.arrived[channel, tag].append((peer.rank, message))
            elif tag == self.rank:
                raise CutOff(
                    "the other ranks have lost contact with this one and continue without it"
                )
            else:
                self._drop(tag, channel)
                if tag == peer.rank:
                    return

    def _drop(self, rank: int, why: int) -> None:
        """End the connection to a rank for good, and tell all ranks, including that one."""
        if rank not in self._peers:
            return
        for other in list(self._peers) if why != LEFT else ():
            self.send(other, why, rank)
        peer = self._peers.pop(rank)
        self._selector.unregister(peer.socket)
        if peer.outgoing:
            # The notice to that rank is still unsent. Reset the connection: after a normal close,
            # that rank would conclude that this one has died.
            peer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.socket.close()
        self.dead.add(rank)
        self._gone[why].add(rank)
        # The larger side continues. Of two equal sides, the one with the lowest rank does.
        here, there = {self.rank, *self._peers, *self._gone[LEFT]}, self._gone[SILENT]
        if there and (len(there), -min(there)) > (len(here), -min(here)):
            raise CutOff(
                f"{len(there)} of the {self.size} ranks are silent, and this side has only "
                f"{len(here)}. The silent ones may be continuing the run, so this rank ends"
            )

    def close(self) -> None:
        """Tell the others that this rank ends, and wait until they have read everything."""
        deadline = time.monotonic() + self._silent_s
        with contextlib.suppress(CutOff):
            for rank in list(self._peers):
                self.send(rank, LEFT, self.rank)
            while self._peers and time.monotonic() < deadline:
                self.wait(deadline - time.monotonic())
                self.poll()
        for peer in self._peers.values():
            peer.socket.close()
        self._selector.close()


class TcpChannel:
    """A channel over TCP, see transport/membership.py:Channel. number: the same on all ranks."""

    shared = True

    def __init__(self, connections: Connections, number: int):
        self._connections, self._number = connections, number
        self.rank, self.size, self.dead = connections.rank, connections.size, connections.dead
        self.is_sending = connections.is_sending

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

    - listener: stays open, so that a process that is started again on this host takes the port and
      rank of a dead process, not those of this one
    - places: the address of each rank
    - marker: returns the file that a rank keeps while it waits for the others to connect
    """

    WORLD = "tcp"

    def __init__(
        self,
        connections: Connections,
        listener: socket.socket,
        places: Sequence[Place],
        marker: Callable[[int], Path],
    ):
        self._listener, self._places, self._marker = listener, places, marker
        self._probes, self._probed_at = list[socket.socket](), 0.0
        self.connections, self._channels = connections, itertools.count()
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

    def are_back(self) -> bool:
        """Whether every dead rank has created its marker file and answers on its port.

        The files are then removed, which tells those ranks to wait longer.
        """
        dead = self._all.dead
        if not dead or time.monotonic() < self._probed_at + PROBE_S:
            return False
        answered = 0
        for probe in self._probes:
            with probe, contextlib.suppress(OSError):
                answered += bool(probe.getpeername())
        self._probes, self._probed_at = [], time.monotonic()
        markers = [self._marker(rank) for rank in dead]
        with contextlib.suppress(OSError):
            if not {marker.name for marker in markers} <= set(os.listdir(markers[0].parent)):
                return False
            for marker in markers if answered == len(dead) else ():
                marker.unlink()
        for family, place in (self._places[rank] for rank in dead):
            self._probes.append(probe := socket.socket(family))
            probe.setblocking(False)
            probe.connect_ex(place)
        return answered == len(dead)

    def leave(self, code: int) -> None:
        for one in (self._listener, *self._probes):
            one.close()
        self.connections.close()

    def abort(self, code: int) -> None:
        sys.stdout.flush()
        os._exit(code)
