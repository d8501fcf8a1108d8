"""Controls a local Slurm cluster (local-cluster.sh) and prepares copies of jobs/ for it."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import launch
from support.launch import PREFIXES, ROOT, Done, finish, python, start
from testbed import launching

SCRIPT = ROOT / "jobs/slurm/local-cluster.sh"
IMPOSSIBLE = 77
ENDED = ("COMPLETED", "FAILED", "TIMEOUT", "CANCELLED", "NODE_FAIL", "OUT_OF_MEMORY", "BOOT_FAIL")
POLL_S = 0.3

SITES = {
    "openmpi": ["launcher=mpirun", f"mpirun={PREFIXES['openmpi']}/bin/mpirun"],
    # With UCX, MPICH's addresses contain uninitialized memory, and Slurm's PMI2 truncates long
    # lines (docs/clusters.md).
    "mpich": ["launcher=srun", "mpi_type=pmi2", "export MPIR_CVAR_CH4_NETMOD=ofi"],
    "pmix": ["launcher=srun", "mpi_type=pmix"],
    "mismatch": ["launcher=srun", "mpi_type=none"],
}


@dataclass(frozen=True)
class Job:
    """A batch job as scontrol shows it. code: exit code of the script, once it has ended."""

    id: str
    state: str
    restarts: int
    code: int
    facts: dict[str, str]


class Cluster:
    """A local Slurm cluster with four nodes, and two more in the partition `threads`."""

    def __init__(self, folder: Path):
        self.folder = folder

    def up(self, owner: int) -> None:
        """Start the cluster. owner: id of the process with which it ends."""
        done = finish(start(["bash", SCRIPT, "start", self.folder, str(owner)], ROOT), 280)
        if done.code == IMPOSSIBLE:
            pytest.skip(done.err.strip())
        assert done.code == 0, f"{done.out}\n{done.err}"

    def down(self) -> None:
        finish(start(["bash", SCRIPT, "stop", self.folder], ROOT), 280)

    def start(
        self, command: list[str | Path], cwd: Path = ROOT, **environment: str
    ) -> subprocess.Popen:
        return start(command, cwd, SLURM_CONF=str(self.folder / "slurm.conf"), **environment)

    def tool(self, *command: str | Path, cwd: Path = ROOT, **environment: str) -> Done:
        """Run a command of Slurm, which must succeed."""
        done = finish(self.start(list(command), cwd, **environment), 280)
        assert done.code == 0, f"{command}: {done.code}\n{done.out}\n{done.err}"
        return done

    def submit(
        self,
        checkout: Path,
        script: str,
        *arguments: str,
        options: tuple[str, ...] = (),
        **environment: str,
    ) -> str:
        """Submit a shipped script from the top folder of a checkout and return the job's number."""
        done = self.tool(
            "sbatch",
            "--parsable",
            *options,
            f"jobs/slurm/{script}",
            *arguments,
            cwd=checkout,
            **environment,
        )
        return done.out.strip()

    def script(self, checkout: Path, body: str, *options: str) -> str:
        """Submit some lines of bash that use functions.sh, and return the job's number. The log is
        slurm-*.log.
        """
        (checkout / "job.sh").write_text(
            f"#!/bin/bash\nset -euo pipefail\n. jobs/slurm/functions.sh\n{body}\n"
        )
        log = (
            "--output=slurm-%A-%a.log"
            if any(option.startswith("--array") for option in options)
            else "--output=slurm-%j.log"
        )
        return self.tool(
            "sbatch",
            "--parsable",
            "--open-mode=append",
            "--requeue",
            log,
            *options,
            "job.sh",
            cwd=checkout,
        ).out.strip()

    def jobs(self, number: str) -> list[Job]:
        """Return the job, or all tasks of an array that Slurm lists separately."""
        found = []
        for line in self.tool("scontrol", "--oneliner", "show", "job", number).out.splitlines():
            facts = dict(re.findall(r"(\S+?)=(\S*)", line))
            code = int(facts["ExitCode"].split(":")[0])
            found.append(
                Job(facts["JobId"], facts["JobState"], int(facts["Restarts"]), code, facts)
            )
        return found

    def until(self, what: str, condition, timeout_s: float):
        """Wait until the condition returns something true, and return it. `what` appears in the
        error message.
        """
        deadline = time.monotonic() + timeout_s
        while not (value := condition()):
            assert time.monotonic() < deadline, f"{what}: not within {timeout_s} s"
            time.sleep(POLL_S)
        return value

    def ended(self, number: str, timeout_s: float = 280) -> list[Job]:
        """Wait until a job and all its tasks have ended. On a timeout cancel it, since other tests
        need its nodes.
        """

        def all_ended() -> list[Job]:
            jobs = self.jobs(number)
            return jobs if all(job.state in ENDED for job in jobs) else []

        try:
            return self.until(f"the end of job {number}", all_ended, timeout_s)
        except AssertionError as error:
            error.add_note(str([(job.state, job.facts["Reason"]) for job in self.jobs(number)]))
            self.tool("scancel", number)
            raise


def interpreter(folder: Path, flavour: str = "openmpi") -> Path:
    """Return a program that acts as Python. If the test allows it, a server forks its processes."""
    if not launching.forked:
        return python(flavour)
    client = shlex.join(
        map(str, [python(flavour), "-I", "-S", launching.SERVER, launching.server_socket()])
    )
    path = folder / "python"
    # The server knows neither -c nor -u.
    lines = [
        "#!/bin/sh",
        f'case "$1" in -c) exec {shlex.quote(str(python(flavour)))} "$@" ;; -u) shift ;; esac',
        f'exec {client} "$@"',
    ]
    path.write_text("\n".join(lines) + "\n")
    path.chmod(0o755)
    return path


def checkout(folder: Path, site: str, *lines: str, bound: bool = False) -> Path:
    """Copy jobs/ to `folder` and append the settings of a site to site.sh.

    bound: bind each rank to its cores, as the shipped site.sh does.
    """
    flavour = "mpich" if site == "mpich" else "openmpi"
    if not python(flavour).exists():
        pytest.skip(f"no {flavour} at {PREFIXES[flavour]}: bash jobs/setup.sh test installs it")
    shutil.copytree(ROOT / "jobs", folder / "jobs")
    # The four nodes share this machine's cores. With binding, their first ranks would all run on
    # the same core.
    loose = ["mpirun_options=(--bind-to none)", "srun_options=(--cpu-bind=none)"]
    # Open MPI does not know that, and its waiting ranks would keep their cores.
    shared = {"OMPI_MCA_btl_tcp_if_include": "lo"} | launch.SLEEP_WHEN_IDLE
    edits = [". jobs/mpi-env.sh", *(f"export {name}={value}" for name, value in shared.items())]
    edits += [f"python={interpreter(folder, flavour)}", *([] if bound else loose)]
    with open(folder / "jobs" / "site.sh", "a") as file:
        file.write("\n".join([*edits, *SITES[site], *lines]) + "\n")
    return folder


def as_rank(site: str = "openmpi") -> str:
    """Return the words that make a short command part of an MPI program.

    If a process ends before Open MPI's daemon has noted its start, mpirun waits for ever. That
    happens to `grep` in one of a hundred starts. MPI_Init waits for the daemon.
    """
    program = "import subprocess, sys, mpi4py.MPI; sys.exit(subprocess.call(sys.argv[1:]))"
    return shlex.join([str(python(site)), "-c", program])


def log(folder: Path) -> str:
    """Return everything that the jobs of this checkout have written."""
    return "\n".join(path.read_text(errors="replace") for path in sorted(folder.glob("*.log")))
