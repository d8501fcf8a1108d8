"""The benchmarks of real teams search for learning rates, and give their figures intervals."""

from __future__ import annotations

from dataclasses import replace

from learners.runs import Results, Run
from learners.tables import Study, interval, share_of_gain
from support.jobs.benchmark_scripts import OUTCOME

RUN = Run("transformer", steps=400, step_s=0.05)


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
