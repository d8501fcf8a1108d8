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

from .common import markdown, mpirun, spread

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


def table(found: dict) -> str:
    """Return a table for each MPI library."""
    return "\n\n".join(_table_of(library, by_size) for library, by_size in found.items())


def _table_of(library: str, by_size: dict) -> str:
    rows = [
        {
            f"{library}: bytes": str(size),
            "one per tick": _cell(one["raw_s"], one["healmpi_s"]),
            "with wire checks": _cell(one["raw_s"], one["checked_s"]),
            "burst one way": _cell(one["raw_burst_s"], one["burst_s"]),
            "burst both ways": _cell(one["raw_both_s"], one["both_s"]),
        }
        for size, one in by_size.items()
    ]
    return markdown(rows)


def _cell(raw_s: list[float], ours_s: list[float]) -> str:
    """Return the microseconds per message of mpi4py and of healmpi, and their ratio."""
    # The time may be over in the middle of a round.
    ratios = [ours / raw for ours, raw in zip(ours_s, raw_s, strict=False)]
    raw_us, ours_us = (1e6 * statistics.median(times_s) for times_s in (raw_s, ours_s))
    return f"{raw_us:.1f}, {ours_us:.1f} us: {spread(ratios)}"
