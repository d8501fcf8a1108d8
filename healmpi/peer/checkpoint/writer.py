"""Asynchronous checkpoints: a thread of its own writes each, so a slow disk delays nobody."""

import logging
import math
import threading
from collections import deque
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

DEFAULT_INTERVAL_S = 60
SHORTEST_INTERVAL_S = 0.5

LONGEST_INTERVAL_S = 1e9
"""Longer intervals are cut to this one, since their ticks could overflow a float."""

WRITE_TIMEOUT_S = 600.0
"""Longest wait for each of the last two writes."""


def interval_of(argument: str, seconds: Any, folder: Any) -> int:
    """The ticks between two checkpoints. Raises UsageError."""
    if seconds is None:
        return DEFAULT_INTERVAL_S * TICKS_IN_S
    if type(seconds) not in (int, float) or not SHORTEST_INTERVAL_S <= seconds < math.inf:
        raise UsageError(argument, seconds, f"expected seconds, at least {SHORTEST_INTERVAL_S}")
    if folder is None:
        raise UsageError(argument, seconds, "expected it only with a folder for the checkpoint")
    return round(min(seconds, LONGEST_INTERVAL_S) * TICKS_IN_S)


class Saved(NamedTuple):
    """A checkpoint that is on the disk: its steps, and the tick of its state."""

    progress: int
    tick: int


class CheckpointWriter:
    """Writes one checkpoint at a time for the background thread. Times are ticks (microseconds).

    - saved: its last good checkpoint
    - error: why its last save has failed, or ''
    - local: the file of the peer's local layers, for the next save. Any thread may set it
    """

    def __init__(self, folder: Folder, interval: int):
        self.folder = folder
        self.saved: Saved | None = None
        self.error = ""
        self.local = b""
        self._saved_local = self.local
        self._interval = interval
        self._due = interval
        self._version: Hashable = None  # of the state that is saved, or being saved
        self._given_up = deque[tuple[Snapshot, Path]]()
        self._thread: threading.Thread | None = None

    @property
    def is_busy(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    @property
    def has_pending_backup(self) -> bool:
        """Whether a state that was passed to `queue_backup` is still to be written."""
        return bool(self._given_up)

    def is_due(self, now: int) -> bool:
        return now >= self._due and not self.is_busy

    def hurry(self) -> None:
        """Make the next save due. Any thread may call this."""
        self._due = 0

    def queue_backup(self, state: Snapshot) -> Path:
        """Queue a backup of a state that another replaces, and return the backup's folder.

        No later save succeeds before the backup is written.
        """
        if state.folder is not None and state.folder != self.folder.path:  # it stays there
            return state.folder
        place = self.folder.new_place(state)
        self._given_up.append((state, place))
        self.hurry()
        return place

    def save(self, now: int, version: Hashable, state: Callable[[], Snapshot]) -> None:
        """Begin to write `state()`, unless this version is saved. Version None: only the rest."""
        is_new = version not in (None, self._version)
        has_local = self.local is not self._saved_local  # a loop may train nothing else
        if self.is_busy or not (is_new or has_local or self._given_up):
            return
        self._version = version
        self._due = now + self._interval
        self._thread = threading.Thread(
            target=self._write,
            args=(state() if is_new else None, now),
            name="healmpi.Peer checkpoint",
            daemon=True,
        )
        try:
            self._thread.start()
        except RuntimeError:  # Python starts no thread once the program is ending
            self._thread.run()
            self._thread = None

    def _write(self, state: Snapshot | None, now: int) -> None:
        try:
            while self._given_up:
                self.folder.set_aside(*self._given_up[0])
                self._given_up.popleft()
            if (local := self.local) is not self._saved_local:
                self.folder.save_local(local)
                self._saved_local = local
            if state is not None:
                self.folder.save(state)
                self.saved = Saved(state.progress, now)
        except Exception as error:  # whatever it is, the training goes on
            self._version = None
            self._note_error(getattr(error, "strerror", None) or repr(error))
        else:
            self._note_error("")

    def _note_error(self, error: str) -> None:
        path = self.folder.path
        if error and error != self.error:
            LOG.warning(
                "the state cannot be saved in %s (%s); earlier checkpoints stay", path, error
            )
        elif self.error and not error:
            LOG.warning("the state is saved in %s again", path)
        self.error = error

    def wait(self) -> None:
        if self._thread is not None:
            self._thread.join(WRITE_TIMEOUT_S)
        if self.is_busy:
            self._note_error(f"the disk has not answered for {WRITE_TIMEOUT_S:g} s")
