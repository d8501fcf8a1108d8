"""Cuts a message into pieces, which are the frames of one message of ZeroMQ, and joins them again.

So it arrives whole or not at all, and only one piece at a time is copied to be encrypted.
"""

from __future__ import annotations

import math
import struct
from typing import Any

import numpy as np
import zmq

from healmpi.transport.parts import cut, parts_of

PIECE_BYTES = 2**18

HEADER = struct.Struct("<Q8x")
"""Begins the first frame of a message: its length.

With the padding, versions that cut large messages differently still read each other's small ones.
"""

FRAMING_BYTES = 1024
"""More than CURVE and HEADER add to a piece."""


def frames_of(data: Any) -> list[Any]:
    """The frames of bytes, or of a tuple of parts. Only a small first part is copied."""
    parts = parts_of(data)
    first = HEADER.pack(sum(map(len, parts)))
    if len(parts[0]) <= PIECE_BYTES:
        first += parts.pop(0)
    return [first, *cut(parts, PIECE_BYTES)]


def read_message(source: zmq.Socket, first: bytes, largest: int) -> memoryview | None:
    """Join the frames of a message, which have all arrived. None: it is too large or malformed."""
    length = HEADER.unpack_from(first)[0] if len(first) >= HEADER.size else math.inf
    head = memoryview(first)[HEADER.size :]
    if not len(head) <= length <= largest:
        skip_message(source)
        return None
    if not source.get(zmq.RCVMORE):
        return head if len(head) == length else None
    message = np.empty(int(length), np.uint8).data
    filled = len(head)
    message[:filled] = head
    while source.get(zmq.RCVMORE):
        filled += source.recv_into(message[filled:])  # counts what does not fit, too
    return message if filled == length else None


def skip_message(source: zmq.Socket) -> None:
    """Drop the further frames of a message."""
    while source.get(zmq.RCVMORE):
        source.recv(copy=False)
