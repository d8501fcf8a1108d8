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
        "SUITE": "S",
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
        ("scaling.sh weak --set data.dataset=mnist10k", "generated to fit the nodes"),
        ("class-c.sh scale", "expected scaling"),
        ("class-c.sh scaling --seeds 1 2", "one run of each size"),
    ],
)
def test_an_option_that_would_falsify_a_sweep_is_refused(submit, command, advice):
    done, launches = submit(command)
    assert (done.returncode, launches) == (2, []) and advice in done.stderr


@pytest.mark.parametrize("script", ["suite.sh", "array.sh", "submit-array.sh"])
def test_no_script_chooses_a_suite_itself(submit, script):
    done, launches = submit(script, SUITE="")
    assert (done.returncode, launches) == (2, []) and "SUITE is not set" in done.stderr


@pytest.mark.parametrize("script", [name for name in JOBS if name != "team.sh"])
def test_a_job_without_inherited_variables_needs_the_place_of_its_results(submit, script):
    job = {"SLURM_JOB_ID": "7", "SLURM_NTASKS": "4", "SLURM_EXPORT_ENV": "NONE", "DIR": ""}
    done, launches = submit(script, **job)
    assert (done.returncode, launches) == (2, []), done
    (name,) = re.findall(r"as the argument (OUT|DIR)=", done.stderr)

    done, launches = submit(f"{script} {name}=mine", **job)
    assert done.returncode == 0 and launches, done
    assert all(" -o mine" in launched and f"{name}=" not in launched for launched in launches)


@pytest.mark.parametrize("script", JOBS)
def test_every_variable_that_a_script_reads_can_be_an_argument(script):
    text = (ROOT / "jobs/slurm" / script).read_text()
    read = set(re.findall(r"\$\{?([A-Z][A-Z_]+)", text))
    of_others = ("SLURM_", "CUDA_", "TORCH_", "BASH_", "LD_", "PWD", "MAX_RESTARTS")
    own = " ".join(re.findall(r"^settings=\((.*)\)", text, re.MULTILINE)).split()
    assert {name for name in read if not name.startswith(of_others)} <= set(own)


def test_an_argument_wins_over_a_variable(submit):
    _, launches = submit("ranks-per-node.sh --set run.cycles=3 NODES=12", NODES="50")
    assert "run.nodes=12" in options_of(launches[0])


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        ("single-node.sh DIR=mine", "expected one of OUT, CONFIG, HEALMPI_SITE"),
        ("single-node.sh HEALMPI_SITE=absent.sh", "HEALMPI_SITE = 'absent.sh' is not allowed"),
        ("single-node.sh HEALMPI_LOCAL_DISK=tmp", "expected an absolute path"),
    ],
)
def test_a_wrong_setting_is_refused(submit, command, advice):
    done, launches = submit(command)
    assert (done.returncode, launches) == (2, []) and advice in done.stderr


def test_in_weak_scaling_each_node_has_the_same_work_up_to_10000_ranks(submit):
    _, launches = submit("scaling.sh weak", SLURM_NTASKS="10000")
    configs = [Config.load(None, options_of(launched)).resolve() for launched in launches]
    ranks = [*(2**power for power in range(14)), 10_000]
    assert [config.run.nodes for config in configs] == [4 * count for count in ranks]
    assert all(config.rule.hubs_train and config.run.placement == "cyclic" for config in configs)
    for config in configs[0], configs[5], configs[-1]:
        assert len(config.chosen.data.load(seed=1).train_y) == 32 * config.run.nodes
        assert config.chosen.learner.samples_of_job(32) == 4 * 32


INFO = """#!/bin/sh
verdict=VALID note="" headline="  averaging_gb_per_s  3 GB/s"
case "$4" in
    */ranks-4/*) note="  overlay_s  0.002 s"; echo "not class C, because it has changed" ;;
    */ranks-8/*) headline="" ;;
    */ranks-16/*) printf '  note: 16 threads shared 8 cores on a, so the times are\\n    not meaningful\\n' ;;
    */ranks-20/*) verdict=INVALID ;;
esac
printf '%s\\n' "verdict: $verdict" "figures of merit:" "$headline" "$note" \\
    "  allreduce_ratio  0.25" "  averaging_s  0.5 s" "  healing_s  1.5 s"
"""
"""Stands in for `healmpi info` on runs of class C."""


def test_the_table_of_class_c_has_a_line_for_each_size_and_says_what_is_missing(submit, tmp_path):
    (tmp_path / "python").write_text(INFO)
    done, launches = submit("class-c.sh scaling", SLURM_NTASKS="20")
    assert done.returncode == 0, done
    started = [re.search(r"-n (\d+) .* -o \./ranks-(\d+) ", line).groups() for line in launches]
    assert started == [(ranks, ranks) for ranks in ("4", "8", "16", "20")]
    assert [" ".join(line.split()) for line in done.stdout.splitlines()[1:]] == [
        "ranks averaging_gb_per_s MPI_Allreduce averaging_s overlay_s healing_s",
        "4 3 12 0.5 0.002 1.5 (not class C)",
        "8 - - 0.5 - 1.5 missing: wide interval",
        "16 - - 0.5 - 1.5 missing: shared cores",
        "20 - - 0.5 - 1.5 missing: not VALID",
    ]
    (tmp_path / "STOP").touch()
    assert (tmp_path / "ranks-8/STOP").exists(), "the run of one size would not stop"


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
