"""How much memory this process may have and can still get, and whether an error says it got none."""

import errno
import math
import os
import re
import resource
from pathlib import Path
from typing import NamedTuple

from healmpi.machine import cgroups, cores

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
    found += [limit + swap - own.get("RssAnon", 0) for limit in cgroups.memory_limits().values()]
    for kind, used in ((resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            found.append(limit - own.get(used, 0))
    return max(0, min(found))


class Limit(NamedTuple):
    """A limit of memory, whatever other programs use now.

    - what: the thing that has it, for messages
    - size: in bytes, with the swap that it allows
    - key: the same in all processes that share it; '' if it applies to each process
    """

    what: str
    size: float
    key: str = ""


def limits() -> list[Limit]:
    """Those of the machine, of control groups, of the Slurm job, and of `ulimit`."""
    sizes, machine = _kilobytes("/proc/meminfo"), cores.machine()
    swap = sizes.get("SwapTotal", 0)
    found = [Limit("the machine", sizes.get("MemTotal", math.inf) + swap, machine)]
    its_swap = min(swap, cgroups.swap_limit())
    for folder, size in cgroups.memory_limits().items():
        # Containers see different groups under the same path.
        found.append(Limit("its cgroup", size + its_swap, f"{machine} {folder.stat().st_ino}"))
    if size := _slurm_bytes():
        found.append(Limit("the Slurm job on this host", size, f"{machine} {os.uname().nodename}"))
    for kind, option in ((resource.RLIMIT_DATA, "-d"), (resource.RLIMIT_AS, "-v")):
        if (size := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            found.append(Limit(f"a process under `ulimit {option}`", size))
    return found


def _slurm_bytes() -> int:
    """What `--mem` or `--mem-per-cpu` gives the job on its largest host; 0: all, or no job."""
    of_host, of_cpu = (os.environ.get(f"SLURM_MEM_PER_{one}", "") for one in ("NODE", "CPU"))
    if of_host.isdecimal():
        return int(of_host) * 2**20
    # A list such as 72(x2),36. SLURM_CPUS_ON_NODE has only the processors of a job step.
    cpus = re.findall(r"(?:^|,)(\d+)", os.environ.get("SLURM_JOB_CPUS_PER_NODE", ""))
    return int(of_cpu) * 2**20 * max(map(int, cpus), default=0) if of_cpu.isdecimal() else 0


def own_bytes() -> int:
    """The resident memory of this process that belongs to no file; 0 if unknown."""
    return _kilobytes("/proc/self/status").get("RssAnon", 0)


def peak_bytes() -> int:
    """The largest resident memory that this process has had; 0 if unknown."""
    return _kilobytes("/proc/self/status").get("VmHWM", 0)


def require(count: float, what: str) -> None:
    """Raise MemoryError unless so many bytes are available, before the system kills the process."""
    if count > _NEGLIGIBLE_BYTES and count > (available := available_bytes()):
        raise Foreseen(
            f"{what} would take at least {text_of(count)}, but {text_of(available)} are free"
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


def text_of(count: float) -> str:
    """A number of bytes for a message."""
    return f"{count / 1e9:,.1f} GB" if count >= 1e9 else f"{count / 1e6:.0f} MB"


def _kilobytes(path: str) -> dict[str, int]:
    """The sizes in a file of /proc, in bytes."""
    found = re.findall(r"^(\w+):\s+(\d+) kB$", cgroups.text_of(Path(path)), re.MULTILINE)
    return {name: 1024 * int(number) for name, number in found}
