"""The frame in which every message between members travels.

A frame has four bytes for the length of its head, the head as JSON, and maybe a message in the
format of healmpi/transport/wire.py, or a batch in that of peer/round/encoding.py.
All releases can read the head, so that two which differ can tell their users why.
"""

import enum
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.messages import Message
from healmpi.peer.protocol.messages import LARGEST, Header
from healmpi.peer.round import encoding
from healmpi.peer.round import messages as round_messages
from healmpi.transport import wire
from healmpi.transport.wire import WireError

VERSION = 1

LENGTH_BYTES = 4
"""The bytes before the head, which say how long it is."""

ALIGNMENT = 4
"""A head is padded to a multiple of this, so that the float32 after it can be used in place."""

LONGEST_HEAD = 2**22
MOST_ADDRESSES = 1024
LAST_CYCLE = 2**30

TYPES = [
    *(int, int),  # version, code
    *(str, str, int, int, int, int, int, bool),  # the header, up to has_finished
    *(int, list, dict, int),  # stamp, addresses, texts, part
    *(int, int, int, int, int, int, int, int),  # the rest of the header
]
"""The types of the fields in a head."""

LEADING_FIELDS = Header._fields.index("progress")
"""So many fields of the header come before the stamp."""

REQUIRED_FIELDS = 13
"""The first release knows only so many fields of a head, so zeros after them are left out."""

COMPACT_JSON = json.JSONEncoder(separators=(",", ":"))


class Code(enum.IntEnum):
    """The type of a frame. Related messages share one."""

    HELLO = 0
    HELLO_REPLY = 1
    PIECE_REQUEST = 2
    PIECE = 3
    REFUSAL = 4
    GOODBYE = 5
    ROUND = 6
    ADDRESS_REQUEST = 7
    ADDRESS_REPLY = 8
    PROGRESS = 9
    STATUS_REQUEST = 10
    SCHEMA = 11
    INVITATION = 12
    BATCH = 13


class Frame(NamedTuple):
    """The fields of a frame. Only serializer.py knows what they mean for each message."""

    code: int
    header: Header
    stamp: int = 0
    addresses: Sequence[str] = ()
    texts: Mapping[str, str] = {}
    part: int = 0
    message: Message | None = None
    batch: Sequence[round_messages.Message] = ()


def buffers_of(frame: Frame) -> tuple[Any, ...]:
    """The bytes of a frame in a row of buffers. A vector is one of them, and is not copied."""
    header = _within_limits(frame.header)
    fields: list[Any] = [VERSION, frame.code, *header[:LEADING_FIELDS]]
    fields += frame.stamp, frame.addresses, frame.texts, frame.part
    fields += header[LEADING_FIELDS:]
    while len(fields) > REQUIRED_FIELDS and not fields[-1]:
        fields.pop()
    head = COMPACT_JSON.encode(fields).encode()
    head += b" " * (-len(head) % ALIGNMENT)
    length = len(head).to_bytes(LENGTH_BYTES, "little")
    if frame.batch:
        text, *arrays = encoding.encode(frame.batch)
        return length + head + text, *arrays
    if frame.message is None:
        return (length + head,)
    message_head, *payload = wire.pieces(frame.message, frame.message.tick)
    return length + head + message_head, *payload


def _within_limits(header: Header) -> Header:
    """Cap the counts that go on from those of others. A huge one must not silence a member."""
    if max(header.age, header.round, header.speed) <= LARGEST and header.cycle <= LAST_CYCLE:
        return header
    return header._replace(
        age=min(header.age, LARGEST),
        round=min(header.round, LARGEST),
        cycle=min(header.cycle, LAST_CYCLE),
        speed=min(header.speed, LARGEST),
    )


def decode(buffer: Any) -> Frame:
    """Decode any bytes. A vector in the result is a view of them. Raises WireError."""
    whole = memoryview(buffer)
    end = LENGTH_BYTES + int.from_bytes(whole[:LENGTH_BYTES], "little")
    if end > min(len(whole), LONGEST_HEAD) or end % ALIGNMENT:
        raise WireError(f"a frame of {len(whole)} bytes cannot have a head that ends at {end}")
    code, *fields = _fields_in(whole[LENGTH_BYTES:end])
    stamp, addresses, texts, part, *trailing = fields[LEADING_FIELDS:]
    header = Header(*fields[:LEADING_FIELDS], *trailing)
    if (
        code > Code.BATCH
        or header.cycle > LAST_CYCLE
        or len(addresses) > MOST_ADDRESSES
        or any(type(text) is not str for text in (*addresses, *texts.values()))
    ):
        raise WireError("the head of a frame has a value that is not allowed")
    if code == Code.BATCH:
        return Frame(code, header, stamp, addresses, texts, part, batch=_batch_in(whole[end:]))
    has_message = end < len(whole)
    if has_message != (code in (Code.PIECE, Code.ROUND)):
        raise WireError("a frame lacks its message, or has one that it should not have")
    message = None
    if has_message:
        _, message = wire.decode(whole[end:])
    return Frame(code, header, stamp, addresses, texts, part, message)


def _batch_in(data: memoryview) -> list[round_messages.Message]:
    try:
        return encoding.decode(data)
    except ValueError:
        raise WireError("a frame has no valid batch of the round") from None


def _fields_in(data: memoryview) -> list[Any]:
    """All fields of a head after the version. Raises WireError."""
    try:
        head = parse_json(str(data, "ascii"))
    except ValueError:
        raise WireError("the head of a frame is not JSON") from None
    if (
        type(head) is not list
        or [*map(type, head)] != TYPES[: max(REQUIRED_FIELDS, len(head))]
        or head[0] != VERSION
    ):
        raise WireError(f"the head of a frame is not one of version {VERSION}")
    counts = [field for field in head if type(field) is int]
    if min(counts) < 0 or max(counts) > LARGEST:
        raise WireError("the head of a frame has a number that is not allowed")
    left_out = [0] * (len(TYPES) - len(head))
    return head[1:] + left_out
