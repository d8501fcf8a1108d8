"""The cores that this process may use, read before a library can restrict them.

With OMP_PROC_BIND or KMP_AFFINITY, OpenMP binds the thread that loads torch to one core. A later
query would return that one core only.
"""

import math
import os
import platform
import time

GIVEN = frozenset(os.sched_getaffinity(0))
"""Numbers of the cores that this process could run on when it started."""

BINDING_VARIABLES = ("OMP_PROC_BIND", "OMP_PLACES", "GOMP_CPU_AFFINITY", "KMP_AFFINITY")


def machine() -> str:
    """Identifies the running kernel, and so the machine whose cores this process uses."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read()
    except OSError:
        return platform.node()


def as_text(cores: frozenset[int] = GIVEN) -> str:
    """The cores as ranges in the format of taskset, for example 0-3,8."""
    found: list[list[int]] = []
    for core in sorted(cores):
        if found and core == found[-1][1] + 1:
            found[-1][1] = core
        else:
            found.append([core, core])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in found)


def lost() -> str:
    """Say what has restricted this process to fewer cores; empty if nothing has."""
    now = len(os.sched_getaffinity(0))
    if now >= len(GIVEN):
        return ""
    named = (
        ", ".join(f"{name}={os.environ[name]}" for name in BINDING_VARIABLES if name in os.environ)
        or "a library"
    )
    return f"{named} has bound this process to {now} of its {len(GIVEN)} cores"


class CoreWait:
    """Measures for how much of the time this thread is ready to run, but has no core."""

    def __init__(self) -> None:
        self._begun = time.perf_counter()
        self._waited_before_s = _waited_s()

    def share(self) -> float:
        """NaN if the kernel does not count."""
        return (_waited_s() - self._waited_before_s) / (time.perf_counter() - self._begun)


def _waited_s() -> float:
    try:
        with open("/proc/thread-self/schedstat", encoding="ascii") as file:
            _, waited_ns, _ = file.read().split()
    except OSError, ValueError:
        return math.nan
    return int(waited_ns) / 1e9
