"""The lock that keeps two peers or hubs from saving checkpoints in the same folder.

A restarted process may find the lock of its predecessor, so it waits: briefly if the holder is on
this machine, and for the lease of a shared file system if it is on another.
"""

import contextlib
import logging
import os
import socket
from pathlib import Path

from healmpi.files.locks import ProcessLock, Taken

LOG = logging.getLogger("healmpi.peer")

LOCK_WAIT_S = 5.0
"""The wait for any holder. A killed process keeps its lock until its memory is freed and its last
write has ended."""

LEASE_S = 180.0
"""The wait for a holder on another machine. NFSv4 by default keeps a dead one's lock for 90 s."""


def take_lock(path: Path, lease_s: float) -> ProcessLock:
    """Lock the file, and write the name of this machine into it. Raises Taken and OSError.

    - lease_s: the longest wait if the file names another machine
    """
    machine = _this_machine()
    with contextlib.ExitStack() as undo:
        lock = ProcessLock(path)
        undo.callback(lock.close)
        if not lock.acquire(LOCK_WAIT_S):
            if lease_s <= LOCK_WAIT_S or os.pread(lock.descriptor, len(machine), 0) == machine:
                raise Taken
            text = "another machine has locked %s; waiting up to %g s, in case it is dead"
            LOG.warning(text, path.parent, lease_s)
            if not lock.acquire(lease_s - LOCK_WAIT_S):
                raise Taken
        with contextlib.suppress(OSError):  # a full disk must not prevent a restart
            os.ftruncate(lock.descriptor, 0)
            os.pwrite(lock.descriptor, machine, 0)
        undo.pop_all()
    return lock


def _this_machine() -> bytes:
    """The host name and the boot ID, since the replacement of a machine may have the same name."""
    boot = b"\n"
    with contextlib.suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    return os.fsencode(socket.gethostname()) + b" " + boot
