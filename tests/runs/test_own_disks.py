"""With `data.local`, hosts need no shared folder: each keeps its part, and rank 0 gets them all."""

import h5py
import numpy as np
import pytest
from support.launch import mpirun, run_command, sets
from support.results.compare import assert_same, tables

pytestmark = pytest.mark.mpi

OWNERS = ["Bonn", "Kiel", "Ulm"]

SETTINGS = ["data.folder=hospitals", "data.local=true", "run.algorithm=federated", "run.cycles=3"]


@pytest.fixture
def homes(tmp_path):
    """A folder for each hospital, and one with the files of all."""
    rng = np.random.default_rng(0)
    for name in OWNERS:
        x = rng.normal(size=(40, 2))
        for home in (name, "all"):
            (tmp_path / home / "hospitals").mkdir(parents=True, exist_ok=True)
            np.savez(tmp_path / home / "hospitals" / name, x=x, y=x.argmax(axis=1))
    return tmp_path


def run(homes, places, *arguments):
    """Run one rank in each of these folders."""
    launcher = mpirun("openmpi", 1)
    first, python = launcher.index("-n"), launcher[-1]
    command = launcher[:first]
    for place in places:
        command += ["-n", "1", "-wdir", homes / place, python, "-m", "mpi4py", "-m", "healmpi"]
        command += ["run", *sets(*SETTINGS), *arguments, ":"]
    return run_command(command[:-1], homes)


def test_a_run_without_a_shared_folder_is_extended_with_the_same_bits(homes):
    first = run(homes, OWNERS, "-o", "out/x.h5", "--keep-state")
    assert first.code == 0, first.err
    assert [one.name for one in homes.glob("Ulm/out/x.h5.parts/*.h5")] == ["rank-00002.h5"]

    longer = *sets("run.cycles=6"), "-o", "out/x.h5"
    done = run(homes, OWNERS, *longer, "--resume")
    assert done.code == 0, done.err
    assert [str(one.relative_to(homes)) for one in homes.glob("*/out/*")] == ["Bonn/out/x.h5"]
    with h5py.File(homes / "Bonn/out/x.h5") as file:
        assert file["ranks/resumed"][:].all()

    assert run(homes, ["all"], *longer).code == 0
    assert_same(tables(homes / "Bonn/out/x.h5"), tables(homes / "all/out/x.h5"), "own disks")


def test_what_another_run_has_left_on_a_host_is_kept(homes):
    left = homes / "Ulm" / "x.h5.parts" / "rank-00001.h5"
    left.parent.mkdir()
    left.write_text("rows")
    done = run(homes, ["Bonn", "Ulm"], "-o", "x.h5")
    assert done.code == 2 and "contains the parts of an earlier run" in done.err
    assert left.read_text() == "rows"


def test_the_journals_of_a_real_time_run_go_to_the_first_host(homes):
    done = run(homes, ["Bonn", "Ulm"], *sets("clock.kind=realtime"), "-o", "x.h5")
    assert done.code in (0, 3), done.err
    assert [one.name for one in (homes / "Ulm").iterdir()] == ["hospitals"]
    assert (homes / "Bonn" / "x.h5.journal" / "rank-00001").stat().st_size


@pytest.mark.parametrize("how", [("-o", "x.h5"), ("--dry-run",)])
def test_ranks_with_different_test_files_are_refused(homes, how):
    for seed, name in enumerate(("Bonn", "Ulm")):
        x = np.random.default_rng(seed).normal(size=(20, 2))
        np.savez(homes / name / "public", x=x, y=np.arange(20) % 2)
    done = run(homes, ["Bonn", "Ulm"], *sets("data.test_file=public.npz"), *how)
    assert done.code == 2 and "expected the same file on every rank" in done.err, done.err
    assert not (homes / "Bonn" / "x.h5").exists()
