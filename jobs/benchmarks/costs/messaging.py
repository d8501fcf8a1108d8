"""Models that healmpi sends between two ranks, compared with mpi4py's Send and Recv.

`healmpi bench exchange` measures them: one per tick, one per tick with results.wire_checks, and
bursts of 16 (four of 4 MB) in one and in both directions. If .venv-mpich exists, also under MPICH.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import h5py
import numpy as np

from .common import mpirun, spread

# Bytes of a model. 246,824 is LeNet5.
SIZES = [8, 100_000, 246_824, 796_840, 4_194_304]


# (variant of `healmpi bench exchange`, whether it sends several messages) -> name in the report
WAYS = {
    ("raw", False): "raw_s", ("world", False): "healmpi_s", ("world with sums", False): "checked_s",
    ("raw", True): "raw_burst_s", ("world", True): "burst_s",
    ("raw, both ways", True): "raw_both_s", ("world, both ways", True): "both_s",
}  # fmt: skip


def measure(rounds: int) -> dict:
    """Run `healmpi bench exchange`.

    Returns MPI library -> bytes of a model -> name -> seconds per message in each round.
    """
    found = {}
    with tempfile.TemporaryDirectory() as folder:
        for prefix in (sys.prefix, sys.prefix + "-mpich"):
            if Path(prefix, "bin", "mpirun").exists():
                out = Path(folder) / f"{len(found)}.h5"
                command = [*mpirun(2, prefix), "-m", "mpi4py", "-m", "healmpi", "bench", "exchange"]
                command += ["-o", str(out), "--sizes", ",".join(map(str, SIZES))]
                # All cases run until the time is over, so that their rounds can be compared.
                command += ["--time", str(20 * rounds), "--precision", "1e-9"]
                subprocess.run(
                    command, capture_output=True, text=True, timeout=120 + 60 * rounds, check=True
                )
                with h5py.File(out) as file:
                    found[file.attrs["mpi"]] = _exchanges(file)
    return found


def _exchanges(file) -> dict:
    """Return bytes of a model -> name -> seconds per message in each round, from an open file."""
    found: dict[int, dict[str, list[float]]] = {size: {} for size in SIZES}
    cases, samples = file["cases"], {name: column[:] for name, column in file["samples"].items()}
    for case, (variant, size, degree) in enumerate(
        zip(cases["variant"][:], cases["bytes"][:], cases["degree"][:], strict=True)
    ):
        seconds, numbers = (samples[name][samples["case"] == case] for name in ("seconds", "round"))
        found[int(size)][WAYS[variant.decode(), degree > 1]] = [
            float(np.median(seconds[numbers == one])) for one in np.unique(numbers)
        ]
    return found


def table(found: dict) -> list[str]:
    """Return a table for each MPI library, with an empty line between them."""
    return [line for library in found for line in ("", *_table_of(library, found[library]))][1:]


def _table_of(library: str, found: dict) -> list[str]:
    """Return a table with microseconds per message, for mpi4py and healmpi, and their ratio."""
    pairs = {
        "one per tick": "healmpi",
        "with wire checks": "checked",
        "burst one way": "burst",
        "burst both ways": "both",
    }
    lines = [f"| {library}: bytes | {' | '.join(pairs)} |", "|---" * (1 + len(pairs)) + "|"]
    for count, one in found.items():
        cells = []
        for name in pairs.values():
            ours, raw = (
                one[f"{name}_s"],
                one[f"raw_{name}_s" if f"raw_{name}_s" in one else "raw_s"],
            )
            # The time may be over in the middle of a round.
            ratios = [mine / base for mine, base in zip(ours, raw, strict=False)]
            cells.append(
                f"{1e6 * statistics.median(raw):.1f}, {1e6 * statistics.median(ours):.1f} "
                f"us: {spread(ratios)}"
            )
        lines.append(f"| {count} | {' | '.join(cells)} |")
    return lines
