"""The job scripts outside a checkout: `healmpi jobs FOLDER` and `healmpi run --preset`.

An installation has the files of jobs/ in PREFIX/share/healmpi/jobs (`data-files` of pyproject.toml).
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import sys
from pathlib import Path

import healmpi
from healmpi.plugins.finding import path_of
from healmpi.runs import process
from healmpi.settings import UsageError

SHIPPED = (
    *("launch.sh", "main.sh", "main.toml", "mpi-env.sh", "pitch.sh", "pitch.toml", "site.sh"),
    *("slurm/*.sh", "reframe/*.py"),
)
"""The files of jobs/ that work without a checkout."""

EXPERIMENTS = ("main",)
"""The values of `--preset`: configurations in jobs/."""


def source() -> Path:
    """The folder with the job scripts. Raises UsageError if the installation lacks it."""
    package = Path(healmpi.__file__).resolve().parent
    if (package.parent / "pyproject.toml").exists() and (package.parent / "jobs").is_dir():
        return package.parent / "jobs"
    for prefix in package.parents:
        if (found := prefix / "share" / "healmpi" / "jobs").is_dir():
            return found
    allowed = "expected share/healmpi/jobs in a folder above it; install healmpi again"
    raise UsageError("the installation", str(package), allowed)


def add_preset(run: argparse._ActionsContainer) -> None:
    """Add the option `--preset` of `healmpi run`. Its value is the path of a configuration."""
    text = "an included configuration instead of FILE.toml; main: all hubs crash in cycle 10"
    run.add_argument("--preset", type=_preset, metavar="NAME", help=text)


def _preset(name: str) -> str:
    if name not in EXPERIMENTS:
        allowed = f"expected {', '.join(EXPERIMENTS)}; --set run.algorithm=... selects an algorithm"
        raise argparse.ArgumentTypeError(f"{name!r} is not allowed: {allowed}")
    try:
        return str(source() / f"{name}.toml")
    except UsageError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_parser(commands: argparse._SubParsersAction) -> None:
    """Add the command `healmpi jobs`."""
    text = (
        "Writes FOLDER/jobs: the main job, the Slurm scripts and the ReFrame checks. They use this "
        "installation of healmpi. Start them in FOLDER."
    )
    jobs = commands.add_parser("jobs", help="write the job scripts to a folder", description=text)
    jobs.add_argument("folder", type=path_of, metavar="FOLDER")


def execute(options: argparse.Namespace) -> int:
    """Write the scripts and return the exit code. Raises UsageError."""
    origin, target = source(), options.folder / "jobs"
    if os.path.lexists(target):
        allowed = f"{target} exists already and may have your settings; name another folder"
        raise UsageError("FOLDER", str(options.folder), allowed)
    try:
        target.mkdir(parents=True)
    except OSError as error:
        allowed = f"expected a folder that can be written ({error.strerror})"
        raise UsageError("FOLDER", str(options.folder), allowed) from None
    mpirun = shutil.which("mpirun", path=Path(sys.executable).parent) or "mpirun"
    for path in sorted(path for pattern in SHIPPED for path in origin.glob(pattern)):
        text = _with_programs(path.read_text(encoding="utf-8"), sys.executable, mpirun)
        copy = target / path.relative_to(origin)
        copy.parent.mkdir(exist_ok=True)
        copy.touch(0o777 if text.startswith("#!") else 0o666)
        copy.write_text(text, encoding="utf-8", errors="surrogateescape")
    print(f"wrote {target}; {target / 'site.sh'} names the Python and the launcher")
    print(f"next: cd {shlex.quote(str(options.folder))} && bash jobs/main.sh")
    return process.VALID


def _with_programs(text: str, python: str, mpirun: str) -> str:
    """Replace the programs of a checkout's .venv where site.sh and the ReFrame checks name them."""
    for name, program in (("python", python), ("mpirun", mpirun)):
        variable = f"HEALMPI_{name.upper()}"
        text = text.replace(
            f'"${{{variable}:-.venv/bin/{name}}}"', f"${{{variable}:-{shlex.quote(program)}}}"
        )
    return text.replace('TOP / ".venv" / "bin" / "python"', f"Path({python!r})")
