"""The binary format of a message between ranks.

A header of 32 bytes is followed by 4 bytes for each id or float. All numbers are little-endian:

    offset  0     1     2     4     8       12      16     20   24      32
            kind  type  tick  tick  source  target  cycle  way  number  payload ...

- type: what the payload is. 0: none; 1: ids (int32); 2: vector (float32); 3: length (int32) of a
  vector that follows as its own message, negated if the sending rank knows that the vector is
  finite; 4: lost by the network
- tick: when the message was sent, 48 bits; first the lower 16, then the upper 32
- way: ticks from sending until the message is due, 37 bits; the highest 5 are stored in the upper 5
  bits of `type`

So a run can last nine years of microseconds, and a message can be under way for 38 hours.

The number of values follows from the length of the message, which MPI knows. A decoded vector is a
view into the received buffer, which is not used again, so nothing is copied. Large vectors follow
as messages of their own (mpi/steps.py:LargeVectors); a buffer can hold several announcements of
such vectors.
"""

import functools
import struct
from collections.abc import Iterable
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import is_noted_finite, note_finite
from healmpi.machine import model_buffers
from healmpi.messages import HEADER_BYTES, KIND_OF, LONGEST_WAY, LOST, Message, message_of

HEADER = struct.Struct("<BBHIiiiIq")
assert HEADER.size == HEADER_BYTES

ANNOUNCEMENT = struct.Struct(HEADER.format + "i")

NONE, IDS, VECTOR, FOLLOWS, GONE = 0, 1, 2, 3, 4

FLOAT32 = np.dtype(np.float32)

MANY_IDS = 512
SHARED_NUMBERS = 2**16
"""Lists of at least MANY_IDS ids share the objects of the numbers below this."""

NOTICE = 255
"""Kind of the messages from rank to rank. They are not counted as messages of the protocol."""


class WireError(ValueError):
    """A buffer does not hold a valid message."""


@functools.lru_cache(maxsize=4096)
def _ids(count: int) -> struct.Struct:
    return struct.Struct(f"<{count}i")


@functools.lru_cache(maxsize=1)
def _packed(ids: tuple[int, ...]) -> bytes:
    """Encode ids. A node sends the same view, or list of members, to many others in a row."""
    return _ids(len(ids)).pack(*ids)


def header(message: Message, due: int, form: int) -> bytes:
    """The 32 bytes before the payload of a message.

    - due: tick in which the message may be delivered
    - form: type of the payload
    """
    kind, source, target, cycle, tick, _, number = message
    way = due - tick
    assert way < LONGEST_WAY, (
        f"a message is under way for {way} ticks: at most {LONGEST_WAY} can be encoded"
    )
    return HEADER.pack(
        kind,
        form | way >> 32 << 3,
        tick & 0xFFFF,
        tick >> 16,
        source,
        target,
        cycle,
        way & 0xFFFFFFFF,
        number,
    )


def announce(sent: Iterable[tuple[int, Message]]) -> bytes:
    """Encode messages whose vectors follow as MPI messages of their own.

    sent: pairs of the tick in which the message is due, and the message
    """
    return b"".join(
        [header(message, due, FOLLOWS) + _length_of(message.payload) for due, message in sent]
    )


def _length_of(vector: np.ndarray) -> bytes:
    floats = -len(vector) if is_noted_finite(vector) else len(vector)
    return floats.to_bytes(4, "little", signed=True)


def announces(buffer: Any) -> bool:
    """Whether a buffer was written by `announce`."""
    return buffer[1] & 7 == FOLLOWS


def announced(buffer: Any) -> list[tuple[int, Message]]:
    """Decode a buffer that `announce` wrote into pairs of due tick and message.

    Each message has an array of its own, into which its vector must be received.
    """
    found = []
    for fields in ANNOUNCEMENT.iter_unpack(buffer):
        kind, form, low, high, source, target, cycle, way, number, floats = fields
        tick = low | high << 16
        vector = model_buffers.empty(abs(floats))
        if floats < 0:
            note_finite(vector)
        message = message_of((KIND_OF.get(kind, kind), source, target, cycle, tick, vector, number))
        found.append((tick + way + (form >> 3 << 32), message))
    return found


def encode(message: Message, due: int) -> bytes:
    """Encode a message as one contiguous buffer.

    due: tick in which the message may be delivered
    """
    return b"".join(pieces(message, due))


def pieces(message: Message, due: int) -> tuple[Any, ...]:
    """The header and the payload of a message as bytes-like objects; a vector is not copied."""
    payload = message.payload
    if payload is None:
        return (header(message, due, NONE),)
    if payload is LOST:
        return (header(message, due, GONE),)
    if type(payload) is tuple:
        return header(message, due, IDS), _packed(payload)
    return header(message, due, VECTOR), payload


def decode(buffer: Any) -> tuple[int, Message]:
    """Decode a message: the tick in which it is due, and the message. Raises WireError.

    buffer: bytes-like, exactly as long as the message
    """
    size = len(buffer)
    if size < HEADER_BYTES:
        raise WireError(f"a message of {size} bytes is shorter than a header")
    kind, form, low, high, source, target, cycle, way, number = HEADER.unpack_from(buffer)
    tick = low | high << 16
    due = tick + way
    if form > GONE:
        due, form = due + (form >> 3 << 32), form & 7
    # NOTICE has no Kind, so it stays a plain number.
    kind = KIND_OF.get(kind, kind)
    if form == VECTOR and not size & 3:
        # Keyword arguments, and setting the flag as an attribute, would take numpy twice as long.
        vector = np.frombuffer(buffer, FLOAT32, -1, HEADER_BYTES)
        if type(buffer) is not bytes:
            vector.setflags(write=False)
        return due, message_of((kind, source, target, cycle, tick, vector, number))
    if form == NONE and size == HEADER_BYTES:
        return due, message_of((kind, source, target, cycle, tick, None, number))
    if form == GONE and size == HEADER_BYTES:
        return due, message_of((kind, source, target, cycle, tick, LOST, number))
    if size & 3 or form != IDS:
        raise WireError(
            f"a message of {size} bytes is not a header followed by values of type {form}"
        )
    count = (size - HEADER_BYTES) >> 2
    ids = _ids(count).unpack_from(buffer, HEADER_BYTES) if count < MANY_IDS else _many_ids(buffer)
    return due, message_of((kind, source, target, cycle, tick, ids, number))


def _many_ids(buffer: Any) -> tuple[int, ...]:
    """Decode a long list of ids, whose small numbers are objects that all such lists share.

    A node may hold thousands of views with thousands of ids. With an object of its own, an id would
    take 40 bytes instead of 8.
    """
    ids = np.frombuffer(buffer, "<i4", -1, HEADER_BYTES)
    are_small = ids.min() >= 0 and ids.max() < SHARED_NUMBERS
    return tuple((_shared_numbers().take(ids) if are_small else ids).tolist())


@functools.cache
def _shared_numbers() -> np.ndarray:
    return np.arange(SHARED_NUMBERS).astype(object)
