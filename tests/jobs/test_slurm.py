"""The shipped job scripts work on a real Slurm, which runs on this machine."""

import itertools
import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.jobs.slurm_jobs import SCRIPT, Cluster, as_rank, checkout, interpreter, log
from support.launch import (
    HUGGING_FACE,
    PREFIXES,
    ROOT,
    SUPPORT,
    finish,
    healmpi,
    python,
    sets,
    start,
    start_forked,
)
from support.peer.peers import free_address

from healmpi.peer.protocol.membership.member import ALONE_AFTER_REVIEWS, REVIEW_INTERVAL_TICKS
from healmpi.transport.clock import TICKS_IN_S

SCRIPTS = sorted(ROOT.glob("jobs/slurm/*.sh"))
JOBS = [path for path in SCRIPTS if "\n#SBATCH " in path.read_text()]
SHELL = [*SCRIPTS, *(ROOT / "jobs" / f"{name}.sh" for name in ("site", "launch", "main"))]

TINY = ["data.dataset=synthetic", "data.samples=200", "model.name=logistic"]
QUICK = [*TINY, "faults.crash_cycle=4", "run.cycles=6"]

SUITE = """
[base.run]
nodes = 4
cycles = 6
[base.data]
dataset = "synthetic"
samples = 200
[base.model]
{model}
[axes]
seed = [1, 2]
"""

WAITING = """
import os, signal, time
from pathlib import Path

import torch

class Waiting(torch.nn.Linear):
    def forward(self, x):
        if "PAUSED" in os.environ and "SLURM_RESTART_COUNT" not in os.environ:
            out = os.environ["PAUSED"]
            while Path(f"{out}.parts/checkpoint.json").exists() and not Path(os.environ["UNTIL"]).exists():
                Path(f"{out}.waits").touch()
                if Path(f"{out}.die").exists():
                    signal.raise_signal(signal.SIGKILL)
                time.sleep(0.05)
        return super().forward(x)

def make(shape, classes):
    return Waiting(shape[0], classes)
"""
"""A model with which tests need not be faster than a run. In the first attempt of a job, the run
that writes the file $PAUSED waits after its first checkpoint until the file $UNTIL exists. Meanwhile
$PAUSED.waits exists, and the file $PAUSED.die kills the run.
"""

# Tables that must agree bit for bit. Durations may differ.
RESULTS = {
    "cycles": [
        "accuracy",
        "loss",
        "train_loss",
        "model_crc32",
        "alive",
        "is_hub",
        "incarnation",
        "trained",
        "messages_out",
        "bytes_in",
    ],
    "faults": ["cycle", "node", "tick"],
    "groups": ["cycle", "epoch", "members", "outcome", "weight"],
    "models": ["sha256"],
}


# The scripts themselves.


def test_shellcheck_finds_nothing_in_the_scripts():
    for path in SHELL:
        subprocess.run(["bash", "-n", path], check=True, timeout=280)
    checker = shutil.which("shellcheck", path=f"{PREFIXES['openmpi']}/bin:{os.environ['PATH']}")
    if checker is None:
        pytest.skip("bash -n passed; no shellcheck here")
    done = subprocess.run(
        [checker, "--external-sources", *(path.relative_to(ROOT) for path in SHELL)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("path", JOBS, ids=lambda path: path.name)
def test_a_job_script_says_what_it_does_how_long_it_takes_and_how_to_submit_it(path):
    head, _, body = path.read_text().partition("\n#SBATCH ")
    assert len(head.splitlines()) >= 4, "the script must say what it does"
    assert re.search(r"^# .*[Tt]akes ", head, re.MULTILINE), "the script must say how long it takes"
    assert f"sbatch jobs/slurm/{path.name}" in head, "the script must say how to submit it"
    assert "Results: " in head
    assert "set -euo pipefail" in body
    assert "--hint=nomultithread" in body
    assert "--time=" in body and "--requeue" in body
    goes_on_later = (
        re.search(r"^ *(stoppable|experiment|step|trap) ", body, re.MULTILINE) is not None
    )
    assert ("--signal=B:USR1@" in body) == goes_on_later


# Jobs.


@pytest.fixture(scope="module")
def slurm(tmp_path_factory):
    """Start a cluster for all tests of this file."""
    cluster = Cluster(tmp_path_factory.mktemp("slurm"))
    try:
        cluster.up(os.getpid())
        yield cluster
    finally:
        cluster.down()


on_slurm = pytest.mark.slurm


def assert_same_bits(one: Path, other: Path) -> None:
    with h5py.File(one) as first, h5py.File(other) as second:
        for group, names in RESULTS.items():
            for name in names:
                ours, theirs = first[group][name][()], second[group][name][()]
                assert np.array_equal(ours, theirs, equal_nan=ours.dtype.kind == "f"), (
                    f"{group}/{name} of {one} and {other}"
                )


def only(folder: Path) -> Path:
    """Return the only results file in a folder."""
    (found,) = folder.glob("**/*.h5")
    return found


def ranks_of(path: Path) -> int:
    with h5py.File(path) as file:
        return int(file.attrs["ranks"])


# Jobs that wait for Slurm. They start first, and the last tests of this file look at their ends.


@pytest.fixture(scope="module")
def limited(slurm, tmp_path_factory):
    """Submit a job that Slurm warns of its time limit at its first check after 20 s. It checks
    every 30 s. A run in real time with long cycles hardly needs the processor. No server forks it.
    """
    endless = [*TINY, "run.nodes=4", "run.cycles=100000", "results.views_every=0"]
    endless += ["clock.kind=realtime", "clock.period_s=1", "clock.slack_ms=100"]
    folder = checkout(tmp_path_factory.mktemp("limited"), "openmpi", f"python={python()}")
    options = ("--ntasks=1", "--time=10", "--signal=B:USR1@550")
    variables = {"OUT": "out/long.h5", "MAX_RESTARTS": "0"}
    return folder, slurm.submit(
        folder, "single-node.sh", *sets(*endless), options=options, **variables
    )


@pytest.fixture(scope="module")
def stopped_array(slurm, tmp_path_factory):
    """Submit an array. On its first attempt the last task, which has the job number of the array
    itself, ends like a stopped healmpi.
    """
    folder = checkout(tmp_path_factory.mktemp("stopped"), "openmpi")
    body = """
    echo "task $SLURM_ARRAY_TASK_ID"
    code=$((SLURM_ARRAY_TASK_ID == 1 && ${SLURM_RESTART_COUNT:-0} == 0 ? 75 : 0))
    stoppable task.stop bash -c "exit $code"
    """
    return folder, slurm.script(folder, body, "--array=0-1", "--ntasks=1")


@pytest.fixture(scope="module")
def failed_array(slurm, tmp_path_factory):
    """Submit a suite as an array. The node of task 0 fails while both tasks are running."""
    paused = "export PAUSED=out/S/s$((SLURM_ARRAY_TASK_ID + 1)).h5 UNTIL=go-$SLURM_ARRAY_TASK_ID"
    folder = checkout(tmp_path_factory.mktemp("failed"), "openmpi", paused)
    (folder / "waiting.py").write_text(WAITING)
    model = 'name = "custom"\nfactory = "waiting.py:make"'
    (folder / "two.toml").write_text(SUITE.format(model=model))
    options = ("--array=0-1", "--ntasks=1", "--exclusive")
    variables = {"SUITE": "two.toml", "DIR": "out/S"}
    number = slurm.submit(folder, "array.sh", "--checkpoint-every=2", options=options, **variables)
    slurm.until("both tasks wait", lambda: len(list(folder.glob("out/S/*.waits"))) == 2, 280)
    (node,) = (job.facts["NodeList"] for job in slurm.jobs(f"{number}_0"))
    slurm.tool("scontrol", "update", f"nodename={node}", "state=down", "reason=test")
    (folder / "out/S/s1.h5.die").touch()
    # The node may have returned by itself.
    slurm.tool("bash", "-c", f"scontrol update nodename={node} state=idle || true")
    (folder / "go-1").touch()
    return folder, number


RESUMED = sets(*QUICK, "model.name=custom", "model.factory=waiting.py:make")


@pytest.fixture(scope="module")
def signalled(slurm, tmp_path_factory):
    """Submit a job, and send it the signal USR1 after its first checkpoint."""
    folder = checkout(tmp_path_factory.mktemp("signalled"), "openmpi")
    (folder / "waiting.py").write_text(WAITING)
    variables = {"OUT": "out/a.h5", "PAUSED": "out/a.h5", "UNTIL": "go"}
    number = slurm.submit(
        folder,
        "single-node.sh",
        *RESUMED,
        "--checkpoint-every=2",
        options=("--ntasks=2",),
        **variables,
    )
    slurm.until("the run waits", (folder / "out/a.h5.waits").exists, 280)
    slurm.tool("scancel", "--batch", "--signal=USR1", number)
    slurm.until("the signal has arrived", lambda: "SIGUSR1: stopping" in log(folder), 280)
    (folder / "go").touch()
    return folder, number


@on_slurm
@pytest.mark.usefixtures("limited", "stopped_array", "failed_array")
def test_a_job_signalled_before_its_limit_is_requeued(slurm, signalled):
    folder, number = signalled
    slurm.until("the queue again", lambda: slurm.jobs(number)[0].restarts == 1, 280)
    assert "the job is requeued" in log(folder)


# Where ranks run. These tests use the nodes that the jobs above leave free.

PLACE = r"""#!/bin/sh
case "$*" in *" info "*) printf 'figures of merit\n cycles_per_s 1\n'; exit ;; *" healmpi_analysis "*) exit 2 ;; esac
cpu=$(awk '/Cpus_allowed_list/ {print $2 + 0}' /proc/self/status)
echo "${OMPI_COMM_WORLD_SIZE:-$PMI_SIZE} ${OMPI_COMM_WORLD_RANK:-$PMI_RANK} $SLURMD_NODENAME $cpu" >> places
for exit_file; do :; done
echo 0 > "$exit_file"
"""
"""Stands in for Python. Each rank notes the number of ranks, its own, its node and its first CPU."""

TWO_THREADS = re.search(r"^TWO_THREADS=(.*)", SCRIPT.read_text(), re.MULTILINE)[1]


def places(
    slurm, folder: Path, site: str, script: str, *options: str, bound=False
) -> list[list[str]]:
    """Run a script on the nodes with two threads per core, and return what its ranks have noted."""
    processor = f"export HWLOC_SYNTHETIC={TWO_THREADS} HWLOC_THISSYSTEM=1"
    checkout(folder, site, "python=./place", processor, bound=bound)
    (folder / "place").write_text(PLACE)
    (folder / "place").chmod(0o755)
    (job,) = slurm.ended(slurm.submit(folder, script, options=("--partition=threads", *options)))
    assert job.code == 0 and "Warning" not in log(folder), log(folder)
    return sorted(line.split() for line in (folder / "places").read_text().splitlines())


@on_slurm
@pytest.mark.parametrize("site", ["openmpi", "mpich"], ids=["mpirun", "srun"])
def test_with_two_threads_per_core_each_rank_has_a_core_of_its_own(slurm, tmp_path, site):
    """Slurm would otherwise put four ranks on two cores, and Open MPI would end with code 213."""
    if (os.cpu_count() or 1) < 2:
        pytest.skip("one core")
    found = places(slurm, tmp_path, site, "single-node.sh", "--nodes=1-2", "--ntasks=4", bound=True)
    assert [one[2:] for one in found] == [["t1", "0"], ["t1", "1"], ["t2", "0"], ["t2", "1"]]


@on_slurm
@pytest.mark.parametrize("site", ["openmpi", "mpich"], ids=["mpirun", "srun"])
def test_scaling_fills_one_machine_after_another_with_every_launcher(slurm, tmp_path, site):
    options = ("--nodes=2", "--ntasks-per-node=3", "--hint=multithread")
    assert [one[:3] for one in places(slurm, tmp_path, site, "scaling.sh", *options)] == [
        [str(ranks), str(rank), f"t{1 + rank // 3}"]
        for ranks in (1, 2, 4, 6)
        for rank in range(ranks)
    ]


# Other jobs.


@on_slurm
@pytest.mark.parametrize("path", JOBS, ids=lambda path: path.name)
def test_the_local_cluster_accepts_a_script_with_the_options_of_the_manual(slurm, path):
    (options,) = re.findall(r"small=\((.*)\)", (ROOT / "docs/clusters.md").read_text())
    slurm.tool("sbatch", "--test-only", *options.split(), path)


@on_slurm
def test_the_tasks_of_srun_are_peers_that_end_with_the_same_bits(slurm, tmp_path):
    script = ROOT / "tests/support/peer/transport/peer_ranks.py"
    program = interpreter(tmp_path, "mpich")
    command = "srun", "--mpi=pmi2", "-N3", program, script, "together"
    # As in slurm_jobs.SITES: the addresses of UCX can be too long for Slurm's PMI2.
    done = slurm.tool(*command, cwd=tmp_path, MPIR_CVAR_CH4_NETMOD="ofi")
    first, *others = json.loads(done.out)
    assert others == [first, first]
    assert first["start"] == 0
    assert min(first["counts"]) > 1


@pytest.fixture(scope="module")
def local_run(tmp_path_factory) -> Path:
    """Return the results of a quick main job in one process."""
    path = tmp_path_factory.mktemp("local") / "local.h5"
    done = healmpi("run", "jobs/main.toml", *sets(*QUICK), "-o", path, cwd=ROOT)
    assert done.code == 0, done.err
    return path


@on_slurm
@pytest.mark.parametrize(
    ("site", "script", "options", "ranks", "library"),
    [
        ("openmpi", "single-node.sh", ["--ntasks=2"], 2, "Open MPI"),
        ("mpich", "rank-per-node.sh", ["--nodes=2"], 2, "MPICH"),
        ("pmix", "rank-per-node.sh", ["--nodes=2", "--ntasks-per-node=2"], 4, "Open MPI"),
    ],
    ids=["mpirun", "srun-pmi2", "srun-pmix"],
)
@pytest.mark.gate
def test_each_launcher_gives_the_same_bits_as_a_local_run(
    slurm, tmp_path, local_run, site, script, options, ranks, library
):
    if site == "pmix" and "can not load PMIx" in (slurm.folder / "slurmd.n1.log").read_text():
        pytest.skip("Slurm cannot load libpmix.so: on Debian, libpmix-dev has it")
    folder, quick = checkout(tmp_path, site), sets(*QUICK, "run.nodes=8")
    (job,) = slurm.ended(slurm.submit(folder, script, *quick, options=options))
    assert (job.state, job.code) == ("COMPLETED", 0), log(folder)
    assert "\nVALID\n" in log(folder) and library in log(folder)
    assert ranks_of(only(folder)) == ranks
    assert_same_bits(only(folder), local_run)


@on_slurm
def test_a_launcher_that_does_not_match_the_mpi_is_rejected_with_advice(slurm, tmp_path):
    folder = checkout(tmp_path, "mismatch")
    (job,) = slurm.ended(
        slurm.submit(folder, "single-node.sh", options=("--ntasks=2", "--time=20"))
    )
    assert (job.state, job.code) == ("FAILED", 2), log(folder)
    assert "a launcher has started 2 processes" in log(folder)
    assert "srun --mpi=list" in log(folder)
    assert not list(folder.glob("**/*.h5"))


@on_slurm
def test_the_other_scripts_run_at_the_same_time(slurm, tmp_path):
    quick = sets(*TINY, "run.cycles=3")
    folder = checkout(tmp_path, "openmpi", *apptainer_site(tmp_path / "bin"))
    stand_in_for_apptainer(tmp_path / "bin" / "apptainer", interpreter(tmp_path))
    submitted = {
        "ranks-per-node": slurm.submit(folder, "ranks-per-node.sh", *quick, NODES="8", options=("--nodes=2", "--ntasks-per-node=1")),
        "scaling": slurm.submit(
            folder, "scaling.sh", "strong", *quick, options=("--nodes=1", "--ntasks-per-node=2"), PER_RANK="2"
        ),
        "crashes": slurm.submit(
            folder, "crashes.sh", *quick, *sets("run.nodes=10", "faults.crash_cycle=2"), options=("--ntasks=1",), FRACTIONS="0.3", SEEDS="1"
        ),
        "gpu": slurm.submit(
            folder, "gpu.sh", *sets(*QUICK), DEVICE="cpu",
            options=("--nodes=1", "--ntasks-per-node=2", "--gpus-per-node=2", "--cpus-per-task=1"),
        ),
        "apptainer": slurm.submit(folder, "apptainer.sh", *sets(*QUICK), options=("--nodes=2",)),
    }  # fmt: skip
    for name, number in submitted.items():
        (job,) = slurm.ended(number)
        assert (job.state, job.code) == ("COMPLETED", 0), (
            folder / f"healmpi-{name}-{number}.log"
        ).read_text()
    assert ranks_of(folder / f"out/healmpi-ranks-per-node-{submitted['ranks-per-node']}.h5") == 2

    scaling = (folder / f"healmpi-scaling-{submitted['scaling']}.log").read_text()
    assert re.search(r"ranks +cycles/s.*\n +1 .* 1\.00 .*\n +2 ", scaling), scaling
    plot = f"out/healmpi-scaling-{submitted['scaling']}/report-strong/figures/time_strong.png"
    assert scaling.endswith(f"plot of training, messages and waiting: {plot}\n"), scaling
    assert (folder / plot).read_bytes().startswith(b"\x89PNG")
    numbers = (folder / plot).with_suffix(".csv").read_text()
    for part in ("training", "messages", "waiting", "the rest", "ideal"):
        assert f"ms per cycle,{part},,2," in numbers, numbers
    crashes = (folder / f"healmpi-crashes-{submitted['crashes']}.log").read_text()
    assert re.search(r"fraction +seed +accuracy.*\n +0\.3 +1 +0\.\d+ .* 7\n", crashes), crashes
    # Both containers had to open the host's MPI.
    containers = (tmp_path / "bin" / "apptainer.log").read_text().splitlines()
    assert len(containers) == 2 and all(
        f"MPI4PY_LIBMPI={PREFIXES['openmpi']}/lib/libmpi.so.40" in line for line in containers
    )


@on_slurm
@pytest.mark.parametrize(("site", "shape"), [("openmpi", (2, 2)), ("mpich", (4, 1))])
def test_messages_between_machines_are_measured_with_one_rank_or_more(slurm, tmp_path, site, shape):
    folder = checkout(tmp_path, site)
    nodes, each = shape
    options = (f"--nodes={nodes}", f"--ntasks-per-node={each}")
    (job,) = slurm.ended(
        slurm.submit(
            folder, "bench.sh", "latency", "--sizes", "8,1K", "--time", ".2", options=options
        )
    )
    assert (job.state, job.code) == ("COMPLETED", 0), log(folder)
    assert "\nVALID\n" in log(folder)
    assert ranks_of(only(folder)) == nodes * each


def apptainer_site(bin_folder: Path) -> list[str]:
    mpi = PREFIXES["openmpi"]  # libmpi.so is a linker script
    return [
        f"PATH={bin_folder}:$PATH",
        "image=healmpi.sif",
        f"host_mpi={mpi}",
        f"host_libmpi={mpi}/lib/libmpi.so.40",
    ]


def stand_in_for_apptainer(path: Path, inside: Path) -> None:
    """Write a replacement for apptainer. It records its arguments and runs the command on the host,
    with the variables for the container. inside: stands for the container's Python.
    """
    path.parent.mkdir()
    path.write_text(
        f"""#!/usr/bin/env bash
set -euo pipefail
echo "$*" >> "$0.log"
[ "$1" = exec ]; shift
while [ "${{1#--}}" != "$1" ]; do
    if [ "$1" = --nv ]; then shift; continue; fi
    if [ "$1" = --env ]; then IFS=, read -ra pairs <<< "$2"; export "${{pairs[@]}}"; fi
    shift 2
done
[ "$1 $2" = "healmpi.sif /opt/healmpi/bin/python" ]; shift 2
exec {inside} "$@"
"""
    )
    path.chmod(0o755)


def submit_launches(
    slurm, folder: Path, launches: dict[str, str], show: str, *options: str
) -> dict[str, str]:
    """Submit a job for each launcher and return launcher -> number of the job. Its log is named by
    the launcher.
    """
    return {
        name: slurm.tool(
            "sbatch",
            "--parsable",
            *options,
            "--time=20",
            f"--output={name}.log",
            "--wrap",
            f". jobs/mpi-env.sh; {launch} {show}",
            cwd=folder,
        ).out.strip()
        for name, launch in launches.items()
    }


@on_slurm
def test_each_rank_has_a_gpu_of_its_own(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    launches = {
        "mpirun": f"{PREFIXES['openmpi']}/bin/mpirun --bind-to none -n 4 {as_rank()}",
        "srun": "srun",
        "bound": "srun --gpu-bind=single:1",
    }
    show = "bash jobs/slurm/one-gpu.sh sh -c 'echo $CUDA_VISIBLE_DEVICES'"
    options = ["--nodes=2", "--ntasks-per-node=2", "--gpus-per-node=2"]
    for name, number in submit_launches(slurm, folder, launches, show, *options).items():
        (job,) = slurm.ended(number)
        text = (folder / f"{name}.log").read_text()
        assert job.code == 0 and sorted(text.split()) == ["0", "0", "1", "1"], (name, text)


@on_slurm
def test_with_gpus_per_task_srun_and_hydra_work_and_open_mpi_is_rejected(slurm, tmp_path):
    """With --gpus-per-task=1, Open MPI's daemon gets one GPU per machine and passes it to all ranks
    there.
    """
    folder = checkout(tmp_path, "openmpi")
    launches = {"srun": "srun"}
    launches |= {name: f"{prefix}/bin/mpirun -n 2" for name, prefix in PREFIXES.items()}
    launches["openmpi"] += f" {as_rank()}"
    show = "bash jobs/slurm/one-gpu.sh sh -c 'echo GPU $CUDA_VISIBLE_DEVICES'"
    options = ["--nodes=1", "--ntasks=2", "--gpus-per-task=1"]
    for name, number in submit_launches(slurm, folder, launches, show, *options).items():
        (job,) = slurm.ended(number)
        text = (folder / f"{name}.log").read_text()
        if name == "openmpi":
            assert job.code == 2 and "local rank 1 has no GPU" in text, text
            assert "mpirun needs sbatch --gpus-per-node=N" in text
        else:
            assert (job.code, sorted(re.findall(r"GPU (\d)", text))) == (0, ["0", "1"]), text


def test_more_ranks_than_gpus_are_rejected(tmp_path):
    command = ["bash", ROOT / "jobs/slurm/one-gpu.sh", "true"]
    done = finish(
        start(command, tmp_path, OMPI_COMM_WORLD_LOCAL_RANK="2", CUDA_VISIBLE_DEVICES="0,1"), 20
    )
    assert done.code == 2
    assert "local rank 2 has no GPU" in done.err and "shows 2 (0,1)" in done.err


@pytest.mark.parametrize(
    ("share", "rank", "code", "text"),
    [
        ("2", "1", 0, "GPU 5"),
        ("2", "2", 0, "GPU 7"),
        ("2", "4", 2, "local rank 4 has no GPU"),
        ("0", "0", 2, "RANKS_PER_GPU = '0' is not allowed: expected a whole number"),
        ("two", "0", 2, "RANKS_PER_GPU = 'two' is not allowed: expected a whole number"),
    ],
)
def test_consecutive_ranks_share_a_gpu_if_the_user_asks_for_it(tmp_path, share, rank, code, text):
    show = "sh", "-c", "echo GPU $CUDA_VISIBLE_DEVICES"
    given = {"RANKS_PER_GPU": share, "MPI_LOCALRANKID": rank, "CUDA_VISIBLE_DEVICES": "5,7"}
    done = finish(start(["bash", ROOT / "jobs/slurm/one-gpu.sh", *show], tmp_path, **given), 20)
    assert done.code == code and text in done.out + done.err, done


@on_slurm
@pytest.mark.parametrize("site", ["openmpi", "mpich"])
def test_each_rank_is_bound_to_its_allocated_cores(slurm, tmp_path, site):
    if (os.cpu_count() or 1) < 2:
        pytest.skip("one core")
    folder = checkout(tmp_path, site, bound=True)
    mask = "grep -h Cpus_allowed_list /proc/self/status"
    numbers = [
        slurm.script(
            folder,
            f"launch {ranks} {as_rank(site)} {mask}",
            f"--ntasks={ranks}",
            f"--cpus-per-task={cores}",
            "--nodes=1",
        )
        for ranks, cores in ((2, 1), (1, 2))
    ]
    assert [job.code for number in numbers for job in slurm.ended(number)] == [0, 0], log(folder)
    assert sorted(log(folder).replace("Cpus_allowed_list:", "").split()) == ["0", "0-1", "1"]


@on_slurm
def test_each_rank_knows_the_end_of_the_job(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    body = f"launch 1 {as_rank()} printenv SLURM_JOB_END_TIME"
    body += "; date --date @$SLURM_JOB_END_TIME +%FT%T"
    (job,) = slurm.ended(slurm.script(folder, body, "--ntasks=1", "--time=7"))
    assert job.code == 0, log(folder)
    start_s, end_s = (
        np.datetime64(text).astype(int) for text in (job.facts["StartTime"], log(folder).split()[1])
    )
    assert end_s - start_s == 7 * 60


@on_slurm
def test_a_job_stays_stopped_after_a_stop_file_or_too_many_restarts(slurm, tmp_path):
    submitted = []
    for number, (stop, restarts, message) in enumerate(
        [
            ("run.h5.stop", 20, "stopped by out/run.h5.stop; remove it"),
            ("STOP", 20, "stopped by out/STOP; remove it"),
            (None, 0, "submit again with the same OUT"),
        ]
    ):
        folder = checkout(tmp_path / str(number), "openmpi", f"MAX_RESTARTS={restarts}")
        (folder / "out").mkdir()
        if stop:
            (folder / "out" / stop).touch()
        script = "stoppable out/run.h5.stop bash -c 'exit 75'"
        submitted.append((folder, slurm.script(folder, script, "--ntasks=1"), message))
    for folder, number, message in submitted:
        (job,) = slurm.ended(number)
        assert (job.state, job.code, job.restarts) == ("FAILED", 75, 0)
        assert message in log(folder)


@on_slurm
@pytest.mark.parametrize("site", ["openmpi", "pmix"])
def test_in_a_suite_job_each_rank_takes_whole_runs(slurm, tmp_path, site):
    folder = checkout(tmp_path, site)
    (folder / "two.toml").write_text(SUITE.format(model='name = "logistic"'))
    options = ("--nodes=2", "--ntasks=2")
    number = slurm.submit(folder, "suite.sh", "--seeds", *"1234", options=options, SUITE="two.toml")
    (job,) = slurm.ended(number)
    assert (job.state, job.code) == ("COMPLETED", 0), log(folder)
    assert "4 experiments: 4 valid" in log(folder)
    processes = set()
    for path in (folder / "out/suite-two").iterdir():
        with h5py.File(path) as file:
            (process,) = file["ranks/pid"]
            processes.add(process)
    assert len(processes) == 2


@on_slurm
@pytest.mark.parametrize("site", ["openmpi", "pmix"])
def test_a_cancelled_job_saves_its_state(slurm, tmp_path, site):
    folder = checkout(tmp_path, site)
    shutil.copy(SUPPORT / "extensions/held.py", folder)
    (folder / "hold").write_text("a.h5.parts/checkpoint.json")
    words = *sets(*QUICK, "model.name=custom", "model.factory=held.py:make"), "--checkpoint-every=2"
    options = ("--nodes=2", "--ntasks=2")
    number = slurm.submit(folder, "single-node.sh", *words, options=options, OUT="a.h5")
    slurm.until("both ranks wait", lambda: len(list(folder.glob("held-*"))) == 2, 280)
    slurm.tool("scancel", number)
    slurm.until("both have the signal", lambda: len(list(folder.glob("asked-*"))) == 2, 280)
    time.sleep(1)  # Open MPI would have killed them
    (folder / "hold").unlink()
    (job,) = slurm.ended(number)
    assert (job.state, job.restarts) == ("CANCELLED", 0), log(folder)
    assert "stopped after cycle 3: SIG" in log(folder)


@on_slurm
def test_an_array_task_beyond_the_suite_ends_with_a_message(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    number = slurm.submit(folder, "array.sh", options=("--array=500", "--ntasks=1"), SUITE="S")
    (job,) = slurm.ended(number)
    assert job.code == 0
    assert "nothing to do for task 500" in log(folder)


TUNING = '[tuning]\n"learner.learning_rate" = [1e-9, 0.1]\n'


def with_tuning(tmp_path: Path, model: str = 'name = "logistic"') -> Path:
    folder = checkout(tmp_path, "openmpi")
    (folder / "two.toml").write_text(SUITE.format(model=model) + TUNING)
    return folder


def submit_array(slurm: Cluster, folder: Path) -> list[str]:
    """Submit two.toml as the manual does, and return the numbers of the jobs."""
    command = "bash", "jobs/slurm/submit-array.sh", "--ntasks=1", "--", "--seeds", "3", "4"
    done = slurm.tool(*command, cwd=folder, SUITE="two.toml", DIR="out/S")
    return re.findall(r"^job (\d+)", done.out, re.MULTILINE)


@on_slurm
def test_one_submission_tunes_in_one_job_and_then_runs_the_array(slurm, tmp_path):
    folder = with_tuning(tmp_path)
    tuning, array = submit_array(slurm, folder)
    tasks = slurm.ended(array)
    (tuner,) = slurm.ended(tuning)
    assert [job.state for job in (tuner, *tasks)] == ["COMPLETED"] * 3, log(folder)
    assert all(task.facts["StartTime"] >= tuner.facts["EndTime"] for task in tasks)
    assert log(folder).count("Tuning, step") == 1
    for name in ("s3", "s4"):
        with h5py.File(folder / f"out/S/{name}.h5") as file:
            assert json.loads(file["config"].attrs["json"])["learner"]["learning_rate"] == 0.1
    (again,) = submit_array(slurm, folder)
    assert {task.state for task in slurm.ended(again)} == {"COMPLETED"}, log(folder)


@on_slurm
def test_the_array_is_cancelled_if_its_tuning_fails(slurm, tmp_path):
    folder = with_tuning(tmp_path, 'name = "custom"\nfactory = "broken.py:make"')
    (folder / "broken.py").write_text("def make(shape, classes):\n    raise ValueError\n")
    tuning, array = submit_array(slurm, folder)
    assert [job.state for job in slurm.ended(tuning)] == ["FAILED"], log(folder)
    assert {task.state for task in slurm.ended(array)} == {"CANCELLED"}


@on_slurm
def test_a_task_of_an_array_neither_tunes_nor_runs_without_a_choice(slurm, tmp_path):
    folder = with_tuning(tmp_path)
    options = ("--array=1", "--ntasks=1")
    (task,) = slurm.ended(slurm.submit(folder, "array.sh", options=options, SUITE="two.toml"))
    assert task.code == 2
    assert "s2 is not tuned yet" in log(folder)
    assert not list(folder.glob("out/**/*.h5"))


# Jobs that inherit no variables.

NO_VARIABLES = {"SBATCH_EXPORT": "NONE"}


@on_slurm
def test_without_inherited_variables_a_suite_is_tuned_and_run_in_its_folder(slurm, tmp_path):
    folder = with_tuning(tmp_path)
    (folder / "jobs/site.sh").rename(folder / "my site.sh")
    given = {"SUITE": "two.toml", "DIR": "out/my, $runs", "HEALMPI_SITE": "./my site.sh"}
    command = "bash", "jobs/slurm/submit-array.sh", "--ntasks=1", "--", "--seeds", "3"
    done = slurm.tool(*command, cwd=folder, **given, **NO_VARIABLES)
    for number in re.findall(r"^job (\d+)", done.out, re.MULTILINE):
        assert [job.state for job in slurm.ended(number)] == ["COMPLETED"], log(folder)
    assert "results: out/my, $runs\n" in done.out
    assert list(folder.glob("out/*/*.h5")) == [folder / "out/my, $runs/s3.h5"]


@on_slurm
@pytest.mark.parametrize("export", ["NONE", "SUITE"])
def test_a_job_whose_folder_may_be_lost_runs_nothing(slurm, tmp_path, export):
    folder = checkout(tmp_path, "openmpi")
    given = {"SUITE": "S", "DIR": "out/mine", "SBATCH_EXPORT": export}
    (job,) = slurm.ended(slurm.submit(folder, "suite.sh", options=("--ntasks=1",), **given))
    missing = "SUITE" if export == "NONE" else "DIR"
    assert job.code == 2 and f"as the argument {missing}=" in log(folder), log(folder)
    assert not (folder / "out").exists()


@on_slurm
def test_without_inherited_variables_settings_reach_the_ranks_after_a_requeue(slurm, tmp_path):
    folder = checkout(tmp_path, "mpich", "python=./rank", "export OF_SITE=exported")
    (folder / "rank").write_text(STOPS_ONCE)
    (folder / "rank").chmod(0o755)
    settings = "OUT=mine.h5", "DEVICE=cpu", "RANKS_PER_GPU=2"
    options = ("--nodes=1", "--ntasks-per-node=2", "--gpus-per-node=1", "--cpus-per-task=1")
    (job,) = slurm.ended(slurm.submit(folder, "gpu.sh", *settings, options=options, **NO_VARIABLES))
    assert (job.state, job.restarts) == ("COMPLETED", 1), log(folder)
    started = (folder / "started").read_text().splitlines()
    assert len(started) == 4
    for line in started:
        assert line.startswith("exported ") and " -o mine.h5 " in line and "cuda" not in line


STOPS_ONCE = """#!/bin/sh
echo "$OF_SITE $*" >> started
for exit_file; do :; done
if [ -z "$SLURM_RESTART_COUNT" ]; then echo 75; else echo 0; fi > "$exit_file"
"""
"""Stands in for Python. A rank notes its arguments, and is stopped in the job's first attempt."""


# Scaling.


@on_slurm
def test_weak_scaling_gives_each_node_the_same_work_and_has_one_plot(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    options = ("--nodes=1", "--ntasks-per-node=2")
    words = "weak", "DIR=weak", "--set", "run.cycles=2"
    (job,) = slurm.ended(slurm.submit(folder, "scaling.sh", *words, options=options))
    assert job.code == 0, log(folder)
    for ranks in (1, 2):
        with h5py.File(folder / f"weak/weak-{ranks}.h5") as file:
            assert file["partition/label_counts"][:].sum(axis=1).tolist() == [32] * 4 * ranks
            assert file["cycles/steps_trained"][-1].tolist() == [4] * 4 * ranks
    assert (folder / "weak/report-weak/figures/time_weak.png").exists(), log(folder)


@on_slurm
def test_class_c_scales_and_a_second_job_adds_what_is_missing(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi")
    # These are too few cycles for a headline.
    short = sets("model.hidden=[8]", "run.cycles=6", "faults.crash_cycle=4")

    def run_on(ranks: int) -> None:
        options = (f"--nodes={ranks // 2}", "--ntasks-per-node=2")
        number = slurm.submit(folder, "class-c.sh", "scaling", "DIR=C", *short, options=options)
        assert [job.code for job in slurm.ended(number)] == [0], log(folder)

    run_on(4)
    first = (folder / "C/ranks-4/heal-s1.h5").read_bytes()
    run_on(6)
    assert (folder / "C/ranks-4/heal-s1.h5").read_bytes() == first
    assert ranks_of(folder / "C/ranks-6/heal-s1.h5") == 6
    assert re.search(r"\n +4 +- +- .* missing: .*\n +6 +- +- .* missing: ", log(folder)), log(
        folder
    )
    assert (folder / "C/headline.png").read_bytes().startswith(b"\x89PNG")


# Two clusters, one model.

IN_SHIFTS = """
import os, runpy, sys, time
from pathlib import Path

import numpy, torch, healmpi

sys.stdout.reconfigure(line_buffering=True)  # a forked process ignores PYTHONUNBUFFERED
attempt = os.environ.get("SLURM_RESTART_COUNT", "0")

class Peer(healmpi.Peer):
    def __init__(self, model, **arguments):
        super().__init__(model, timeout=280, **arguments)
        self.model = model
        self.trace = []
        self.note()

    def note(self):
        self.trace.append(torch.nn.utils.parameters_to_vector(self.model.parameters()).tolist())
        numpy.save(f"models-{attempt}.npy", self.trace)

    def step(self):
        super().step()
        self.note()
        while attempt == "0" and len(self.trace) > 20:
            Path("waiting").touch()
            time.sleep(0.05)

healmpi.Peer = Peer
del sys.argv[0]
runpy.run_path(sys.argv[0])
"""
"""Runs an example, and notes its first model and that after each step. The first attempt of a job
makes 20 steps, and then waits for its end.
"""


@pytest.fixture
def hub(tmp_path):
    """Start a hub with the key tmp_path/team.key, and return its address."""
    assert healmpi("key", "team.key", cwd=tmp_path).code == 0
    address = free_address()
    arguments = ["--listen", address, "--key", "team.key", "--checkpoint", "hub"]
    process = start_forked([python(), "-m", "healmpi", "hub", *arguments], tmp_path)
    yield address
    finish(process, 0)


def train_first_shift(slurm, folder: Path, hub: str) -> str:
    """Submit the example from a new folder. Return the job's number once it has made its steps."""
    checkout(folder, "openmpi", "export FORK_SERVER_IMPORTS=torch._dynamo")
    shutil.copy(folder.parent / "team.key", folder)
    (folder / "in_shifts.py").write_text(IN_SHIFTS)
    x = np.random.default_rng(0).normal(size=(256, 4))
    np.savez(folder / "data.npz", x=x, y=x.argmax(1))
    example = [ROOT / "docs/examples/spot_peer.py", "data.npz", "model.pt", "--steps", "60"]
    number = slurm.submit(folder, "team.sh", "in_shifts.py", *example, "--join", hub)
    slurm.until("20 steps", lambda: (folder / "waiting").exists() or "Error" in log(folder), 280)
    assert "Error" not in log(folder)
    return number


def await_queue(slurm, number: str) -> None:
    slurm.until("the queue again", lambda: slurm.jobs(number)[0].state == "PENDING", 280)
    # Until the hub knows that it is alone, the peer keeps its share and halves the next one's steps.
    time.sleep(2 * ALONE_AFTER_REVIEWS * REVIEW_INTERVAL_TICKS / TICKS_IN_S)


@on_slurm
def test_two_sites_whose_jobs_never_overlap_train_one_model_and_lose_no_step(slurm, tmp_path, hub):
    north = tmp_path / "north"
    north_job = train_first_shift(slurm, north, hub)
    slurm.tool("scontrol", "hold", north_job)  # it runs on, but will wait in the queue
    slurm.tool("scancel", "--batch", "--signal=USR1", north_job)
    await_queue(slurm, north_job)

    south = tmp_path / "south"
    south_job = train_first_shift(slurm, south, hub)
    slurm.tool("scontrol", "requeuehold", south_job)  # the signals of a preemption
    await_queue(slurm, south_job)
    slurm.tool("scancel", south_job)

    slurm.tool("scontrol", "release", north_job)
    (job,) = slurm.ended(north_job)
    assert (job.state, job.code, job.restarts) == ("COMPLETED", 0, 1), log(north)
    assert re.findall(r"starting after (\d+)", log(north)) == ["0", "40"], log(north)
    assert re.findall(r"starting after (\d+)", log(south)) == ["20"], log(south)
    assert (north / "model.pt").exists()
    paths = [north / "models-0.npy", south / "models-0.npy", north / "models-1.npy"]
    shifts = [np.load(path) for path in paths]
    assert [len(models) - 1 for models in shifts] == [20, 20, 20]
    for earlier, later in itertools.pairwise(shifts):
        np.testing.assert_allclose(later[0], earlier[-1], atol=1e-5)


@on_slurm
@pytest.mark.parametrize(("library", "devices"), [("transformers", 1), ("lightning", 2)])
def test_a_trainer_finishes_its_schedule_in_the_next_job(slurm, tmp_path, hub, library, devices):
    pytest.importorskip(library)
    variables = f"export GLOO_SOCKET_IFNAME=lo FORK_SERVER_IMPORTS='{HUGGING_FACE}'"
    folder = checkout(tmp_path, "openmpi", variables)
    program = [
        SUPPORT / "peer/integrations/trainer_runs.py",
        library,
        "job",
        json.dumps({"join": hub}),
    ]
    number = slurm.submit(folder, "team.sh", *program, "--pause-at=12", f"--devices={devices}")
    slurm.until("12 steps", lambda: (folder / "waiting").exists() or "Error" in log(folder), 280)
    assert "Error" not in log(folder)
    slurm.tool("scancel", "--batch", "--signal=USR1", number)
    (job,) = slurm.ended(number)
    assert (job.state, job.code, job.restarts) == ("COMPLETED", 0, 1), log(folder)
    for rank in range(devices):
        lines = (folder / f"job-{rank}.steps").read_text().splitlines()
        rates = [json.loads(line)["rate"] for line in lines]
        assert rates == pytest.approx(np.linspace(0.1, 0, 20, endpoint=False)), log(folder)


@on_slurm
def test_the_job_of_a_peer_is_not_requeued_after_an_error_or_scancel(slurm, tmp_path):
    folder = checkout(tmp_path, "openmpi", f"python={python()}")
    endless = "import signal; print('training'); signal.pause()"
    cancelled = slurm.submit(folder, "team.sh", "-c", endless)
    (job,) = slurm.ended(slurm.submit(folder, "team.sh", "-c", "raise SystemExit(7)"))
    assert (job.state, job.code, job.restarts) == ("FAILED", 7, 0), log(folder)
    slurm.until("the training", lambda: "training" in log(folder), 280)
    slurm.tool("scancel", cancelled)
    (job,) = slurm.ended(cancelled)
    assert (job.state, job.restarts) == ("CANCELLED", 0), log(folder)


# ReFrame.


def reframe(folder: Path, system: str, run=start, **tests: list[str]):
    """Run shipped ReFrame tests, each with its variables. The exit code is 0 if all have passed."""
    command = shutil.which(
        "reframe", path=f"{PREFIXES['openmpi']}-reframe/bin:{os.environ['PATH']}"
    )
    if command is None:
        pytest.skip(
            "no ReFrame: python3 -m venv .venv-reframe && .venv-reframe/bin/pip install ReFrame-HPC"
        )
    options = []
    for test, settings in tests.items():
        options += ["-n", test]
        for setting in settings:
            options += ["-S", f"{test}.{setting}"]
    shipped = [
        "-C",
        ROOT / "jobs/reframe/settings.py",
        "-c",
        ROOT / "jobs/reframe/healmpi_checks.py",
    ]
    environment = {
        "HEALMPI_PYTHON": str(interpreter(folder)),
        "HEALMPI_MPI_BIN": f"{PREFIXES['openmpi']}/bin",
        "HOME": str(
            folder.parent
        ),  # ReFrame examines the processor once, and keeps the result here
        "TMPDIR": str(folder),
    }
    arguments = [
        command,
        "--nocolor",
        "--prefix",
        folder,
        *shipped,
        f"--system={system}",
        *options,
        "--run",
        "--performance-report",
    ]
    return finish(run(arguments, folder, **environment), 280)


def small_suite(folder: Path) -> list[str]:
    """Write a suite, and return the settings with which ReFrame runs one of its two experiments."""
    (folder / "two.toml").write_text(SUITE.format(model='name = "logistic"'))
    return [f"suite={folder / 'two.toml'}", "only=s1"]


def assert_figures(done, system: str) -> None:
    assert done.code == 0, f"{done.out}\n{done.err}"
    assert "PASSED" in done.out and f"@{system}" in done.out
    assert re.search(r" s1\.accuracy_mean .* 0\.7", done.out), done.out
    assert re.search(r" s1\.wall_s +│ s ", done.out) and "s2.wall_s" not in done.out, done.out


@on_slurm
def test_reframe_passes_a_valid_suite_on_slurm_and_reads_its_figures(slurm, tmp_path):
    suite = [*small_suite(tmp_path), "ranks=2"]
    assert_figures(reframe(tmp_path, "cluster", slurm.start, HealmpiSuite=suite), "cluster")


def quick_bench(folder: Path, earlier_us: float) -> list[str]:
    """Write the latency of an earlier job, and return the settings that compare with it."""
    baseline = folder / "figures.txt"
    baseline.write_text(f"FOM cases 9 case\nFOM latency_host_8B_2r {earlier_us} us\nVALID\n")
    return ["names=latency", "options=--time .2 --sizes 8,1K", f"baseline={baseline}"]


def checks_with(verdict: str, done) -> set[str]:
    return set(re.findall(rf"^\[ +{verdict} \] \(\d/3\) Healmpi(\w+)", done.out, re.MULTILINE))


def test_reframe_passes_a_suite_a_reference_and_bench_without_a_scheduler(tmp_path):
    done = reframe(
        tmp_path,
        "laptop",
        HealmpiSuite=[*small_suite(tmp_path), "ranks=1"],
        HealmpiReference=["only=spambase-heal-hubs-s1", "ranks=1"],
        HealmpiBench=quick_bench(tmp_path, earlier_us=1e6),
    )
    assert_figures(done, "laptop")
    assert checks_with("OK", done) == {"Suite", "Reference", "Bench"}, done.out
    assert "runs_with_same_bits" in done.out
    assert re.search(r"valid_cases +│ case +│ +2 ", done.out), done.out


def test_reframe_fails_an_absent_suite_one_without_a_reference_and_a_slower_bench(tmp_path):
    done = reframe(
        tmp_path,
        "laptop",
        HealmpiSuite=["suite=absent", "ranks=1"],
        HealmpiReference=[*small_suite(tmp_path), "ranks=1"],
        HealmpiBench=quick_bench(tmp_path, earlier_us=1e-6),
    )
    assert done.code == 1 and "FAILED" in done.out, done.out
    assert checks_with("FAIL", done) == {"Suite", "Reference", "Bench"}, done.out
    assert "no reference" in " ".join(done.out.split()), done.out
    assert re.search(r"latency_host_8B_2r.*expected 1e-06", done.out), done.out


# The ends of the jobs that have waited for Slurm.


@on_slurm
def test_a_stopped_task_of_an_array_is_requeued_without_the_others(slurm, stopped_array):
    folder, number = stopped_array
    assert {(job.facts["ArrayTaskId"], job.state, job.restarts) for job in slurm.ended(number)} == {
        ("0", "COMPLETED", 0),
        ("1", "COMPLETED", 1),
    }, log(folder)
    assert (log(folder).count("task 0"), log(folder).count("task 1")) == (1, 2)


@on_slurm
def test_an_array_continues_after_a_node_fails(slurm, failed_array):
    folder, number = failed_array
    assert {
        (job.facts["ArrayTaskId"], job.state, job.code, job.restarts) for job in slurm.ended(number)
    } == {("0", "COMPLETED", 0, 1), ("1", "COMPLETED", 0, 0)}, log(folder)
    assert sorted(path.stem for path in folder.glob("out/S/*.h5")) == ["s1", "s2"]
    for path in folder.glob("out/S/*.h5"):
        assert "verdict: VALID" in healmpi("info", path, cwd=ROOT).out


@on_slurm
def test_a_job_signalled_before_its_limit_resumes_with_the_same_bits(slurm, signalled):
    folder, number = signalled
    (job,) = slurm.ended(number)
    assert (job.state, job.code, job.restarts) == ("COMPLETED", 0, 1), log(folder)
    assert "continuing after 3 of 6 cycles" in log(folder) and "\nVALID\n" in log(folder)
    home = healmpi("run", "jobs/main.toml", *RESUMED, "-o", "home.h5", cwd=folder)
    assert home.code == 0, home.err
    assert_same_bits(folder / "out" / "a.h5", folder / "home.h5")


@on_slurm
def test_slurms_time_limit_stops_a_run_cleanly(slurm, limited):
    folder, number = limited
    (job,) = slurm.ended(number)
    assert (job.state, job.code) == ("FAILED", 75), log(folder)
    assert "SIGUSR1 has arrived" in log(folder), "Slurm's signal has not stopped the run"
    assert "submit again with the same OUT to resume" in log(folder)
    assert (folder / "out" / "long.h5.parts" / "checkpoint.json").exists()
