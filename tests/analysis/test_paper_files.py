"""The files for a paper are true and complete: diverged seeds, options, churn, subject and bytes."""

import json
import re
import statistics

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import h5py
import numpy as np
from healmpi_analysis import notebook
from healmpi_analysis.figures.curves import BYTES, Curves
from healmpi_analysis.figures.picture import numbers_of
from healmpi_analysis.figures.style import palette_of
from healmpi_analysis.records import read_all
from healmpi_analysis.report import make_report
from support.analysis.analysis_sample import config, write
from support.analysis.studies import CRASH, main_figure, result_of, write_runs
from support.runs.simulate import execute

from healmpi.cli import dispatch

REASON = "3 loss values of live nodes are not finite; the first is the loss of node 1 in cycle 2"
OLD_REASON = "3 losses of live nodes are not finite, the first is loss of node 1 in cycle 2"


def invalidate(path, reason=REASON):
    with h5py.File(path, "r+") as file:
        file["summary"].attrs["verdict"] = "INVALID"
        file["summary"].attrs["reasons"] = np.array([reason], h5py.string_dtype())


@pytest.mark.parametrize("reason", [REASON, OLD_REASON], ids=["today", "schema 1.1"])
def test_a_diverged_seed_counts_in_the_mean_and_cannot_win(tmp_path, reason):
    write_runs(tmp_path, "heal", (0.5, 0.9, 0.9, 0.9))
    write_runs(tmp_path, "gossip", (0.7, 0.7, 0.7, 0.7))
    invalidate(tmp_path / "0.h5", reason)
    report = make_report([tmp_path], tmp_path / "report", figures=False)
    table = (tmp_path / "report/paper/table.tex").read_text()
    # The standard error is 0.1, and Student's t for four seeds 3.182.
    assert r"0.800 ± 0.318 \\ (1 of 4 diverged)" in table
    assert table.count("textbf") == 1 and r"gossip & \textbf{0.700" in table
    answer = (
        "gossip ends best, but without a clear lead. heal cannot win where seeds have diverged."
    )
    assert report.answer.startswith(answer) and notebook.sentences(tmp_path) == [answer]
    assert "0.800 ± 0.318 (1 of 4 diverged)" in report.answer
    assert "1 of 8 runs have diverged and are included in" in report.page.read_text()
    for name in "paper/method.tex", "tables/accuracy.md", "tables/answers.tex":
        assert "heal (1 of 4)" in (tmp_path / "report" / name).read_text()


def test_the_figure_and_its_caption_name_the_diverged_seeds(tmp_path):
    write_runs(tmp_path, "heal", (0.5, 0.9, 0.9, 0.9))
    invalidate(tmp_path / "0.h5")
    curves = Curves.of_scores(result_of(tmp_path).settings)
    figure = curves.picture(columns=1).figure
    assert figure.legends[0].get_texts()[0].get_text() == "heal (1 of 4 runs diverged)"
    assert numbers_of(figure)[["y", "low"]].iloc[-1].tolist() == pytest.approx([0.8, 0.5])
    assert "diverged" in curves.latex_caption() and "range of seeds" in curves.latex_caption()


@pytest.mark.parametrize(
    ("heal", "verdict", "standing"),
    [((0.8, 0.9, 0.9), "diverged", "diverged"), ((0.1, 0.2, 0.2), "worse", "behind")],
    ids=["ahead", "far behind"],
)
def test_an_algorithm_with_a_diverged_seed_can_only_lose(tmp_path, heal, verdict, standing):
    write_runs(tmp_path, "heal", heal)
    write_runs(tmp_path, "gossip", (0.5, 0.6, 0.6))
    invalidate(tmp_path / "0.h5")
    result = result_of(tmp_path)
    assert [duel.verdict for duel in result.comparisons] == [verdict]
    assert [entry.standing for entry in result.standings[0].entries] == [standing, "best"]
    mirrored = result_of(tmp_path, subject="gossip").comparisons[0].verdict
    assert mirrored == {"worse": "better"}.get(verdict, verdict)


@pytest.mark.parametrize(("file", "verdict"), [("0.h5", "no verdict"), ("3.h5", "fails")])
def test_an_algorithm_with_a_diverged_seed_does_not_survive(tmp_path, file, verdict):
    write_runs(tmp_path, "heal", (0.6, 0.6, 0.6))
    write_runs(tmp_path, "heal", (0.6, 0.6, 0.6), crash=True)
    invalidate(tmp_path / file)
    assert result_of(tmp_path).cells[f"heal, {CRASH}"].verdict == verdict


def test_a_run_that_is_invalid_for_another_reason_is_left_out(tmp_path):
    write_runs(tmp_path, "heal", (0.5, 0.9, 0.9))
    invalidate(tmp_path / "0.h5", "audit: an average differs")
    report = make_report([tmp_path], tmp_path / "report", figures=False)
    assert "heal & 0.900 ± 0.000" in (tmp_path / "report/paper/table.tex").read_text()
    assert report.used == 2 and "diverged" not in report.answer


SMALL = ["data.dataset=synthetic", "model.name=logistic", "run.nodes=6", "run.cycles=4"]


def test_real_runs_that_diverge_count_with_the_score_in_their_files(tmp_path):
    small = [*SMALL, "clock.kind=simulated", "network.profile=lan"]
    options = [*small, "run.algorithm=fedavg", "learner.optimizer=sgd", "learner.local_steps=20"]
    options += ["learner.learning_rate=1000", "learner.weight_decay=1"]
    paths = [execute([*options, f"run.seed={seed}"], tmp_path / f"{seed}.h5") for seed in (1, 2)]
    execute([*small, "run.algorithm=ring"], tmp_path / "ring.h5")
    finals = []
    for path in paths:
        with h5py.File(path) as file:
            finals.append(float(file["cycles/averaged_accuracy"][-1].mean()))
    answer = make_report([tmp_path], tmp_path / "report", figures=False).answer
    row = next(line for line in answer.splitlines() if line.startswith("fedavg  "))
    assert ", 2 of 2 diverged" in (tmp_path / "report/tables/contest_all.md").read_text()
    assert f" {statistics.mean(finals):.3f} ± " in row and row.endswith("(2 of 2 diverged)")


def test_the_suite_and_the_report_agree_on_an_error_that_is_infinite(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    features = np.random.default_rng(0).normal(size=(200, 2))
    table = np.column_stack([features, features.sum(axis=1)])
    np.savetxt("sums.csv", table, delimiter=",", header="a,b,sum", comments="")
    (tmp_path / "rates.toml").write_text("""
        [base]
        run = { nodes = 4, cycles = 6, algorithm = "fedavg" }
        data = { file = "sums.csv", label = "sum" }
        task.name = "regression"
        learner = { optimizer = "sgd", local_steps = 10 }
        [axes]
        seed = [1, 2]
        [axes.algorithm]
        Fast = { learner.learning_rate = 1000.0 }
        Slow = { learner.learning_rate = 0.01 }
    """)
    assert dispatch.main(["suite", "rates.toml", "-o", "out"]) == 3
    assert re.search(r"Fast +2 +diverged .* 2 INVALID", capsys.readouterr().out)
    answer = make_report([tmp_path / "out"], tmp_path / "report", figures=False).answer
    assert answer.startswith("Slow ends best") and re.search(r"Fast +2 of 2 diverged\n", answer)
    make_report([tmp_path / "out"], tmp_path / "report", algorithms=["Fast"])  # nothing to draw
    assert "Fast (2 of 2)" in (tmp_path / "report/paper/bytes-caption.tex").read_text()


RULE = """
from dataclasses import dataclass
from healmpi.node import MixingRule
from healmpi.settings import Section, option

class Lazy(MixingRule):
    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        pull: float = option(0.5, "Step towards the mean.")
        note: str = option("a ≥ b", "Any text.")

    def mix(self, received):
        return self.model + self.settings.pull * (self.mean(received) - self.model)
"""


def test_the_method_lists_the_options_with_the_runs_that_have_them(tmp_path):
    def run(name, algorithm, given, crash=False, **options):
        hubs = "all" if crash else "none"
        settings = config(run__algorithm=algorithm, faults__crash_hubs=hubs, **options)
        facts = {"options_given": f"run.algorithm evaluation.nodes {given}"}
        facts |= {"options_unused": "rule.quorum", "suite": json.dumps({"algorithm": name})}
        scenario = CRASH if crash else "no faults"
        write(tmp_path / f"{name}{crash}.h5", settings, scenario=scenario, facts=facts)

    for crash in False, True:
        point = "faults.crash_point" if crash else ""
        run("Ours", "heal+", f"rule.participation {point}", crash, rule__participation=0.4)
        run("Gossip", "gossip", f"rule.quorum {point}", crash, rule__quorum=0.5)
    expected = (
        "For all runs, evaluation.nodes = 0. "
        "For Ours, rule.participation = 0.4 and run.algorithm = heal+. "
        f"For runs with {CRASH}, faults.crash_point = start. All other options had their defaults."
    )
    assert expected in result_of(tmp_path).paragraph


def test_the_method_has_all_options_of_a_custom_rule_and_tells_variants_apart(tmp_path):
    (tmp_path / "own.py").write_text(RULE, encoding="utf-8")
    options = [*SMALL, f"rule.factory={tmp_path}/own.py:Lazy", "topology.name=ring"]
    options += ["learner.weight_decay=0.0017"]
    execute([*options, "learner.learning_rate=0.1"], tmp_path / "a.h5")
    execute([*options, "learner.learning_rate=0.2", "rule.options.pull=0.29"], tmp_path / "b.h5")
    text = result_of(tmp_path).paragraph
    assert "(weight decay 0.0017)" in text and "rule.options.note = a ≥ b" in text
    assert "learning_rate=0.1, rule.options.pull = 0.5." in text
    assert "learning_rate=0.2, rule.options.pull = 0.29." in text


@pytest.mark.parametrize(
    ("algorithms", "ids"),
    [(["heal"], "new"), (["ring"], "reused"), (["heal", "ring"], "new or reused")],
)
def test_a_column_of_churn_names_the_ids_that_its_runs_had(tmp_path, algorithms, ids):
    churn = ["faults.churn_fraction=0.2", "faults.churn_first_cycle=2", "faults.churn_last_cycle=3"]
    for name in algorithms:
        execute([*SMALL, *churn, f"run.algorithm={name}"], tmp_path / f"{name}.h5")
    result = result_of(tmp_path)
    assert [column.header for column in result.matrix.columns[1:]] == [f"20% churn 2-3 ({ids} ids)"]
    assert f"20% churn 2-3 ({ids} ids)." in result.paragraph


def test_a_custom_rule_is_the_subject_before_a_custom_topology(tmp_path):
    graph = {"topology__factory": "own.py:Hops"}
    write_runs(tmp_path, "custom", (0.7, 0.8), name="D-PSGD", **graph)
    write_runs(tmp_path, "heal", (0.7, 0.8))
    assert result_of(tmp_path).comparisons[0].algorithm == "D-PSGD"
    write_runs(tmp_path, "custom", (0.7, 0.8), name="Mine", rule__factory="own.py:Lazy", **graph)
    assert {duel.algorithm for duel in result_of(tmp_path).comparisons} == {"Mine"}
    looks = palette_of({"own.py:Hops+dsgd": ["D-PSGD"], "own.py:Hops+own.py:Lazy": ["Mine"]}, ())
    assert looks["Mine"].colour == "#000000" != looks["D-PSGD"].colour


def test_the_ends_of_the_bands_lie_within_the_panel(tmp_path):
    write_runs(tmp_path, "heal", (0.6, 0.7, 0.8))
    write_runs(tmp_path, "gossip", (0.61, 0.71, 0.81))
    low, high = main_figure(read_all([tmp_path]).records).figure.axes[0].get_ylim()
    assert 0.55 < low < 0.6 and 0.81 < high < 0.86


def test_the_figure_over_bytes_has_the_traffic_of_the_files(tmp_path):
    path = execute([*SMALL, "run.algorithm=ring"], tmp_path / "ring.h5")
    execute([*SMALL, "run.algorithm=central", "run.nodes=1"], tmp_path / "central.h5")
    with h5py.File(path) as file:
        megabytes = file["cycles/bytes_out"][:].sum(axis=(1, 2)).cumsum() / 1e6
    figure = Curves.of_scores(result_of(tmp_path).settings, x=BYTES).picture(columns=2).figure
    ring, central = figure.axes[0].lines
    assert ring.get_xdata() == pytest.approx(megabytes) and figure.axes[0].get_xscale() == "log"
    assert len(set(central.get_ydata())) == 1  # it sends nothing, and is a level
