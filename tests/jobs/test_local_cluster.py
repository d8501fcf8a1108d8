"""The local Slurm touches no process outside it, and leaves none behind."""

import fcntl
import os
from pathlib import Path

import pytest
from support.jobs.slurm_jobs import IMPOSSIBLE, SCRIPT, Cluster
from support.launch import finish, start, wait_until

pytestmark = pytest.mark.slurm

STUBBORN = "trap '' TERM; env -i setsid flock held sh -c 'touch ready; exec sleep 600'"
"""A job whose process ignores TERM, has no variable of Slurm, and locks the file `held`."""


@pytest.fixture
def owner(tmp_path):
    """Start a process with which the cluster ends. It ends with this one."""
    process = start(["tail", f"--pid={os.getpid()}", "-f", "/dev/null"], tmp_path)
    yield process
    finish(process, 0)


@pytest.fixture
def slurm(owner, tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("slurm"))
    try:
        cluster.up(owner.pid)
        yield cluster
    finally:
        cluster.down()


def run_stubborn_job(slurm: Cluster, folder: Path) -> None:
    slurm.tool("sbatch", "--wrap", STUBBORN, cwd=folder)
    wait_until((folder / "ready").exists, 280, "the job runs")
    assert is_locked(folder / "held")


def is_locked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def test_a_process_outside_is_neither_seen_by_jobs_nor_ended_with_them(slurm, tmp_path):
    # Its variables are those of a job of this cluster.
    outsider = slurm.start(["sleep", "654.321"], tmp_path, SLURM_JOB_ID="1")
    try:
        seen = slurm.tool("srun", "sh", "-c", "cat /proc/[0-9]*/cmdline || true").out
        assert "slurmctld" in seen and "654.321" not in seen
        namespace = slurm.tool("srun", "readlink", "/proc/self/ns/pid").out.strip()
        assert namespace != os.readlink("/proc/self/ns/pid")

        run_stubborn_job(slurm, tmp_path)
        slurm.down()
        assert not is_locked(tmp_path / "held"), "a process of the job is left"
        assert outsider.poll() is None
    finally:
        finish(outsider, 0)


def test_a_local_slurm_ends_with_its_owner_process(owner, slurm, tmp_path):
    run_stubborn_job(slurm, tmp_path)
    finish(owner, 0)
    wait_until(lambda: not (slurm.folder / "slurm.conf").exists(), 280, "the cluster ends")
    assert not is_locked(tmp_path / "held"), "a process of the job is left"


@pytest.mark.usefixtures("slurm")  # which skips the test where no cluster can run anyway
def test_without_the_right_to_make_a_namespace_nothing_is_started(tmp_path):
    as_in_a_container = ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    command = [*as_in_a_container, "bash", SCRIPT, "start", "cluster", str(os.getpid())]
    done = finish(start(command, tmp_path), 280)
    assert done.code == IMPOSSIBLE and "needs a PID namespace" in done.err, done
    assert not (tmp_path / "cluster").exists()
