"""Finds out from the environment whether mpirun, mpiexec or srun has started this process."""

import math
import os
import sys

LAUNCHERS = (
    ("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "PMIX_SERVER_URI"),
    ("PMI_RANK", "PMI_SIZE", "PMI_FD"),
    ("PMI_RANK", "PMI_SIZE", "PMI_PORT"),
    ("PMIX_RANK", "SLURM_STEP_NUM_TASKS", "PMIX_SERVER_URI"),
    ("PMI_RANK", "PMI_SIZE", "PMI_CONTROL"),
)
"""Environment variables that mpirun, mpiexec and srun set.

Each entry names the variables for the rank and the size, and the prefix of the variable with the
launcher's address. If the address is missing, the other two are leftovers from something else.
"""

SIZES = tuple(dict.fromkeys(size for _, size, _ in LAUNCHERS))

OPEN_MPIS_PATIENCE_S = 0.25
"""After Ctrl-C, Open MPI 5 sends its ranks SIGTERM, and this much later SIGKILL. No setting changes it."""

SHIELDED = "OMPI_HEALMPI_SHIELDED"
"""jobs/launch.sh sets this variable if it keeps Ctrl-C from mpirun. Open MPI passes OMPI_* to all hosts."""


def _number(name: str) -> int | None:
    text = os.environ.get(name, "")
    return int(text) if text.isascii() and text.isdigit() else None


def given_rank() -> int | None:
    """Return the rank of this process, or None if no launcher has started it."""
    for rank, _, channel in LAUNCHERS:
        if _number(rank) is not None and any(name.startswith(channel) for name in os.environ):
            return _number(rank)
    return None


def patience_s() -> float:
    """Return the time that the launcher leaves this process to stop after Ctrl-C or SIGTERM."""
    is_of_open_mpi = given_rank() is not None and "OMPI_COMM_WORLD_RANK" in os.environ
    return OPEN_MPIS_PATIENCE_S if is_of_open_mpi and not os.environ.get(SHIELDED) else math.inf


def in_notebook() -> bool:
    """Whether this process is the kernel of a notebook."""
    ipython = sys.modules.get("IPython")
    return hasattr(ipython and ipython.get_ipython(), "kernel")


def is_started_by_hand() -> bool:
    """Whether this process has only inherited the variables of a launcher.

    This holds for the kernel of a notebook, and for a program in the shell of `srun --pty`.
    """
    return in_notebook() or ("SLURM_PTY_PORT" in os.environ and os.isatty(0))


def launched_size() -> tuple[str, int] | None:
    """Return the variable with the number of launched processes, and that number.

    Returns None if the number is 1 or unknown.
    """
    found = [(name, _number(name)) for name in SIZES]
    return next(((name, size) for name, size in found if size not in (None, 1)), None)
