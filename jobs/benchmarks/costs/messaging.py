"""Models that healmpi sends between two ranks, compared with mpi4py's Send and Recv.

`healmpi bench exchange` measures them, one per tick. Its own table also has bursts and wire checks.
If .venv-mpich exists, also under MPICH.
"""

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
VARIANTS = (b"raw", b"world")
"""Those of `healmpi bench exchange` for mpi4py and for healmpi."""


def measure(rounds: int) -> dict:
    """Return MPI library -> bytes of a model -> variant -> seconds per message in each round."""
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


def _exchanges(file: h5py.File) -> dict:
    found: dict[int, dict[bytes, list[float]]] = {size: {} for size in SIZES}
    cases, samples = file["cases"], {name: column[:] for name, column in file["samples"].items()}
    for case, (variant, size, degree) in enumerate(
        zip(cases["variant"][:], cases["bytes"][:], cases["degree"][:], strict=True)
    ):
        if variant not in VARIANTS or degree > 1:
            continue
        seconds, numbers = (samples[name][samples["case"] == case] for name in ("seconds", "round"))
        found[int(size)][variant] = [
            float(np.median(seconds[numbers == one])) for one in np.unique(numbers)
        ]
    return found


def table(found: dict) -> str:
    rows = [
        {"MPI": library, "bytes": str(size), "one per tick": _cell(*map(times_s.get, VARIANTS))}
        for library, by_size in found.items()
        for size, times_s in by_size.items()
    ]
    return markdown(rows)


def _cell(raw_s: list[float], ours_s: list[float]) -> str:
    """Return the microseconds per message of mpi4py and of healmpi, and their ratio."""
    # The time may be over in the middle of a round.
    ratios = [ours / raw for ours, raw in zip(ours_s, raw_s, strict=False)]
    raw_us, ours_us = (1e6 * statistics.median(times_s) for times_s in (raw_s, ours_s))
    return f"{raw_us:.1f}, {ours_us:.1f} us: {spread(ratios)}"
