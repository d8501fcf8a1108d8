"""One member's copy of one fragment: its head, its values, and all arithmetic on them.

Every member adds the same packed move to the same values, so all get the same bits. What packing
rounds away is kept, and goes with the member's next change or move. That is error feedback in both
directions (DoubleSqueeze: Tang et al. 2019, arXiv 1905.05957).

A member may follow the moves from *rounded* values. Its changes are differences, so the rounding
stays out of the team's model.
"""

import collections
import itertools
import zlib
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averaging import Average, is_finite, mean_of_buffers
from healmpi.algorithms.codecs import changes as codecs
from healmpi.algorithms.codecs.codec import NONE
from healmpi.algorithms.heal_fast.momentum import coast_after, move_of
from healmpi.peer.round.heads import NO_HEAD, WHOLE, Entry, Head, merged
from healmpi.peer.round.messages import Change, Move, Position, Pull, Replay, Shortcut, State
from healmpi.peer.round.packing import NO_PLACES, Packer
from healmpi.peer.round.views import Codec

ID_BITS = 48

LOGGED_MOVES = 32
LOGGED_SHARE = 0.2
"""The last moves are kept for members that miss some, up to this share of the fragment's bytes.
A hub keeps more (feed.py)."""

NO_MOMENTUM = np.zeros(0, np.float32)

VALUE_CODEC: Codec = "int8"
MOMENTUM_CODEC: Codec = "int4"
"""Those of a rounded state. An error in the momentum fades."""

REPLAY_FACTOR = 2
"""Moves may have so many times the bytes of a rounded state, since no exact one follows them."""

SAMPLED_VALUES = 8192

FactorOf = Callable[[np.ndarray], float]
"""Returns the factor of a move, given a sample of each of its changes [changes, values]."""


class Rules(NamedTuple):
    """What all fragments of a member have in common.

    - outer: the settings of the outer optimizer (heal_fast/momentum.py)
    - spare_bytes: that each fragment may use for its history, however small it is
    """

    average: Average
    outer: Any
    random_bits: Callable[[int], int]
    spare_bytes: int


class Fragment:
    """Its arrays are replaced, and never changed.

    - head: that of pulled values; by default they contain no changes
    - is_rounded: its values are only close to those of the head
    - trained: the number of values before the buffers
    - precise: the places of small tensors (packing.py)
    - momentum: empty without an outer optimizer
    - history_bytes: how much a list of its recent moves or changes may take
    """

    def __init__(
        self,
        index: int,
        values: np.ndarray,
        momentum: np.ndarray,
        trained: int,
        rules: Rules,
        head: Head | None = None,
        precise: np.ndarray = NO_PLACES,
    ):
        self.index = index
        self.values = values
        self.momentum = momentum
        self.trained = trained
        self.history_bytes = max(rules.spare_bytes, LOGGED_SHARE * values.nbytes)
        self.head = head or Head(id_of(values, momentum))
        self.is_rounded = False
        self.packer = Packer(trained, precise)
        self._rules = rules
        self._error: np.ndarray | None = None
        self._log = collections.deque[Move]()

    @property
    def position(self) -> Position:
        return Position(self.index, self.head.id, self.head.number, self.is_rounded)

    # Payloads.

    def _split(self, codec: Codec, payload: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The packed values, and the buffers."""
        length = self.packer.packed_bytes(codec)
        return payload[:length], payload[length:].view(np.float32)

    def accepts(self, codec: Codec, payload: np.ndarray) -> bool:
        """Whether a payload from the network has the right length, and is finite."""
        packed, buffers = self._split(codec, payload)
        has_buffers = len(buffers) == len(self.values) - self.trained and is_finite(buffers)
        return has_buffers and self.packer.is_sound(codec, packed)

    def unpacked(self, codec: Codec, payload: np.ndarray) -> np.ndarray:
        """The differences in a payload, without the buffers."""
        packed, _ = self._split(codec, payload)
        return self.packer.unpacked(codec, packed)

    @property
    def has_error(self) -> bool:
        return self._error is not None

    def _carried(self) -> np.ndarray:
        if self._error is None:
            self._error = np.zeros(self.trained, np.float32)
        return self._error

    def pack(self, codec: Codec, values: np.ndarray, base: np.ndarray, share: float) -> np.ndarray:
        """The payload for this share of what has changed from `base` to `values`."""
        trained = self.trained
        packed = self.packer.pack(codec, self._carried(), values[:trained], base[:trained], share)
        return self._payload(codec, packed, values[trained:])

    def _payload(self, codec: Codec, packed: np.ndarray, buffers: np.ndarray) -> np.ndarray:
        if codec == NONE:
            self._error = None
        if not len(buffers):
            return packed
        return np.concatenate((packed, np.nan_to_num(buffers).view(np.uint8)))

    # The next head.

    def move_for(
        self, changes: Sequence[Change], total_weight: int, factor_of: FactorOf | None = None
    ) -> Move:
        """Sum up changes, in the finest of their precisions."""
        factor = 1.0
        if type(self._rules.average) is Mean:
            factor = self._add_up(changes, factor_of)
        elif self.trained:
            vectors = [self.unpacked(change.codec, change.payload) for change in changes]
            average, accepted = self._rules.average.sift(vectors)
            if average is not None:
                self._carried()[:] += average * np.float32(len(accepted))
        codec = min((change.codec for change in changes), key=codecs.CODECS.index)
        weights = [max(1, change.entry.weight) for change in changes]
        part = sum(weights) / max(sum(weights), total_weight)
        # Others may have finished since the steps were made, and are no longer in `total_weight`.
        shares = sum(change.share for change in changes) / WHOLE
        buffers = self._next_buffers(changes, weights, min(part, shares))
        return Move(
            fragment=self.index,
            parent=self.head.id,
            id=self._rules.random_bits(ID_BITS),
            turn=max(self.head.turn, *(change.turn for change in changes)),
            entries=tuple(change.entry for change in changes),
            part=round(part * WHOLE),
            codec=codec,
            payload=self._payload(codec, self._pack_scaled(codec, factor), buffers),
        )

    def _add_up(self, changes: Sequence[Change], factor_of: FactorOf | None) -> float:
        """Add changes to the carried error, and return their factor."""
        total = self._carried()
        sample = total[:: self.trained // SAMPLED_VALUES | 1] if factor_of else total[:0]
        sums = [sample.astype(np.float64)]
        for change in changes:
            packed, _ = self._split(change.codec, change.payload)
            self.packer.add_unpacked(change.codec, packed, total, total)
            sums.append(sample.astype(np.float64))
        return factor_of(np.diff(sums, axis=0)) if factor_of else 1.0

    def _pack_scaled(self, codec: Codec, factor: float) -> np.ndarray:
        """The error stays unscaled, since a later move scales it."""
        total = self._carried()
        if factor == 1:
            return self.packer.pack(codec, total)
        total *= np.float32(factor)
        packed = self.packer.pack(codec, total)
        total /= np.float32(factor)
        return packed

    def _next_buffers(
        self, changes: Sequence[Change], weights: Sequence[int], part: float
    ) -> np.ndarray:
        """A mean of values, since a sum of differences could make a variance negative."""
        former = self.values[self.trained :]
        if not len(former):
            return former
        sent = [self._split(change.codec, change.payload)[1] for change in changes]
        if type(self._rules.average) is Mean:
            average = mean_of_buffers(sent, weights)
        else:
            sifted, _ = self._rules.average.sift(sent, weights)
            average = former if sifted is None else sifted
        return _between(former, average, part)

    def apply(self, move: Move) -> None:
        """Go on to the child of the present head."""
        self.values = self._values_after(move)
        self.head = self.head.child(move.id, move.turn, move.entries)
        self._log.append(move)

    def _values_after(self, move: Move | Shortcut) -> np.ndarray:
        trained = self.trained
        values = np.empty_like(self.values)
        packed, values[trained:] = self._split(move.codec, move.payload)
        if len(self.momentum) and isinstance(move, Move):
            np.add(self.values[:trained], self._outer_step(move), out=values[:trained])
        else:
            self.packer.add_unpacked(move.codec, packed, self.values[:trained], values[:trained])
        values.flags.writeable = False
        return values

    def _outer_step(self, move: Move) -> np.ndarray:
        outer = self._rules.outer
        passes = min(max(1, move.part), WHOLE) / WHOLE
        velocity = self.momentum[: self.trained]
        step = move_of(outer, self.unpacked(move.codec, move.payload), velocity, passes)
        self.momentum = np.zeros_like(self.momentum)
        self.momentum[: self.trained] = coast_after(outer, step, velocity, passes)
        return step

    def advance_alone(self, values: np.ndarray, entry: Entry, turn: int) -> None:
        """Go on to the very values that the only member has trained."""
        head = self.head.child(self._rules.random_bits(ID_BITS), turn, [entry])
        self._replace(head, values, self.momentum)

    # Whole states.

    @property
    def state(self) -> State:
        """As float32. Rounded values get an id of their own, since the receiver takes them as exact."""
        head = self.head
        if self.is_rounded:
            head = head._replace(id=id_of(self.values, self.momentum))
        return State(self.index, head, self.values.view(np.uint8), self.momentum.view(np.uint8))

    @property
    def rounded_state(self) -> State:
        if not is_finite(self.values):  # packing would make zeros of them
            return self.state
        trained = self.trained
        packed = self.packer.pack(VALUE_CODEC, self.values[:trained].copy())
        momentum = self.momentum.view(np.uint8)
        if len(momentum):
            momentum = self.packer.pack(MOMENTUM_CODEC, self.momentum[:trained].copy())
        payload = self._payload(VALUE_CODEC, packed, self.values[trained:])
        return State(self.index, self.head, payload, momentum, is_rounded=True)

    def accepts_state(self, state: State) -> bool:
        """Whether it has the right length and a sound head, and does not spoil finite values."""
        if not state.head.is_within_reach_of(self.head):
            return False
        if state.is_rounded:
            has_momentum = self.packer.is_sound(MOMENTUM_CODEC, state.momentum)
            return self.accepts(VALUE_CODEC, state.values) and (
                has_momentum or not len(self.momentum)
            )
        if (len(state.values), len(state.momentum)) != (self.values.nbytes, self.momentum.nbytes):
            return False
        is_spoilt = not all(map(is_finite, self._vectors_in(state)))
        return not is_spoilt or self.head is NO_HEAD or not is_finite(self.values)

    def _vectors_in(self, state: State) -> tuple[np.ndarray, np.ndarray]:
        if not state.is_rounded:
            return state.values.view(np.float32), state.momentum.view(np.float32)
        packed, buffers = self._split(VALUE_CODEC, state.values)
        values = np.concatenate((self.packer.unpacked(VALUE_CODEC, packed), buffers))
        values.flags.writeable = False
        momentum = np.zeros_like(self.momentum)
        if len(momentum):
            momentum[: self.trained] = self.packer.unpacked(MOMENTUM_CODEC, state.momentum)
        return values, momentum

    def take_state(self, state: State) -> None:
        values, momentum = self._vectors_in(state)
        self._replace(state.head, values, momentum.copy(), state.is_rounded)

    def install(self, state: State) -> None:
        """Take a head that contains the present one, or else merge the two."""
        if state.head.contains(self.head):
            self.take_state(state)
        else:
            values, momentum = self._vectors_in(state)
            head, part = merged(self._rules.random_bits(ID_BITS), self.head, state.head)
            values = _between(self.values, values, part)
            self._replace(head, values, _between(self.momentum, momentum, part))

    def keep_rounding(self) -> None:
        """Make the rounded values a head of their own, since nobody has sent the exact ones."""
        head = self.head._replace(id=self._rules.random_bits(ID_BITS))
        self._replace(head, self.values, self.momentum)

    def _replace(
        self, head: Head, values: np.ndarray, momentum: np.ndarray, is_rounded: bool = False
    ) -> None:
        self.head = head
        self.is_rounded = is_rounded
        self.values = values
        self.momentum = momentum
        self._log.clear()

    # Earlier heads.

    def moves_after(self, id: int) -> list[Move] | None:
        """The moves from the head with this id to the present one; None if they are unknown."""
        if id == self.head.id:
            return []
        moves = []
        for move in reversed(self._log):
            moves.append(move)
            if move.parent == id:
                return moves[::-1]
        return None

    def moves_within(self, share: float) -> int:
        """How many of the last moves fit into this share of its bytes, or into `history_bytes`."""
        room = max(self.history_bytes, share * self.values.nbytes)
        totals = itertools.accumulate(len(move.payload) for move in reversed(self._log))
        return min(LOGGED_MOVES, sum(total <= room for total in totals))

    def trim_log(self, kept: int) -> None:
        while len(self._log) > kept:
            self._log.popleft()

    # Newcomers (newcomer.py).

    def answer_to(self, pull: Pull) -> State | Replay:
        """The cheapest way to this head, for a newcomer."""
        most_bytes = self.values.nbytes + self.momentum.nbytes
        if pull.is_rounded:
            most_bytes = REPLAY_FACTOR * self.packer.packed_bytes(VALUE_CODEC)
        for moves in map(self.moves_after, () if self.is_rounded else pull.saved_ids):
            if moves is not None and sum(len(move.payload) for move in moves) < most_bytes:
                checksum = id_of(self.values, self.momentum)
                return Replay(self.index, self.head, tuple(moves), checksum)
        return self.rounded_state if pull.is_rounded else self.state

    def replay(self, replay: Replay) -> None:
        """Take its head, if the moves lead there from the values that a newcomer has brought."""
        are_sound = all(self.accepts(move.codec, move.payload) for move in replay.moves)
        if self.head is NO_HEAD and are_sound and replay.head.is_within_reach_of(NO_HEAD):
            for move in replay.moves:
                self.values = self._values_after(move)
            if id_of(self.values, self.momentum) == replay.checksum:
                self.head = replay.head
                self._log.extend(replay.moves)  # for the next newcomer

    # Shortcuts (feed.py). There are none with an outer momentum.

    def values_at(self, id: int) -> np.ndarray | None:
        """The trained values of an earlier head, apart from their last bits; None if unknown."""
        if (moves := self.moves_after(id)) is None:
            return None
        negated = -self.values[: self.trained]
        for move in moves:
            packed, _ = self._split(move.codec, move.payload)
            self.packer.add_unpacked(move.codec, packed, negated, negated)
        return -negated

    def shortcut_from(self, parent: int, theirs: np.ndarray, codec: Codec) -> Shortcut:
        """For a member with these trained values. They are changed to those that it will have."""
        packed = self.packer.pack(codec, self.values[: self.trained] - theirs)
        self.packer.add_unpacked(codec, packed, theirs, theirs)
        head = self.head._replace(id=self._rules.random_bits(ID_BITS))
        payload = self._payload(codec, packed, self.values[self.trained :])
        return Shortcut(self.index, parent, head, codec, payload)

    def accepts_shortcut(self, shortcut: Shortcut) -> bool:
        head = shortcut.head
        is_next = shortcut.parent == self.head.id and head.contains(self.head)
        is_sound = self.accepts(shortcut.codec, shortcut.payload)
        return is_next and is_sound and head.is_within_reach_of(self.head)

    def take_shortcut(self, shortcut: Shortcut) -> None:
        self._replace(shortcut.head, self._values_after(shortcut), self.momentum, is_rounded=True)


def id_of(values: np.ndarray, momentum: np.ndarray = NO_MOMENTUM) -> int:
    """The id of a head that no hub has made."""
    crc = zlib.crc32(momentum.data, zlib.crc32(values.data))
    return zlib.adler32(values.data) << 28 ^ crc


def _between(ours: np.ndarray, theirs: np.ndarray, their_part: float) -> np.ndarray:
    """A weighted mean that is exact where both are equal."""
    mean = theirs if their_part == 1 else ours + np.float32(their_part) * (theirs - ours)
    mean.flags.writeable = False
    return mean
