"""jobs/benchmarks/learning.py compares what peers learn with one process, DDP and local SGD."""

from __future__ import annotations

import runpy
from dataclasses import replace

import pytest
from benchmark_scripts import OUTCOME, needs_slow_links, run_script, tables
from launch import ROOT
from learners.runs import Results, Run
from learners.tables import Series, Study, interval, period_for_bytes, share_of_gain

SCRIPT = ROOT / "jobs/benchmarks/learning.py"
RUN = Run("transformer", steps=400, step_s=0.05)
SMALL = "--models cnn --seeds 1 --usual-rate --steps 20 --step-ms 10 --side-by-side 32"


def test_an_interval_is_students_and_a_share_of_the_gain_is_paired_by_seeds():
    assert interval([1.0, 2.0, 3.0]) == "2.000 ± 2.484"
    alone = [3.0, 5.0, 7.0]
    assert share_of_gain([2.5, 4.0, 5.5], alone, ddp=[2.0, 3.0, 4.0]) == "50 ± 0"
    assert share_of_gain([2.6, 4.5, 6.4], alone, ddp=[2.0, 4.0, 6.0]) == "50 ± 25"
    assert share_of_gain([2.6, 4.5, 6.4], alone, ddp=alone) == "none"


def test_the_search_for_a_rate_goes_on_until_the_best_is_not_at_an_end(tmp_path):
    results = Results(tmp_path / "results.jsonl")
    study = Study(results, seeds=2)
    tried = []
    while (series := study.tuned(RUN)) is None:
        run = results.missing[0]
        results.missing.clear()
        results.add(run, replace(OUTCOME, loss=abs(run.rate - 0.016)))
        tried.append((run.rate, run.seed))
    assert tried == [(0.002, 0), (0.004, 0), (0.008, 0), (0.016, 0), (0.032, 0), (0.016, 1)]
    assert series.run.rate == 0.016
    assert Results(tmp_path / "results.jsonl").of([series.run]) == series.outcomes[:1]


def test_half_the_bytes_leave_local_sgd_the_time_of_an_average_and_a_period_for_further_steps():
    known = Series(replace(RUN, period=10), [OUTCOME], rate_text="")
    assert [period_for_bytes(sent, known) for sent in (2e6, 4e6, 1e9)] == [30, 10, 1]


@pytest.mark.slow
def test_all_methods_train_on_loopback_on_a_slow_link_through_kills_and_with_8_bits(tmp_path):
    needs_slow_links()
    done = run_script(
        tmp_path, f"learning.py loopback link kills codec --processes 2 --link-mbit 20 {SMALL}"
    )
    loopback, link, kills, (plain, packed) = tables(done)
    assert [row["method"] for row in loopback] == [
        "one process",
        "DDP",
        "local SGD, period 2",
        "local SGD, period 20",
        "peers",
    ]
    assert [row["steps per average"] for row in loopback[1:4]] == ["1.0", "2.0", "20.0"]
    assert float(loopback[1]["loss"]) < float(loopback[0]["loss"])
    assert [float(row["MB sent"]) > 0 for row in link] == [False] + [True] * 7
    assert [row["restarts"] for row in kills] == ["0", "4"]
    assert (plain["codec"], packed["codec"]) == ("none", "int8")
    difference = float(packed["loss"]) - float(plain["loss"])
    assert float(packed["above float32"]) == pytest.approx(difference, abs=0.002)


def test_a_bad_argument_is_refused_with_a_sentence(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["learning.py", "loopback", "--processes", "1"])
    with pytest.raises(SystemExit, match="2"):
        runpy.run_path(str(SCRIPT), run_name="__main__")
    assert "--processes = 1 is not allowed: expected 2 to 64" in capsys.readouterr().err
