"""Reads and writes tests/durations.txt: the wall and processor time of each case, in 1/100 s.

tests/files/test_locks.py
 @folder 120/95                        a fixture that tests of this file share
 a_lock_is_released 3/2                test_a_lock_is_released
 a_lock_waits 07c1f=51/1 e93a0=50/1    two cases, each under a checksum of its parameters' id
"""

from __future__ import annotations

import zlib
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

FILE = "tests/durations.txt"
HEAD = (
    "# Written by `bash jobs/test.sh all --store-durations`. Format: support/choosing/durations.py"
)
FIXTURE = "@"


class Key(NamedTuple):
    """A case or a shared fixture. The checksum is empty if there are no parameters."""

    file: str
    name: str
    checksum: str = ""


class Duration(NamedTuple):
    wall_s: float
    processor_s: float


def key_of(node_id: str) -> Key:
    file, _, case = node_id.partition("::")
    function, _, parameters = case.partition("[")
    checksum = f"{zlib.crc32(parameters.encode()):08x}"[:5] if parameters else ""
    return Key(file, function.removeprefix("test_"), checksum)


def read(path: Path) -> dict[Key, Duration]:
    lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
    durations = {}
    file = ""
    for line in lines:
        if not line.startswith(" "):
            file = line
            continue
        name, *cases = line.split()
        for case in cases:
            checksum, _, times = case.rpartition("=")
            wall, processor = times.split("/")
            durations[Key(file, name, checksum)] = Duration(int(wall) / 100, int(processor) / 100)
    return durations


def write(path: Path, durations: dict[Key, Duration]) -> None:
    lines = [HEAD]
    for file, in_file in groupby(sorted(durations), lambda key: key.file):
        lines.append(file)
        for name, keys in groupby(in_file, lambda key: key.name):
            cases = " ".join(_case(key, durations[key]) for key in keys)
            lines.append(f" {name} {cases}")
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")


def _case(key: Key, duration: Duration) -> str:
    times = f"{round(100 * duration.wall_s)}/{round(100 * duration.processor_s)}"
    return f"{key.checksum}={times}" if key.checksum else times
