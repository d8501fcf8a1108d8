"""Finds the files of jobs/, and copies them for use outside a checkout.

An installation has them in PREFIX/share/healmpi/jobs (`data-files` of pyproject.toml).
"""

import os
import shlex
import shutil
import sys
from pathlib import Path

from healmpi.plugins.finding import path_of
from healmpi.results.commit import PACKAGE
from healmpi.settings import UsageError

SHIPPED = (
    *("main.sh", "main.py", "main.toml", "pitch.sh", "pitch.toml"),
    *("launch.sh", "mpi-env.sh", "site.sh"),
    *("slurm/*.sh", "slurm/*.py", "reframe/*.py"),
)
"""The files of jobs/ that work without a checkout."""

PRESETS = ("main",)
"""The values of `--preset`: configurations in jobs/."""


def source() -> Path:
    """The folder with the job scripts. Raises UsageError if the installation lacks it."""
    if (PACKAGE.parent / "pyproject.toml").exists() and (PACKAGE.parent / "jobs").is_dir():
        return PACKAGE.parent / "jobs"
    for prefix in PACKAGE.parents:
        if (found := prefix / "share" / "healmpi" / "jobs").is_dir():
            return found
    allowed = "expected share/healmpi/jobs in a folder above it; install healmpi again"
    raise UsageError("the installation", str(PACKAGE), allowed)


def is_main_job(file: str | None) -> bool:
    """Whether a configuration file is the main job's: the included one, or that of `healmpi jobs`."""
    return file is not None and path_of(file).absolute().parts[-2:] == ("jobs", "main.toml")


def write(folder: Path) -> Path:
    """Write the scripts to FOLDER/jobs, and return that path. Raises UsageError."""
    origin, target = source(), folder / "jobs"
    if os.path.lexists(target):
        allowed = f"{target} exists already and may have your settings; name another folder"
        raise UsageError("FOLDER", str(folder), allowed)
    try:
        target.mkdir(parents=True)
    except OSError as error:
        allowed = f"expected a folder that can be written ({error.strerror})"
        raise UsageError("FOLDER", str(folder), allowed) from None
    mpirun = shutil.which("mpirun", path=Path(sys.executable).parent) or "mpirun"
    for path in sorted(path for pattern in SHIPPED for path in origin.glob(pattern)):
        text = _with_programs(path.read_text(encoding="utf-8"), sys.executable, mpirun)
        copy = target / path.relative_to(origin)
        copy.parent.mkdir(exist_ok=True)
        copy.touch(0o777 if text.startswith("#!") else 0o666)
        copy.write_text(text, encoding="utf-8", errors="surrogateescape")
    return target


def _with_programs(text: str, python: str, mpirun: str) -> str:
    """Replace the programs of a checkout's .venv where site.sh and the ReFrame checks name them."""
    for name, program in (("python", python), ("mpirun", mpirun)):
        variable = f"HEALMPI_{name.upper()}"
        text = text.replace(
            f'"${{{variable}:-.venv/bin/{name}}}"', f"${{{variable}:-{shlex.quote(program)}}}"
        )
    return text.replace('TOP / ".venv" / "bin" / "python"', f"Path({python!r})")
