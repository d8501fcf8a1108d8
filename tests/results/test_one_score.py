"""Every output leads with the mean score of the honest nodes' averaged models."""

from __future__ import annotations

import re

import h5py
import numpy as np
import pytest

pytest.importorskip("pandas", reason="the extra `analysis` is not installed")

from healmpi_analysis import compare, metrics
from healmpi_analysis.records import read_record

import healmpi
from healmpi.cli import final_lines
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.results import info
from healmpi.runs import run_one
from healmpi.runs.preparation import prepare
from healmpi.suites import run_tuning, suite_file
from healmpi.suites.run_suite import Outcome, result_path

SUITE = """
[base]
run = {algorithm = "gossip", nodes = 8, cycles = 6}
data = {dataset = "spambase", partition = "dirichlet", alpha = 0.3}
learner = {optimizer = "sgd", learning_rate = 0.3}
[axes.scenario.attack.faults]
plan = [{kind = "byzantine", behaviour = "label_flip", nodes = [0, 1], cycle = 1, last_cycle = 6}]
[axes.scenario.crash]
run = {algorithm = "federated"}
faults = {crash_hubs = "all", crash_cycle = 3}
"""


@pytest.fixture(scope="module", params=[0, 1], ids=["attack", "crash"])
def run(request, tmp_path_factory):
    """The outcome of a run, its file, its last progress, and its score as numpy finds it."""
    folder = tmp_path_factory.mktemp("one")
    (folder / "s.toml").write_text(SUITE)
    experiment = suite_file.load(str(folder / "s.toml")).experiments[request.param]
    config: Config = experiment.config
    path, progress = result_path(experiment, folder), []
    run_one.execute(prepare(config, Ranks()), Ranks(), path, progress.append)
    with h5py.File(path) as file:
        alive = file["cycles/alive"][-1] != 0
        averaged, held = (file[f"cycles/{name}accuracy"][-1] for name in ("averaged_", ""))
        assert file["summary/accuracy_mean"][()] == pytest.approx(held[alive].mean())
        assert file["summary/averaged_accuracy_mean"][()] == pytest.approx(averaged[alive].mean())
    is_attack = request.param == 0
    score = float(averaged[2:].mean() if is_attack else averaged[alive].mean())
    other = averaged.mean() if is_attack else held[alive].mean()
    assert abs(score - other) > 0.005, "the run tells the scores apart"
    return Outcome(experiment), path, progress[-1], pytest.approx(score, abs=6e-5)


def test_a_run_shows_the_score_while_it_runs_and_at_its_end(run, capsys):
    _, path, progress, score = run
    assert progress.score == score
    final_lines.conclude(path)
    printed = capsys.readouterr().out
    assert float(re.search(r"(?m)^ +6 +(\S+)", printed)[1]) == score
    assert float(re.search(r"FOM \S+ (\S+)", printed)[1]) == score
    assert float(re.search(r"figures of merit:\n +\S+ +(\S+)", info.describe(path))[1]) == score


def test_a_suite_its_tuning_and_the_report_have_the_same_score(run):
    outcome, path, _, score = run
    table = final_lines.table(final_lines.summarise([outcome], path.parent))
    assert float(table.splitlines()[1].split()[2]) == score
    assert -run_tuning._standing(outcome, path.parent, False, "")[1] == score
    assert metrics.final_score(read_record(path)) == score
    assert compare.compare(path, path).pairs[0].changes[0].a == score


def test_a_result_its_plot_and_its_intervals_have_the_same_score(run):
    _, path, _, score = run
    result = healmpi.Result.open(path)
    assert result.score == score
    assert float(re.search(r"accuracy (\S+),", repr(result))[1]) == score
    assert healmpi.intervals(result).iloc[0, 2] == score
    assert np.asarray(result.plot().axes[0].lines[0].get_ydata())[-1] == score
