"""What the user's loop and the second thread of a peer leave for each other.

Each attribute is written by one of them only, and replaced as a whole, so neither needs a lock. The
loop numbers its hand-overs in a team from 1. A `serial` names the last one that the thread has seen.
"""

from __future__ import annotations

import queue
import threading
from typing import NamedTuple

import numpy as np


class Handover(NamedTuple):
    """What the loop has learnt. Vectors are float32 [size].

    - values: its model
    - change: what its own steps have changed since the last hand-over; buffers are values
    - step, steps: the count of its steps, and how many of them are in the change
    - cost, work: the ticks of processor time that it has spent since then on the peer, and in all
    - linger: None unless the loop has ended; then the ticks that it waits for others
    """

    team: int
    serial: int
    values: np.ndarray
    change: np.ndarray
    step: int
    steps: int
    cost: int = 0
    work: int = 0
    linger: int | None = None


class Offer(NamedTuple):
    """The team's model, plus what it lacks of the hand-overs up to `serial`."""

    team: int
    serial: int
    model: np.ndarray


class Turn(NamedTuple):
    """The loop shall make its next hand-over when its count of steps has reached `step`.

    - kept: how much of that change its model keeps until the answer comes; see turns.py
    """

    team: int
    serial: int
    step: int
    kept: float = 1.0


class Desk:
    """From the loop:

    - steps, samples: how many it has made and seen
    - handovers: in their order
    - taken: the last offer that it has continued from

    From the thread:

    - offer, turn: the latest ones
    - awaits_step: whether each step must wake it, because the peer's share depends on that
    - carried: what came with the team's model, see BorrowedModel.carried
    - failure: why the thread has ended
    - missing: None until a peer that has finished may leave; then what its model lacks, or ''
    - has_joined, has_ended: set when the loop may begin, and after `missing`; both after a failure
    """

    def __init__(self) -> None:
        self.steps = 0
        self.samples = 0
        self.handovers = queue.SimpleQueue[Handover]()
        self.taken: Offer | None = None
        self.offer: Offer | None = None
        self.turn: Turn | None = None
        self.awaits_step = False
        self.carried = b""
        self.failure: Exception | None = None
        self.missing: str | None = None
        self.has_joined = threading.Event()
        self.has_ended = threading.Event()
