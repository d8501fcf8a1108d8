"""Collects where a result comes from: versions, machine, launcher, MPI settings and job.

Only the environment variables named here are recorded, so that no secrets get into results.
"""

from __future__ import annotations

import datetime
import functools
import hashlib
import os
import platform
import socket
import sys
from importlib import metadata
from pathlib import Path

import healmpi
from healmpi import cores

PACKAGES = ("mpi4py", "torch", "numpy", "h5py", "tqdm")
JOB_VARIABLES = (
    "SLURM_JOB_ID",
    "SLURM_ARRAY_JOB_ID",
    "SLURM_ARRAY_TASK_ID",
    "SLURM_JOB_NODELIST",
    "SLURM_NTASKS",
    "SLURM_CPUS_PER_TASK",
    "OMP_NUM_THREADS",
)
TRANSPORT_PREFIXES = ("OMPI_MCA_", "PRTE_MCA_", "PMIX_MCA_", "MPIR_CVAR_", "I_MPI_", "UCX_", "FI_")
"""Prefixes of the variables that configure MPI's transport and the placement of ranks."""

TRANSPORT = "mpi_variables"
OTHER_VARIABLES = (
    *cores.BINDING_VARIABLES,
    "ATEN_CPU_CAPABILITY",
    "MKL_CBWR",
    "MKL_NUM_THREADS",
    "TORCH_ALLOW_TF32_CUBLAS_OVERRIDE",
)


def collect(
    *, world: str, ranks: int, seed: int, threads: int, mpi_library: str
) -> dict[str, str | int | float]:
    """Facts about this run that are the same on all ranks."""
    facts: dict[str, str | int | float] = {
        "healmpi": healmpi.__version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "started": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        "command": " ".join(sys.argv),
        "world": world,
        "mpi_library": mpi_library,
        "ranks": ranks,
        "seed": seed,
        "threads_per_rank": threads,
    }
    facts |= _versions()
    facts |= {
        name.lower(): os.environ[name]
        for name in (*JOB_VARIABLES, *OTHER_VARIABLES)
        if name in os.environ
    }
    set_here = sorted(name for name in os.environ if name.startswith(TRANSPORT_PREFIXES))
    facts[TRANSPORT] = " ".join(f"{name}={os.environ[name]}" for name in set_here)
    return facts | _commit()


_OF_LAUNCH = ("clocks.py", "preparation.py")
"""Files in launch/ that affect results: they set waiting times, and prepare data and models."""


@functools.cache
def code() -> str:
    """SHA-256 of the source code that affects results, as hexadecimal digits.

    This is all of healmpi except the command line, the benchmarks and the suites.
    """
    found, place = hashlib.sha256(), Path(healmpi.__file__).parent
    for path in sorted(path for pattern in ("*.py", "*.toml") for path in place.rglob(pattern)):
        name = path.relative_to(place)
        if name.parts[0] not in ("launch", "bench", "suites") or name.name in _OF_LAUNCH:
            found.update(
                f"{name.as_posix()} {hashlib.sha256(path.read_bytes()).hexdigest()}\n".encode()
            )
    return found.hexdigest()


@functools.cache
def _versions() -> dict[str, str]:
    found = {}
    for package in PACKAGES:
        try:
            found[package] = metadata.version(package)
        except metadata.PackageNotFoundError:
            found[package] = "absent"
    return found


def of_rank(threads: int) -> dict[str, str | int | float]:
    """Facts about this rank.

    cpu_capability is the level of vector instructions that torch uses, which can affect the last
    bits of results; it is empty without torch.
    """
    known: dict[str, str | int | float] = {
        "host": socket.gethostname(),
        "pid": os.getpid(),
        "cores": len(cores.GIVEN),
        "threads": threads,
    }
    return known | {
        "binding": cores.as_text(),
        "cpu_model": _cpu_model(),
        "cpu_capability": capability(),
    }


def capability() -> str:
    """Vector instructions that torch uses, such as 'AVX512'; empty if torch is not loaded."""
    torch = sys.modules.get("torch")
    return "" if torch is None else str(torch.backends.cpu.get_cpu_capability())


def _cpu_model() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="ascii", errors="replace").splitlines()
    except OSError:
        lines = []
    # ARM processors have "CPU part" instead of a model name.
    found = [
        line.partition(":")[2].strip()
        for name in ("model name", "CPU part")
        for line in lines
        if line.startswith(name)
    ]
    return found[0] if found else platform.processor() or platform.machine()


def _commit() -> dict[str, str | int | float]:
    """The git commit of healmpi's source code, if it is a checkout.

    It is read from git's files, because a process under MPI should not fork.
    """
    place = Path(healmpi.__file__).parent.parent / ".git"
    try:
        if place.is_file():  # a worktree has a file with the path of its git folder
            place = Path(place.read_text(encoding="utf-8").removeprefix("gitdir:").strip())
        head = (place / "HEAD").read_text(encoding="utf-8").strip()
        if not head.startswith("ref:"):
            return {"git_commit": head}
        name = head.removeprefix("ref:").strip()
        shared = place / "commondir"
        folders = [place] + (
            [place / shared.read_text(encoding="utf-8").strip()] if shared.exists() else []
        )
        found = [
            (folder / name).read_text(encoding="utf-8").strip()
            for folder in folders
            if (folder / name).exists()
        ]
        packed = [
            line
            for folder in folders
            if (folder / "packed-refs").exists()
            for line in _lines(folder / "packed-refs")
        ]
        found += [line.partition(" ")[0] for line in packed if line.endswith(f" {name}")]
        return {"git_commit": found[0]} if found else {}
    except (OSError, ValueError):
        return {}


def _lines(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8").splitlines()
