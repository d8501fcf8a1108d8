"""The job scripts read Slurm's and MPI's variables correctly and return healmpi's own exit code,
and set-up finds the right torch.

These tests need no Slurm.
"""

from __future__ import annotations

import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

import pip
import pytest
from support.launch import ROOT, finish, mpirun, run_command, sets, start, start_forked, wait_until
from testbed.hosts import Hosts

SCRIPT = """
squeue() { echo "${SQUEUE_FORMAT:-}${SQUEUE_PARTITION:-}${SLURM_TIME_FORMAT:-}" >&2; echo "$ANSWER"; }
export -f squeue
. jobs/slurm/functions.sh
echo "${SLURM_JOB_END_TIME:-none} $(tasks 8)"
"""


def shell(script: str, **environment: str):
    known = {"PATH": "/usr/bin:/bin", "TZ": "UTC"} | environment
    return subprocess.run(
        ["bash", "-c", script], cwd=ROOT, env=known, capture_output=True, text=True, timeout=280
    )


@pytest.mark.parametrize(
    "answer, end",
    [
        ("2026-12-01T10:00:00", "1796119200"),
        ("", "none"),
        ("N/A", "none"),
        ("Unknown", "none"),
        ("Tue 10:00", "none"),
    ],
)
def test_an_invalid_answer_of_squeue_sets_no_time_limit(answer, end):
    done = shell(SCRIPT, ANSWER=answer, SLURM_JOB_ID="7", SLURM_NTASKS="3")
    assert done.stdout == f"{end} 3\n", done


def test_the_users_formats_and_filters_do_not_reach_squeue():
    own = {"SQUEUE_FORMAT": "%i", "SQUEUE_PARTITION": "other", "SLURM_TIME_FORMAT": "relative"}
    done = shell(SCRIPT, ANSWER="", SLURM_JOB_ID="7", SLURM_NTASKS="3", **own)
    assert done.stderr == "standard\n"


@pytest.mark.parametrize(
    "job, ranks",
    [
        ({"SLURM_NTASKS": "5"}, "5"),
        ({"SLURM_NTASKS_PER_NODE": "8", "SLURM_JOB_NUM_NODES": "4"}, "32"),
        ({}, ""),
    ],
)
def test_the_number_of_ranks_follows_from_tasks_or_nodes(job, ranks):
    done = shell(SCRIPT, ANSWER="", SLURM_JOB_ID="7", **job)
    assert done.stdout == f"none {ranks}\n"
    assert ("give sbatch --ntasks=N" in done.stderr) == (not ranks)
    refused = shell(
        "set -eu; . jobs/slurm/functions.sh; ranks=$(tasks 8); echo started", SLURM_JOB_ID="7"
    )
    assert (refused.returncode, refused.stdout) == (2, "")


def test_ranks_fill_machines_that_have_different_numbers_of_tasks():
    script = "scontrol() { printf '%s\\n' a b c d e; }; . jobs/slurm/functions.sh; machines_of 9"
    done = shell(script, SLURM_TASKS_PER_NODE="3,2(x2),1,12")
    assert "".join(done.stdout.split()) == "aaabbccde", done


def test_outside_slurm_the_script_sets_the_number_of_ranks():
    assert shell(SCRIPT).stdout == "none 8\n"


def test_a_signal_after_the_end_of_a_run_does_not_end_the_script(tmp_path):
    """Slurm's warning can arrive when the run has just stopped by itself."""
    run = f"stoppable {tmp_path / 'a.stop'} true; kill -USR1 $$; echo alive"
    done = shell(f"set -eu; . jobs/slurm/functions.sh; {run}")
    assert (done.returncode, done.stdout) == (0, "alive\n"), done.stderr


@pytest.mark.parametrize(
    ("name", "lines", "code"),
    [
        ("USR1", "echo 75 > $file", 75),
        ("USR1", "exit 1", 75),
        ("USR1", "echo 0 > $file", 0),
        ("TERM", "sleep 1; echo 75 > $file", 143),
    ],
    ids=["stopped", "before the run", "in the last cycle", "cancelled"],
)
def test_a_job_script_waits_for_its_run_and_goes_on_later_only_after_usr1(
    tmp_path, name, lines, code
):
    ready = tmp_path / "ready"
    waits = f"trap '{lines}; exit 0' USR1; touch {ready}; while sleep 0.1; do :; done"
    own = {"HEALMPI_MPIRUN": str(launcher(tmp_path, waits)), "OUT": str(tmp_path / "a.h5")}
    process = start(["bash", "jobs/slurm/single-node.sh"], ROOT, **own)
    try:
        wait_until(ready.exists, 280, "the launcher has started")
        process.send_signal(signal.Signals[f"SIG{name}"])
    finally:
        done = finish(process, 280)
    assert (done.code, "submit again" in done.out) == (code, code == 75), done
    assert not exit_files(tmp_path)


def test_mpi_variables_set_by_others_are_reported():
    done = shell(
        ". jobs/mpi-env.sh; . jobs/mpi-env.sh", OMPI_MCA_pml="ucx", UCX_TLS="tcp", HOME="/root"
    )
    assert done.returncode == 0 and done.stdout == ""
    assert set(done.stderr.splitlines()) == {
        f"jobs/mpi-env.sh: note: {one} is set and affects MPI"
        for one in ("OMPI_MCA_pml=ucx", "UCX_TLS=tcp")
    }


@pytest.fixture(scope="module")
def german(tmp_path_factory) -> dict[str, str]:
    """Return the environment of a user whose numbers have a decimal comma."""
    if shutil.which("localedef") is None:
        pytest.skip("there is no localedef, which makes the locale de_DE")
    folder = tmp_path_factory.mktemp("locales")
    # A whole locale would take seconds.
    (folder / "numbers").write_text('LC_NUMERIC\ncopy "de_DE"\nEND LC_NUMERIC\n')
    made = subprocess.run(
        ["localedef", "--force", "-i", folder / "numbers", folder / "de_DE"],
        capture_output=True,
        text=True,
        timeout=280,
    )
    if not (folder / "de_DE" / "LC_NUMERIC").exists():
        pytest.skip(f"localedef cannot make the locale de_DE: {made.stderr.strip()[-200:]}")
    environment = {"LOCPATH": str(folder), "LC_ALL": "de_DE"}
    assert shell("printf %.2f 0,5", **environment).stdout == "0,50", "the locale is not in effect"
    return environment


def test_the_scaling_table_has_the_same_numbers_in_every_locale(
    tmp_path: Path, german: dict[str, str]
):
    idle = launcher(tmp_path, 'echo 0 > "$file"')
    program = tmp_path / "python"
    program.write_text(
        '#!/bin/sh\necho "figures of merit:"\necho "  cycles_per_s  12.5 1/s"\necho "  wait_share  0.57"\n'
    )
    program.chmod(0o755)
    own = {"HEALMPI_PYTHON": str(program), "HEALMPI_MPIRUN": str(idle), "DIR": str(tmp_path)}
    done, plain = (
        shell("bash jobs/slurm/scaling.sh strong", **own, **locale) for locale in (german, {})
    )
    assert done.stdout == plain.stdout, done
    assert [line.split() for line in done.stdout.splitlines()[2:]] == [
        ["1", "12.5", "1.00", "0.57"],
        ["2", "12.5", "0.50", "0.57"],
    ]


def test_without_the_analysis_scaling_says_how_to_make_the_plot_later(tmp_path: Path):
    folder = tmp_path / "my runs"
    folder.mkdir()
    files = [folder / f"weak-{ranks}.h5" for ranks in (1, 2)]
    idle = launcher(tmp_path, 'echo 0 > "$file"')
    program = tmp_path / "python"
    program.write_text(
        '#!/bin/sh\n[ "$2" = healmpi ] || exit 2\nprintf "figures of merit\\n cycles_per_s 1\\n"\n'
    )
    program.chmod(0o755)
    own = {"HEALMPI_PYTHON": str(program), "HEALMPI_MPIRUN": str(idle), "DIR": str(folder)}
    done = shell("bash jobs/slurm/scaling.sh weak", **own)
    assert done.returncode == 0 and "plot" not in done.stdout, done
    why, install, command = done.stderr.splitlines()
    assert f"{folder}/report-weak/figures/time_weak.png later" in why and "pip install" in install
    given = shell(f"printf '%s\\n' {command}").stdout.splitlines()
    assert given[0] == "healmpi-report"
    assert given[-4:] == ["-o", f"{folder}/report-weak", *map(str, files)]


# Exit codes.

LAUNCH = ["bash", ROOT / "jobs" / "launch.sh"]
NO_VERDICT = "the job ended without a verdict"
TINY = sets("data.dataset=synthetic", "data.samples=200", "model.name=logistic", "run.nodes=4")


def launcher(folder: Path, lines: str) -> Path:
    """Write a launcher that runs these lines of bash. `$file` is the value of --exit-file."""
    path = folder / "launcher"
    path.write_text(f'#!/usr/bin/env bash\nulimit -c 0\nfile="${{*: -1}}"\n{lines}\n')
    path.chmod(0o755)
    return path


def exit_files(folder: Path) -> list[Path]:
    return list(folder.glob("**/.healmpi-exit.*"))


@pytest.mark.parametrize(
    ("lines", "code", "says"),
    [
        ("echo 0 > $file; exit 1", 0, False),
        ("echo 3 > $file; exit 0", 3, False),
        ("echo 75 > $file; kill -SEGV $$", 75, False),
        ("exit 0", 1, True),
        ("exit 3", 1, True),
        ("exit 75", 1, True),
        ("printf 7 > $file; exit 0", 1, True),
        ("exit 213", 213, True),
        ("exit 2", 2, False),
    ],
)
def test_only_the_exit_file_can_report_a_verdict_or_a_saved_state(tmp_path, lines, code, says):
    done = finish(start([*LAUNCH, launcher(tmp_path, lines)], tmp_path), 280)
    assert (done.code, NO_VERDICT in done.err) == (code, says), done
    assert ("healmpi merge" in done.err and "--resume" in done.err) == says
    assert not exit_files(tmp_path)


def test_a_launcher_that_hangs_after_the_job_is_ended(tmp_path):
    lines = "trap 'echo HUP' HUP; echo 75 > $file; while true; do sleep 0.1; done"
    done = finish(start([*LAUNCH, launcher(tmp_path, lines)], tmp_path, HEALMPI_GRACE_S="1"), 280)
    assert (done.code, re.findall(r"gets the signal (\w+)", done.err)) == (75, ["HUP", "KILL"])


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT, signal.SIGTERM])
def test_a_signal_reaches_the_launcher_as_usr1(tmp_path, number):
    lines = "trap 'echo received; exit 0' USR1; touch ready; while sleep 0.1; do :; done"
    process = start([*LAUNCH, launcher(tmp_path, lines)], tmp_path)
    try:
        wait_until((tmp_path / "ready").exists, 280, "the launcher has started")
        process.send_signal(number)
    finally:
        done = finish(process, 280)
    assert (done.code, done.out) == (128 + number, "received\n"), done
    assert NO_VERDICT in done.err and not exit_files(tmp_path)


@pytest.mark.parametrize(
    ("words", "folder"),
    [
        ([], "."),
        (["-o", "log", "run", "-o", "all hosts/a.h5"], "all hosts"),
        (["suite", "--out", "all hosts"], "all hosts"),
        (["run", "--out=all hosts/new/a.h5"], "all hosts"),
    ],
)
def test_the_exit_file_lies_with_the_results_which_all_hosts_see(tmp_path, words, folder):
    (tmp_path / "all hosts").mkdir()
    command = [*LAUNCH, launcher(tmp_path, 'echo "$file"; echo 0 > "$file"'), *words]
    done = finish(start(command, tmp_path), 280)
    assert (done.code, Path(done.out).parent) == (0, tmp_path / folder), done


@pytest.mark.parametrize(("written", "code"), [("", 1), ("echo 75 > $file", 75)])
def test_the_slurm_scripts_do_not_trust_a_launcher_that_returns_0(tmp_path, written, code):
    own = {"HEALMPI_MPIRUN": str(launcher(tmp_path, written)), "OUT": str(tmp_path / "a.h5")}
    done = shell("bash jobs/slurm/single-node.sh", **own)
    assert done.returncode == code, done
    assert ("submit again" in done.stdout, NO_VERDICT in done.stderr) == (code == 75, code == 1)


@pytest.mark.parametrize(
    ("gpus", "words", "has_gpu"),
    [({}, "", False), ({"SLURM_JOB_GPUS": "0"}, "", True), ({}, "--set learner.device=cuda", True)],
)
def test_a_container_gets_the_gpus_of_its_job(tmp_path, gpus, words, has_gpu):
    printing = tmp_path / "printing"
    printing.write_text('#!/bin/sh\necho "$@"\n')
    printing.chmod(0o755)
    own = {"HEALMPI_MPIRUN": str(printing), "OUT": str(tmp_path / "a.h5")}
    line = shell(f"bash jobs/slurm/apptainer.sh {words}", **own, **gpus).stdout
    assert f" apptainer exec {'--nv ' * has_gpu}--bind " in line


@pytest.mark.mpi
@pytest.mark.parametrize(
    ("word", "code", "text"),
    [("--help", 0, "usage: "), ("--dry-run", 0, "configuration hash"), ("--wrong", 2, "--wrong")],
)
def test_a_command_that_runs_nothing_needs_no_verdict(tmp_path, word, code, text):
    command = [*LAUNCH, *mpirun("mpich", 2), "-m", "mpi4py", "-m", "healmpi", "run", *TINY, word]
    done = run_command(command, tmp_path)
    assert done.code == code and text in done.out + done.err, done
    assert NO_VERDICT not in done.err and not exit_files(tmp_path)


@pytest.mark.mpi
@pytest.mark.hosts
def test_a_job_fails_if_a_host_dies_with_the_daemon_of_open_mpi(tmp_path):
    """Open MPI's mpirun returns 0 here: https://github.com/open-mpi/ompi/issues/12227"""
    endless = [*TINY, *sets("run.cycles=100000"), "--checkpoint-every", "2", "-o", "a.h5"]
    with Hosts(2) as hosts:
        ranks = [*hosts.mpirun("openmpi", 2), "-m", "mpi4py", "-m", "healmpi"]
        process = start_forked([*LAUNCH, *ranks, "run", *endless], tmp_path)
        try:
            wait_until((tmp_path / "a.h5.parts" / "checkpoint.json").exists, 280, "a checkpoint")
        finally:
            hosts.crash("h2")
            done = finish(process, 280)
    assert done.code not in (None, 0, 3, 75) and NO_VERDICT in done.err, done
    assert not exit_files(tmp_path)


# Where torch is installed from.


BACKEND = """
import shutil
import signal

def build_editable(folder, config_settings=None, metadata_directory=None):
    return shutil.copy("healmpi-0-py3-none-any.whl", folder).rpartition("/")[2]
"""


def wheel(folder: Path, name: str, version: str) -> None:
    """Write a wheel with an empty package."""
    info = f"{name}-{version}.dist-info"
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as file:
        file.writestr(f"{name}/__init__.py", "")
        file.writestr(
            f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        )
        file.writestr(
            f"{info}/WHEEL",
            "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        )
        file.writestr(f"{info}/RECORD", "")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Create a checkout with jobs/setup.sh whose project needs only torch. Its environment borrows
    pip, since installing it takes longer than the rest.

    The folders `usual` and `named` beside it offer different versions of torch.
    """
    folder = tmp_path / "checkout"
    for name in ("jobs", "healmpi", "analysis/healmpi_analysis"):
        (folder / name).mkdir(parents=True)
    shutil.copy(ROOT / "jobs" / "setup.sh", folder / "jobs")
    shutil.copy(ROOT / ".python-version", folder)
    (folder / "setup.py").touch()
    (folder / "backend.py").write_text(BACKEND)
    (folder / "pyproject.toml").write_text(
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    )
    (folder / "constraints.txt").write_text("torch==2.13.0\n")
    wheel(folder, "healmpi", "0")
    for name, version in {"usual": "2.13.0+usual", "named": "2.13.0"}.items():
        (tmp_path / name / "torch").mkdir(parents=True)
        wheel(tmp_path / name / "torch", "torch", version)
        file = f"torch-{version}-py3-none-any.whl"
        (tmp_path / name / "torch" / "index.html").write_text(f'<a href="{file}">{file}</a>')
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / ".venv"], check=True)
    (site,) = (folder / ".venv").glob("lib/python*/site-packages")
    for one in Path(pip.__file__).parents[1].glob("pip*"):
        (site / one.name).symlink_to(one)
    return folder


@pytest.mark.parametrize(
    ("index", "version"),
    [("", "2.13.0+usual"), ("file://{}/named", "2.13.0"), ("{}/named/torch", "2.13.0")],
    ids=["none", "index", "folder"],
)
def test_torch_is_installed_from_the_given_index_or_its_size_is_announced(
    checkout: Path, index: str, version: str
):
    """pip's index is a folder here, so that no server is contacted."""
    usual = f"file://{checkout.parent}/usual"
    environment = {
        "PATH": os.environ["PATH"], "HOME": str(checkout), "PYTHON": sys.executable, "PIP_CONFIG_FILE": os.devnull,
        "PIP_INDEX_URL": usual, "PIP_EXTRA_INDEX_URL": usual, "PIP_FIND_LINKS": f"{checkout.parent}/usual/torch",
        "TORCH_INDEX": index.format(checkout.parent), "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }  # fmt: skip
    done = subprocess.run(
        ["bash", "jobs/setup.sh"],
        cwd=checkout,
        env=environment,
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert done.returncode == 0, done
    (installed,) = checkout.glob(".venv/lib/python*/site-packages/torch-*.dist-info")
    assert installed.name == f"torch-{version}.dist-info"
    assert ("about 2.7 GB to download" in done.stderr) == (not index)


@pytest.mark.parametrize(
    ("has_environment", "advice"), [(True, "remove the folders .venv*"), (False, "PYTHON=...")]
)
def test_a_python_that_is_too_old_is_refused(checkout: Path, has_environment: bool, advice: str):
    (checkout / ".python-version").write_text("3.99\n")
    if not has_environment:
        shutil.rmtree(checkout / ".venv")
    done = subprocess.run(
        ["bash", "jobs/setup.sh"],
        cwd=checkout,
        env=os.environ | {"PYTHON": sys.executable},
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert done.returncode == 2 and "needs Python 3.99" in done.stderr and advice in done.stderr
    assert (checkout / ".venv").exists() == has_environment


def test_differences_are_computed_between_runs_with_equal_seeds_and_options():
    rows_of = runpy.run_path(str(ROOT / "jobs/benchmarks/differences.py"))["rows_of"]
    found = {
        **{f"iid-federated-n20-s{seed}": (0.8, 0.7, 100) for seed in (1, 2, 3)},
        **{f"iid-heal+-n20-s{seed}": (0.8 + seed / 100, 0.7, 150) for seed in (1, 2, 3)},
        "iid-heal+-n100-s1": (0.1, 0.1, 9),
    }
    (row,) = rows_of(found, "federated")  # a run without a partner is left out
    assert row == {
        "minus `federated`": "iid-heal+-n20",
        "seeds": "3",
        "last cycle": "+0.020 [-0.005, +0.045]",
        "mean of all cycles": "+0.000 [+0.000, +0.000]",
        "bytes": "1.50",
    }
