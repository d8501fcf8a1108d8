"""From a csv file of 200 MB to the finished data set, compared with `pandas.read_csv`.

Each reading has a new process, whose processor time is measured after its imports. The table is
read with pyarrow, with numpy alone, and by pandas in turn. The memory is the peak of the process.

pyarrow parses on one thread, and numpy takes its place in very wide tables. Python reads each block
that has anything unusual, such as an empty line or a cell of several lines, several times more
slowly.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

from .common import spread

MEGABYTES = 200

TABLES = {"numbers": 50, "texts and gaps": 50, "wide": 20_000}
"""Name -> number of features."""

_HEALMPI = (
    "import healmpi.datasets.tables.loading; "
    "from healmpi.datasets.formats.tables import Csv; from healmpi.machine import allocator; "
    "allocator.keep_freed_memory()"  # as in a run
)
_LOAD = "Csv(Csv.Settings(file=sys.argv[1])).load(0)"

READERS = {
    "pandas": ("import pandas", "pandas.read_csv(sys.argv[1])"),
    "pyarrow": (f"import pyarrow.csv; {_HEALMPI}", _LOAD),
    "numpy": (f"sys.modules['pyarrow'] = None; {_HEALMPI}", _LOAD),
}

_TIMED = """import re, sys, time; {}
begun = time.process_time(); {}
print(time.process_time() - begun, re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
"""


def measure(rounds: int) -> dict:
    found: dict = {}
    with tempfile.TemporaryDirectory() as folder:
        for name, width in TABLES.items():
            _write(path := Path(folder, "table.csv"), width, name == "texts and gaps")
            found[name] = {reader: {"seconds": [], "megabytes": []} for reader in READERS}
            for reader in [*READERS] * rounds:
                command = [sys.executable, "-c", _TIMED.format(*READERS[reader]), str(path)]
                done = subprocess.run(command, capture_output=True, timeout=600, check=True)
                seconds, kibibytes = map(float, done.stdout.split())
                found[name][reader]["seconds"].append(seconds)
                found[name][reader]["megabytes"].append(kibibytes * 1024e-6)
    return found


def _write(path: Path, width: int, is_mixed: bool) -> None:
    """Write numbers with five decimals. If mixed, a fifth of the columns has texts, a tenth gaps."""
    rng, rows = np.random.default_rng(0), 2**20 // width
    numbers = np.array([f"{one:.5f}" for one in rng.normal(size=2**17)], object)
    words = np.array(["red", "green", "dark blue", '"red, green"'], object)
    with path.open("w") as file:
        print(*(f"f{at}" for at in range(width)), "label", sep=",", file=file)
        while file.tell() < MEGABYTES * 10**6:
            cells = rng.choice(numbers, (rows, width + 1))
            if is_mixed:
                cells[:, ::5] = rng.choice(words, cells[:, ::5].shape)
                cells[:, 1::10][rng.random(cells[:, 1::10].shape) < 0.01] = ""
            cells[:, -1] = rng.choice(np.array(["0", "1", "2"], object), rows)
            file.writelines(",".join(row) + "\n" for row in cells.tolist())


def table(found: dict) -> list[str]:
    lines = [
        "| table | pandas | with pyarrow / pandas | numpy alone / pandas | MB: pandas, pyarrow, numpy |"
    ]
    lines.append("|---|---|---|---|---|")
    for name, readers in found.items():
        base = readers["pandas"]["seconds"]
        ratios = (
            spread(
                [own / other for own, other in zip(readers[one]["seconds"], base, strict=True)], 1
            )
            for one in ("pyarrow", "numpy")
        )
        memory = ", ".join(f"{max(one['megabytes']):.0f}" for one in readers.values())
        lines.append(f"| {name} | {min(base):.1f} s | {' | '.join(ratios)} | {memory} |")
    return lines
