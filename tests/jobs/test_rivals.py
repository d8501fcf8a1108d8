"""jobs/benchmarks/rivals.py kills the processes of a team, and counts the steps that are kept."""

from __future__ import annotations

import shutil
import subprocess
from collections import Counter

import numpy as np
import pytest
from support.launch import ROOT, finish, python, start
from teams import kills


def rivals(folder, *arguments: str) -> list[dict[str, str]]:
    """Run the script, and return the rows of its table."""
    spaces = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "true"]
    if not (shutil.which("unshare") and shutil.which("ip")) or subprocess.call(spaces):
        pytest.skip("rivals.py needs unshare, ip and the permission to create namespaces")
    command = [python(), ROOT / "jobs/benchmarks/rivals.py", *arguments]
    done = finish(start(command, folder, PYTHONPATH=str(ROOT)), 280)
    assert done.code == 0, done.err
    lines = [line.strip("| ").split(" | ") for line in done.out.splitlines() if line[:2] == "| "]
    return [dict(zip(lines[0], line, strict=True)) for line in lines[1:]]


def test_a_schedule_follows_its_seed_and_restarts_each_process_before_the_next_kill():
    events, duration = schedule = kills.random_kills(50, 6, seed=1)
    assert schedule == kills.random_kills(50, 6, seed=1) != kills.random_kills(50, 6, seed=2)
    assert events == sorted(events) and events[-1][0] < duration
    assert [action for _, action, _ in events] == ["kill", "start"] * 50
    victims = [index for _, _, index in events]
    assert victims[::2] == victims[1::2]
    assert sorted(Counter(victims[::2]).values()) == [8, 8, 8, 8, 9, 9]


def test_a_step_counts_with_its_least_weight_in_any_model_and_at_most_once():
    marks = np.array([[0.25, 0.5, 0.125, 1.0, -0.01], [0.25, 0.5, 0.25, 0.0, 0.0]])
    assert kills.shares(marks, size=4).tolist() == [1, 1, 0.5, 0, 0]


def test_peers_keep_steps_through_a_kill_and_bare_loops_share_none(tmp_path):
    small = ["--processes", "3", "--kills", "1", "--step-ms", "10"]
    bare, peers = rivals(tmp_path, "kills", *small, "--programs", "bare", "healmpi")
    assert float(bare["kept"]) == float(bare["present"]) == 0
    assert 0 < float(peers["kept"]) <= float(peers["present"]) + 0.01
    assert bare["crashes"] == peers["crashes"] == "0"
