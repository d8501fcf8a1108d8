"""Gets a team's state from one member: it asks for one small piece after another, and a few ahead.

So the sender copies nothing, its queue stays short, and its rounds go on between the pieces. The first
piece is empty, and tells how much is carried (snapshot.py). The carried state comes last, all of one
moment. If the sender dies, another member sends the rest.

The model lies between the two, as float32, and each fragment is of one moment. Only watchers and
peers without a streamed round download it. The others pull it from the hubs (round/newcomer.py).
"""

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
PIECE_BYTES = PIECE_VALUES * WORD_BYTES

NO_VALUES = np.zeros(0, np.float32)


def largest_envelope(values: int) -> int:
    """The most bytes of a message with a piece, or with so many values and their momentum."""
    return WORD_BYTES * max(2 * values, PIECE_VALUES) + LONGEST_HEAD


def _count(length: int) -> int:
    return math.ceil(length / PIECE_VALUES)


def _locate(lengths: Sequence[int], number: int) -> tuple[int, int]:
    """The index of a piece's fragment, and its place there. The carried state comes last."""
    place = number - 1
    for index, length in enumerate(lengths):
        if place < _count(length):
            return index, place
        place -= _count(length)
    return len(lengths), place


def _piece_of(vector: np.ndarray, place: int) -> np.ndarray:
    return vector[place * PIECE_VALUES : (place + 1) * PIECE_VALUES]


class Upload:
    """What one member must get as of one moment.

    - is_open: further pieces of something that it holds are to come
    """

    def __init__(self, carried: bytes = b""):
        self.carried = carried
        self.is_open = False
        self._held: dict[int, np.ndarray] = {}  # the fragment that it has begun, by index

    def piece(self, fragments: Sequence[np.ndarray], number: int) -> np.ndarray | None:
        """The values of a `Piece`; None if there are fewer pieces."""
        if not number:
            self.is_open = bool(self.carried)
            return NO_VALUES
        index, place = _locate([*map(len, fragments)], number)
        if index == len(fragments):
            return self._carried_piece(place)
        fragment = self._held.get(index, fragments[index])
        self._held = {index: fragment} if place + 1 < _count(len(fragment)) else {}
        self.is_open = bool(self.carried or self._held)
        values = _piece_of(fragment, place)
        return values.copy() if values.flags.writeable else values

    def _carried_piece(self, place: int) -> np.ndarray | None:
        stop = (place + 1) * PIECE_BYTES
        data = self.carried[place * PIECE_BYTES : stop]
        self.is_open = stop < len(self.carried)
        return np.frombuffer(data + bytes(-len(data) % WORD_BYTES), np.float32) if data else None


class Download:
    """The model of one team, while it arrives.

    - lengths: of the fragments of the model
    - most_carried: the most bytes that its carried state can have
    - wants_values: if false, only what is carried arrives
    - room_bytes, lacks_room: if more is carried, it is not fetched
    - scale: that of the layout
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
        scale: float = 1,
    ):
        piece_values = scale * min([*lengths[:1], PIECE_VALUES])
        self._window = min(WINDOW_PIECES, math.ceil(WINDOW_VALUES / piece_values))
        self.team = team
        self._lengths = lengths
        self._fragments = [np.empty(length, np.float32) for length in lengths if wants_values]
        self._room_bytes = room_bytes
        self.sender: int | None = None
        self.arrived = 0
        self.arrived_bytes = 0
        self._most_carried = most_carried
        self._count = 1 + sum(map(_count, lengths))
        self._unasked = [*range(self._count if wants_values else 1)]
        self._asked: list[int] = []  # in the order in which they must arrive
        self._carried = np.empty(0, np.float32)
        self._carried_bytes: int | None = None  # None: the sender's first piece has not come

    @staticmethod
    def of(model: ModelInfo, team: int, wants_values: bool = True) -> Download:
        """A download of a model like the member's own."""
        lengths = [stop - start for start, stop in model.layout.fragments]
        return Download(
            team,
            lengths,
            model.schema.longest_carried,
            wants_values,
            model.room_bytes,
            model.layout.scale,
        )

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
        wanted = self._unasked[: self._window - len(self._asked)]
        del self._unasked[: len(wanted)]
        self._asked += wanted
        return wanted

    def _place_of(self, number: int) -> np.ndarray:
        if not number:
            return NO_VALUES
        index, place = _locate(self._lengths, number)
        return _piece_of(self._fragments[index] if number < self._count else self._carried, place)

    def _expect_carried(self, length: int) -> None:
        self._carried_bytes = length
        if self.lacks_room:
            LOG.warning(
                "the model's integer buffers and changed frozen values take %.0f MB, and this hub "
                "has room for %.0f MB. It goes on averaging, but its checkpoints and newcomers "
                "lack their present values; give it more memory",
                length / 1e6,
                self._room_bytes / 1e6,
            )
            length = 0
        self._carried = np.empty(math.ceil(length / WORD_BYTES), np.float32)
        self._unasked += range(self._count, self._count + _count(len(self._carried)))

    @property
    def lacks_room(self) -> bool:
        return (self._carried_bytes or 0) > self._room_bytes

    @property
    def is_complete(self) -> bool:
        return not (self._asked or self._unasked)

    def result(self) -> tuple[list[np.ndarray], bytes]:
        """The fragments, and what is carried beside them."""
        for fragment in self._fragments:
            fragment.flags.writeable = False
        return self._fragments, self._carried.view(np.uint8)[: self._carried_bytes].tobytes()
