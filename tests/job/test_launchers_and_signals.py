"""A run handles the variables of launchers, signals and the time limit of its job."""

from __future__ import annotations

import re
import signal
import time

import pytest
from support.launch import (
    finish,
    healmpi,
    mpirun,
    python,
    run_command,
    sets,
    start,
    wait_until,
)

from healmpi.cli import dispatch
from healmpi.cli.run import _left
from healmpi.engine import stop_conditions

OVERLAY = sets("run.algorithm=elevator", "run.nodes=4", "run.cycles=2")
"""A run of the overlay alone, which does not load torch."""

RUN = ["run", *OVERLAY, "-o", "a.h5"]


# Variables that launchers leave in the environment.

LEFT_BEHIND = [
    {"PMI_RANK": "1"},
    {"PMI_RANK": "2", "PMI_SIZE": "4"},
    {"PMIX_RANK": "3"},
    {"OMPI_COMM_WORLD_RANK": "1", "OMPI_COMM_WORLD_SIZE": "2"},
    {"SLURM_STEP_NUM_TASKS": "4", "SLURM_PROCID": "3"},
    {"PMI_RANK": "not a number", "PMI_SIZE": ""},
]


def run_here(given: list[str], capsys) -> tuple[int, str, str]:
    code = dispatch.main([str(word) for word in given])
    shown = capsys.readouterr()
    return code, shown.out, shown.err


@pytest.mark.parametrize("variables", LEFT_BEHIND, ids=lambda one: " ".join(one))
def test_commands_without_mpi_ignore_variables_of_launchers(
    variables, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert run_here(["run", *OVERLAY, "--dry-run"], capsys)[:2][0] == 0
    assert "spambase-heal-none" in run_here(["suite", "S", "--list"], capsys)[1]
    code, _, err = run_here([*RUN, "--world", "local"], capsys)
    assert code == 0, err
    assert "configuration" in run_here(["info", "a.h5"], capsys)[1]
    assert "there are no parts" in run_here(["merge", "b.h5"], capsys)[2]


@pytest.mark.parametrize("name", ["PMI_SIZE", "OMPI_COMM_WORLD_SIZE", "SLURM_STEP_NUM_TASKS"])
def test_a_single_process_with_variables_of_several_ranks_is_rejected(
    name, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(name, "4")
    code, _, err = run_here(RUN, capsys)
    assert code == 2 and f"{name}=4" in err and "--world local" in err


# Time.


def test_a_job_end_in_the_past_is_ignored_with_a_note(tmp_path):
    done = healmpi("run", *OVERLAY, "-o", "a.h5", cwd=tmp_path, SLURM_JOB_END_TIME="1000000000")
    assert done.code == 0 and "note: SLURM_JOB_END_TIME=1000000000 is in the past" in done.err, done


def test_a_jump_of_the_system_clock_does_not_end_a_run(monkeypatch):
    limits = stop_conditions.Limits(
        stop_conditions.deadline("100", {"SLURM_JOB_END_TIME": str(int(time.time()) + 3600)})
    )
    monkeypatch.setattr(time, "time", lambda: 4e9)
    assert stop_conditions.why_stop(limits) == ""
    assert stop_conditions.why_stop(limits, needed_s=96) == "the time limit is near"


# Signals.


def test_ignored_signals_remain_ignored(tmp_path):
    """As with nohup."""
    endless = sets("run.algorithm=elevator", "run.nodes=20", "run.cycles=1000000")
    script = f"trap '' HUP; exec {python()} -m healmpi run {' '.join(endless)} -o a.h5"
    process = start(["bash", "-c", script], tmp_path)
    wait_until(lambda: (tmp_path / "a.h5.parts").exists(), 280, "the run has begun")
    process.send_signal(signal.SIGHUP)
    (tmp_path / "a.h5.stop").touch()
    assert finish(process, 280).code == 75, "it has run until the stop file existed"


def test_a_run_that_ends_before_writing_says_so(tmp_path):
    assert _left(tmp_path / "a.h5") == "nothing was written"
    assert _left(None) == "nothing was written"


# GPUs.


GPUS = """
import sys, torch
from healmpi.cli import dispatch

def take(number):
    print(f"GPU {number}", flush=True)
    raise MemoryError("there is no GPU to go on with")

torch.cuda.is_available, torch.cuda.device_count, torch.cuda.set_device = lambda: True, lambda: 2, take
sys.exit(dispatch.main(["run", "--set", "learner.device=cuda", "--set", "data.dataset=synthetic", "-o", "a.h5"]))
"""
"""A run on a machine on which torch reports two GPUs."""


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_each_rank_gets_its_own_gpu_without_variables_of_the_launcher(flavour, tmp_path):
    (tmp_path / "gpus.py").write_text(GPUS)
    unset = [
        part
        for name in (
            "OMPI_COMM_WORLD_LOCAL_RANK",
            "MPI_LOCALRANKID",
            "PMI_LOCAL_RANK",
            "SLURM_LOCALID",
        )
        for part in ("-u", name)
    ]
    launcher, *ranks, interpreter = mpirun(flavour, 2)
    program = ["env", *unset, interpreter, "-m", "mpi4py", "gpus.py"]
    done = run_command([launcher, *ranks, *program], tmp_path)
    assert sorted(re.findall(r"GPU \d", done.out)) == ["GPU 0", "GPU 1"], done
    assert done.code == 2 and "there is no GPU to go on with" in done.err
