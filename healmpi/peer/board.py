"""What a loop tells the other peers of its team, and what it learns of them."""

from __future__ import annotations

from collections.abc import Callable


class Board:
    """There is no lock, since each attribute has one writer and is replaced as a whole.

    - wake: makes the background thread look at the board
    - awaits_trainers: whether `close` waits for as long as other peers make steps
    """

    def __init__(self) -> None:
        self.wake: Callable[[], None] = lambda: None
        self.awaits_trainers = False
