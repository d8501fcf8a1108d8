"""How a newcomer gets the model: it asks for one small piece after another, and a few ahead.

So the sender copies nothing, its queue stays short, and its rounds go on between the pieces. Each
piece has the values of the moment in which it is asked for. The outer momentum, if there is one, comes
like a second model. The carried state (snapshot.py) follows in further pieces, all of one moment.

If the sender dies, another member sends the rest. The newcomer then fetches the latest versions
from the hubs; if that takes more than 5 s, its loop begins meanwhile. Both transfers are float32
whatever the codec.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

import numpy as np

from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.wire_format import LONGEST_HEAD

LOG = logging.getLogger("healmpi.peer")

PIECE_VALUES = 2**16
"""Values in a piece."""

WINDOW_PIECES = 16
"""Pieces that may be under way."""

WINDOW_VALUES = PIECE_VALUES * WINDOW_PIECES

WORD_BYTES = 4


def largest_envelope(values: int) -> int:
    """The most bytes of a message with a piece, or with so many values and their momentum."""
    return WORD_BYTES * max(2 * values, PIECE_VALUES) + LONGEST_HEAD


def piece_of(fragments: Sequence[np.ndarray], carried: bytes, number: int) -> np.ndarray | None:
    """The values of a piece; None if there are fewer pieces."""
    counted = _count(fragments)
    if number < counted:
        piece = _view(fragments, number)
        return piece.copy() if piece.flags.writeable else piece
    start = (number - counted) * PIECE_VALUES * WORD_BYTES
    data = carried[start : start + PIECE_VALUES * WORD_BYTES]
    return np.frombuffer(data + bytes(-len(data) % WORD_BYTES), np.float32) if data else None


def is_last(fragments: Sequence[np.ndarray], carried: bytes, number: int) -> bool:
    return number + 1 == _count(fragments) + math.ceil(len(carried) / (PIECE_VALUES * WORD_BYTES))


def _count(vectors: Sequence[np.ndarray]) -> int:
    """The number of pieces. None of them reaches into the next vector."""
    return sum(math.ceil(len(vector) / PIECE_VALUES) for vector in vectors)


def _view(vectors: Sequence[np.ndarray], number: int) -> np.ndarray:
    for vector in vectors:
        if number * PIECE_VALUES < len(vector):
            break
        number -= _count([vector])
    return vector[number * PIECE_VALUES : (number + 1) * PIECE_VALUES]


class Download:
    """The model of one team, while it arrives.

    - lengths: of the fragments of the model, and then of the momentum
    - most_carried: the most bytes that its carried state can have
    - wants_values: if false, only what is carried arrives
    - room_bytes: if more is carried, it is not fetched. The model then comes without it, and a
      download without values never completes
    - arrived, arrived_bytes: the number of pieces that it has kept, and their size
    - sender: the id of the peer that is asked
    """

    def __init__(
        self,
        team: int,
        lengths: Sequence[int],
        most_carried: int,
        wants_values: bool = True,
        room_bytes: float = math.inf,
    ):
        self.team = team
        # The first piece always comes, since it tells how much is carried.
        kept = lengths if wants_values else [min(lengths[0], PIECE_VALUES)]
        self._fragments = [np.empty(length, np.float32) for length in kept]
        self._wants_values = wants_values
        self._room_bytes = room_bytes
        self.sender: int | None = None
        self.arrived = 0
        self.arrived_bytes = 0
        self._most_carried = most_carried
        self._count = sum(math.ceil(length / PIECE_VALUES) for length in lengths)
        self._unasked = [*range(self._count if wants_values else 1)]
        self._asked: list[int] = []  # in the order in which they must arrive
        self._carried = np.empty(0, np.float32)
        self._carried_bytes: int | None = None  # None: the sender's first piece has not come

    @staticmethod
    def of(model: ModelInfo, team: int, wants_values: bool = True) -> Download:
        """A download of a model like the member's own."""
        lengths = [stop - start for start, stop in model.layout.fragments]
        if model.has_momentum:
            lengths = [*lengths, *lengths]
        return Download(team, lengths, model.schema.longest_carried, wants_values, model.room_bytes)

    def ask(self, sender: int) -> int:
        """Begin, or go on after a silence. Returns the piece to ask this peer for."""
        if sender != self.sender or self._carried_bytes is None:
            self.sender = sender
            self._carried_bytes = None
            lacking = sorted({*self._asked, *self._unasked})
            self._unasked = [number for number in lacking if 0 < number < self._count]
            self._asked = [0]
        return self._asked[-1]  # its arrival shows whether earlier ones are lost

    def take(self, number: int, values: np.ndarray, carried_bytes: int) -> list[int]:
        """Keep a piece. Returns those to ask for now."""
        if number not in self._asked:
            return []
        if self._carried_bytes is None and 0 <= carried_bytes <= self._most_carried:
            self._expect_carried(carried_bytes)
        if carried_bytes != self._carried_bytes:  # the sender has lost what it had begun to send
            self.sender = None
            return []
        target = self._place_of(number)
        if len(target) != len(values):
            return []
        target[:] = values
        self.arrived += 1
        self.arrived_bytes += target.nbytes
        place = self._asked.index(number)
        self._unasked[:0] = self._asked[:place]
        del self._asked[: place + 1]
        wanted = self._unasked[: WINDOW_PIECES - len(self._asked)]
        del self._unasked[: len(wanted)]
        self._asked += wanted
        return wanted

    def _place_of(self, number: int) -> np.ndarray:
        if number < self._count:
            return _view(self._fragments, number)
        return _view([self._carried], number - self._count)

    def _expect_carried(self, length: int) -> None:
        self._carried_bytes = length
        if self._lacks_room:
            LOG.warning(
                "the model's integer buffers and changed frozen values take %.0f MB, and this hub "
                "has room for %.0f MB. It goes on averaging, but its checkpoints and newcomers "
                "lack their present values; give it more memory",
                length / 1e6,
                self._room_bytes / 1e6,
            )
            length = 0
        self._carried = np.empty(math.ceil(length / WORD_BYTES), np.float32)
        self._unasked += range(self._count, self._count + _count([self._carried]))

    @property
    def _lacks_room(self) -> bool:
        return (self._carried_bytes or 0) > self._room_bytes

    @property
    def is_complete(self) -> bool:
        if self._lacks_room and not self._wants_values:
            return False
        return not (self._asked or self._unasked)

    def result(self) -> tuple[list[np.ndarray], bytes]:
        """The fragments, and what is carried beside them."""
        for fragment in self._fragments:
            fragment.flags.writeable = False
        return self._fragments, self._carried.view(np.uint8)[: self._carried_bytes].tobytes()
