"""The changes of a node on their way into the global model.

A node keeps each change until the receipts of all slices name later ones. It sends a hub what that
hub lacks, and says to which marks this must be added. The hub refuses it if it has other marks. So a
slice may be lost, come twice or go to a new hub, and each change still counts once.

A node is *apart* in a slice if it cannot say what the hub lacks: it has begun with a model of its
own, or the hub continues the other side of a partition. It then sends its whole model, and the hub
takes the mean of all such models and its own, weighted by the nodes for which each stands.

A node counts on from the cycle in which its life begins, and seals at most one change for each cycle.
So it mistakes no former life for its own, and the numbers of all nodes stay close together.

All vectors are dealt. In a change, the buffers are values and not differences.

With a codec, the error of rounding a slice is added to the next one. A slice that must be sent again
is rounded again, so each loss adds the noise of one rounding, which has no bias.
"""

from collections.abc import Iterator

import numpy as np

from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.marks import Marks
from healmpi.algorithms.heal_fast.notes import PRIVATE, Label, checksum, place_of
from healmpi.algorithms.heal_fast.piecewise import Piecewise, Span
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, no_error
from healmpi.state import Stateful

KEPT_COUNTED = 3
"""So many changes stay after they were counted, for a new hub that has missed their versions.

When slices move several times in a row, a hub can begin with values that are two rounds old.
"""

PACKED = np.uint32
"""The type by which a kept change that is packed differs from the others."""


class Outbox(Stateful):
    """origin: the number before that of its first change.

    - last: the number of the last change that was sealed
    - unsent: the changes since then; None: there are none
    """

    _codec: SliceCodec | None = None  # without one, a checkpoint has nothing about codecs

    def __init__(self, size: int, trained: int, origin: int, codec: SliceCodec | None = None):
        self._size = size
        self._trained = trained
        self._origin = self.last = origin
        self._forgotten = origin  # the last change that is no longer kept
        self.unsent: np.ndarray | None = None
        self._kept: dict[int, tuple[np.ndarray, float, int]] = {}  # change, share, tick of sealing
        self._told = Piecewise(size, 0)  # its marks in the last receipts
        self._counted = Piecewise(size, origin)  # its marks in its copy of the global model
        self._sent: dict[int, int] = {}  # hub -> the last change that it should have by now
        self._repeated: dict[int, int] = {}  # hub -> the change with which the node went back
        if codec is not None:
            self._codec = codec
            self._error = no_error(trained)

    # Changes.

    def add(self, change: np.ndarray) -> None:
        if self.unsent is not None:
            change = change.copy()
            change[: self._trained] += self.unsent[: self._trained]
        self.unsent = change

    def seal(self, share: float, tick: int) -> None:
        """Give the unsent changes a number and their share."""
        assert self.unsent is not None
        self.last += 1
        self._kept[self.last] = self.unsent, share, tick
        self.unsent = None

    @property
    def uncounted(self) -> int:
        """Number of sealed changes that the node's copy does not have in all slices."""
        return self.last - self._counted.least((0, self._size))

    def added_to(self, copy: GlobalCopy) -> np.ndarray:
        """The global model plus the node's own changes that it lacks, in full.

        While a change is under way, the outer momentum is added too. That much of the answer is
        known in advance (eager updates: Kale, Douillard and Donchev 2025, arXiv 2502.12996).
        """
        if self.unsent is None and not self.uncounted:
            return copy.dealt
        model = self._with_uncounted(copy, (0, self._size))
        for start, stop, mark in self._counted.pieces((0, self._size)):
            if copy.coast is not None and mark < self.last:
                model[start:stop] += copy.coast[start:stop]
        if self.unsent is not None:
            self._add_into(model, 0, (0, self._size), self.unsent)
        return model

    def _with_uncounted(self, copy: GlobalCopy, span: Span) -> np.ndarray:
        offset, end = span
        model = copy.dealt[offset:end].copy()
        for start, stop, mark in self._counted.pieces(span):
            for change, _ in self._kept_after(mark):
                self._add_into(model, offset, (start, stop), change)
        return model

    def _kept_after(self, mark: int) -> Iterator[tuple[np.ndarray, float]]:
        """The later changes, each with its share."""
        for number, (kept, share, _) in self._kept.items():
            if number <= mark:
                continue
            change: np.ndarray | None = kept
            if kept.dtype == PACKED:
                assert self._codec is not None
                change = self._codec.unpacked(kept.view(np.float32), (0, self._size))
            assert change is not None
            yield change, share

    def _add_into(
        self, target: np.ndarray, offset: int, span: Span, change: np.ndarray, share: float = 1.0
    ) -> None:
        """Add a span of a change to a vector that begins at the place `offset`."""
        start, stop = span
        middle = min(stop, max(start, self._trained))
        values = change[start:middle]
        target[start - offset : middle - offset] += values if share == 1 else values * share
        target[middle - offset : stop - offset] = change[middle:stop]

    # Sending.

    def part_for(
        self, hub: int, span: Span, copy: GlobalCopy, travels: bool = True
    ) -> tuple[np.ndarray, int] | None:
        """The vector and the number of a SLICE with what a hub lacks; None if it lacks nothing.

        travels: the hub is another node
        """
        marks = ((*span, self._sent[hub]),) if hub in self._sent else self._told.pieces(span)
        if self._least(marks) == self.last:
            return None
        if hub not in self._sent:
            self._repeated[hub] = self.last
        self._sent[hub] = self.last
        is_whole = self._is_apart(marks, copy)
        vector = self._with_uncounted(copy, span) if is_whole else self._after(marks, copy)
        if not is_whole:
            vector = self._payload(vector, span, travels)
        vector.flags.writeable = False
        return vector, Label(self.last, is_whole, place_of(span), checksum(marks)).as_number()

    def _payload(self, total: np.ndarray, span: Span, travels: bool) -> np.ndarray:
        """The result of `_after` in the form of a SLICE."""
        start, _ = span
        count = max(0, self._trained - start)
        changes = total[:count]
        buffers = total[count:]
        if self._codec is not None and travels:
            changes, _ = self._codec.rounded(changes, self._error[slice(*span)])
        if not len(buffers):
            return changes
        _, share, _ = self._kept[self.last]
        return np.concatenate((changes, buffers * share, [share]), dtype=np.float32)

    def _after(self, marks: Marks, copy: GlobalCopy) -> np.ndarray:
        """The weighted sum of the changes after these marks."""
        offset, end = _span_of(marks)
        total = np.empty(end - offset, np.float32)
        for start, stop, mark in marks:
            piece = total[start - offset : stop - offset]
            count = max(0, min(stop, self._trained) - start)
            changes = self._kept_after(self._own(mark))
            if first := next(changes, None):
                change, share = first
                np.multiply(change[start : start + count], share, out=piece[:count])
                piece[count:] = change[start + count : stop]
            else:
                piece[:count] = 0
                piece[count:] = copy.dealt[start + count : stop]
            for change, share in changes:
                self._add_into(total, offset, (start, stop), change, share)
        return total

    def go_back(self, hub: int) -> None:
        """Assume that a hub has only what the receipts have said."""
        self._sent.pop(hub, None)
        self._repeated.pop(hub, None)

    # Receipts.

    def hear(self, hub: int, marks: Marks, refused: int) -> None:
        """Note what a receipt says."""
        for start, stop, mark in marks:
            self._told.put(start, stop, mark)
        # Slices that were sent before the node went back are refused as well.
        if hub in self._sent and self._repeated[hub] <= refused <= self.last:
            self.go_back(hub)

    def is_apart(self, span: Span, copy: GlobalCopy) -> bool:
        return self._is_apart(self._told.pieces(span), copy)

    def _is_apart(self, marks: Marks, copy: GlobalCopy) -> bool:
        least = self._least(marks)
        if least < self._forgotten:
            return True
        if least > self._origin:
            return False
        return copy.version(_span_of(marks)) == PRIVATE

    def count(self, marks: list[Marks]) -> int | None:
        """Note the marks of slices that the copy has taken.

        Returns when the latest change in them was sealed; None if they have none that is kept.
        """
        latest = self._origin
        for pieces in marks:
            for start, stop, mark in pieces:
                self._counted.put(start, stop, self._own(mark))
                latest = max(latest, self._own(mark))
        sealed_at = None
        if latest in self._kept:
            _, _, sealed_at = self._kept[latest]
        counted = self.last - self.uncounted
        self._forgotten = max(self._forgotten, counted - KEPT_COUNTED)
        self._kept = {
            number: kept for number, kept in self._kept.items() if number > self._forgotten
        }
        if self._codec is not None:
            self._pack_counted(self._codec)
        return sealed_at

    def _pack_counted(self, codec: SliceCodec) -> None:
        """A counted change is rarely needed again, so it need not take the memory of a model."""
        counted = self.last - self.uncounted
        for number, (change, share, sealed_at) in self._kept.items():
            if number <= counted and change.dtype != PACKED:
                packed = codec.pack_with_buffers(change, (0, self._size))
                self._kept[number] = packed.view(PACKED), share, sealed_at

    def _own(self, mark: int) -> int:
        return mark if self._origin <= mark <= self.last else self._origin

    def _least(self, marks: Marks) -> int:
        return min(self._own(mark) for _, _, mark in marks)


def _span_of(marks: Marks) -> Span:
    start, _, _ = marks[0]
    _, stop, _ = marks[-1]
    return start, stop
