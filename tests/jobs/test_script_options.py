"""Job scripts apply or refuse options, and a scaling study compares like with like."""

import re
import subprocess

import pytest
from support.launch import ROOT

from healmpi.config.configuration import Config

JOBS = sorted(
    path.name for path in ROOT.glob("jobs/slurm/*.sh") if "\n#SBATCH " in path.read_text()
)

MPIRUN = """#!/usr/bin/env bash
echo "$*" >> "$0.log"
echo "${CODE:-0}" > "${*: -1}"
"""
PYTHON = """#!/bin/sh
printf 'figures of merit\\n cycles_per_s 1\\n'
"""


@pytest.fixture
def submit(tmp_path):
    """Return a function that runs a script, and returns its outcome and what it has launched."""
    for name, text in (("mpirun", MPIRUN), ("python", PYTHON)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "jobs").symlink_to(ROOT / "jobs")
    usual = {
        "PATH": "/usr/bin:/bin",
        "HEALMPI_MPIRUN": "./mpirun",
        "HEALMPI_PYTHON": "./python",
        "DIR": ".",
        "SEEDS": "1",
        "FRACTIONS": "0",
        "SLURM_ARRAY_TASK_ID": "0",
        "SLURM_ARRAY_TASK_MAX": "9",
    }

    def run(command: str, **variables: str):
        log = tmp_path / "mpirun.log"
        log.write_text("")
        words = f"bash jobs/slurm/{command}".split()
        done = subprocess.run(
            words, cwd=tmp_path, env=usual | variables, capture_output=True, text=True, timeout=280
        )
        return done, log.read_text().splitlines()

    return run


def options_of(launched: str) -> list[str]:
    return re.findall(r"--set (\S+)", launched)


@pytest.mark.parametrize("script", [*JOBS, "scaling.sh strong", "scaling.sh weak"])
def test_every_job_script_gives_the_users_option_the_last_word_or_refuses_it(submit, script):
    done, launches = submit(f"{script} --set run.cycles=12")
    if script in ("bench.sh", "team.sh", "scaling.sh"):
        assert (done.returncode, launches) == (2, []) and "--set" in done.stderr
    else:
        assert done.returncode == 0, done
        assert {options_of(launched)[-1] for launched in launches} == {"run.cycles=12"}


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("crashes.sh --set run.seed=4", "SEEDS"),
        ("crashes.sh --set=faults.crash_fraction=0.1", "FRACTIONS"),
        ("scaling.sh weak --set run.nodes=8", "PER_RANK"),
        ("scaling.sh weak --set learner.local_epochs=2", "learner.local_steps"),
        ("array.sh --only first", "--array"),
        ("array.sh --tune", "submit-array.sh"),
        ("submit-array.sh --array=0-3", "this script sets it"),
        ("submit-array.sh -- --only first", "the whole suite"),
        ("submit-array.sh", "SUITE is not set"),
    ],
)
def test_an_option_that_would_falsify_a_sweep_is_refused(submit, command, advice):
    done, launches = submit(command)
    assert (done.returncode, launches) == (2, []) and advice in done.stderr


@pytest.mark.parametrize("per_rank", [4, 30, 1000])
def test_in_weak_scaling_each_rank_trains_on_equally_many_samples(submit, per_rank):
    _, launches = submit("scaling.sh weak", SLURM_NTASKS="4", PER_RANK=str(per_rank))
    configs = [Config.load(None, options_of(launched)).resolve() for launched in launches]
    assert [config.run.nodes for config in configs] == [per_rank, 2 * per_rank, 4 * per_rank]
    assert all(config.rule.hubs_train and config.run.placement == "cyclic" for config in configs)
    samples = len(configs[0].chosen.data.load(seed=1).train_y)
    work = {config.chosen.learner.samples_of_job(samples // config.run.nodes) for config in configs}
    assert len(work) == 1


@pytest.mark.parametrize(
    ("first", "more", "variables", "code"),
    [
        ("strong", "", {}, 0),
        ("strong", "", {"SLURM_NTASKS": "2"}, 2),
        ("strong", "", {"SLURM_CPUS_PER_TASK": "2"}, 2),
        ("strong", "--set run.cycles=30", {}, 2),
        ("strong --set run.nodes=8", "", {"SLURM_NTASKS": "2"}, 0),
        ("weak", "", {"SLURM_NTASKS": "2"}, 0),
        ("weak", "", {"PER_RANK": "8"}, 2),
    ],
)
def test_only_the_same_study_continues_in_a_folder(submit, tmp_path, first, more, variables, code):
    one_task = {"SLURM_NTASKS": "1"}
    submit(f"scaling.sh {first}", **one_task)
    (tmp_path / f"{first.split()[0]}-1.h5").touch()
    done, _ = submit(f"scaling.sh {first} {more}", **one_task | variables)
    assert done.returncode == code, done
    assert ("another study" in done.stderr) == bool(code)


def test_a_sweep_prints_no_table_if_healmpi_refuses_an_existing_file(submit, tmp_path):
    (tmp_path / "crash-0-s1.h5").touch()
    done, _ = submit("crashes.sh", CODE="2")
    assert (done.returncode, done.stdout) == (2, "")
