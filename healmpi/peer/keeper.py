"""Saves the team's state now and then. A thread of its own writes it, so a disk delays nobody."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Hashable
from typing import Any

from healmpi.peer.checkpoints import Folder
from healmpi.peer.snapshot import Snapshot
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

USUAL_INTERVAL_S = 60
SHORTEST_INTERVAL_S = 0.5

LONGEST_INTERVAL_S = 1e9
"""As good as never. The ticks of a far longer one could overflow a float."""

CLOSING_S = 600.0
"""Longest wait for each of the last two writes."""


def interval_of(argument: str, seconds: Any, folder: Any) -> int:
    """The ticks between two checkpoints. Raises UsageError."""
    if seconds is None:
        return USUAL_INTERVAL_S * TICKS_IN_S
    if type(seconds) not in (int, float) or not SHORTEST_INTERVAL_S <= seconds < math.inf:
        raise UsageError(argument, seconds, f"expected seconds, at least {SHORTEST_INTERVAL_S}")
    if folder is None:
        raise UsageError(argument, seconds, "expected it only with a folder for the checkpoint")
    return round(min(seconds, LONGEST_INTERVAL_S) * TICKS_IN_S)


class Keeper:
    """For the member's thread. Times are ticks."""

    def __init__(self, folder: Folder, interval: int):
        self._folder = folder
        self._interval = interval
        self._due = interval
        self._version: Hashable = None  # of the state that is saved, or being saved
        self._has_failed = False
        self._thread: threading.Thread | None = None

    @property
    def is_busy(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def is_due(self, now: int) -> bool:
        return now >= self._due and not self.is_busy

    def save(self, now: int, version: Hashable, state: Callable[[], Snapshot]) -> None:
        """Begin to write, unless this version is saved."""
        if version == self._version or self.is_busy:
            return
        self._version = version
        self._due = now + self._interval
        self._thread = threading.Thread(
            target=self._write, args=(state(),), name="healmpi.Peer checkpoint", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError:  # Python 3.12 starts no thread once the program is ending
            self._thread.run()
            self._thread = None

    def _write(self, state: Snapshot) -> None:
        try:
            self._folder.save(state)
        except OSError as error:
            self._version = None
            if not self._has_failed:
                LOG.warning(
                    "the state after %d steps cannot be saved in %s (%s); earlier checkpoints stay",
                    state.progress,
                    self._folder.path,
                    error.strerror,
                )
            self._has_failed = True
        else:
            self._has_failed = False

    def wait(self) -> None:
        if self._thread is not None:
            self._thread.join(CLOSING_S)
