"""With a codec, a hub sends how its slice has moved, and the clients compute the new version.

The hub rounds the move before it makes it, so a client that has the version before gets the same
bits. A checksum of the result tells the client whether it has. If not, it asks for float32.

The payload of a move is a packed slice (slice_codec.py), and then the checksum.
"""

import zlib

import numpy as np

from healmpi.algorithms.heal_fast.notes import LACKING
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, no_error
from healmpi.state import Stateful

COLUMNS = 1021
"""A checksum is the CRC of so many sums. One sum would not tell values that have changed places."""


class Moves(Stateful):
    """The moves of a hub's slice, and which clients can follow them."""

    def __init__(self, codec: SliceCodec):
        self._codec = codec
        self.begin((0, 0))

    def begin(self, span: Span) -> None:
        """Forget all about the slice before."""
        self._error = no_error(self._codec.differences_in(span))
        self._packed: np.ndarray | None = None  # the move towards a version that is being made
        self._payload: np.ndarray | None = None  # the last move
        self._leads_to = LACKING  # its version
        self._held: dict[int, int] = {}  # client -> the version that it has, unless one was lost
        self._unpacked: dict[int, int] = {}  # client -> the last version that it got as float32
        self._heard: dict[int, int] = {}  # client -> the hub's version at its last message

    def rounded(self, move: np.ndarray) -> np.ndarray:
        """The move that the hub makes instead of this one, which is overwritten."""
        self._packed, rounded = self._codec.rounded(move, self._error)
        return rounded

    def conclude(self, version: int, values: np.ndarray, is_moved: bool) -> None:
        """Note a new version. is_moved: `rounded` is all that lies between it and the last one."""
        self._payload = None
        if is_moved and self._packed is not None:
            buffers = values[len(self._error) :]
            checksum = np.array([checksum_of(values)], np.uint32).view(np.float32)
            self._payload = np.concatenate([self._packed, buffers, checksum])
            self._payload.flags.writeable = False
            self._leads_to = version
        self._packed = None

    def told(self, client: int, held: int, version: int) -> None:
        """Note which version a client has. If it has missed the hub's own, it gets float32."""
        if self._held.get(client) != version:
            self._held[client] = held

    def owed_to(self, client: int, version: int) -> int:
        """How many of the next moves a client gets for a message, so that it misses none.

        0: so many versions lie between its messages that float32 takes fewer bytes.
        """
        gap = version - self._heard.get(client, version)
        self._heard[client] = version
        return self._codec.shrinkage + 1 if gap <= self._codec.shrinkage else 0

    def is_mended(self, client: int, version: int) -> bool:
        """Whether float32 was sent after the move to a version, which the client cannot follow."""
        return self._unpacked.get(client, LACKING) >= version

    def payload_for(self, client: int, version: int) -> np.ndarray | None:
        """The move that a client is sent for this version; None if it gets float32."""
        # In the first round no client has told its version.
        follows = self._held.get(client, version - 1) == version - 1
        self._held[client] = version
        if follows and self._leads_to == version and self._payload is not None:
            return self._payload
        self._unpacked[client] = version
        return None

    def forget(self, client: int) -> None:
        self._held.pop(client, None)
        self._unpacked.pop(client, None)
        self._heard.pop(client, None)


def moved(codec: SliceCodec, span: Span, old: np.ndarray, payload: np.ndarray) -> np.ndarray | None:
    """The values of a span after a move; None unless they are those of the hub."""
    values = codec.unpacked(payload[:-1], span)
    if values is None:
        return None
    count = codec.differences_in(span)
    with np.errstate(over="ignore", invalid="ignore"):
        values[:count] += old[:count]
    values.flags.writeable = False
    return values if checksum_of(values) == payload.view(np.uint32)[-1] else None


def checksum_of(values: np.ndarray) -> int:
    """32 bits that depend on those of float32 [size]. This is several times faster than a CRC."""
    bits = values.view(np.uint32)
    in_rows = len(bits) // COLUMNS * COLUMNS
    sums = bits[:in_rows].reshape(-1, COLUMNS).sum(axis=0, dtype=np.uint32)
    return zlib.crc32(bits[in_rows:].data, zlib.crc32(sums.data))
