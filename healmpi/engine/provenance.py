"""Collects where a result comes from: versions, machine, launcher, MPI settings and job.

Results are made to be shared. So they get only the values of the environment variables named here,
and no arguments but those of healmpi's own commands.
"""

import datetime
import functools
import hashlib
import os
import platform
import shlex
import socket
import sys
from importlib import metadata
from pathlib import Path

from healmpi.machine import cores, memory
from healmpi.results.commit import PACKAGE, commit
from healmpi.version import __version__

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
"""Prefixes of the variables that configure MPI's transport and the placement of ranks.

Some of these carry keys, or the values of other variables for the ranks. So only their names are
recorded, unless they are in TRANSPORT_SETTINGS.
"""

TRANSPORT_SETTINGS = (
    *("OMPI_MCA_btl", "OMPI_MCA_pml", "OMPI_MCA_mtl", "OMPI_MCA_coll", "OMPI_MCA_smsc"),
    *("OMPI_MCA_btl_tcp_if_include", "OMPI_MCA_btl_tcp_if_exclude"),
    *("OMPI_MCA_mpi_ft_enable", "OMPI_MCA_mpi_yield_when_idle"),
    *("PRTE_MCA_rmaps_default_mapping_policy", "PRTE_MCA_hwloc_default_binding_policy"),
    *("MPIR_CVAR_CH4_NETMOD", "MPIR_CVAR_NOLOCAL", "MPIR_CVAR_CH4_PROGRESS_THROTTLE"),
    *("I_MPI_FABRICS", "I_MPI_OFI_PROVIDER", "I_MPI_PIN_DOMAIN"),
    *("UCX_TLS", "UCX_NET_DEVICES", "FI_PROVIDER"),
)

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
        "healmpi": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "started": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
        "command": command(),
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
    facts[TRANSPORT] = " ".join(
        f"{name}={os.environ[name]}" if name in TRANSPORT_SETTINGS else name for name in set_here
    )
    if found := commit():
        facts["git_commit"] = found
    return facts


def command() -> str:
    """The command line if the program is healmpi; else only the program, such as a user's script."""
    program = Path(sys.argv[0])
    is_healmpi = program.name == "healmpi" or program.parts[-2:] == ("healmpi", "__main__.py")
    return shlex.join(sys.argv if is_healmpi else sys.argv[:1])


_WITHOUT_EFFECT = ("api", "cli", "runs", "bench", "suites")
"""Folders that do not affect results, except for `preparation.py`, which loads data and models."""


@functools.cache
def code() -> str:
    """SHA-256 of the source code that affects results, as hexadecimal digits.

    This is all of healmpi except the API, the command line, the benchmarks and the suites.
    """
    found, place = hashlib.sha256(), PACKAGE
    for path in sorted(path for pattern in ("*.py", "*.toml") for path in place.rglob(pattern)):
        name = path.relative_to(place)
        if name.parts[0] not in _WITHOUT_EFFECT or name.name == "preparation.py":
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
        "peak_memory_bytes": memory.peak_bytes(),
    }
    return known | {
        "binding": cores.as_text(),
        "cpu_model": cpu_model(),
        "cpu_capability": capability(),
    }


def capability() -> str:
    """Vector instructions that torch uses, such as 'AVX512'; empty if torch is not loaded."""
    torch = sys.modules.get("torch")
    return "" if torch is None else str(torch.backends.cpu.get_cpu_capability())


def cpu_model() -> str:
    """Name of this machine's processor, such as 'AMD EPYC 7B13'."""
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
