"""A peer finds idle cores, and says if Linux is missing."""

import itertools
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from support.peer.protocol.peer_network import Network

from healmpi.machine import cgroups
from healmpi.peer import idle_cores

V1 = {
    "groups": "5:cpuset:/other\n4:cpu,cpuacct:/job/step\n",
    "cpu/job/cpu.cfs_period_us": "100000\n",
}


@pytest.mark.parametrize(
    ("files", "count"),
    [
        ({"groups": "0::/\n", "cpu.max": "max 100000\n"}, 1.5),
        ({"groups": "0::/hidden\n", "cpu.max": "50000 100000\n"}, 0.5),
        ({"groups": "0::/a/b\n", "a/cpu.max": "25000 100000", "a/b/cpu.max": "1 1"}, 0.25),
        (V1 | {"cpu/job/cpu.cfs_quota_us": "75000\n"}, 0.75),
        (V1 | {"cpu/job/cpu.cfs_quota_us": "-1\n"}, 1.5),
    ],
)
def test_only_the_own_idle_cores_count_and_only_within_the_quota(
    monkeypatch, tmp_path, files, count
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
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)
    monkeypatch.setattr(cgroups, "OWN_GROUPS", tmp_path / "groups")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1})
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    set_time(10)
    cores = idle_cores.IdleCores()
    set_time(12)
    assert cores.count() == count


def test_a_warning_says_if_the_processor_limits_the_averages(caplog):
    team = Network()
    for number in 0, 1:
        team.add(number, [0][:number])
        team.loops[number]._clock_ns = itertools.count(step=200_000_000).__next__
    team.until(lambda: "The processor limits" in caplog.text, "a warning")
    assert "leave a core free" in caplog.text


def test_on_another_system_a_sentence_says_what_is_needed():
    code = "import sys, torch, zmq; sys.platform = 'darwin'; from healmpi import Peer"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=200)
    assert "ImportError: healmpi.Peer needs Linux" in done.stderr
