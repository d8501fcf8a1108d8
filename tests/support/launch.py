"""How tests start and watch processes: jobs/benchmarks/testbed/launching.py, and some additions.

A test with the mark `new_processes` uses no fork server, and with HEALMPI_NEW_PROCESSES=1 no test does.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from support.checkout import ROOT, SUPPORT
from testbed.launching import ENVIRONMENT as ENVIRONMENT
from testbed.launching import PREFIXES as PREFIXES
from testbed.launching import SERVER as SERVER
from testbed.launching import SLEEP_WHEN_IDLE as SLEEP_WHEN_IDLE
from testbed.launching import Done as Done
from testbed.launching import finish as finish
from testbed.launching import healmpi as healmpi
from testbed.launching import healmpi_mpi as healmpi_mpi
from testbed.launching import mpirun as mpirun
from testbed.launching import python as python
from testbed.launching import run_command as run_command
from testbed.launching import sets as sets
from testbed.launching import start as start
from testbed.launching import start_forked as start_forked
from testbed.launching import wait_for_start as wait_for_start
from testbed.launching import wait_until as wait_until

HUGGING_FACE = (
    "peft transformers.models.auto.modeling_auto transformers.models.auto.tokenization_auto "
    "transformers.models.distilbert.modeling_distilbert"
)
"""Value of FORK_SERVER_IMPORTS for tests that use these packages. Their import takes 5 s."""


def shell(script: str, folder: Path, timeout_s: float = 280, **environment: str):
    """Run a script of bash, in which `healmpi` and `python` are those of the tests."""
    path = f"{python().parent}{os.pathsep}{os.environ['PATH']}"
    return finish(start(["bash", "-c", script], folder, PATH=path, **environment), timeout_s)


def run_many(
    flavour: str, ranks: int, runs: list[list[str]], folder: Path, cwd: Path = ROOT, *more: str
) -> None:
    """Run all configurations in one mpirun. For the files and for `more` see tests/support/runs/run_many.py."""
    (folder / "jobs.json").write_text(json.dumps(runs))
    many = [SUPPORT / "runs/run_many.py", folder / "jobs.json", folder, *more]
    done = run_command([*mpirun(flavour, ranks), "-m", "mpi4py", *many], cwd)
    assert done.code == 0, f"exit code {done.code}\n{done.out}\n{done.err}"
    assert done.out.count(f"has finished {len(runs)} runs") == ranks


def without(folder: Path, *packages: str) -> dict[str, str]:
    """Return environment variables with which these packages cannot be imported."""
    place = folder / "absent"
    place.mkdir()
    for name in packages:
        (place / f"{name}.py").write_text(
            f'raise ModuleNotFoundError("No module named {name}", name="{name}")\n'
        )
    return {"PYTHONPATH": str(place)}


def processes(process: subprocess.Popen, folder: Path) -> dict[int, list[str]]:
    """Return process id -> command line of all processes of a run, except zombies.

    A process belongs to the run if it is in the session that `start` created, or if its command
    line contains the folder: MPICH's proxy creates a session of its own. So does a forked process,
    which works in the folder.
    """
    found = {}
    for place in Path("/proc").iterdir():
        if not place.name.isdigit() or int(place.name) == os.getpid():
            continue
        try:
            state, _, _, session = (place / "stat").read_text().rpartition(")")[2].split()[:4]
            command = (place / "cmdline").read_text(errors="replace").split("\0")
            works_there = os.readlink(place / "cwd") == str(folder)
        except OSError:
            continue  # the process has ended
        if state != "Z" and (
            int(session) == process.pid
            or works_there
            or any(str(folder) in part for part in command)
        ):
            found[int(place.name)] = command
    return found


def rank_processes(process: subprocess.Popen, folder: Path) -> list[int]:
    """Return the ids of the MPI ranks among the processes of a run."""
    return sorted(
        pid
        for pid, command in processes(process, folder).items()
        if Path(command[0]).name.startswith("python")
        # A forked process has the command line of its server.
        and ("serve" if SERVER in command else "healmpi") in command
    )
