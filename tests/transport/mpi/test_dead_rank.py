"""A rank that dies under ULFM ends a run that is not in real time with a sentence."""

import pytest
from support.launch import mpirun, run_command, sets
from support.runs.drawn import TINY

DYING = """
import os, signal, torch

class Dying(torch.nn.Linear):
    def forward(self, x):
        if os.environ["OMPI_COMM_WORLD_RANK"] == "1" and os.path.exists("a.h5.parts/checkpoint.json"):
            os.kill(os.getpid(), signal.SIGKILL)
        return super().forward(x)

def make(shape, classes):
    return Dying(shape[0], classes)
"""


@pytest.mark.mpi
@pytest.mark.parametrize(("clock", "ranks"), [("lockstep", 2), ("virtual", 3)])
def test_the_others_name_the_dead_rank_and_print_no_traceback(clock, ranks, tmp_path):
    (tmp_path / "dying.py").write_text(DYING)
    launcher, *rest = mpirun("openmpi", ranks)
    options = sets(
        *TINY,
        f"clock.kind={clock}",
        "run.cycles=50",
        "model.name=custom",
        "model.factory=dying.py:make",
    )
    run = [
        "-m",
        "mpi4py",
        "-m",
        "healmpi",
        "run",
        *options,
        "--checkpoint-every",
        "2",
        "-o",
        "a.h5",
    ]
    done = run_command([launcher, "--with-ft", "ulfm", *rest, *run], tmp_path)
    assert "healmpi: rank 1 has died, so rank " in done.err, done.err
    assert done.code == 1 and "Traceback" not in done.err and "VALID" not in done.out, done.err
