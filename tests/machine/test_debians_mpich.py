"""The MPICH of Debian serves as a site's MPI, if MPI4PY_LIBMPI names its library."""

import shutil
import sysconfig
from pathlib import Path

import h5py
import pytest
from support.launch import finish, healmpi, python, sets, start
from support.results.compare import assert_same, tables

LAUNCHER = shutil.which("mpirun.mpich")
TINY = sets("data.dataset=synthetic", "data.samples=120", "run.nodes=4", "run.cycles=3")


@pytest.mark.mpi
@pytest.mark.skipif(LAUNCHER is None, reason="needs Debian's package mpich")
def test_two_ranks_of_debians_mpich_give_the_bits_of_one_process(tmp_path):
    library = Path(LAUNCHER).parents[1] / "lib" / sysconfig.get_config_var("MULTIARCH")
    library /= "libmpich.so.12"
    command = [LAUNCHER, "-n", "2", python(), "-m", "mpi4py", "-m", "healmpi", "run", *TINY]
    done = finish(start([*command, "-o", "a.h5"], tmp_path, MPI4PY_LIBMPI=str(library)), 280)
    assert done.code == 0, done
    with h5py.File(tmp_path / "a.h5") as file:
        assert file.attrs["ranks"] == 2

    assert healmpi("run", *TINY, "-o", "alone.h5", cwd=tmp_path).code == 0
    assert_same(tables(tmp_path / "a.h5"), tables(tmp_path / "alone.h5"), "Debian's MPICH")
