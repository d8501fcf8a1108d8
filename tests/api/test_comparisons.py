"""`healmpi.plot` and `healmpi.intervals` show the score of the report, as a mean over seeds."""

from __future__ import annotations

import csv
import tarfile
from pathlib import Path

import h5py
import healmpi_analysis
import matplotlib.pyplot as plt
import numpy as np
import pandas
import pytest
import scipy.stats
from healmpi_analysis.figures.picture import numbers_of
from healmpi_analysis.metrics import final_score
from healmpi_analysis.report import make_report
from support.docs.documents import ROOT

import healmpi
from healmpi.algorithms.epidemic import Epidemic
from healmpi.cli import dispatch

SMALL = {"data.dataset": "synthetic", "data.samples": 400, "data.noise": 3.0, "run.nodes": 6}
SMALL |= {"model.name": "logistic", "run.cycles": 4, "learner.local_steps": 3}
SMALL |= {"learner.learning_rate": 0.05}
SERVER_DIES = SMALL | {"run.algorithm": "federated", "data.partition": "shards"}
SERVER_DIES |= {"faults.crash_cycle": 3, "faults.crash_nodes": [0]}
"""From cycle 3 on, clients hold other models than their last average."""

SCORE = "averaged_accuracy_mean"


def run(options, more=None, out=None) -> healmpi.Result:
    return healmpi.Experiment(options, more).run(out, progress=False)


def legend(axes) -> list[str]:
    return [text.get_text() for text in axes.figure.legends[0].get_texts()]


def band_at_the_end(band) -> list[float]:
    corners = band.get_paths()[0].vertices
    heights = corners[corners[:, 0] == corners[:, 0].max(), 1]
    return [heights.min(), heights.max()]


def interval(values) -> list[float]:
    return list(scipy.stats.ttest_1samp(values, 0).confidence_interval(0.95))


@pytest.fixture(autouse=True)
def closed_figures():
    yield
    plt.close("all")


@pytest.fixture(scope="module")
def seeds() -> list[healmpi.Result]:
    return [run(SERVER_DIES, {"run.seed": seed}) for seed in range(1, 6)]


def test_the_curve_and_the_plot_have_the_averaged_scores_of_the_file(here):
    result = run(SERVER_DIES, out="a.h5")
    with h5py.File("a.h5") as file:
        accuracy = file["cycles/averaged_accuracy"][:]
        loss = file["cycles/averaged_loss"][:]
    curve = result.curve
    assert curve[SCORE].tolist() == pytest.approx(np.nanmean(accuracy, axis=1))
    assert curve["averaged_accuracy_min"].tolist() == list(np.nanmin(accuracy, axis=1))
    assert curve["averaged_accuracy_max"].tolist() == list(np.nanmax(accuracy, axis=1))
    assert curve["averaged_loss_mean"].tolist() == pytest.approx(np.nanmean(loss, axis=1))
    assert curve[SCORE].iloc[-1] == result.figures[SCORE] != result.figures["accuracy_mean"]

    (axes,) = result.plot().axes
    assert axes.lines[0].get_ydata() == pytest.approx(healmpi_analysis.read_record("a.h5").main)
    assert axes.get_ylabel() == "accuracy"
    extremes = [curve[f"averaged_accuracy_{end}"].iloc[-1] for end in ("min", "max")]
    assert band_at_the_end(axes.collections[0]) == pytest.approx(extremes)
    (axes,) = result.plot(y="accuracy_mean").axes
    assert axes.lines[0].get_ydata()[-1] == result.figures["accuracy_mean"]
    assert axes.get_ylabel().startswith("accuracy of held models")


def test_another_task_has_the_averaged_columns_of_its_scores():
    x = np.random.default_rng(0).normal(size=(200, 3)).astype(np.float32)
    options = {"run.nodes": 4, "run.cycles": 2, "model.name": "mlp"}
    result = healmpi.Experiment(options, train=(x, x.sum(axis=1))).run(progress=False)
    averaged = [name for name in result.figures if name.startswith("averaged_")]
    assert len(averaged) > 2 and SCORE not in result.curve
    for name in averaged:
        assert result.curve[name].iloc[-1] == result.figures[name]
    main = healmpi.intervals(result).columns[2]
    assert (
        main in averaged and result.plot().axes[0].lines[0].get_ydata()[-1] == result.figures[main]
    )


def test_byzantine_nodes_count_as_little_as_in_the_report(here):
    attack = {"kind": "byzantine", "behaviour": "sign_flip", "nodes": [1, 2], "cycle": 2}
    attack["last_cycle"] = 4
    options = SMALL | {"run.algorithm": "gossip"}
    attacked = run(options, {"faults.plan": [attack]}, "a.h5")
    quiet = run(options)
    record = healmpi_analysis.read_record("a.h5")
    assert final_score(record) != pytest.approx(attacked.figures[SCORE])
    without, under_attack = attacked.plot(quiet).axes
    assert under_attack.lines[0].get_ydata() == pytest.approx(record.main)
    assert without.lines[0].get_ydata()[-1] == quiet.figures[SCORE]
    assert without.get_ylabel().endswith("mean of honest nodes")
    finals = healmpi.intervals([attacked, quiet])[f"honest_{SCORE}"]
    assert finals.tolist() == pytest.approx([final_score(record), quiet.figures[SCORE]])
    honest = "honest_accuracy_mean"
    assert attacked.curve[honest].iloc[-1] == pytest.approx(attacked.figures[honest])


def test_with_a_run_from_before_averaged_scores_all_show_held_models_and_say_so(here, seeds):
    with tarfile.open(ROOT / "tests/support/checkpoints/format-3.tar.xz") as archive:
        archive.extractall(here, filter="data")
    dispatch.main(["merge", "fedbuff.h5"])
    old = healmpi.Result.open("fedbuff.h5")
    assert SCORE not in old.curve and not healmpi_analysis.read_record("fedbuff.h5").is_averaged
    panels = seeds[0].plot(old).axes
    assert panels[0].get_ylabel().startswith("accuracy of held models")
    for axes, result in zip(panels, (seeds[0], old), strict=True):
        assert axes.lines[0].get_ydata()[-1] == result.figures["accuracy_mean"]
    assert "accuracy_mean" in healmpi.intervals([seeds[0], old])


def test_seeds_become_a_mean_with_students_interval(seeds):
    other = run(SERVER_DIES, {"learner.learning_rate": 0.5, "run.seed": 9})
    (axes,) = healmpi.plot([*seeds, other]).axes
    rate = seeds[0].options["learner.learning_rate"]
    labels = [f"federated learning_rate={rate}", "federated learning_rate=0.5"]
    assert legend(axes) == [*labels, "range of seeds", "fault"]
    scores = np.array([result.curve[SCORE] for result in seeds])
    assert axes.lines[0].get_ydata() == pytest.approx(scores.mean(axis=0))
    assert band_at_the_end(axes.collections[0]) == pytest.approx(
        (scores[:, -1].min(), scores[:, -1].max())
    )

    table = healmpi.intervals([*seeds, other], "loss_mean")
    assert table["seeds"].to_dict() == {labels[0]: 5, labels[1]: 1}
    for name in (SCORE, "loss_mean"):
        values = [result.figures[name] for result in seeds]
        columns = [name, f"{name}_low", f"{name}_high"]
        assert table[columns].iloc[0].tolist() == pytest.approx(
            [np.mean(values), *interval(values)]
        )
        assert table[columns].iloc[1].isna().tolist() == [False, True, True]


def test_the_same_seed_twice_is_no_further_sample(seeds):
    assert healmpi.intervals([*seeds, seeds[0]])["seeds"].tolist() == [5]
    with pytest.raises(healmpi.UsageError, match="expected runs with different seeds"):
        healmpi.plot({"mine": [seeds[0], seeds[0]]})


def test_a_goal_that_a_seed_misses_has_no_mean(seeds):
    scores = [result.curve[SCORE].max() for result in seeds[:2]]
    goal = round(max(scores) - 0.001, 4)
    results = [run(SERVER_DIES, {"run.seed": seed, "task.goals": [goal]}) for seed in (1, 2)]
    name = f"cycles_to_{goal:g}"
    assert sum(name in result.figures for result in results) == 1
    assert healmpi.intervals(results, name)[name].isna().all()


def test_diverged_runs_count_in_the_mean_and_are_named(seeds):
    diverging = {"learner.learning_rate": 1000.0, "learner.optimizer": "sgd"}
    diverging |= {"learner.weight_decay": 1.0, "learner.local_steps": 20, "run.seed": 9}
    invalid = run(SERVER_DIES, diverging)
    assert not invalid.valid
    results = {"some": [*seeds, invalid], "all": invalid}
    (axes,) = healmpi.plot(results).axes
    assert legend(axes)[:2] == ["all (1 of 1 runs diverged)", "some (1 of 6 runs diverged)"]
    mean = np.mean([result.figures[SCORE] for result in results["some"]])
    assert axes.lines[1].get_ydata()[-1] == pytest.approx(mean)
    table = healmpi.intervals(results)
    assert table[["seeds", "invalid", "diverged"]].to_numpy().tolist() == [[6, 1, 1], [1, 1, 1]]
    assert table[SCORE].tolist() == pytest.approx([mean, invalid.figures[SCORE]])
    assert set(table["standing"]) == {"diverged"}


def test_runs_that_are_invalid_for_another_reason_are_left_out_and_counted(seeds, monkeypatch):
    monkeypatch.setattr("healmpi.results.verdict._contradictions", lambda file: ["lists differ"])
    invalid = run(SERVER_DIES, {"run.seed": 10})
    results = {"some": [*seeds, invalid], "all": invalid}
    (axes,) = healmpi.plot(results).axes
    assert legend(axes)[:2] == ["all (INVALID)", "some"]
    mean = np.mean([result.figures[SCORE] for result in seeds])
    assert axes.lines[1].get_ydata()[-1] == pytest.approx(mean)
    table = healmpi.intervals(results)
    assert table[["seeds", "invalid"]].to_numpy().tolist() == [[5, 1], [0, 1]]
    assert table[SCORE].tolist() == pytest.approx([mean, np.nan], nan_ok=True)


NAMES = ["=1+1", "_mine", r"$\alpha$ & 5 % #1", "$a^^$", "../α", "../β"]


def test_any_text_names_a_value_in_a_suite_its_table_and_its_figure(here):
    class Mine(Epidemic):
        """A rule of the user."""

    entry = {"run.algorithm": "epidemic", "rule.factory": Mine}
    axes = {"algorithm": dict.fromkeys([*NAMES, "left out"], entry), "seed": [1, 2]}
    suite = {"base": SMALL, "axes": axes, "exclude": [{"algorithm": ["left out"]}]}
    runs = healmpi.Suite(suite).run("out", progress=False)
    assert runs["algorithm"].tolist() == NAMES * 2 and len(list(here.glob("out/*.h5"))) == 12
    figure = healmpi.plot(runs)
    with plt.rc_context({"svg.fonttype": "none"}):
        figure.savefig("a.svg")
    for name in NAMES:
        assert f">{name.replace('&', '&amp;')}</text>" in Path("a.svg").read_text(encoding="utf-8")

    assert healmpi.intervals(runs, out="a.tex").index.tolist() == NAMES
    latex = Path("a.tex").read_text(encoding="utf-8")
    assert r"\$\textbackslash{}alpha\$ \& 5 \% \#1 & " in latex
    table = healmpi.intervals(runs, out="a.csv")
    rows = list(csv.DictReader(Path("a.csv").read_text(encoding="utf-8").splitlines()))
    assert [float(row[SCORE]) for row in rows] == table[SCORE].tolist()


@pytest.mark.parametrize(
    ("figures", "out", "text"),
    [
        ((), "a.xlsx", "expected a name that ends in .tex, .md, .csv"),
        ((), "missing/a.tex", "expected a file that can be written"),
        (("speed",), None, "expected figures of merit that a run has: "),
    ],
)
def test_a_table_that_cannot_be_made_gets_a_sentence(here, seeds, figures, out, text):
    with pytest.raises(healmpi.UsageError, match=text):
        healmpi.intervals(seeds, *figures, out=out)


def test_a_failed_experiment_is_not_dropped_silently(seeds):
    with pytest.raises(healmpi.UsageError, match="leave out failed experiments"):
        healmpi.plot([seeds[0], None])


def test_the_figure_and_the_matrix_are_those_of_the_report(here):
    faults = {"none": {}, "crash": {"faults.crash_cycle": 3, "faults.crash_nodes": [0]}}
    algorithms = {"Gossip": {"run.algorithm": "gossip"}, "Server": {"run.algorithm": "federated"}}
    axes = {"algorithm": algorithms, "scenario": faults, "seed": [1, 2, 3]}
    runs = healmpi.Suite({"base": SMALL, "axes": axes}).run("out", progress=False)
    make_report([Path("out")], Path("report"))

    table = healmpi.intervals(runs, out="matrix.tex")
    assert Path("matrix.tex").read_text() == Path("report/paper/table.tex").read_text()
    assert table.index.tolist() == [f"{name}, {fault}" for name in algorithms for fault in faults]
    best = table.loc[table.groupby("setting")[SCORE].idxmax()]
    assert set(best.index) == set(table.index[table["standing"] == "best"])

    figure = healmpi.plot(runs)
    drawn = pandas.read_csv("report/figures/survive.csv").dropna(subset="series")
    ours = numbers_of(figure).query("series != ''")
    names, numbers = ["panel", "series"], ["x", "y", "low", "high"]
    assert ours[names].values.tolist() == drawn[names].values.tolist()
    assert ours[numbers].values == pytest.approx(drawn[numbers].values)
    assert (figure.get_figwidth(), healmpi.plot(runs, columns=1).get_figwidth()) == (6.75, 3.25)
    figure.savefig("a.pdf")
    assert b"/Type3" not in Path("a.pdf").read_bytes()


def test_in_given_axes_an_algorithm_keeps_its_colour_under_each_fault(seeds):
    quiet = run(SERVER_DIES, {"faults.crash_nodes": []})
    axes = plt.figure().subplots()
    healmpi.plot([seeds[0], quiet], ax=axes)
    first, second = (line for line in axes.lines if line.get_label().startswith("federated, "))
    assert first.get_color() == second.get_color()
    assert first.get_linestyle() != second.get_linestyle()


def test_results_can_be_compared_after_their_file_has_been_replaced(here):
    results = [
        healmpi.Experiment(SMALL, {"run.algorithm": name}).run("a.h5", force=True, progress=False)
        for name in ("gossip", "epidemic")
    ]
    assert healmpi.intervals(results)[SCORE].tolist() == [result.score for result in results]
