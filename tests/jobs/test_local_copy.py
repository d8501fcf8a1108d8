"""With HEALMPI_LOCAL_DISK, ranks import from a copy on their machine, which ends with the job."""

import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import h5py
import pytest
from support.jobs.slurm_jobs import Cluster, checkout, log
from support.launch import PREFIXES, ROOT, sets, wait_until

from healmpi.results.commit import commit

pytestmark = [pytest.mark.slurm, pytest.mark.new_processes]

PACKAGES = ("numpy", "h5py", "mpi4py", "tqdm", "networkx")
"""Enough for a run without models. With torch, each copy would have gigabytes."""

NOTE_IMPORTS = """
import atexit, json, os, sys

@atexit.register
def note():
    if "mpi4py.MPI" in sys.modules:
        import mine
        files = {name: getattr(module, "__file__", None) for name, module in sys.modules.items()}
        with open(f"imports-{os.environ['SLURMD_NODENAME']}.json", "w") as file:
            json.dump({name: path for name, path in files.items() if path}, file)
"""
"""When a rank ends, it imports the user's module `mine`, and notes the files of all modules."""

SAVES_LATE = """
import os, pathlib, signal, time

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
pathlib.Path("running-" + os.environ["SLURMD_NODENAME"]).touch()
signal.sigwait([signal.SIGTERM])
time.sleep(1)  # by now a copy that does not wait for its ranks is gone
import h5py
print("imported", h5py.__file__)
"""

TWO_MACHINES = ("--nodes=2", "--ntasks-per-node=1")


@pytest.fixture(scope="module")
def slurm(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("slurm"))
    try:
        cluster.up(os.getpid())
        yield cluster
    finally:
        cluster.down()


@pytest.fixture(scope="module")
def small_python(tmp_path_factory) -> Path:
    """Make an environment in which healmpi is installed as in a checkout, and return its Python."""
    place = tmp_path_factory.mktemp("small") / "environment"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True, timeout=280)
    (packages,) = place.glob("lib/python*/site-packages")
    for name in PACKAGES:
        for path in Path(sysconfig.get_path("purelib")).glob(f"{name}*"):
            (packages / path.name).symlink_to(path)
    (packages / "checkout.pth").write_text(f"{ROOT}\n")
    (packages / "sitecustomize.py").write_text(NOTE_IMPORTS)
    return place / "bin" / "python"


def site_with_disks(slurm: Cluster, folder: Path, python: Path, site: str) -> Path:
    library = f"export MPI4PY_LIBMPI={PREFIXES['openmpi']}/lib/libmpi.so.40"
    checkout(folder, site, f"python={python}", f"local_disk={slurm.folder}/disk", library)
    (folder / "healmpi").symlink_to(ROOT / "healmpi")  # as in a checkout
    (folder / "mine.py").touch()
    return folder


def on_disks(slurm: Cluster) -> list[Path]:
    return list(slurm.folder.glob("disk*/*"))


@pytest.mark.parametrize("site", ["openmpi", "pmix"], ids=["mpirun", "srun"])
def test_ranks_import_everything_from_the_copy_on_their_machine(
    slurm, small_python, tmp_path, site
):
    folder = site_with_disks(slurm, tmp_path, small_python, site)
    overlay = sets("run.algorithm=elevator", "run.nodes=8", "run.cycles=10")
    number = slurm.submit(folder, "rank-per-node.sh", "OUT=a.h5", *overlay, options=TWO_MACHINES)
    (job,) = slurm.ended(number)
    assert (job.state, job.code) == ("COMPLETED", 0), log(folder)

    noted = [json.loads(path.read_text()) for path in folder.glob("imports-n?.json")]
    assert len(noted) == 2
    copies = f"{slurm.folder}/disk/healmpi-{number}."
    # The system's Python is on each machine already.
    local = (copies, "/usr/lib") if sys.base_prefix == "/usr" else (copies,)
    for files in noted:
        assert files.pop("mine") == str(folder / "mine.py")
        assert {"healmpi", "numpy", "h5py", "mpi4py", "json"} <= files.keys()
        assert [path for path in files.values() if not path.startswith(local)] == []
    with h5py.File(folder / "a.h5") as file:
        assert commit() in str(dict(file["provenance"].attrs))
    assert on_disks(slurm) == []


def test_the_copy_of_a_cancelled_job_lasts_as_long_as_its_ranks(slurm, small_python, tmp_path):
    folder = site_with_disks(slurm, tmp_path, small_python, "pmix")
    (folder / "saves_late.py").write_text(SAVES_LATE)
    body = 'copy_environment; stoppable STOP launch 2 "$python" saves_late.py'
    number = slurm.script(folder, body, *TWO_MACHINES)
    wait_until(lambda: len(list(folder.glob("running-*"))) == 2, 280, "both ranks run")
    assert len(on_disks(slurm)) == 2
    slurm.tool("scancel", number)
    slurm.ended(number)
    assert log(folder).count(f"imported {slurm.folder}/disk/") == 2, log(folder)
    assert on_disks(slurm) == []


def test_the_copy_is_removed_before_a_requeue(slurm, small_python, tmp_path):
    folder = site_with_disks(slurm, tmp_path, small_python, "pmix")
    body = "scontrol hold $SLURM_JOB_ID; copy_environment; stoppable STOP bash -c 'exit 75'"
    number = slurm.script(folder, body, "--ntasks=1")
    slurm.until("the queue again", lambda: slurm.jobs(number)[0].restarts == 1, 280)
    assert "the ranks use a copy" in log(folder) and on_disks(slurm) == []
    slurm.tool("scancel", number)


def test_a_disk_that_the_machines_share_is_refused(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    (folder / "shared").mkdir()
    disk = f"HEALMPI_LOCAL_DISK={folder}/shared"
    (job,) = slurm.ended(slurm.submit(folder, "rank-per-node.sh", disk, options=TWO_MACHINES))
    assert job.code == 2 and "on each machine's own disk" in log(folder), log(folder)
    assert list((folder / "shared").iterdir()) == []
