"""A peer finds idle cores, and says if the C kernel or Linux is missing."""

import itertools
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from peer_network import Network

from healmpi.algorithms.codecs import changes
from healmpi.peer import idle_cores
from healmpi.peer.status import status_of


@pytest.mark.parametrize(("quota", "count"), [("max 100000", 1.5), ("50000 100000", 0.5)])
def test_only_the_own_idle_cores_count_and_only_within_the_quota(
    monkeypatch, tmp_path, quota, count
):
    def set_time(seconds):
        ticks = seconds * os.sysconf("SC_CLK_TCK")
        rows = (
            f"cpu{core} 1 2 3 {idle} 5\n" for core, idle in enumerate((ticks, ticks // 2, ticks))
        )
        idle_cores.STAT.write_text("".join(rows))
        monkeypatch.setattr(
            idle_cores, "time", SimpleNamespace(monotonic=lambda: seconds, process_time=float)
        )

    monkeypatch.setattr(idle_cores, "STAT", tmp_path / "stat")
    monkeypatch.setattr(idle_cores, "QUOTA", tmp_path / "quota")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1})
    idle_cores.QUOTA.write_text(quota)
    set_time(10)
    cores = idle_cores.IdleCores()
    set_time(12)
    assert cores.count() == count


@pytest.mark.parametrize("is_compiled", [False, True])
def test_the_status_and_the_warning_name_a_missing_kernel(monkeypatch, caplog, is_compiled):
    monkeypatch.setattr(changes, "IS_COMPILED", is_compiled)
    team = Network()
    for number in 0, 1:
        team.add(number, [0][:number])
        team.loops[number]._clock_ns = itertools.count(step=200_000_000).__next__
    team.until(lambda: "The processor limits" in caplog.text, "a warning")
    status = status_of("0", 0, 0, team.members[0].progress.present)
    assert ("1 lacks the C kernel" in str(status)) is not is_compiled
    assert ("lacks the C kernel" in caplog.text) is not is_compiled


def test_on_another_system_a_sentence_says_what_is_needed():
    code = "import sys, torch, zmq; sys.platform = 'darwin'; from healmpi import Peer"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=200)
    assert "ImportError: healmpi.Peer needs Linux" in done.stderr
