"""How much memory this process can still get, and whether an error says that it got none."""

from __future__ import annotations

import errno
import math
import re
import resource
from pathlib import Path

from healmpi.machine import cgroups

_NEGLIGIBLE_BYTES = 2**24

_FAILED = re.compile(r"can't allocate memory|not enough memory|out of memory|bad_alloc", re.I)
"""What torch says in a RuntimeError."""


class Foreseen(MemoryError):
    """A lack of memory that was found before anything was allocated."""


def available_bytes() -> float:
    """The least of what the machine, control groups and `ulimit` leave; infinite if unknown."""
    machine, own = _kilobytes("/proc/meminfo"), _kilobytes("/proc/self/status")
    swap = machine.get("SwapFree", 0)
    found = [machine.get("MemAvailable", math.inf) + swap]
    found += [limit + swap - own.get("RssAnon", 0) for limit in cgroups.memory_limits()]
    for kind, used in ((resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            found.append(limit - own.get(used, 0))
    return max(0, min(found))


def peak_bytes() -> int:
    """The largest resident memory that this process has had; 0 if unknown."""
    return _kilobytes("/proc/self/status").get("VmHWM", 0)


def require(count: float, what: str) -> None:
    """Raise MemoryError unless so many bytes are available, before the system kills the process."""
    if count > _NEGLIGIBLE_BYTES and count > (available := available_bytes()):
        raise Foreseen(
            f"{what} would take at least {_text_of(count)}, but {_text_of(available)} are free"
        )


def is_lack(error: BaseException | None) -> bool:
    """Whether an error, or one that caused it, says that memory could not be allocated."""
    while error is not None:
        if isinstance(error, MemoryError) or getattr(error, "errno", 0) == errno.ENOMEM:
            return True
        if isinstance(error, RuntimeError) and _FAILED.search(str(error)):
            return True
        error = error.__cause__
    return False


def _text_of(count: float) -> str:
    """A number of bytes for a message."""
    return f"{count / 1e9:.1f} GB" if count >= 1e9 else f"{count / 1e6:.0f} MB"


def _kilobytes(path: str) -> dict[str, int]:
    """The sizes in a file of /proc, in bytes."""
    found = re.findall(r"^(\w+):\s+(\d+) kB$", cgroups.text_of(Path(path)), re.MULTILINE)
    return {name: 1024 * int(number) for name, number in found}
