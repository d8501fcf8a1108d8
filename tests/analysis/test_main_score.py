"""The analysis compares runs by their task's main score on averaged models, also if lower is better."""

from __future__ import annotations

import itertools
import shutil
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pytest

pytest.importorskip("pandas", reason="the extra `analysis` is not installed")

import healmpi_analysis
import healmpi_analysis as analysis
from healmpi_analysis import cli, metrics, verdicts
from healmpi_analysis.cli import main
from healmpi_analysis.export import export, series
from healmpi_analysis.figures.by_fault import costs
from healmpi_analysis.figures.learning import on_own_data
from healmpi_analysis.figures.style import house_style, looks_of
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.metrics import cycles_to, final_score
from healmpi_analysis.records import read_all, read_record
from healmpi_analysis.recovery import recoveries
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.source import find
from healmpi_analysis.tables import score_table
from healmpi_analysis.verdicts import FAILS, HAD_LITTLE, UNHARMED, matrix, sentences
from support.analysis.analysis_sample import CYCLES, NODES, config, write
from support.analysis.studies import main_figure, result_of
from support.results.digests import unseal
from support.runs.simulate import execute

from healmpi.cli.final_lines import Row, table
from healmpi.results.schema import SINCE

WORDS = "all hubs crash at 3"
QUIET = (40.0, 20.0, 12.0, 10.0, 9.0, 8.0)


def run(
    folder: Path,
    algorithm: str,
    seed: int,
    means: tuple[float, ...],
    *,
    crash: bool = False,
    score: tuple[str, str, bool] = ("perplexity", "1", False),
    second: str = "half",
    **changes,
) -> Path:
    """Write a run whose nodes have these scores, one for each cycle, and half of them as a second
    score. With `crash` its only hub dies in cycle 3.
    """
    values = np.broadcast_to(np.array(means, np.float32)[:, None], (CYCLES, NODES))
    name, unit, higher = score
    settings = config(
        run__algorithm=algorithm,
        run__seed=seed,
        faults__crash_hubs="all" if crash else "none",
        task__name="custom",
        **changes,
    )
    return write(
        folder / f"{algorithm}-{name}-{seed}-{crash}.h5",
        settings,
        scenario=WORDS if crash else FAULT_FREE,
        accuracy=np.full((CYCLES, NODES), np.nan, np.float32),
        score=np.array([name.encode(), second.encode()]),
        score_unit=np.array([unit.encode(), b"1"]),
        higher_is_better=np.array([higher, True], np.int8),
        scores=np.stack([values, values / 2], axis=2),
    )


def test_the_worst_node_has_the_highest_perplexity_and_goals_are_reached_from_above(tmp_path):
    path = run(tmp_path, "heal", 1, QUIET, task__goals=[12.0, 5.0])
    record = read_record(path)
    columns = ["perplexity", "perplexity_std", "perplexity_max", "perplexity_settled"]
    assert set(columns) < set(record.series) and "accuracy" not in record.series
    assert final_score(record) == 8 and record.series["half"].iloc[-1] == 4
    assert cycles_to(record, 12) == 3 and np.isnan(cycles_to(record, 5))
    row = analysis.runs(path).iloc[0]
    assert (row["perplexity"], row["cycles_to_12"]) == (8, 3) and "accuracy" not in row
    assert analysis.nodes(path)["perplexity"].shape == (CYCLES, NODES)


def test_a_perplexity_that_rises_after_a_fault_is_a_loss(tmp_path):
    for seed in (1, 2, 3):
        for name in ("federated", "heal"):
            run(tmp_path, name, seed, QUIET)
        run(tmp_path, "heal", seed, (*QUIET[:2], 21, 15, 9, 8 + 0.01 * seed), crash=True)
        run(tmp_path, "federated", seed, (*QUIET[:2], 30, 30, 30, 30 + seed), crash=True)
    (task,) = split_tasks([read_record(path) for path in sorted(tmp_path.iterdir())])
    cells = {(cell.variant, cell.scenario): cell for cell in matrix(task).values()}
    assert cells["heal", WORDS].verdict == UNHARMED and cells["federated", WORDS].verdict == FAILS
    assert cells["federated", WORDS].loss == pytest.approx(24)
    # Without the fault, the perplexity is 32 between cycle 1 (40) and 2 (20), at 1.4 of 6 cycles.
    assert cells["federated", WORDS].goodput == pytest.approx(1.4 / 6)
    assert sentences(cells.values()) == [
        "All hubs crash at 3: heal survives unharmed; federated does not survive."
    ]
    assert verdicts.effect(cells["federated", WORDS]) == "+24.000 [+21.516, +26.484]"
    assert (cells["heal", WORDS].back, cells["federated", WORDS].back) == (2, np.inf)


def test_a_run_has_recovered_when_its_perplexity_has_fallen_again(tmp_path):
    quiet = read_record(run(tmp_path, "heal", 1, QUIET))
    hit = read_record(run(tmp_path, "heal", 1, (*QUIET[:2], 25, 14, 9, 8), crash=True))
    (one,) = recoveries(hit, quiet)
    assert (one.score_cycles, one.score_gap, one.score_drop) == (2, 13, 5)


def test_models_that_diverge_only_with_the_fault_do_not_survive(tmp_path):
    for seed in (1, 2, 3):
        run(tmp_path, "heal", seed, QUIET)
        run(tmp_path, "heal", seed, (*QUIET[:5], np.inf if seed == 1 else 8), crash=True)
        run(tmp_path, "gaia", seed, (*QUIET[:5], np.inf))
        run(tmp_path, "gaia", seed, (*QUIET[:5], np.inf), crash=True)
    (task,) = split_tasks([read_record(path) for path in sorted(tmp_path.iterdir())])
    heal, gaia = (cell for cell in matrix(task).values() if cell.scenario == WORDS)
    assert (heal.verdict, gaia.verdict) == (FAILS, HAD_LITTLE)
    assert (heal.final, heal.diverged) == (np.inf, 1)
    assert result_of(tmp_path).matrix.rows()[0] == ["heal", "8.000 ± 0.000", "diverged"]
    assert main([str(tmp_path), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0
    for name in ("answers", "runs", "score"):
        text = (tmp_path / "out" / "tables" / f"{name}.csv").read_text()
        assert ",inf," in text and (name == "answers" or "never" not in text)


def test_figures_are_named_after_the_score_and_better_is_down(tmp_path):
    paths = [run(tmp_path, "heal", 1, QUIET, score=("mae", "EUR", False))]
    (task,) = split_tasks([read_record(path) for path in paths])
    with house_style():
        over_cycles = main_figure(task.records)
        by_cost = list(costs(task.groups, looks_of(task.groups)))
    (axes,) = over_cycles.figure.axes
    assert over_cycles.title == "Mae during training"
    assert axes.get_ylabel() == "mae (EUR)\nof held models"
    assert axes.get_yscale() == "log"
    assert axes.get_ylim()[1] > 40
    assert "Better is down and to the left." in by_cost[0].caption


def test_the_score_on_the_samples_of_a_nodes_owners_is_shown(tmp_path):
    path = run(tmp_path, "heal", 1, QUIET, second="own_perplexity", data__partition="natural")
    (task,) = split_tasks([read_record(path)])
    with house_style():
        (picture,) = on_own_data(task.groups, looks_of(task.groups))
    assert picture.title == "Perplexity on a node's own samples"
    assert picture.figure.axes[0].get_lines()[0].get_ydata().tolist() == [one / 2 for one in QUIET]
    (row,) = score_table(task.groups).rows()
    assert row[-2] == "4.0000"


def test_a_higher_error_is_a_regression(tmp_path, capsys):
    for side, lift in (("a", 1.0), ("b", 1.02), ("c", 1.001)):
        (tmp_path / side).mkdir()
        for seed in (1, 2, 3):
            means = tuple(lift * one + 0.001 * seed for one in QUIET)
            run(tmp_path / side, "heal", seed, means, learner__threads=len(side) + ord(side))
    compared = [str(tmp_path / side) for side in "abc"]
    assert main(["compare", *compared[:2], "-q", "--ignore-time"]) == 3
    printed = capsys.readouterr().out
    assert "perplexity: 8.0020 -> 8.1620, +0.1600" in printed and "verdict: worse" in printed
    assert main(["compare", *compared[1::-1], "-q", "--ignore-time"]) == 0
    assert "verdict: better" in capsys.readouterr().out
    assert main(["compare", *compared[::2], "-q", "--ignore-time"]) == 0
    assert "verdict: no difference seen" in capsys.readouterr().out


def test_runs_with_different_scores_are_never_averaged(tmp_path):
    """Even if their configurations are equal, because a custom task was edited."""
    scores = ("perplexity", "1", False), ("r2", "1", True)
    for name, means in zip(scores, (QUIET, (0.1, 0.2, 0.3, 0.4, 0.5, 0.6)), strict=True):
        run(tmp_path, "heal", 1, means, score=name)
    write(tmp_path / "accuracy.h5", config(run__seed=1), scenario=WORDS)
    assert main([str(tmp_path), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0
    tables = tmp_path / "out" / "tables"
    assert [len((tables / f"{name}.csv").read_text().splitlines()) for name in ("accuracy", "score", "score-2")] == [2, 2, 2]  # fmt: skip
    assert "## Final r2" in "".join(
        (tables / f"{name}.md").read_text() for name in ("score", "score-2")
    )
    header = (tables / "runs.csv").read_text().splitlines()[0].split(",")
    assert {"accuracy", "perplexity", "r2"} < set(header)
    found = analysis.load(tmp_path / "accuracy.h5")
    assert "accuracy" in found and "perplexity" not in found


def test_exported_columns_have_the_names_of_the_scores(tmp_path):
    path = run(tmp_path, "heal", 1, QUIET, score=("seconds", "s", False))
    table = series(read_record(path))
    # `seconds` is the duration of a cycle.
    assert table["score_seconds"].tolist() == list(QUIET) and table["seconds"].iloc[0] < 1
    written, _ = export([path], tmp_path / "out")
    assert "score_seconds_max" in written[0].read_text().splitlines()[0]


def test_the_table_of_a_suite_shows_the_score_and_the_goals_of_its_task():
    figures = {"score": [8.0, 9.0], "12": [3.0]}
    text = table(
        [
            Row("text", 2, 0, 0, 0, figures, "perplexity", ("12",)),
            Row("digits", 2, 0, 0, 0, figures),
        ]
    )
    first, second = text.split("\n\n")
    assert first.split()[:3] == ["runs", "perplexity", "12"] and "8.5000 sd 0.7071 3(1)" in first
    assert "cycles until perplexity is 12, models" in first and "accuracy" not in first
    assert second.split()[:3] == ["runs", "accuracy", "0.85"] and "perplexity" not in second


def test_seeds_on_different_numbers_of_ranks_are_one_curve_over_simulated_time(tmp_path):
    options = ["data.dataset=synthetic", "run.cycles=2", "clock.kind=virtual"]
    first, second = (
        read_record(execute([*options, f"run.seed={seed}"], tmp_path / f"{seed}.h5"))
        for seed in (1, 2)
    )
    second = replace(second, facts=replace(second.facts, ranks=2))
    (legend,) = main_figure([first, second]).figure.legends
    assert [text.get_text() for text in legend.get_texts()] == ["heal", "range of seeds"]


GOAL = 0.7
JOB = [
    *("data.dataset=synthetic", "data.partition=shards", "run.nodes=6", "run.seconds=16"),
    *("run.algorithm=federated", "learner.local_steps=3", f"task.goals=[{GOAL}]"),
    *("clock.kind=virtual", "clock.period_s=2", "network.profile=lan", "network.model_mb=1"),
    *("faults.crash_cycle=5", "faults.crash_nodes=[0]"),
]


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    return execute(JOB, tmp_path_factory.mktemp("new") / "x.h5")


@pytest.fixture(scope="module")
def old(new, tmp_path_factory):
    path = shutil.copy(new, tmp_path_factory.mktemp("old") / "x.h5")
    with h5py.File(path, "r+") as file:
        later = [name for name, minor in SINCE.items() if minor >= 15]
        for dataset in (file[name] for name in later if not file[name].is_scale):
            for axis in dataset.dims:
                axis.detach_scale(axis[0])
        for name in later:
            del file[name]
        unseal(file)
    return path


def figure(path, name):
    with h5py.File(path) as file:
        return pytest.approx(float(file[f"summary/{name}"][()]))


def test_the_analysis_agrees_with_the_figures_of_merit(new):
    record = read_record(new)
    assert metrics.final_score(record) == figure(new, "averaged_accuracy_mean")
    assert metrics.final_score(record) != figure(new, "accuracy_mean")
    assert metrics.final_score(record.held) == figure(new, "accuracy_mean")
    assert metrics.seconds_to(record, GOAL) == figure(new, f"seconds_to_{GOAL}")
    assert metrics.bytes_to(record, GOAL) == figure(new, f"bytes_to_{GOAL}")
    row = healmpi_analysis.runs(new).iloc[0]
    assert row["accuracy"] == figure(new, "accuracy_mean")
    assert row["averaged_accuracy"] == figure(new, "averaged_accuracy_mean")
    assert row["consensus_distance"] == figure(new, "consensus_distance")
    assert row["kept_share"] == 0.5


def test_the_idle_rest_of_a_long_period_does_not_count_until_models_are_ready(tmp_path):
    # To the server and back, a model spends 1 s on each of four links, and 0.1 s on each way.
    job = [one for one in JOB if not one.startswith(("faults", "network"))]
    job += ["network.profile=uniform", "network.rate_mbit=8", "network.model_mb=1"]
    job += ["network.latency_ms=100", "run.nodes=2", "data.partition=iid"]
    record = read_record(execute([*job, "clock.period_s=30", "run.seconds=150"], tmp_path / "x.h5"))
    begun = metrics.seconds_to(record, GOAL) - 30
    assert metrics.seconds_until_ready(record, GOAL) == pytest.approx(begun + 4.2, abs=0.01)


def test_an_older_file_is_scored_on_held_models_and_the_report_says_so(old, new, tmp_path):
    assert metrics.final_score(read_record(old)) == figure(new, "accuracy_mean")
    for path, text in ((old, "models that nodes held"), (new, "last averaged model")):
        out = tmp_path / path.parent.name
        assert cli.main([str(path), "-o", str(out), "--no-figures"]) == 0
        assert text in " ".join((out / "index.html").read_text().split())


def test_a_server_that_never_returns_does_not_survive_although_clients_keep_its_model(tmp_path):
    job = ["model.name=logistic", "run.nodes=6", "run.cycles=10", "learner.local_steps=1"]
    crash = ["faults.crash_cycle=3", "faults.crash_nodes=[0]"]
    for algorithm, seed, faults in itertools.product(
        ("fedavg", "federated-standby"), (1, 2, 3), ([], crash)
    ):
        chosen = [f"run.algorithm={algorithm}", f"run.seed={seed}", *faults]
        execute([*job, *chosen], tmp_path / f"{algorithm}-{seed}-{len(faults)}.h5")
    (task,) = split_tasks(read_all([tmp_path]).records)
    cells = {one.variant: one for one in verdicts.matrix(task).values() if one.pairs}
    fixed = cells["fedavg"]
    assert (fixed.gain, fixed.verdict) == (0, verdicts.FAILS)
    assert fixed.frozen and not cells["federated-standby"].frozen


def test_the_trials_of_a_tuning_are_read_only_if_their_folder_is_named(new, tmp_path):
    (tmp_path / "tuning").mkdir()
    result, trial = (Path(shutil.copy(new, tmp_path / name)) for name in ("a.h5", "tuning/b.h5"))
    assert find([tmp_path]).paths == [result, trial]
    (tmp_path / "tuned.toml").touch()
    assert (find([tmp_path]).paths, find([trial.parent]).paths) == ([result], [trial])
