"""What a loop tells the other peers of its team, and what it learns of them.

The background thread carries it in the progress table (protocol/membership/progress_table.py).
"""

import time
from collections.abc import Callable
from typing import NamedTuple, SupportsFloat

LOSS_INTERVAL_S = 0.5
"""The loss is the mean over at least this time. On a GPU, each reading waits for the device."""

MARK_DIGITS = 8
LONGEST_MARKS = 64 * MARK_DIGITS
UNKNOWN_MARKS = "?"
"""The loop reads a loader, whose marks will follow."""


class Cursor(NamedTuple):
    """Where a loop is in its loader (training/division.py).

    - marks: digests by which others recognize the same batches; '' if it has none to compare
    - passes, batches: those that it has finished, and those that it has read in the present pass
    - twins, since: among how many peers it divides them, and from which batch of this pass on
    """

    marks: str = ""
    passes: int = 0
    batches: int = 0
    twins: int = 1
    since: int = 0

    @property
    def has_marks(self) -> bool:
        return self.marks not in ("", UNKNOWN_MARKS)


class Reader(NamedTuple):
    """Another peer that trains.

    - comes_before: in an order that all peers have
    - has_answered: its cursor is newer than this loop's first marks
    """

    name: str
    cursor: Cursor
    comes_before: bool
    has_answered: bool


class Contribution(NamedTuple):
    """What one machine has added to a training, over all its restarts.

    - away_s: the part of the training in which it was no member
    - interval: its steps between two averages at the end; 0 if that is not known
    """

    name: str
    steps: int
    away_s: float
    interval: float


class Board:
    """There is no lock, since each attribute has one writer and is replaced as a whole.

    From the loop:

    - awaits_trainers: whether `close` waits for as long as other peers make steps
    - cursor, loss: its place in its loader, and its recent training loss

    From the thread:

    - wake: makes it look at the board
    - readers: the other peers that train, once this loop has shown marks
    - last_cursors: by name, also those of the peers that have just finished or gone
    - is_writer: as in Peer
    - contributions: those of all machines, once the loop has its last model
    """

    def __init__(self) -> None:
        self.awaits_trainers = False
        self.cursor = Cursor()
        self.loss: float | None = None
        self.wake: Callable[[], None] = lambda: None
        self.readers: list[Reader] = []
        self.last_cursors: dict[str, Cursor] = {}
        self.is_writer = True
        self.contributions: list[Contribution] = []
        self._losses: list[SupportsFloat] = []
        self._loss_due = 0.0

    def note_loss(self, loss: SupportsFloat) -> None:
        """loss: of one step, as a number or a detached tensor."""
        self._losses.append(loss)
        if (now := time.monotonic()) >= self._loss_due:
            self.loss = float(sum(self._losses)) / len(self._losses)  # type: ignore[arg-type]
            self._losses = []
            self._loss_due = now + LOSS_INTERVAL_S
