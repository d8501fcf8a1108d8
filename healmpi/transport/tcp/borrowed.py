"""Reads and tunes a TCP socket that belongs to ZeroMQ, which may close it at any time."""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

TCP_RTO_MAX_MS = 44
"""Linux's option for the longest wait before a packet is sent again. It exists since Linux 6.15."""

TCP_INFO = struct.Struct("=52xI12xII")
"""Of Linux's tcp_info: last_data_recv in ms, then rtt and rttvar in microseconds."""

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


@contextlib.contextmanager
def borrow(file: int) -> Iterator[socket.socket]:
    """The socket with this descriptor, which stays open. Raises OSError if there is none."""
    # With SOCK_NONBLOCK, Python leaves the flags alone.
    borrowed = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK, fileno=file)
    try:
        yield borrowed
    finally:
        borrowed.detach()


class Descriptor(NamedTuple):
    """That of one socket. The inode tells it from a later socket that gets the same number."""

    file: int
    inode: int

    @staticmethod
    def of(file: int) -> Descriptor | None:
        """None if the number is free."""
        with contextlib.suppress(OSError):
            return Descriptor(file, os.fstat(file).st_ino)
        return None

    @property
    def is_open(self) -> bool:
        return Descriptor.of(self.file) == self

    def shut_down(self) -> None:
        """End the connection, which ZeroMQ cannot be told to do."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            pinned = os.dup(self.file)
            undo.callback(os.close, pinned)
            if os.fstat(pinned).st_ino == self.inode:
                undo.enter_context(borrow(pinned)).shutdown(socket.SHUT_RDWR)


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
