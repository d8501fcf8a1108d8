"""Reads and tunes a TCP socket that belongs to ZeroMQ, which may close it at any time."""

import contextlib
import os
import socket
import struct
import sys
from typing import NamedTuple

TCP_RTO_MAX_MS = 44
"""Linux's option for the longest wait before a packet is sent again. It exists since Linux 6.15."""

TCP_INFO = struct.Struct("=52xI12xII")
"""Of Linux's tcp_info: last_data_recv in ms, then rtt and rttvar in microseconds."""

TCP_COUNTS = struct.Struct("=120xQQ")
"""Of the same: bytes_acked and bytes_received."""

SO_COOKIE = 57
"""Linux's option for a number that no other socket ever has."""

UNTOUCHED_STREAM = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
"""With this type, Python leaves the flags of a socket alone."""

ROUND_TRIPS = 3
"""A sender waits this many beyond its timeout, since a queue grows before TCP can measure it."""

RESEND_S = 1.0
"""TCP's longest wait before it sends a packet again, unless the round trip is longer.

Otherwise a connection can stay silent after an outage for as long as the outage lasted.
"""


class Hearing(NamedTuple):
    """What the kernel knows of the other end, however busy this process has been.

    - silence_s: since its program last sent a byte. A frozen one's kernel still acknowledges
    - round_trip_s: a generous estimate, with the queues on the way (RFC 6298)
    """

    silence_s: float
    round_trip_s: float


class _Borrowed(socket.socket):
    def __exit__(self, *error: object) -> None:
        self.detach()


def borrow(file: int) -> contextlib.AbstractContextManager[socket.socket, None]:
    """The socket with this descriptor, which stays open. Raises OSError if there is none."""
    return _Borrowed(type=UNTOUCHED_STREAM, proto=socket.IPPROTO_TCP, fileno=file)


class Traffic(NamedTuple):
    """The kernel's counts for one connection. A byte is sent once it is acknowledged."""

    bytes_sent: int
    bytes_received: int


def cookie_of(connection: socket.socket) -> int:
    """Tells a socket from all others. Unlike `fstat`, the option needs no wait for the GIL."""
    try:
        return int.from_bytes(connection.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), sys.byteorder)
    except OSError:  # before Linux 4.12
        return os.fstat(connection.fileno()).st_ino


class Descriptor(NamedTuple):
    """That of one socket. The cookie tells it from a later socket that gets the same number."""

    file: int
    cookie: int

    @staticmethod
    def of(file: int) -> Descriptor | None:
        """None if no socket has the number."""
        with contextlib.suppress(OSError), borrow(file) as connection:
            return Descriptor(file, cookie_of(connection))
        return None

    @property
    def is_open(self) -> bool:
        return Descriptor.of(self.file) == self

    def other_host(self) -> str:
        with contextlib.suppress(OSError), borrow(self.file) as connection:
            if cookie_of(connection) == self.cookie and connection.family != socket.AF_UNIX:
                return str(connection.getpeername()[0])
        return "an unknown host"

    def traffic(self) -> Traffic | None:
        """None if the socket is closed, or if the kernel does not count, as before Linux 4.1."""
        with contextlib.suppress(OSError, struct.error), borrow(self.file) as connection:
            facts = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_COUNTS.size)
            traffic = Traffic(*TCP_COUNTS.unpack(facts))
            if any(traffic) and cookie_of(connection) == self.cookie:
                return traffic
        return None

    def shut_down(self) -> None:
        """End the connection, which ZeroMQ cannot be told to do."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            file = self.file
            with contextlib.suppress(OSError):  # it must also work without a free descriptor
                file = os.dup(file)  # this number cannot pass to another socket
                undo.callback(os.close, file)
            connection = undo.enter_context(borrow(file))
            if cookie_of(connection) == self.cookie:
                connection.shutdown(socket.SHUT_RDWR)


def hearing(file: int) -> Hearing | None:
    """None if the socket with this descriptor is closed."""
    with contextlib.suppress(OSError), borrow(file) as connection:
        facts = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO.size)
        silence_ms, mean_us, deviation_us = TCP_INFO.unpack(facts)
        return Hearing(silence_ms / 1e3, (mean_us + 4 * deviation_us) / 1e6)
    return None


def has_fallen_silent(file: int, patience_s: float) -> bool:
    """Whether an open socket has had no byte for this time, and a few round trips."""
    heard = hearing(file)
    if heard is None:
        return False
    allowance_s = ROUND_TRIPS * heard.round_trip_s
    # Packets that are sent again too early would lengthen the queue in which they wait.
    resend_within(file, max(RESEND_S, allowance_s))
    return heard.silence_s > patience_s + allowance_s


def resend_within(file: int, seconds: float) -> None:
    """Limit TCP's wait before it sends a packet again, if the socket is open and Linux can."""
    with contextlib.suppress(OSError), borrow(file) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, round(1000 * seconds))
