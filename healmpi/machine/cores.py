"""The cores that this process may use, read before a library can restrict them.

With OMP_PROC_BIND or KMP_AFFINITY, OpenMP binds the thread that loads torch to one core. A later
query would return that one core only.
"""

from __future__ import annotations

import os
import platform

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
