"""Large vectors are sent as separate MPI messages, arrive intact, and are never overwritten."""

from __future__ import annotations

import pytest
from support.launch import SUPPORT, mpirun, run_command


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("flavour", "ranks"), [("openmpi", 2), ("openmpi", 5), ("mpich", 2), ("mpich", 4)]
)
def test_vectors_of_all_lengths_arrive_and_do_not_change_later(flavour, ranks, tmp_path):
    program = SUPPORT / "transport/send_vectors.py"
    done = run_command([*mpirun(flavour, ranks), "-m", "mpi4py", program], tmp_path)
    assert done.code == 0 and done.out.count("has the right bits") == ranks, done


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_a_client_is_spared_the_search_for_nan_only_if_every_slice_is_finite(flavour, tmp_path):
    program = ["-m", "mpi4py", SUPPORT / "transport/finite_averages.py"]
    done = run_command([*mpirun(flavour, 3), *program], tmp_path)
    assert done.code == 0 and done.out.count("all agree") == 3, done.err
