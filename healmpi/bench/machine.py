"""The machine of a benchmark: the clock, the cores of each rank, and load by other processes.

Each rank is pinned to one core, unless the launcher has done so.
"""

import socket
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.machine.cores import GIVEN

READINGS = 2000

BUSY_SHARE = 0.05
"""Load by other processes is reported if it takes at least this fraction of the cores."""

STAT = Path("/proc/stat")

TICKS_IN_S = 100
"""Unit of the times in /proc/stat: USER_HZ (proc(5)), which is 100 on all current Linux systems."""


SIBLINGS = "/sys/devices/system/cpu/cpu{}/topology/thread_siblings_list"
"""File that lists the hardware threads of the same core."""


class Location(NamedTuple):
    """Location of a rank.

    cores: allowed core numbers; second hardware threads of a core come last.
    """

    host: str
    cores: tuple[int, ...]


def here() -> Location:
    """Return the location of this rank."""
    seen: set[str] = set()
    first: list[int] = []
    later: list[int] = []
    for core in sorted(GIVEN):
        siblings = _siblings(core)
        (later if siblings in seen else first).append(core)
        seen.add(siblings)
    return Location(socket.gethostname(), (*first, *later))


def _siblings(core: int) -> str:
    try:
        return Path(SIBLINGS.format(core)).read_text(encoding="ascii")
    except OSError:
        return str(core)


def cores_of_ranks(places: Sequence[Location]) -> list[frozenset[int]]:
    """Return the cores that each rank should use.

    If a launcher allows all ranks of a machine to use the same cores, and there are enough, each
    rank gets its own. Two ranks that wait for each other on one core would alternate every few
    milliseconds, and the scheduler might never move them apart.
    """
    found = []
    for rank, place in enumerate(places):
        near = [other for other, one in enumerate(places) if one.host == place.host]
        same_cores = all(places[other].cores == place.cores for other in near)
        has_own_core = same_cores and 1 < len(near) <= len(place.cores)
        found.append(frozenset({place.cores[near.index(rank)]} if has_own_core else place.cores))
    return found


def clock() -> tuple[float, float]:
    """Return the smallest observed step of the clock, and the time to read it, in seconds."""
    stamps = np.array([time.perf_counter() for _ in range(READINGS)])
    steps = np.diff(stamps)
    seen = steps[steps > 0]
    resolution = time.get_clock_info("perf_counter").resolution
    if len(seen) < len(steps) and len(seen):
        resolution = max(resolution, float(seen.min()))
    return resolution, float(np.median(steps))


def _busy_s(of: Collection[int]) -> float:
    """Return the seconds that these cores have worked since boot, for all processes.

    Returns 0 if that is unknown.
    """
    try:
        lines = STAT.read_text(encoding="ascii").splitlines()
    except OSError:
        return 0.0
    found = 0
    for name, *times in (line.split() for line in lines if line.startswith("cpu")):
        if name[3:].isdigit() and int(name[3:]) in of:
            user, nice, system, _, _, irq, softirq, steal = map(int, times[:8])
            found += user + nice + system + irq + softirq + steal
    return found / TICKS_IN_S


class LoadMonitor:
    """Measures the load by other processes on the cores of the ranks, from its creation on.

    - places: location of each rank
    - cores: the cores that each rank uses
    - rank: this rank
    """

    def __init__(self, places: Sequence[Location], cores: Sequence[Collection[int]], rank: int):
        self._places, host = places, places[rank].host
        self._cores = frozenset().union(
            *(some for place, some in zip(places, cores, strict=True) if place.host == host)
        )
        self._begun, self._busy_s = time.monotonic(), _busy_s(self._cores)
        self._own_s = time.process_time()

    def warning(self, allgather: Callable[[Any], list[Any]]) -> str:
        """Return a warning about the busiest machine, or ''.

        Called on all ranks together at the end.
        """
        lasted_s = max(1e-9, time.monotonic() - self._begun)
        own, busy = time.process_time() - self._own_s, _busy_s(self._cores) - self._busy_s
        loads = allgather((own / lasted_s, busy / lasted_s, len(self._cores)))
        found: dict[str, list[float]] = {}  # host -> [cores used by others, cores]
        for place, (own, busy, count) in zip(self._places, loads, strict=True):
            found.setdefault(place.host, [busy, count])[0] -= own
        host, (others, count) = max(found.items(), key=lambda item: item[1][0] / item[1][1])
        if others < BUSY_SHARE * count:
            return ""
        where = f" of {host}" if len(found) > 1 else ""
        return (
            f"other processes, or other users of a virtual machine, kept {others:.1f} of {count} "
            f"cores{where} busy"
        )
