"""jobs/benchmarks/learning.py measures what peers learn with kills, 8 bits and outer momentum."""

from __future__ import annotations

import json
import runpy
from dataclasses import replace

import pytest
from learners.runs import Results, Run
from learners.tables import Study, interval, share_of_gain
from support.jobs.benchmark_scripts import OUTCOME, needs_slow_links, run_script, tables
from support.launch import ROOT

SCRIPT = ROOT / "jobs/benchmarks/learning.py"
RUN = Run("transformer", steps=400, step_s=0.05)
SMALL = "--models cnn --seeds 1 --usual-rate --steps 20 --step-ms 10 --side-by-side 32"


def test_an_interval_is_students_and_a_share_of_the_gain_is_paired_by_seeds():
    assert interval([1.0, 2.0, 3.0]) == "2.000 [-0.484, 4.484]"
    alone = [3.0, 5.0, 7.0]
    assert share_of_gain([2.5, 4.0, 5.5], alone, ddp=[2.0, 3.0, 4.0]) == "50 [50, 50]"
    assert share_of_gain([2.6, 4.5, 6.4], alone, ddp=[2.0, 4.0, 6.0]) == "50 [25, 75]"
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


def test_peers_train_through_kills_and_with_8_bits(tmp_path):
    needs_slow_links()
    done = run_script(tmp_path, f"learning.py kills codec {SMALL}")
    kills, (plain, packed) = tables(done)
    assert [row["restarts"] for row in kills] == ["0", "4"]
    assert (plain["codec"], packed["codec"]) == ("none", "int8")
    difference = float(packed["loss"]) - float(plain["loss"])
    assert float(packed["above float32"]) == pytest.approx(difference, abs=0.002)


def test_local_sgd_averages_after_each_period_and_at_its_end(tmp_path):
    needs_slow_links()
    done = run_script(tmp_path, f"learning.py outer --methods local {SMALL} --steps 21")
    assert len(tables(done)[0]) == 9
    for line in (tmp_path / "out/learning.jsonl").read_text().splitlines():
        outcome = json.loads(line)["outcome"]
        assert (outcome["averages"], outcome["loss_range"]) == (2, 0)


def test_a_bad_argument_is_refused_with_a_sentence(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["learning.py", "outer", "--seeds", "0"])
    with pytest.raises(SystemExit, match="2"):
        runpy.run_path(str(SCRIPT), run_name="__main__")
    assert "--seeds = 0 is not allowed: expected 1 or more" in capsys.readouterr().err
