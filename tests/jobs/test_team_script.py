"""jobs/slurm/team.sh, with stand-ins for Python and for the commands of Slurm."""

import subprocess

import pytest
from support.launch import ROOT

ANSWERING = """
case "$*" in *%e) exit 1 ;; esac
echo "$*" >> "$0.calls"
answer=$(head -n "$(wc -l < "$0.calls")" "$0.answers" | tail -n 1)
[ "$answer" != cancels ] || { kill -TERM "$(cat script.pid)"; exit 1; }
[ "$answer" != fails ] && echo "$answer"
"""
"""Gives its answers in turn, and repeats the last."""

SIGNALLING = """
echo $PPID > script.pid
until (( 0x$(awk '/SigCgt/ {print $2}' /proc/$PPID/status) >> 14 & 1 )); do /bin/sleep 0.01; done
kill -"$1" $PPID
exec /bin/sleep 280
"""
"""Waits until the script traps SIGTERM, and sends it a signal."""


def run(folder, python, arguments, **variables):
    commands = {"python": python, "squeue": ANSWERING, "scontrol": ANSWERING, "sleep": ""}
    for name, text in commands.items():
        (folder / name).write_text(f"#!/bin/bash\n{text}")
        (folder / name).chmod(0o755)
    (folder / "jobs").symlink_to(ROOT / "jobs")
    usual = {"PATH": f"{folder}:/usr/bin:/bin", "HEALMPI_PYTHON": "python", "SLURM_JOB_ID": "7"}
    command = ["bash", "jobs/slurm/team.sh", *arguments.split()]
    return subprocess.run(
        command, cwd=folder, env=usual | variables, capture_output=True, text=True, timeout=280
    )


@pytest.mark.parametrize(
    ("signal", "squeue", "scontrol", "requeues", "told"),
    [
        ("USR1", "fails RUNNING", "ok", 1, "is requeued"),
        ("USR1", "fails", "ok", 1, "is requeued"),
        ("USR1", "RUNNING", "fails ok", 2, "is requeued"),
        ("USR1", "RUNNING", "fails", 6, "submit it again"),
        ("USR1", "RUNNING COMPLETING", "fails", 1, "stopped by Slurm"),
        ("USR1", "fails COMPLETING", "ok", 0, "stopped by Slurm"),
        ("USR1", "fails fails cancels fails", "ok", 0, "submit it again"),
        ("TERM", "fails", "ok", 0, "submit it again"),
        ("TERM", "fails RUNNING", "ok", 1, "is requeued"),
    ],
)
def test_a_busy_controller_neither_ends_a_job_nor_revives_one(
    tmp_path, signal, squeue, scontrol, requeues, told
):
    (tmp_path / "squeue.answers").write_text(squeue.replace(" ", "\n"))
    (tmp_path / "scontrol.answers").write_text(scontrol.replace(" ", "\n"))
    calls = tmp_path / "scontrol.calls"
    calls.touch()
    done = run(tmp_path, SIGNALLING, signal)
    assert done.returncode == 75, done
    assert calls.read_text() == "requeue 7\n" * requeues
    assert told in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("option", "threads"),
    [
        ("", 8),
        ("--nproc-per-node 4", 2),
        ("--nproc_per_node=gpu", 4),
        ("--nproc-per-node cpu", 1),
        ("--nproc-per-node=9", 1),
    ],
)
def test_the_ranks_share_the_cores_and_have_time_to_save(tmp_path, option, threads):
    python = "echo $OMP_NUM_THREADS $TORCH_ELASTIC_SHUTDOWN_TIMEOUT"
    arguments = f"-m torch.distributed.run {option} site.py"
    done = run(tmp_path, python, arguments, SLURM_CPUS_PER_TASK="8", SLURM_GPUS_ON_NODE="2")
    assert done.stdout == f"{threads} 90\n"
    assert ("--cpus-per-task" in done.stderr) == option.endswith("9")
