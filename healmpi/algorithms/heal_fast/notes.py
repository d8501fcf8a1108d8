"""The messages between clients and hubs, and what their numbers and ids mean."""

import functools
import itertools
import struct
import zlib
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.heal_fast.marks import UNPACKED_RECEIPTS, Marks, marks_in, marks_of
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.messages import APPENDED_MASK, CLIENTS, Message, appended_ids, kind

SLICE = kind("slice", carries_model=True)
"""A slice of a client's changes, times its share. number: see `Label`.

Its buffers are the latest values times the share, and are followed by the share itself. With a codec
the changes are packed, unless the client is the hub itself. A whole model has only its values.
"""

GLOBAL_SLICE = kind("global_slice", carries_model=True, serves=CLIENTS, appends_ids=True)
"""A version of a slice of the global model, followed by its receipt. number: see `Stamp`.

With a codec it can be the move from the version before: see moves.py. Without
`rule.exact_copies` it is marked as a move, but has the rounded values.
"""

NOTE = kind("slice_request")
"""What the sender has of a slice. Stored runs list the kind under this name.

- number REQUEST, to a hub, or FETCH, from one: it asks for a GLOBAL_SLICE. payload: start, stop and
  the sender's `State`
- number UNPACK, to a hub: the sender cannot follow a move, and asks for float32. payload: start,
  stop and the `State` to which the move leads
- number QUEUED, to a newcomer: a GLOBAL_SLICE has joined the queue of the hub's link. No payload
"""

KINDS = (SLICE, GLOBAL_SLICE, NOTE)

QUEUED = 0
REQUEST = -1
FETCH = -2
UNPACK = -3

LACKING = -1
"""The version of values that the node does not have."""

PRIVATE = 0
"""The version of values that are the node's own."""

FIRST_VERSION = 1
"""The version with which the nodes begin."""

LAST_VERSION = 2**30 - 1


class State(NamedTuple):
    """How new a copy of a slice is. Just after slices have moved, it can have several versions.

    - version: the newest of them
    - behind: by how much their mean is lower, in steps of 1 / FINE
    """

    version: int
    behind: int = 0

    @property
    def rank(self) -> int:
        """It is higher for a newer copy."""
        return FINE * self.version - self.behind


FINE = 256

PLACE_MASK = 2**11 - 1
FOLLOWS_MASK = 2**20 - 1
"""The two checksums of a `Label` share the lowest 31 bits of its number."""


class Label(NamedTuple):
    """The `number` of a SLICE.

    - change: number of the last change in it
    - is_whole: it is the client's model, and not a change
    - place, follows: checksums of its span, and of the marks to which it must be added
    """

    change: int
    is_whole: bool
    place: int
    follows: int

    def as_number(self) -> int:
        return self.change << 32 | self.is_whole << 31 | self.place << 20 | self.follows

    @staticmethod
    def of(number: int) -> Label:
        change = number >> 32
        is_whole = bool(number >> 31 & 1)
        place = number >> 20 & PLACE_MASK
        follows = number & FOLLOWS_MASK
        return Label(change, is_whole, place, follows)


def place_of(span: Span) -> int:
    return zlib.crc32(struct.pack("<2i", *span)) & PLACE_MASK


def checksum(marks: Marks) -> int:
    packed = struct.pack(f"<{3 * len(marks)}i", *itertools.chain(*marks))
    return zlib.crc32(packed) & FOLLOWS_MASK


class Stamp(NamedTuple):
    """The `number` of a GLOBAL_SLICE.

    - refused: the number of the receiver's last SLICE that the hub has refused, or 0
    - is_average: it ends a round, and was not just asked for
    - length: of the receipt
    """

    refused: int
    is_average: bool
    is_move: bool
    length: int

    def as_number(self) -> int:
        return self.refused << 32 | self.is_average << 31 | self.is_move << 30 | self.length

    @staticmethod
    def of(number: int) -> Stamp:
        refused = number >> 32
        is_average = bool(number >> 31 & 1)
        is_move = bool(number >> 30 & 1)
        return Stamp(refused, is_average, is_move, number & APPENDED_MASK)


def with_receipt(vector: np.ndarray, receipt: tuple[int, ...]) -> np.ndarray:
    """The payload of a GLOBAL_SLICE."""
    payload = np.concatenate((vector, np.array(receipt, np.int32).view(np.float32)))
    payload.flags.writeable = False
    return payload


def receipt_in(answer: Message) -> tuple[int, ...]:
    """The ids of the receipt of a GLOBAL_SLICE."""
    return _ids_of_bytes(answer.payload[-appended_ids(answer) :].tobytes())


@functools.lru_cache(UNPACKED_RECEIPTS)
def _ids_of_bytes(data: bytes) -> tuple[int, ...]:
    """Clients keep their receipts, so those in one process share the tuples."""
    return tuple(np.frombuffer(data, np.int32).tolist())


class Receipt(NamedTuple):
    """What a version of a slice contains.

    - parts, clients: so many clients of so many have added to the version before. No parts: the
      difference between the two says nothing about the outer momentum
    - marks: those of all clients, as ids; see marks.py
    """

    start: int
    stop: int
    version: int
    parts: int
    clients: int
    marks: tuple[int, ...]

    @property
    def span(self) -> Span:
        return self.start, self.stop

    def as_ids(self) -> tuple[int, ...]:
        head = self.start, self.stop, self.version, self.parts, self.clients
        return head + self.marks

    @staticmethod
    def of(ids: tuple[int, ...]) -> Receipt:
        return Receipt._make((*ids[:HEAD], ids[HEAD:]))

    def marks_of(self, client: int) -> Marks:
        """A version has nothing of a client that its receipt does not name."""
        return marks_of(client, self.marks) or ((self.start, self.stop, 0),)

    def all_marks(self) -> dict[int, Marks]:
        return marks_in(self.marks)


HEAD = 5
"""Number of ids before the marks of a receipt."""


def span_in(ids: tuple[int, ...]) -> Span:
    """The span in a receipt, or in the payload of a NOTE."""
    return ids[0], ids[1]


def version_in(ids: tuple[int, ...]) -> int:
    """The version in the payload of a NOTE."""
    return ids[2]
