"""The job scripts read Slurm's and MPI's variables correctly, and set-up finds the right torch.

These tests need no Slurm.
"""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pip
import pytest
from launch import ROOT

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


def test_outside_slurm_the_script_sets_the_number_of_ranks():
    assert shell(SCRIPT).stdout == "none 8\n"


def test_a_signal_after_the_end_of_a_run_does_not_end_the_script(tmp_path):
    """Slurm's warning can arrive when the run has just stopped by itself."""
    run = f"stoppable {tmp_path / 'a.stop'} true; kill -USR1 $$; echo alive"
    done = shell(f"set -eu; . jobs/slurm/functions.sh; {run}")
    assert (done.returncode, done.stdout) == (0, "alive\n"), done.stderr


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
        pytest.skip("there is no localedef, which makes the locale de_DE.UTF-8")
    folder = tmp_path_factory.mktemp("locales")
    made = subprocess.run(
        ["localedef", "-i", "de_DE", "-f", "UTF-8", folder / "de_DE.UTF-8"],
        capture_output=True,
        text=True,
        timeout=280,
    )
    if not (folder / "de_DE.UTF-8" / "LC_NUMERIC").exists():
        pytest.skip(f"localedef cannot make the locale de_DE.UTF-8: {made.stderr.strip()[-200:]}")
    environment = {"LOCPATH": str(folder), "LC_ALL": "de_DE.UTF-8"}
    assert shell("printf %.2f 0,5", **environment).stdout == "0,50", "the locale is not in effect"
    return environment


def test_the_scaling_table_has_the_same_numbers_in_every_locale(
    tmp_path: Path, german: dict[str, str]
):
    for ranks in (1, 2):
        (tmp_path / f"strong-{ranks}.h5").touch()
    python = tmp_path / "python"
    python.write_text(
        '#!/bin/sh\necho "figures of merit:"\necho "  cycles_per_s  12.5 1/s"\necho "  wait_share  0.57"\n'
    )
    python.chmod(0o755)
    own = {"HEALMPI_PYTHON": str(python), "DIR": str(tmp_path)}
    done, plain = (
        shell("bash jobs/slurm/scaling.sh strong", **own, **locale) for locale in (german, {})
    )
    assert done.stdout == plain.stdout, done
    assert [line.split() for line in done.stdout.splitlines()[2:]] == [
        ["1", "12.5", "1.00", "0.57"],
        ["2", "12.5", "0.50", "0.57"],
    ]


# Where torch is installed from.


BACKEND = """
import shutil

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


@pytest.mark.slow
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
        "TORCH_INDEX": index.format(checkout.parent),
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


def test_differences_are_computed_between_runs_with_equal_seeds_and_options():
    table = runpy.run_path(str(ROOT / "jobs" / "differences.py"))["table"]
    found = {
        **{f"iid-federated-n20-s{seed}": (0.8, 0.7, 100) for seed in (1, 2, 3)},
        **{f"iid-heal+-n20-s{seed}": (0.8 + seed / 100, 0.7, 150) for seed in (1, 2, 3)},
        "iid-heal+-n100-s1": (0.1, 0.1, 9),
    }
    *_, line = table(found, "federated")
    assert (
        line == "| iid-heal+-n20 | 3 | +0.020 [-0.005, +0.045] | +0.000 [+0.000, +0.000] | 1.50 |"
    )
    assert len(table(found, "federated")) == 3, "a run without a partner is left out"
