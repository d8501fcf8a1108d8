"""Advisory locks between processes. A lock ends when its file is closed or its holder dies.

On a file system without locks, which is common on clusters, every lock is granted.

Locks of flock(2) and lockf(3) do not see each other on Linux. So a lock file must keep its `Kind`,
or two versions of healmpi no longer exclude each other.
"""

import contextlib
import enum
import errno
import fcntl
import os
import threading
import time
from pathlib import Path

POLL_S = 0.02
"""Pause between two attempts to get a lock."""


class Kind(enum.Enum):
    """Whom a lock excludes, and whether child processes inherit it."""

    EXCLUSIVE = enum.auto()
    """flock: excludes all who have opened the file separately. Children inherit it."""

    SHARED = enum.auto()
    """flock: conflicts only with EXCLUSIVE, so it shows whether somebody holds that."""

    PROCESS = enum.auto()
    """lockf: excludes other processes, children too. Take it through `ProcessLock`."""


def acquire(descriptor: int, kind: Kind = Kind.EXCLUSIVE, wait_s: float = 0.0) -> bool:
    """Lock an open file or folder. Returns False if another still holds it after `wait_s`."""
    deadline = time.monotonic() + wait_s
    while not _try_once(descriptor, kind):
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
    return True


def _try_once(descriptor: int, kind: Kind) -> bool:
    system_call = fcntl.lockf if kind is Kind.PROCESS else fcntl.flock
    mode = fcntl.LOCK_SH if kind is Kind.SHARED else fcntl.LOCK_EX
    try:
        system_call(descriptor, mode | fcntl.LOCK_NB)
    except OSError as error:
        # Any other error says that the file system has no locks.
        conflicts = (errno.EAGAIN, errno.EACCES) if kind is Kind.PROCESS else (errno.EAGAIN,)
        return error.errno not in conflicts
    return True


class Taken(Exception):
    """Somebody else holds the lock."""


class ProcessLock:
    """A lock file that forked children, such as a DataLoader's workers, do not keep locked.

    The constructor opens or creates the file, and `acquire` locks it. The system lets a process
    take its own lock again, so the constructor raises Taken if this process has the file open as a
    lock already. It raises OSError if the file cannot be written, or is a symbolic link.
    """

    def __init__(self, path: Path):
        with _opening:
            # Look before opening: closing any descriptor of the file would end the first lock.
            with contextlib.suppress(FileNotFoundError):
                if _identity(path.stat()) in list(_open_locks.values()):
                    raise Taken
            self.descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
            _open_locks[self] = _identity(os.fstat(self.descriptor))
        self.is_open = True

    def acquire(self, wait_s: float = 0.0) -> bool:
        """Lock the file. Returns False if another process still holds it after `wait_s`."""
        return acquire(self.descriptor, Kind.PROCESS, wait_s)

    def close(self) -> None:
        """Release the lock. The file stays, since another process may be waiting with it open."""
        if self.is_open:
            self.is_open = False
            os.close(self.descriptor)
            del _open_locks[self]


_open_locks: dict[ProcessLock, tuple[int, int, int]] = {}
"""The `_identity` of each open lock file."""

_opening = threading.Lock()


def _identity(status: os.stat_result) -> tuple[int, int, int]:
    """Process, device and inode. A forked child inherits `_open_locks`, but none of the locks."""
    return os.getpid(), status.st_dev, status.st_ino
