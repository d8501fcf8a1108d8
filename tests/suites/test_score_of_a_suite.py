"""A suite, its tuning and its report judge runs with and without local layers by one score."""

import re
import shutil

import h5py
import numpy as np
import pandas as pd
import pytest
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.report import make_report
from support.results.digests import unseal
from support.runs.simulate import execute

import healmpi
from healmpi.cli.dispatch import main
from healmpi.suites import suite_file, tuning_scores

SUITE = """
[base]
run = {nodes = 6, cycles = 4, algorithm = "fedavg"}
data = {dataset = "synthetic", classes = 4, partition = "shards"}
model = {name = "mlp", hidden = [8]}
learner = {local_steps = 3, learning_rate = 0.03}
[axes.algorithm]
FedAvg = {}
FedPer = {model.local = ["2.*"]}
"""
TUNING = """
[tuning]
for_each = ["algorithm"]
"learner.learning_rate" = [0.003, 0.03]
"""
JOB = ["run.nodes=6", "run.cycles=4", "run.algorithm=fedavg", "data.dataset=synthetic"]
JOB += ["data.classes=4", "data.partition=shards", "model.name=mlp", "model.hidden=[8]"]


def final(path, table="averaged_own_score"):
    with h5py.File(path) as file:
        return np.nanmean(file[f"cycles/{table}"][-1], dtype=np.float64)


def test_the_table_of_a_mixed_suite_has_the_own_score_of_all_runs(here, capsys):
    (here / "suite.toml").write_text(SUITE)
    assert main(["suite", "suite.toml", "-o", "out", "--only", "FedAvg"]) == 0
    assert main(["suite", "suite.toml", "-o", "out"]) == 0
    table = capsys.readouterr().out.rpartition(" runs ")[2]
    assert "own_accuracy: mean over the last averaged models of the honest nodes, each on" in table
    for name in ("FedAvg", "FedPer"):
        assert re.search(rf"{name} +1 +{final(f'out/{name}.h5'):.4f} ", table)


@pytest.mark.parametrize(
    ("text", "overrides", "scores"),
    [
        (SUITE, ["task.score=accuracy"], ["accuracy"] * 2),
        (SUITE, ["model.local=[]"], [""]),
        (SUITE.replace('model.local = ["2.*"]', "") + TUNING.replace(
            '"learner.learning_rate" = [0.003, 0.03]', '"model.local" = [[], ["2.*"]]'
        ), [], ["own_accuracy"] * 2),
    ],
)  # fmt: skip
def test_overrides_and_tuned_layers_count_for_the_score(text, overrides, scores, here):
    (here / "suite.toml").write_text(text)
    experiments = suite_file.load("suite.toml", overrides).experiments
    assert [one.config.task.score for one in experiments] == scores


@pytest.mark.parametrize("is_earlier", [False, True])
def test_tuning_uses_one_score_on_validation_samples(is_earlier, here, monkeypatch):
    """A tuning that an earlier version has begun goes on with the common accuracy."""
    (here / "suite.toml").write_text(SUITE + TUNING)
    if is_earlier:
        with monkeypatch.context() as patch:
            patch.setattr(suite_file, "OWN_IF_ANY", "")
            assert main(["suite", "suite.toml", "-o", "out", "--tune", "--only", "FedAvg"]) == 0
    assert main(["suite", "suite.toml", "-o", "out", "--tune"]) == 0

    name, table = (
        ("accuracy", "averaged_accuracy") if is_earlier else ("own_accuracy", "averaged_own_score")
    )
    for key, scores in tuning_scores.stored(here / "out").items():
        trials = sorted((here / "out/tuning").glob(f"{key}-*.h5"))
        assert scores.score == f"{name} on 20 % of the training samples, held out"
        expected = sorted(final(path, table) for path in trials)
        assert sorted(one.score for one in scores.candidates) == pytest.approx(expected)
        with h5py.File(trials[0]) as file:
            assert file["partition/test_counts"][:].sum() == 360  # of 1800; the test part has 200


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Runs that were made apart, so that each has a score of its own."""
    folder = tmp_path_factory.mktemp("apart")
    execute(JOB, folder / "shared.h5")
    execute([*JOB, "model.local=['2.*']"], folder / "local.h5")
    return folder


def finals_in_report(folder, out, **wanted):
    page = make_report([folder], out, figures=False, **wanted).page.read_text()
    table = pd.read_csv(out / "tables/runs.csv")
    return page, table.set_index(table["path"].str.extract(r"(\w+)\.h5")[0])


def test_a_report_and_a_plot_compare_runs_that_were_made_apart_by_the_own_score(runs, tmp_path):
    page, table = finals_in_report(runs, tmp_path / "report")
    expected = {name: final(runs / f"{name}.h5") for name in ("local", "shared")}
    assert table["own_accuracy"].to_dict() == pytest.approx(expected, abs=1e-4)
    assert "Final own_accuracy" in page and "tasks" not in page.partition("</p>")[0]
    assert "weighted by the labels" in (tmp_path / "report/paper/method.tex").read_text()

    results = {name: healmpi.Result.open(runs / f"{name}.h5") for name in expected}
    intervals = healmpi.intervals(results)["averaged_own_accuracy_mean"]
    assert intervals.to_dict() == pytest.approx(expected)
    axes = healmpi.plot(results).axes[0]
    assert axes.get_ylabel() == "own_accuracy"
    assert sorted(line.get_ydata()[-1] for line in axes.lines) == pytest.approx(
        sorted(expected.values())
    )


def test_the_user_chooses_the_score_of_a_report(runs, tmp_path):
    _, table = finals_in_report(runs, tmp_path / "report", score="accuracy")
    expected = {name: final(runs / f"{name}.h5", "averaged_accuracy") for name in table.index}
    assert table["accuracy"].to_dict() == pytest.approx(expected, abs=1e-4)
    with pytest.raises(AnalysisError, match="expected one of accuracy, own_accuracy"):
        make_report([runs], tmp_path / "other", score="mean_model_accuracy")


def test_an_older_file_takes_part_with_the_own_score_of_its_held_models(runs, tmp_path):
    folder = shutil.copytree(runs, tmp_path / "runs")
    with h5py.File(folder / "shared.h5", "r+") as file:
        unseal(file, "1.4")
        del file["cycles/averaged_own_score"]
    page, table = finals_in_report(folder, tmp_path / "report")
    expected = final(folder / "shared.h5", "own_accuracy")
    assert table["own_accuracy"]["shared"] == pytest.approx(expected, abs=1e-4)
    assert "Final own_accuracy partly of held models" in page
