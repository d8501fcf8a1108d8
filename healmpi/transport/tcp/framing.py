"""Cuts a message into pieces, which are the frames of one message of ZeroMQ, and joins them again.

So it arrives whole or not at all, and only one piece at a time is copied to be encrypted.
"""

import math
import struct
from collections.abc import Sequence
from typing import Any

import numpy as np
import zmq

from healmpi.transport.parts import cut, parts_of
from healmpi.transport.tcp.backlog import Backlog

PIECE_BYTES = 2**18

HEADER = struct.Struct("<Q8x")
"""Begins the first frame of a message: its length.

With the padding, versions that cut large messages differently still read each other's small ones.
"""

FRAMING_BYTES = 1024
"""More than CURVE and HEADER add to a piece."""

CURVE_BYTES = 33
LONGEST_SHORT_FRAME = 255
SHORT_PREFIX_BYTES = 2
LONG_PREFIX_BYTES = 9
"""What encryption adds to a frame, and what then precedes it (ZeroMQ's RFCs 26 and 23)."""

# Arithmetic on pyzmq's enums would take a microsecond each time.
LAST_FRAME = int(zmq.NOBLOCK)
EARLIER_FRAME = int(zmq.NOBLOCK | zmq.SNDMORE)
READABLE = int(zmq.POLLIN)


def frames_of(data: Any) -> list[Any]:
    """The frames of bytes, or of a tuple of parts. Only a small first part is copied."""
    parts = parts_of(data)
    first = HEADER.pack(sum(map(len, parts)))
    if len(parts[0]) <= PIECE_BYTES:
        first += parts.pop(0)
    return [first, *cut(parts, PIECE_BYTES)]


def wire_bytes(length: int) -> int:
    """The bytes that TCP carries for a frame of this length."""
    length += CURVE_BYTES
    return length + (SHORT_PREFIX_BYTES if length <= LONGEST_SHORT_FRAME else LONG_PREFIX_BYTES)


def wire_bytes_of(frames: Sequence[Any]) -> int:
    return sum(map(wire_bytes, map(len, frames)))


def write_message(target: zmq.Socket, frames: Sequence[Any]) -> bool:
    """Queue frames. Returns false if their connection has ended, or was refused for good."""
    try:
        for frame in frames[:-1]:
            target.send(frame, EARLIER_FRAME, copy=False)
        target.send(frames[-1], LAST_FRAME, copy=False)
    except zmq.ZMQError as error:
        if error.errno not in (zmq.EHOSTUNREACH, zmq.EAGAIN):
            raise
        return False
    return True


def has_message(source: zmq.Socket) -> bool:
    return not source.closed and bool(int(source.get(zmq.EVENTS)) & READABLE)


def read_message(
    source: zmq.Socket, first: zmq.Frame, largest: int, backlog: Backlog
) -> memoryview | None:
    """Join the frames of a message, which have all arrived. None: it is too large or malformed."""
    start = first.bytes
    length = HEADER.unpack_from(start)[0] if len(start) >= HEADER.size else math.inf
    head = memoryview(start)[HEADER.size :]
    if not len(head) <= length <= largest:
        skip_message(source, first, backlog)
        return None
    backlog.unread_bytes -= wire_bytes(len(start))
    if not first.more:
        return head if len(head) == length else None
    message = np.empty(int(length), np.uint8).data
    filled = len(head)
    message[:filled] = head
    while source.get(zmq.RCVMORE):
        received = source.recv_into(message[filled:])  # counts what does not fit, too
        backlog.unread_bytes -= wire_bytes(received)
        filled += received
    return message if filled == length else None


def skip_message(source: zmq.Socket, frame: zmq.Frame, backlog: Backlog) -> None:
    """Drop a message, given its first frame."""
    backlog.unread_bytes -= wire_bytes(len(frame))
    while frame.more:
        frame = source.recv(copy=False)
        backlog.unread_bytes -= wire_bytes(len(frame))
