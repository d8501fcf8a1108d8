"""jobs/benchmarks/spot.py replays a trace of spot machines with peers and torchft."""

from __future__ import annotations

import shutil
import subprocess

import pytest
from spot_parts import trace
from support.jobs.benchmark_scripts import run_script, tables

RELAY = "0,add,a\n0,add,b\n40,remove,a\n50,add,c\n100,remove,b\n"


def test_a_newcomer_takes_the_free_slot_and_a_thinned_fleet_is_never_empty(tmp_path):
    path = tmp_path / "trace.csv"
    path.write_text(RELAY)
    machines = trace.read(path)
    assert [machine.slot for machine in machines] == [0, 1, 0]
    assert [machine.lifetime for machine in machines] == [0.4, 1, 0.5]
    for seed in range(10):
        assert trace.thinned(machines, processes=1, seed=seed) == [machines[1]]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "no row after the time 0"),
        ("time,action,name", "is not `milliseconds"),
        ("5,add,a\n4,add,b", "is earlier"),
        ("0,add,a\n1,add,a", "added while it runs"),
        ("0,add,a\n1,remove,b", "removed while it does not run"),
        ("0,add,a\n1,remove,a\n2,add,b", "without any machine"),
    ],
)
def test_a_wrong_trace_is_refused_with_the_reason(tmp_path, text, reason):
    path = tmp_path / "trace.csv"
    path.write_text(text)
    with pytest.raises(ValueError, match=reason):
        trace.thinned(trace.read(path), processes=8, seed=0)


def test_all_installed_methods_learn_in_a_replay_with_a_kill(tmp_path):
    namespaces = ["unshare", "--map-root-user", "--net", "--uts", "true"]
    if not (shutil.which("unshare") and shutil.which("ip")) or subprocess.call(namespaces):
        pytest.skip("spot.py needs ip and the permission to create namespaces")
    (tmp_path / "trace.csv").write_text(RELAY)
    arguments = "trace.csv --processes 2 --seeds 1 --steps 70 --step-ms 100 --rate 0.008"
    (rows,) = tables(run_script(tmp_path, f"spot.py {arguments}"))
    assert {row["method"] for row in rows} >= {"peer", "peer-wait"}
    for row in rows:
        assert float(row["loss"]) < 4.2, row  # guessing among 70 letters has 4.25
        assert float(row["kills"]) == 1
        assert 0 < float(row["steps made, %"]) <= 100
