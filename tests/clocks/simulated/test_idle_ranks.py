"""Waiting ranks take over trainings of other ranks without changing a bit of the result."""

from __future__ import annotations

import re

import pytest
from support.launch import SUPPORT, mpirun, run_command


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 2), ("openmpi", 5), ("mpich", 3)])
def test_trainings_by_other_ranks_give_the_same_bits(flavour, ranks, tmp_path):
    program = SUPPORT / "clocks/train_for_rank_0.py"
    done = run_command([*mpirun(flavour, ranks), "-m", "mpi4py", program], tmp_path)
    assert done.code == 0 and "rank 0 has the right bits" in done.out, done
    taken = {
        int(rank): int(jobs) for rank, jobs in re.findall(r"rank (\d+) took on (\d+)", done.out)
    }
    assert taken[0] == 0 and all(taken[rank] >= 2 for rank in range(1, ranks)), (
        "all other ranks must help in both rounds"
    )
