"""The limits of this process's control group and of those above it, in both versions of cgroup."""

import math
import re
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
OWN_GROUPS = Path("/proc/self/cgroup")


def memory_limits() -> dict[Path, int]:
    """In bytes, as a container, systemd or Slurm sets them, by the folder of their group."""
    of_version_2 = [folder / "memory.max" for folder in _folders("")]
    of_version_1 = [folder / "memory.limit_in_bytes" for folder in _folders("memory")]
    texts = {path.parent: text_of(path).strip() for path in of_version_2 + of_version_1}
    return {folder: int(text) for folder, text in texts.items() if text.isdecimal()}


def swap_limit() -> float:
    """The bytes of swap that the groups allow; infinite without a limit."""
    texts = [text_of(folder / "memory.swap.max").strip() for folder in _folders("")]
    found = [int(text) for text in texts if text.isdecimal()]
    for folder in _folders("memory"):
        both, alone = (text_of(folder / f"memory.{part}limit_in_bytes") for part in ("memsw.", ""))
        if both.strip().isdecimal() and alone.strip().isdecimal() and int(both) < 2**62:
            found.append(int(both) - int(alone))
    return min(found, default=math.inf)


def cpu_quota() -> float:
    """The number of cores whose time the process may use; infinite without a limit."""
    texts = [text_of(folder / "cpu.max") for folder in _folders("")]
    texts += [
        f"{text_of(folder / 'cpu.cfs_quota_us')} {text_of(folder / 'cpu.cfs_period_us')}"
        for folder in _folders("cpu")
    ]
    # Without a limit, the quota is "max" or -1.
    quotas = filter(None, (re.fullmatch(r"\s*(\d+)\s+([1-9]\d*)\s*", text) for text in texts))
    return min((int(quota[1]) / int(quota[2]) for quota in quotas), default=math.inf)


def _folders(controller: str) -> list[Path]:
    """Those of the groups, the innermost first. controller: '' for version 2.

    A container may see its own group as the root, under a path that does not exist there.
    """
    group = Path()
    for line in text_of(OWN_GROUPS).splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if controller in controllers.split(","):
            group = Path(path.lstrip("/"))
    return [ROOT / controller / part for part in (group, *group.parents)]


def text_of(path: Path) -> str:
    """That of a file of the kernel, or '' if there is none."""
    try:
        return path.read_text(encoding="ascii", errors="replace")
    except OSError:
        return ""
