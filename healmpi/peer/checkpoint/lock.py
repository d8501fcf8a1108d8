"""Keeps two members from saving in the same folder."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import os
import socket
import threading
import time
from pathlib import Path

LOG = logging.getLogger("healmpi.peer")

LOCK_WAIT_S = 5.0
"""A killed process keeps its lock until its last write has ended and its memory is freed."""

LEASE_S = 180.0
"""A shared disk keeps the lock of a dead machine for a while: NFSv4 by default for 90 s."""

LOCK_POLL_S = 0.05


class Taken(Exception):
    """Somebody else has the lock."""


_held: set[tuple[int, int, int]] = set()
"""Process, device and inode of each lock. lockf does not keep a process from locking twice."""

_taking = threading.Lock()


class Lock:
    """Uses lockf: unlike flock, a DataLoader's workers do not inherit it. Raises Taken, OSError.

    - lease_s: longest wait for a holder on another machine. The file names the holder's
    """

    def __init__(self, path: Path, lease_s: float = LEASE_S):
        with _taking:
            # Look before opening: closing any descriptor of the file would end the first lock.
            if path.exists() and _key_of(path.stat()) in _held:
                raise Taken
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
            self._key = _key_of(os.fstat(self._descriptor))
            _held.add(self._key)
        self.is_held = True
        try:
            self._take(path, lease_s)
        except BaseException:
            self.release()
            raise

    def _take(self, path: Path, lease_s: float) -> None:
        machine = _this_machine()
        if not self._wait(LOCK_WAIT_S):
            if lease_s <= LOCK_WAIT_S or os.pread(self._descriptor, len(machine), 0) == machine:
                raise Taken
            text = "another machine has locked %s; waiting up to %g s, in case it is dead"
            LOG.warning(text, path.parent, lease_s)
            if not self._wait(lease_s - LOCK_WAIT_S):
                raise Taken
        with contextlib.suppress(OSError):  # a full disk must not prevent a restart
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, machine, 0)

    def _wait(self, seconds: float) -> bool:
        """Returns whether it has got the lock."""
        deadline = time.monotonic() + seconds
        while not self._try():
            if time.monotonic() >= deadline:
                return False
            time.sleep(LOCK_POLL_S)
        return True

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


def _this_machine() -> bytes:
    """It changes when the machine starts, since a replacement may have the same name."""
    boot = b"\n"
    with contextlib.suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    return os.fsencode(socket.gethostname()) + b" " + boot


def _key_of(status: os.stat_result) -> tuple[int, int, int]:
    return os.getpid(), status.st_dev, status.st_ino
