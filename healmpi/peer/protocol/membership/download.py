"""How a newcomer gets the model: it asks for one small piece after another, and a few ahead.

So the sender copies nothing, its queue stays short, and its rounds go on between the pieces. Each
fragment is of the moment in which its first piece is asked for, and comes with its head and its outer
momentum, if any. The carried state (snapshot.py) follows in further pieces, all of one moment.

If the sender dies, another member sends the rest. The newcomer then gets the later moves from the
hubs, or whole fragments if there are too many. If that takes more than 5 s, its loop begins meanwhile.
Pieces and whole fragments are float32 whatever the codec.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from typing import NamedTuple, Protocol

import numpy as np

from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.wire_format import LONGEST_HEAD
from healmpi.peer.round.fragment import id_of
from healmpi.peer.round.heads import Head

LOG = logging.getLogger("healmpi.peer")

PIECE_VALUES = 2**16
"""Values in a piece."""

WINDOW_PIECES = 16
"""Pieces that may be under way."""

WINDOW_VALUES = PIECE_VALUES * WINDOW_PIECES

WORD_BYTES = 4
PIECE_BYTES = PIECE_VALUES * WORD_BYTES

Vectors = Sequence[np.ndarray]
"""The values of a fragment, and then its momentum, if any."""


def largest_envelope(values: int) -> int:
    """The most bytes of a message with a piece, or with so many values and their momentum."""
    return WORD_BYTES * max(2 * values, PIECE_VALUES) + LONGEST_HEAD


def _count(vectors: Sequence[np.ndarray]) -> int:
    """The number of pieces. None of them reaches into the next vector."""
    return sum(math.ceil(len(vector) / PIECE_VALUES) for vector in vectors)


def _view(vectors: Sequence[np.ndarray], number: int) -> np.ndarray:
    for vector in vectors:
        if number * PIECE_VALUES < len(vector):
            break
        number -= _count([vector])
    return vector[number * PIECE_VALUES : (number + 1) * PIECE_VALUES]


def _locate(fragments: Sequence[Vectors], number: int) -> tuple[int, int]:
    """The index of a piece's fragment, and its number there. The carried state comes last."""
    for index, vectors in enumerate(fragments):
        if number < (count := _count(vectors)):
            return index, number
        number -= count
    return len(fragments), number


class ModelSource(Protocol):
    """The part of a runner (averaging/runner.py) that an upload reads."""

    common: list[np.ndarray]
    momentum: list[np.ndarray]

    def head_of(self, index: int) -> Head | None: ...


class _Held(NamedTuple):
    fragment: int
    vectors: Vectors
    head: Head | None


class Upload:
    """What one newcomer must get as of one moment.

    - holds_fragments: false for a hub of the team, which only wants the carried state
    - is_open: further pieces of something that it holds are to come
    """

    def __init__(self, carried: bytes = b"", holds_fragments: bool = True):
        self.carried = carried
        self._holds_fragments = holds_fragments
        self.is_open = False
        self._held: _Held | None = None

    def piece(self, runner: ModelSource, number: int) -> tuple[np.ndarray | None, Head | None]:
        """The values and the head of a `Piece`. There are no values if there are fewer pieces."""
        columns = [runner.common, runner.momentum] if runner.momentum else [runner.common]
        fragments = [*zip(*columns, strict=True)]
        index, place = _locate(fragments, number)
        if index == len(fragments):
            return self._carried_piece(place), None
        held = self._held
        if held is None or held.fragment != index:
            held = _Held(index, fragments[index], runner.head_of(index))
        has_more = self._holds_fragments and place + 1 < _count(held.vectors)
        self._held = held if has_more else None
        self.is_open = bool(self.carried or self._held)
        values = _view(held.vectors, place)
        head = Head(held.head.id) if held.head and place else held.head
        return values.copy() if values.flags.writeable else values, head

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
    - room_bytes: if more is carried, it is not fetched. The model then comes without it, and a
      download without values never completes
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
        has_momentum: bool = False,
        scale: float = 1,
    ):
        piece_values = scale * min(lengths[0], PIECE_VALUES)
        self._window = min(WINDOW_PIECES, math.ceil(WINDOW_VALUES / piece_values))
        self.team = team
        # The first piece always comes, since it tells how much is carried.
        kept = lengths if wants_values else [min(lengths[0], PIECE_VALUES)]
        vectors = 2 if has_momentum else 1
        self._fragments = [
            [np.empty(length, np.float32) for _ in range(vectors)] for length in kept
        ]
        self._heads: dict[int, Head] = {}  # by fragment
        self._head_ids: dict[int, dict[int, int]] = {}  # by fragment, and by piece in it
        self._wants_values = wants_values
        self._room_bytes = room_bytes
        self.sender: int | None = None
        self.arrived = 0
        self.arrived_bytes = 0
        self._most_carried = most_carried
        self._count = vectors * sum(math.ceil(length / PIECE_VALUES) for length in lengths)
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
            model.has_momentum,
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

    def take(
        self, number: int, values: np.ndarray, carried_bytes: int, head: Head | None = None
    ) -> list[int]:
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
        if number or 0 not in self._heads:  # each sender begins with piece 0; the first one counts
            target[:] = values
            self._note_head(number, head)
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
        if number < self._count:
            index, place = _locate(self._fragments, number)
            return _view(self._fragments[index], place)
        return _view([self._carried], number - self._count)

    def _note_head(self, number: int, head: Head | None) -> None:
        if head is None or number >= self._count:
            return
        index, place = _locate(self._fragments, number)
        self._head_ids.setdefault(index, {})[place] = head.id
        if not place:
            self._heads[index] = head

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

    def result(self) -> tuple[list[np.ndarray], list[np.ndarray], bytes]:
        """The fragments, their momentum, and what is carried beside them."""
        values = [vectors[0] for vectors in self._fragments]
        momentum = [vector for vectors in self._fragments for vector in vectors[1:]]
        for vector in (*values, *momentum):
            vector.flags.writeable = False
        return values, momentum, self._carried.view(np.uint8)[: self._carried_bytes].tobytes()

    def heads(self) -> dict[int, Head]:
        """Those of the fragments, by index.

        After a lost piece or sender, a fragment may be of several moments. It then gets an id of its
        own, so that its hub replaces it.
        """
        heads = dict(self._heads)
        for index, head in self._heads.items():
            if {*self._head_ids[index].values()} != {head.id}:
                heads[index] = head._replace(id=id_of(*self._fragments[index]))
        return heads
