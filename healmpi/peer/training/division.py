"""Divides a loader among the peers that would draw the same batches from it, as DDP's ranks do.

Each peer shows the others the *marks* of its loader (marks.py). Peers whose marks agree are *twins*.
Of n twins each takes every n-th batch, and drops the others. With each pass it moves on to the next
twin's batches, so none is left to a slow peer for good. A peer without a twin drops nothing.

When a twin comes or goes, all go on behind the furthest one.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from healmpi.peer.board import UNKNOWN_MARKS, Board, Cursor, Reader
from healmpi.peer.training import marks
from healmpi.peer.training.reseeding import is_reshuffled
from healmpi.settings import UsageError, plural

if TYPE_CHECKING:
    from healmpi.peer.stages.course import Course

ANSWER_TIMEOUT_S = 3.0
"""Longest wait of a loop's first batch for the others' marks. A twin that is later goes on behind it."""

ANSWER_POLL_S = 0.01


class _Part(NamedTuple):
    """One twin's batches: from `since` on, those of its rank among `size`, in the pass `passes`."""

    rank: int = 0
    size: int = 1
    passes: int = 0
    since: int = 0


class Division:
    """One loop's passes over its loaders. All ranks of a site make the same calls.

    - unit: so many batches in a row stay together, since they make one step
    - obstacle: why this loop cannot drop batches, if it cannot
    - marks: of the batches in this pass
    - batches: how many it has read in this pass, the dropped ones too
    - has_ended, has_dropped: whether this pass has no further batch; whether any was dropped so far
    """

    def __init__(self, course: Course, loaders: Sequence[Any], unit: int = 1, obstacle: str = ""):
        self._course = course
        self._loaders = loaders
        self._unit = unit
        self._obstacle = obstacle
        # Marks would give away a private peer's data.
        self._compares = not (course.is_private or is_reshuffled(loaders))
        self._sample_marks = UNKNOWN_MARKS if marks.can_sample(loaders) else ""
        self._part = _Part(passes=-1)
        self._twins: list[Reader] = []
        self._has_begun = False
        self.marks = ""
        self.batches = 0
        self.has_ended = False
        self.has_dropped = False

    def begin_pass(self, number: int, batches: int = 0, marks: str = "") -> None:
        """batches, marks: those of a pass that goes on after a restart."""
        self._part = self._part._replace(passes=max(number, self._part.passes + 1), since=0)
        self.batches = batches
        self.marks = marks if batches else ""
        self.has_ended = False

    def take(self, source: Iterator[Any]) -> Any:
        """This peer's next batch. Raises StopIteration at the end of the pass, and UsageError."""
        index = self.batches
        batch = self._read(source)
        if self._compares and index % self._unit == 0:
            self._consult(index)
        while not self._is_own(index):
            try:
                batch = self._drop(source)
            except StopIteration:  # a pass without a batch would end a training
                self._check_length()
                return batch
            index += 1
        # So a trainer knows with this batch that the pass is over.
        try:
            while not self._is_own(self.batches):
                self._drop(source)
        except StopIteration:
            pass
        self._show(self.batches)
        return batch

    def _is_own(self, index: int) -> bool:
        rank, size, passes, since = self._part
        return index >= since and (index // self._unit - passes) % size == rank

    def _read(self, source: Iterator[Any]) -> Any:
        try:
            batch = next(source)
        except StopIteration:
            self.has_ended = True
            raise
        if self._compares and marks.is_due(self.batches, self.marks):
            self.marks += marks.mark_of(batch)
        self.batches += 1
        return batch

    def _drop(self, source: Iterator[Any]) -> Any:
        self.has_dropped = True
        self._course.has_divided = True
        return self._read(source)

    def _check_length(self) -> None:
        if self._part.rank * self._unit >= self.batches:
            steps = plural(-(-self.batches // self._unit), "step")
            raise UsageError(
                f"{self._part.size} peers have the same batches, which last for only {steps}, so "
                "this one would add nothing. Use smaller batches, or fewer peers"
            )

    # The others.

    def _show(self, batches: int) -> None:
        if self._compares and (board := self._course.board):
            _, size, passes, since = self._part
            board.cursor = Cursor(self._sample_marks or self.marks, passes, batches, size, since)

    def _consult(self, index: int) -> None:
        is_first_batch = not self._has_begun
        self._has_begun = True
        peers = self._course.session.place.size
        if peers == 1 and self._part.size == 1:
            return
        fields = self._course.session.on_first(lambda _: self._new_part(index, is_first_batch))
        if fields is None:
            return
        part = _Part(*fields)
        if not self._obstacle:
            self._part = part
        elif part.rank > 0:
            raise UsageError(f"another peer has the same batches, and {self._obstacle}")

    def _new_part(self, index: int, awaits_answers: bool) -> _Part | None:
        """None if the twins are the same. Further ranks then keep their own count of passes."""
        board = self._course.board
        if board is None:  # the stage has ended
            return _Part(passes=self._part.passes)
        if self._sample_marks == UNKNOWN_MARKS:
            self._sample_marks = marks.of_samples(self._loaders)
        had_marks = board.cursor.has_marks
        self._show(index)
        if awaits_answers or not had_marks:
            board.wake()
        if awaits_answers and board.cursor.has_marks:
            self._await_answers(board)
        former = self._twins
        self._twins = [one for one in board.readers if marks.agree(one.cursor, board.cursor)]
        if [one.name for one in former] == [one.name for one in self._twins]:
            return None
        names = {reader.name for reader in board.readers}
        gone = [one for one in former if one.name not in names]  # a live one has other batches
        return self._behind(index, [board.last_cursors.get(one.name, one.cursor) for one in gone])

    def _await_answers(self, board: Board) -> None:
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while time.monotonic() < deadline:
            answers = sum(reader.has_answered for reader in board.readers)
            if answers >= self._course.session.place.size - 1:
                return
            time.sleep(ANSWER_POLL_S)

    def _behind(self, index: int, gone: list[Cursor]) -> _Part:
        """The part among the present twins. It leaves out what they or the former ones have had."""
        size = 1 + len(self._twins)
        rank = sum(twin.comes_before for twin in self._twins)
        reached = [(self._part.passes, index)]
        reached += [(cursor.passes, cursor.batches) for cursor in gone]
        for _, cursor, *_ in self._twins:
            has_made_room = cursor.twins == size
            reached.append((cursor.passes, cursor.since if has_made_room else cursor.batches))
        passes, since = max(reached)
        return _Part(rank, size, passes, -(-since // self._unit) * self._unit)
