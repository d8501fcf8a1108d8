"""The named records at the start of a carried state. A hub reads them without torch.

They hold what the description of a model does not list, so they leave its schema hash as it is. Each
overrides a tensor of its name. The numbered records follow: a uint32 and the bytes of a tensor. That
number is its place among the sorted names that the description lists with a dtype.
"""

import struct
from collections.abc import Mapping
from typing import NamedTuple

MARKER = b"\xff\xff\xff\xff"
"""It stands where a numbered record (model/carried/carried_state.py) has its number."""

HEAD = struct.Struct("<4sBII")
"""The marker, the kind, and the bytes of the name and of the data."""

MOST_BYTES = 2**28
"""Limit of all named records together."""

DIGEST, INITIAL, INHERITED, CHANGED = range(4)
"""The kinds: only a digest; the value that the peer began with; one from its team; one from its loop."""


class Record(NamedTuple):
    """One named record. data: a value of model/carried/serialization.py, or its digest."""

    kind: int
    data: bytes


def pack(records: Mapping[str, Record]) -> bytes:
    parts = []
    for name, record in records.items():
        label = name.encode()
        parts += [HEAD.pack(MARKER, record.kind, len(label), len(record.data)), label, record.data]
    return b"".join(parts)


def split(carried: bytes) -> tuple[dict[str, Record], bytes]:
    """The named records, and the numbered ones after them. Raises ValueError."""
    records = {}
    start = 0
    while carried.startswith(MARKER, start):
        name_start = start + HEAD.size
        if name_start > len(carried):
            raise ValueError("the carried state ends within the head of a record")
        _, kind, name_bytes, data_bytes = HEAD.unpack_from(carried, start)
        data_start = name_start + name_bytes
        start = data_start + data_bytes
        if kind > CHANGED or start > len(carried):
            raise ValueError("the carried state has a record with a wrong kind or length")
        name = carried[name_start:data_start].decode()
        records[name] = Record(kind, carried[data_start:start])
    return records, carried[start:]
