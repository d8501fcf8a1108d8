"""jobs/main.sh runs `heal` and `heal+` on 8 ranks, and tells and draws how they have healed."""

import re

import h5py
import pytest
from support.jobs.slurm_jobs import interpreter
from support.launch import finish, healmpi, sets, start

SHORTER = sets(
    "run.cycles=12", "learner.local_steps=3", "evaluation.every=9", "data.test_samples=200"
)

HEALING = """heal (8 nodes, 12 cycles):
  Nodes 0 and 1 were the hubs, and both crashed in cycle 10.
  Within 1 cycle, nodes 2 and 3 took over.
"""


@pytest.mark.mpi
def test_the_main_job_learns_digits_through_the_crash_of_both_hubs(tmp_path):
    """It runs in a folder from `healmpi jobs`, where it installs nothing."""
    assert healmpi("jobs", ".", cwd=tmp_path).code == 0
    command = ["bash", "jobs/main.sh", *SHORTER]
    done = finish(start(command, tmp_path, HEALMPI_PYTHON=str(interpreter(tmp_path))), 280)
    assert done.code == 0, done.out + done.err
    assert HEALING in done.out and "heal+ (8 nodes, 12 cycles):" in done.out, done.out

    statements = re.findall(r"^main-\S+: (.*)", done.out, re.MULTILINE)
    assert len(statements) == 2, done.out
    assert all(text.startswith("not the main job, because run.cycles = 12") for text in statements)

    (names,) = re.findall(r"^results, VALID: (\S+) (\S+)$", done.out, re.MULTILINE)
    paths = [tmp_path / name for name in names]
    assert paths[0].with_suffix(".png").read_bytes().startswith(b"\x89PNG")
    for path in paths:
        assert "\nVALID\nFOM " in path.with_suffix(".txt").read_text()
        with h5py.File(path) as file:
            assert file.attrs["ranks"] == 8
            alive = file["cycles/alive"][-1].astype(bool)
            accuracy = file["cycles/accuracy"][-1]
        assert alive.sum() == 6
        assert accuracy[alive].min() > 0.5  # guessing gives 0.1
