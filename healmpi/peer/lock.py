"""Keeps two members from saving in the same folder."""

from __future__ import annotations

import errno
import fcntl
import os
import threading
import time
from pathlib import Path

LOCK_WAIT_S = 5.0
"""A killed process keeps its lock until its last write has ended and its memory is freed."""

LOCK_POLL_S = 0.05


class Taken(Exception):
    """Somebody else has the lock."""


_held: set[tuple[int, int, int]] = set()
"""Process, device and inode of each lock. lockf does not keep a process from locking twice."""

_taking = threading.Lock()


class Lock:
    """Uses lockf: unlike flock, a DataLoader's workers do not inherit it. Raises Taken, OSError."""

    def __init__(self, path: Path):
        with _taking:
            # Look before opening: closing any descriptor of the file would end the first lock.
            if path.exists() and _key_of(path.stat()) in _held:
                raise Taken
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
            self._key = _key_of(os.fstat(self._descriptor))
            _held.add(self._key)
        self.is_held = True
        try:
            self._wait()
        except BaseException:
            self.release()
            raise

    def _wait(self) -> None:
        deadline = time.monotonic() + LOCK_WAIT_S
        while not self._try():
            if time.monotonic() >= deadline:
                raise Taken
            time.sleep(LOCK_POLL_S)

    def _try(self) -> bool:
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            # Any other error says that the file system has no locks.
            return error.errno not in (errno.EACCES, errno.EAGAIN)
        return True

    def release(self) -> None:
        """The file stays, since another process may be waiting with it open."""
        if self.is_held:
            self.is_held = False
            os.close(self._descriptor)
            _held.discard(self._key)


def _key_of(status: os.stat_result) -> tuple[int, int, int]:
    return os.getpid(), status.st_dev, status.st_ino
