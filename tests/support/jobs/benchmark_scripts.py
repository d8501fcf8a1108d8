"""Runs the scripts of jobs/benchmarks that train teams, and reads their tables."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from learners.runs import Outcome
from support.launch import ROOT, Done, python, run_command

FOLDER = ROOT / "jobs/benchmarks"
OUTCOME = Outcome(
    loss=2.0,
    steps=200,
    averages=20,
    training_s=19.5,
    closing_s=0.5,
    bytes_sent=4e6,
    processor_s=5.0,
)


def run_script(folder: Path, command: str) -> Done:
    script, *arguments = command.split()
    return run_command(
        [python(), FOLDER / script, *arguments], folder, FORK_SERVER_IMPORTS="torch._dynamo"
    )


def tables(done: Done) -> list[list[dict[str, str]]]:
    assert done.code == 0, done.err
    parsed = []
    for paragraph in done.out.split("\n\n"):
        if paragraph.startswith("|"):
            head, _, *rows = map(_cells, paragraph.splitlines())
            parsed.append([dict(zip(head, row, strict=True)) for row in rows])
    return parsed


def _cells(line: str) -> list[str]:
    return [cell.strip() for cell in line.strip("|").split("|")]


def _can_shape_links() -> bool:
    if not all(map(shutil.which, ("unshare", "ip", "tc"))):
        return False
    link = (
        "ip link add name switch type bridge && ip link add name port type veth"
        " && tc qdisc add dev port root tbf rate 1mbit burst 4kb latency 100ms"
    )
    return subprocess.call(["unshare", "-rn", "sh", "-c", link], timeout=60) == 0


def needs_slow_links() -> None:
    if not _can_shape_links():
        pytest.skip("slow links need ip, tc and the permission to create namespaces")
