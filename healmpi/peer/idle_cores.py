"""How many of this process's cores have had nothing to do lately."""

import os
import time
from pathlib import Path

from healmpi.machine import cgroups

STAT = Path("/proc/stat")

INTERVAL_S = 1
IDLE_COLUMN = 4


class IdleCores:
    def __init__(self) -> None:
        self._read_at = time.monotonic()
        self._used_s = time.process_time()
        self._idle_s = _idle_s()
        self._count = 0.0

    def count(self) -> float:
        """Measured anew once a second. The quota of a cgroup limits it."""
        elapsed_s = time.monotonic() - self._read_at
        if elapsed_s >= INTERVAL_S:
            idle_s = _idle_s()
            used_s = time.process_time()
            unused_quota = cgroups.cpu_quota() - (used_s - self._used_s) / elapsed_s
            self._count = max(0, min((idle_s - self._idle_s) / elapsed_s, unused_quota))
            self._read_at += elapsed_s
            self._idle_s = idle_s
            self._used_s = used_s
        return self._count


def _idle_s() -> float:
    names = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    try:
        rows = map(str.split, STAT.read_text().splitlines())
        ticks = sum(int(row[IDLE_COLUMN]) for row in rows if row[0] in names)
    except OSError, ValueError, IndexError:
        return 0
    return ticks / os.sysconf("SC_CLK_TCK")
