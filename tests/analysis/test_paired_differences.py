"""A report of several algorithms with common seeds begins with their paired differences."""

import dataclasses
import re

import numpy as np
import pandas as pd
import pytest
import scipy.stats
from healmpi_analysis.paired import differences, texts
from healmpi_analysis.report import make_report
from healmpi_analysis.results.scores import StoredScore
from support.analysis.studies import result_of, write_runs

FINALS = {
    "heal": (0.70, 0.80, 0.90),
    "federated": (0.701, 0.799, 0.902),
    "gossip": (0.67, 0.772, 0.868),
    "epidemic": (0.75, 0.78, 0.91),
    "ring": (0.75, 0.852, 0.949),
}
"""By seed. The seeds differ by more than the algorithms, so unpaired intervals all overlap."""


def compared(folder):
    return result_of(folder).comparisons


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    made = tmp_path_factory.mktemp("runs")
    for algorithm, finals in FINALS.items():
        write_runs(made, algorithm, finals)
    return made


@pytest.fixture(scope="module")
def against(folder):
    return {comparison.opponent: comparison for comparison in compared(folder)}


def test_the_intervals_are_those_of_a_paired_t_test(against):
    assert list(against) == list(FINALS)[1:]
    for opponent, comparison in against.items():
        expected = scipy.stats.ttest_rel(FINALS["heal"], FINALS[opponent]).confidence_interval()
        assert (comparison.low, comparison.high) == pytest.approx(expected, abs=1e-6)


def test_each_opponent_gets_a_row_with_its_verdict(against):
    rows = dict(texts.matrix(list(against.values())).rows())
    verdicts = [text.rpartition(" ")[2] for text in rows.values()]
    assert verdicts == ["level", "better", "undecided", "worse"]
    assert rows["heal minus gossip"] == "+3.0 [+2.5, +3.5] better"


def test_a_higher_error_is_worse(against):
    error = StoredScore("error", "1", higher_is_better=False)
    assert dataclasses.replace(against["gossip"], score=error).verdict == "worse"


def test_a_seed_that_diverged_is_not_left_out_of_the_mean(folder, monkeypatch):
    monkeypatch.setattr(
        differences.metrics, "final_score", lambda run: [1, 2, np.inf][run.seed - 1]
    )
    comparisons = compared(folder)
    assert {comparison.verdict for comparison in comparisons} == {"diverged"}
    assert texts.matrix(comparisons).rows()[0] == ["heal minus federated", "diverged"]


def test_only_runs_with_the_same_seed_and_setting_are_paired(tmp_path):
    write_runs(tmp_path, "heal", FINALS["heal"])
    write_runs(tmp_path, "gossip", (0.7, 0.8, 0.1), first_seed=2)
    write_runs(tmp_path, "epidemic", FINALS["ring"], first_seed=3)
    write_runs(tmp_path, "ring", FINALS["ring"], run__cycles=99)
    (comparison,) = compared(tmp_path)
    assert (comparison.opponent, comparison.seeds, comparison.verdict) == ("gossip", 2, "undecided")
    assert comparison.mean == pytest.approx(0.1)


def test_the_page_and_the_terminal_begin_with_the_differences(folder, tmp_path):
    report = make_report([folder], tmp_path / "all", figures=False)
    assert re.search(r'<h2 id="(\w+)"', report.page.read_text())[1] == "paired"
    assert re.search(r"heal minus federated +-0.1 \[-0.4, \+0.3\] level", report.answer)
    make_report([folder], tmp_path / "one", questions=["paired"])
    drawn = pd.read_csv(tmp_path / "one/figures/paired.csv")
    assert drawn["verdict"].tolist() == ["level", "better", "undecided", "worse"]
    assert (tmp_path / "one/figures/paired.png").exists()
