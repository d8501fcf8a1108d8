"""Losses, recoveries and sentences of a report equal those worked out by hand from tiny files."""

from __future__ import annotations

import dataclasses
import io
import json
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import healmpi_analysis as analysis
from healmpi_analysis import statistics
from healmpi_analysis.cli import main
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures.picture import numbers_of
from healmpi_analysis.figures.style import looks_of
from healmpi_analysis.formatting import Bold, span
from healmpi_analysis.groups import Task, chosen, split_tasks
from healmpi_analysis.records import read_record
from healmpi_analysis.recovery import NEVER
from healmpi_analysis.results.curves import Attacks
from healmpi_analysis.results.hosting import threads_and_cores
from healmpi_analysis.scenario import FAULT_FREE, scenario_labels, summary
from healmpi_analysis.study import matrices
from healmpi_analysis.study.settings import settings_of, subject_of
from healmpi_analysis.timing import warnings
from healmpi_analysis.verdicts import (
    FAILS,
    FEW,
    HAD_LITTLE,
    NOTHING,
    OPEN,
    SURVIVES,
    UNHARMED,
    Cell,
    matrix,
    plain,
    sentences,
)
from hypothesis import given
from hypothesis import strategies as st
from matplotlib.figure import Figure
from support.analysis.analysis_sample import CYCLES, KINDS, NODES, config, write
from support.launch import ROOT

QUIET = (0.5, 0.6, 0.7, 0.8, 0.9, 0.9)
WORDS = "all hubs crash at 3"


def run(
    folder: Path, algorithm: str, seed: int, means: tuple[float, ...], *, crash: bool, **changes
) -> Path:
    """Write a run in which all nodes have these accuracies, one for each cycle.

    With `crash` its only hub dies in cycle 3.
    """
    accuracy = np.broadcast_to(np.array(means, np.float32)[:, None], (CYCLES, NODES))
    settings = config(
        run__algorithm=algorithm,
        run__seed=seed,
        faults__crash_hubs="all" if crash else "none",
        **changes,
    )
    path = folder / f"{algorithm}-{seed}-{crash}-{len(list(folder.iterdir()))}.h5"
    return write(path, settings, accuracy=accuracy, scenario=WORDS if crash else FAULT_FREE)


@pytest.fixture(scope="module")
def task(tmp_path_factory) -> Task:
    """Return runs with three seeds.

    Compared with the fault-free runs, heal loses 0, 0.2 and 0.4 percentage points, federated 69, 70
    and 71.
    """
    folder = tmp_path_factory.mktemp("task")
    paths = [
        run(folder, name, seed, QUIET, crash=False)
        for name in ("federated", "heal")
        for seed in (1, 2, 3)
    ]
    for seed in (1, 2, 3):
        paths.append(
            run(folder, "heal", seed, (0.5, 0.6, 0.5, 0.6, 0.89, 0.902 - 0.002 * seed), crash=True)
        )
        paths.append(
            run(
                folder,
                "federated",
                seed,
                (0.5, 0.6, 0.2, 0.2, 0.2, 0.22 - 0.01 * seed),
                crash=True,
            )
        )
    (found,) = split_tasks([read_record(path) for path in paths])
    return found


def cell_of(task: Task, variant: str, scenario: str) -> Cell:
    cells = matrix(task).values()
    return next(cell for cell in cells if (cell.variant, cell.scenario) == (variant, scenario))


def shown(make, task: Task, cells=None) -> dict[str, list[str]]:
    """The rows of one of the page's matrices."""
    table = make(settings_of(task, subject_of(task.records)), cells or matrix(task))
    return {name: texts for name, *texts in table.rows()}


def test_losses_are_paired_by_seed(task):
    assert task.name == "spambase, mlp"
    heal = cell_of(task, "heal", WORDS)
    assert (heal.n, heal.pairs, heal.hubs_died) == (3, 3, True)
    # Student's t with two degrees of freedom is 4.3027.
    reach = 4.3027 * 0.002 / 3**0.5
    assert (heal.final, heal.loss, heal.gain) == pytest.approx((0.898, 0.002, 0.298), abs=1e-6)
    assert (heal.loss_low, heal.loss_high, heal.least_seen) == pytest.approx(
        (0.002 - reach, 0.002 + reach, reach + NOTHING), abs=1e-6
    )
    # p = 1 - t / sqrt(2 + t^2), where t is the loss beyond NOTHING, divided by the standard error.
    t = 0.0015 / (0.002 / 3**0.5)
    assert heal.p == pytest.approx(1 - t / (2 + t**2) ** 0.5, abs=1e-4) and not heal.seen
    federated = cell_of(task, "federated", WORDS)
    assert (federated.loss, federated.gain) == pytest.approx((0.7, -0.4), abs=1e-6)
    t = 0.6995 / (0.01 / 3**0.5)
    assert federated.p == pytest.approx(1 - t / (2 + t**2) ** 0.5, rel=1e-3) and federated.seen


def test_goodput_is_the_part_of_the_fault_free_run_that_leads_to_the_same_score(task):
    # 0.9 is as good as at the end; 0.898 and 0.896 are between cycle 4 (0.8) and 5 (0.9).
    expected = (1 + 4.98 / 6 + 4.96 / 6) / 3
    assert cell_of(task, "heal", WORDS).goodput == pytest.approx(expected, abs=1e-6)
    # Worse than the fault-free run after its first cycle.
    assert cell_of(task, "federated", WORDS).goodput == 0
    assert np.isnan(cell_of(task, "heal", FAULT_FREE).goodput)


def test_a_run_has_recovered_when_it_stays_within_one_point(task):
    heal, federated = (cell_of(task, name, WORDS) for name in ("heal", "federated"))
    assert (heal.back, heal.came_back, heal.watched) == (2, 3, 3)
    assert (federated.back, federated.came_back) == (NEVER, 0)


def test_the_tables_say_who_survives_and_how_soon_it_is_back(task):
    assert shown(matrices.survival, task) == {
        "heal": ["-0.2 [-0.7, +0.3] survives unharmed"],
        "federated": ["-70.0 [-72.5, -67.5] does not survive"],
    }
    assert shown(matrices.recovery, task) == {"heal": ["2"], "federated": ["never"]}
    assert sentences(matrix(task).values()) == [
        "All hubs crash at 3: heal survives unharmed; federated does not survive."
    ]


def test_costs_are_compared_with_the_cheapest_surviving_algorithm(task):
    cells = matrix(task)
    label = f"federated, {WORDS}"
    # 20 live node-cycles of 12 messages and 5 hub-cycles of 5, each of 100 bytes
    cells[label] = dataclasses.replace(cells[label], bytes=26_500 / 4)
    rows = shown(matrices.costs, task, cells)
    assert (rows["heal"][1], rows["federated"][1]) == ("26.5 kB", "6.62 kB (0.25×)")
    assert isinstance(rows["heal"][1], Bold)
    cells[label] = dataclasses.replace(cells[label], loss_high=0.0)
    rows = shown(matrices.costs, task, cells)
    assert rows["heal"][1] == "26.5 kB (4.0×)" and isinstance(rows["federated"][1], Bold)


def test_algorithms_that_no_fault_hit_are_neither_survivors_nor_a_baseline_for_costs(tmp_path):
    """In gossip learning the crash of all hubs hits no node."""
    paths = [
        run(tmp_path, name, seed, QUIET, crash=crash)
        for name in ("gossip", "heal")
        for seed in (1, 2, 3)
        for crash in (False, True)
    ]
    for path in paths:
        if path.name.startswith("gossip"):
            with h5py.File(path, "r+") as file:
                file["faults/kind"][:], file["faults/node"][:] = b"none", -1
    (task,) = split_tasks([read_record(path) for path in paths])
    assert shown(matrices.survival, task)["gossip"] == ["not hit"]
    costs = shown(matrices.costs, task)
    assert isinstance(costs["heal"][1], Bold) and not isinstance(costs["gossip"][1], Bold)


def test_a_difference_that_rounds_to_zero_is_not_reported(tmp_path):
    """The differences are 0.02, 0.03 and 0.04 points: significant, but too small to be visible in a
    table.
    """
    paths = [run(tmp_path, "heal", seed, QUIET, crash=False) for seed in (1, 2, 3)]
    paths += [
        run(tmp_path, "heal", seed, (*QUIET[:5], 0.9 - 0.0001 * (seed + 1)), crash=True)
        for seed in (1, 2, 3)
    ]
    (task,) = split_tasks([read_record(path) for path in paths])
    cell = cell_of(task, "heal", WORDS)
    assert cell.loss_low > 0 and not cell.seen and cell.p == 1
    assert shown(matrices.survival, task) == {"heal": ["+0.0 [-0.1, +0.0] survives unharmed"]}


@pytest.mark.parametrize("accuracy", [0.0, 0.5, 1.0])
def test_equal_runs_are_reported_as_such(tmp_path, accuracy):
    paths = [run(tmp_path, name, seed, (accuracy,) * CYCLES, crash=crash) for name in ("heal", "gaia") for seed in (1, 2, 3)
             for crash in (False, True)]  # fmt: skip
    (task,) = split_tasks([read_record(path) for path in paths])
    cell = cell_of(task, "heal", WORDS)
    assert (cell.low, cell.high, cell.loss, cell.seen) == (accuracy, accuracy, 0, False)
    assert cell.verdict == (UNHARMED if accuracy else HAD_LITTLE)


def test_a_final_accuracy_below_that_before_the_fault_is_reported_with_its_interval(tmp_path):
    paths = [run(tmp_path, "heal", seed, QUIET, crash=False) for seed in (1, 2, 3)]
    # 2, 3 and 4 points below the 0.6 of cycle 2, after which the hubs die.
    paths += [
        run(tmp_path, "heal", seed, (0.5, 0.6, 0.5, 0.5, 0.5, 0.59 - 0.01 * seed), crash=True)
        for seed in (1, 2, 3)
    ]
    (task,) = split_tasks([read_record(path) for path in paths])
    cell = cell_of(task, "heal", WORDS)
    assert (cell.gain, cell.gain_low, cell.gain_high) == pytest.approx(
        (-0.03, -0.055, -0.005), abs=2e-4
    )


def test_a_fault_before_the_algorithm_has_learnt_is_survived(tmp_path):
    paths = [
        run(tmp_path, name, seed, means, crash=crash)
        for name in ("heal", "gaia")
        for seed in (1, 2, 3)
        for crash, means in ((False, QUIET), (True, (0.5, 0.6, 0.5, 0.6, 0.7, 0.7)))
    ]
    (task,) = split_tasks([read_record(path) for path in paths])
    assert shown(matrices.survival, task)["heal"] == ["-20.0 [-20.0, -20.0] survives"]


def test_seeds_that_disagree_leave_survival_undecided(tmp_path):
    paths = [
        run(tmp_path, name, seed, means, crash=crash)
        for name in ("heal", "gaia")
        for seed in (1, 2, 3)
        for crash, means in ((False, QUIET), (True, (0.5, 0.6, 0.5, 0.5, 0.5, 0.3 * seed)))
    ]
    (task,) = split_tasks([read_record(path) for path in paths])
    assert shown(matrices.survival, task)["heal"] == ["-30.0 [-104.5, +44.5] undecided"]


def test_tasks_are_named_after_the_data_file_and_the_custom_model(tmp_path):
    own = {"data__dataset": "csv", "data__file": "my/wards.csv", "model__name": "custom"}
    path = run(tmp_path, "heal", 1, QUIET, crash=False, **own, model__factory="mynet:small")
    (task,) = split_tasks([read_record(path)])
    assert task.name == "wards.csv, mynet:small"
    for text in ("wards", "csv", "custom", "mynet"):
        assert len(chosen(task.records, [text])) == 1


def test_too_few_runs_are_reported_as_such(tmp_path):
    paths = [
        run(tmp_path, "heal", seed, QUIET, crash=crash)
        for seed in (1, 2)
        for crash in (False, True)
    ]
    (task,) = split_tasks([read_record(path) for path in paths])
    assert cell_of(task, "heal", WORDS).verdict == FEW


def test_without_fault_free_runs_no_loss_is_reported(tmp_path):
    (task,) = split_tasks([read_record(run(tmp_path, "heal", 1, QUIET, crash=True))])
    assert shown(matrices.survival, task) == {"heal": ["no run without faults"]}


@pytest.mark.parametrize(
    ("loss", "gain", "p", "verdict"),
    [
        ((0.0, 0.009), (-0.2, -0.1), 0.001, UNHARMED),
        ((0.03, 0.1), (-0.04, 0.1), 0.001, SURVIVES),
        ((-0.01, 0.1), (-0.04, 0.1), 0.1, SURVIVES),
        ((0.5, 0.6), (-0.5, -0.4), 0.001, FAILS),
        ((0.5, 0.6), (-0.5, -0.4), 0.06, OPEN),
        ((0.0, 0.2), (-0.1, 0.1), 0.001, OPEN),
    ],
)
def test_verdicts_follow_the_documented_rules(loss, gain, p, verdict):
    known = {"pairs": 3, "loss": sum(loss) / 2, "loss_low": loss[0], "loss_high": loss[1]}
    cell = Cell(
        "a",
        "b",
        3,
        0.5,
        0.4,
        0.6,
        gain=sum(gain) / 2,
        gain_low=gain[0],
        gain_high=gain[1],
        p=p,
        **known,
    )
    assert cell.verdict == verdict


def test_tasks_and_algorithms_can_be_chosen(tmp_path):
    paths = [
        run(tmp_path, name, 1, QUIET, crash=False, data__dataset=data)
        for name in ("heal", "gaia")
        for data in ("spambase", "mnist")
    ]
    records = [read_record(path) for path in paths]
    assert {task.name for task in split_tasks(records)} == {"spambase, mlp", "mnist, mlp"}
    assert [
        (one.algorithm, one.config["data.dataset"]) for one in chosen(records, ["MNI"], ["gaia"])
    ] == [("gaia", "mnist")]
    with pytest.raises(
        AnalysisError, match="no run uses the algorithm 'x'; the runs use heal, gaia"
    ):
        chosen(records, [], ["x"])
    with pytest.raises(AnalysisError, match="no task has 'x' in its name"):
        chosen(records, ["x"])


def test_the_python_interface_gives_the_same_answers(tmp_path):
    for crash in (False, True):
        run(tmp_path, "heal", 1, QUIET, crash=crash)
        run(tmp_path, "gaia", 1, QUIET, crash=crash, data__dataset="mnist")
    frame = analysis.matrix(tmp_path, task="spam")
    assert frame[["variant", "scenario", "n"]].values.tolist() == [
        ["heal", FAULT_FREE, 1],
        ["heal", WORDS, 1],
    ]
    (sentence,) = analysis.sentences(tmp_path, algorithms=["gaia"])
    assert sentence == "mnist, mlp. All hubs crash at 3: gaia (too few runs)."
    (picture,) = analysis.pictures(tmp_path, "survive", task="spam")
    assert picture.csv().decode().splitlines()[:2] == [
        "panel,series,row,x,y,low,high",
        "no faults,heal,,1,0.5,,",
    ]
    with pytest.raises(AnalysisError, match="no figures for the question 'x'"):
        list(analysis.pictures(tmp_path, "x"))


def test_the_notebook_in_docs_runs(tmp_path, monkeypatch, capsys):
    (tmp_path / "out" / "S").mkdir(parents=True)
    for seed in (1, 2, 3):
        for crash in (False, True):
            run(tmp_path / "out" / "S", "heal", seed, QUIET, crash=crash)
    monkeypatch.chdir(tmp_path)
    cells = json.loads((ROOT / "docs" / "answers.ipynb").read_text(encoding="utf-8"))["cells"]
    known: dict = {}
    for cell in cells:
        if cell["cell_type"] == "code":
            exec("".join(cell["source"]), known)
    assert "heal survives unharmed" in capsys.readouterr().out
    assert known["matrix"]["loss"].dropna().tolist() == [0.0] and len(known["pictures"]) == 1


def test_a_page_contains_the_chosen_questions(tmp_path, capsys):
    for crash in (False, True):
        run(tmp_path, "heal", 1, QUIET, crash=crash)
        run(tmp_path, "gaia", 1, QUIET, crash=crash)
    given = [
        str(tmp_path),
        "-o",
        str(tmp_path / "out"),
        "-q",
        "--question",
        "survive,machine",
        "--algorithms",
        "gaia",
    ]
    assert main(given) == 0
    text = (tmp_path / "out" / "index.html").read_text()
    assert (
        'id="survive"' in text
        and 'id="machine"' in text
        and 'id="cost"' not in text
        and 'id="all"' not in text
    )
    assert ">too few runs<" in text
    assert "heal" not in (tmp_path / "out" / "tables" / "answers.csv").read_text()
    assert {path.stem.partition("-")[0] for path in (tmp_path / "out" / "figures").iterdir()} == {
        "survive",
        "time_ranks",
    }
    assert (
        main([*given, "--task", "mnist"]) == 2
        and "the tasks are: spambase" in capsys.readouterr().err
    )
    with pytest.raises(SystemExit):
        main([*given, "--question", "why"])
    assert (
        "'why' is not allowed: expected paired, hubs, first, survive, cost, heal, machine, all"
        in capsys.readouterr().err
    )


def test_an_algorithm_looks_the_same_in_every_report(tmp_path):
    def looks(*algorithms: str) -> dict:
        paths = [run(tmp_path, name, 1, QUIET, crash=False) for name in algorithms]
        groups = split_tasks([read_record(path) for path in paths])[0].groups
        palette = looks_of(groups)
        return {group.variant: palette[group.variant] for group in groups}

    few, many = looks("heal", "mine"), looks("gaia", "heal", "federated", "mine", "yours")
    assert few == {name: many[name] for name in few}
    assert len({str(look) for look in many.values()}) == 5


def test_the_page_reports_an_overloaded_machine(task):
    run = task.records[0]
    table = run.rank_table.assign(host="a", threads=2, cores=2, binding="0-1")
    assert threads_and_cores(table) == [(4, 2, "a")]
    group = dataclasses.replace(task.groups[0], runs=(dataclasses.replace(run, rank_table=table),))
    crowded, few = warnings([group])
    assert crowded.startswith(
        "Oversubscribed: up to 4 threads shared 2 cores (a)"
    ) and few.startswith("Few seeds: 1 of 1 groups")


# Confidence intervals.

STUDENT = {2: 12.706, 3: 4.303, 4: 3.182, 5: 2.776, 6: 2.571, 20: 2.093}
"""Number of values -> two-sided 5 % point of Student's t."""


def test_intervals_and_p_values_agree_with_students_table():
    for count, t in STUDENT.items():
        values = np.arange(count, dtype=float)
        error = values.std(ddof=1) / np.sqrt(count)
        assert statistics.of_mean(values)[:2] == pytest.approx(
            (values.mean() - t * error, values.mean() + t * error), abs=1e-3
        )
        assert statistics.difference(values - values.mean() + t * error).p == pytest.approx(
            0.05, abs=1e-4
        )
    assert statistics.of_mean([0.9, 0.99], 0, 1) == (
        pytest.approx(0.373, abs=1e-3),
        1,
        statistics.INTERVAL,
    ), "no accuracy is above 1"


def test_the_range_is_given_if_there_is_no_interval():
    assert statistics.of_mean([2, 2, np.nan, 2]) == (2, 2, statistics.RANGE)
    assert statistics.of_median([3, 1, 2, np.inf]) == (1, 3, statistics.RANGE)
    assert statistics.of_median(range(1, 11)) == (2, 9, statistics.INTERVAL)  # Conover, table A3
    assert all(
        found(values)[2] == ""
        for found in (statistics.of_mean, statistics.of_median)
        for values in ([], [1])
    )
    assert (
        span(statistics.of_median([3, 1, 2]), str) == " (range 1.0 to 3.0)"
        and span(statistics.of_mean([2, 2]), str) == " (same in all runs)"
    )


DRAWN = {
    "even": (lambda rng, shape: rng.normal(0.9, 0.01, shape), 0.9, 0.94),
    "skewed": (lambda rng, shape: rng.lognormal(0, 0.5, shape), np.exp(0.125), 0.90),
    "near 1": (lambda rng, shape: rng.binomial(1000, 0.98, shape) / 1000, 0.98, 0.93),
    "very skewed, near 1": (lambda rng, shape: rng.beta(49, 1, shape), 0.98, 0.86),
    "paired": (
        lambda rng, shape: rng.beta(98, 2, shape) - rng.beta(50, 4, shape),
        0.98 - 50 / 54,
        0.93,
    ),
}
"""Name -> (random accuracies or differences, their mean, the least share of 95 % intervals that
must contain it).
"""


@pytest.mark.parametrize("count", [3, 5, 10])
@pytest.mark.parametrize("name", DRAWN)
def test_intervals_contain_the_mean_as_often_as_documented(name, count):
    draw, truth, least = DRAWN[name]
    found = [statistics.of_mean(values) for values in draw(np.random.default_rng(1), (3000, count))]
    share = np.mean([low <= truth <= high for low, high, _ in found])
    assert least <= share < 0.965, f"{share:.3f} of 3000 intervals contain the mean"


@pytest.mark.parametrize("count", [3, 5, 10])
def test_intervals_of_two_samples_and_of_medians_contain_the_true_value_as_often_as_documented(
    count,
):
    rng = np.random.default_rng(1)
    ones, others = (
        rng.lognormal(0, 0.1, (2000, count)),
        2 * rng.lognormal(0, 0.2, (2000, count + 2)),
    )
    truth = np.exp(0.005), 2 * np.exp(0.02)
    for found, value in (
        (statistics.between, truth[1] - truth[0]),
        (statistics.ratio, truth[1] / truth[0]),
    ):
        share = np.mean(
            [low <= value <= high for low, high in map(found, ones, others, strict=True)]
        )
        assert 0.93 <= share < 0.985, (
            f"{share:.3f} of 2000 intervals of {found.__name__} contain the true value"
        )
    share = np.mean(
        [
            low <= 1 <= high
            for low, high, _ in map(statistics.of_median, rng.lognormal(0, 1, (2000, count + 3)))
        ]
    )
    assert share >= 0.94, f"{share:.3f} of 2000 intervals contain the median"
    rates = 1 / rng.lognormal(0, 0.3, (2000, count))
    share = np.mean(
        [low <= np.exp(-0.045) <= high for low, high, _ in map(statistics.of_harmonic_mean, rates)]
    )
    assert 0.93 <= share < 0.97, f"{share:.3f} of 2000 intervals contain the mean rate"


@given(st.lists(st.integers(-400, 400), min_size=3, max_size=8))
def test_star_interval_and_p_value_agree(thousandths):
    found = statistics.difference([value / 1000 for value in thousandths], NOTHING)
    beyond = found.low > NOTHING or found.high < -NOTHING
    assert found.seen == beyond == (found.p < 0.05) == (abs(found.mean) > found.least_seen)
    assert not found.seen or plain(Cell("a", "b", 3, 0.5, 0.4, 0.6), found.mean) != "0.0"


# Labels and colours.


@pytest.mark.parametrize(
    ("words", "label"),
    [
        (FAULT_FREE, FAULT_FREE),
        ("20% crash at 10, hubs spared", "20% crash at 10, hubs spared"),
        (
            ", ".join(f"node {node} crash at {node + 3}" for node in range(16)),
            "16 nodes crash at 3-18",
        ),
        (
            ", ".join(f"10% churn {cycle}-{cycle + 1}, hubs spared" for cycle in (2, 4, 6, 8)),
            "4 times 10% churn 2-9, hubs spared",
        ),
        (
            "2 nodes crash at 3, 3 nodes crash at 4, 1 nodes crash at 5, one hub crash at 9",
            "6 nodes crash at 3-5, one hub crash at 9",
        ),
    ],
)
def test_a_long_plan_has_a_short_name(words, label):
    assert summary(words) == label


def test_plans_with_the_same_short_name_are_numbered():
    plans = [
        {
            "plan": [
                {"kind": "crash", "cycle": 3 + node, "nodes": [first + node]} for node in range(5)
            ]
        }
        for first in (0, 5)
    ]
    words = [
        ", ".join(f"node {first + node} crash at {3 + node}" for node in range(5))
        for first in (0, 5)
    ]
    assert scenario_labels(list(zip(words, plans, strict=True))) == [
        f"5 nodes crash at 3-7 (plan {place})" for place in (1, 2)
    ]


def test_many_settings_of_an_algorithm_all_look_different(tmp_path):
    paths = [run(tmp_path, name, 1, QUIET, crash=False, learner__learning_rate=0.001 * 1.5**place) for name in ("heal", "gaia")
             for place in range(14)]  # fmt: skip
    groups = split_tasks([read_record(path) for path in paths])[0].groups
    palette = looks_of(groups)
    looks = [palette[group.variant] for group in groups]
    assert len({(look.colour, look.marker) for look in looks}) == 28
    assert len({(look.colour, look.dash) for look in looks}) == 28


def test_runs_that_send_nothing_are_drawn_at_the_left_end_of_the_axis(tmp_path):
    silent = {
        name: np.zeros((CYCLES, NODES, len(KINDS)), np.int64)
        for name in ("messages_out", "bytes_out")
    }
    run(tmp_path, "heal", 1, QUIET, crash=False)
    means = np.broadcast_to(np.array(QUIET, np.float32)[:, None], (CYCLES, NODES))
    write(
        tmp_path / "alone.h5",
        config(run__algorithm="alone", faults__crash_hubs="none"),
        scenario=FAULT_FREE,
        accuracy=means,
        **silent,
    )
    drawn = {picture.name: picture for picture in analysis.pictures(tmp_path, "cost")}
    for name in ("cost_front", "cost_bytes", "cost_models"):
        rows = pd.read_csv(io.BytesIO(drawn[name].csv()))
        assert rows.loc[rows["series"] == "alone", ["x", "y"]].values.tolist() == [
            [0, pytest.approx(0.9)]
        ]
    front = pd.read_csv(io.BytesIO(drawn["cost_front"].csv()))
    assert front.loc[front["series"].isna(), "x"].tolist() == [0], (
        "heal is equally accurate and sends more"
    )


def test_the_numbers_beside_a_figure_are_those_of_its_lines():
    """A horizontal line has no x, and the vertical mark of a fault no y."""
    figure = Figure()
    axes = figure.subplots()
    axes.plot([1, 2], [3, 4], label="a")
    axes.axhline(3.5, label="level")
    axes.axvline(1.5)
    found = numbers_of(figure)[["series", "x", "y"]].values.tolist()
    assert found == [
        ["a", 1, 3],
        ["a", 2, 4],
        ["level", pytest.approx(np.nan, nan_ok=True), 3.5],
        ["", 1.5, pytest.approx(np.nan, nan_ok=True)],
    ]


# Byzantine nodes.


def test_byzantine_nodes_do_not_count_until_they_have_recovered_or_are_replaced():
    faults = pd.DataFrame(
        [(2, 0, 1, "byzantine", "scale"), (2, 0, 2, "byzantine", "scale"), (3, 0, 0, "crash", ""), (4, 0, 2, "churn", "1"),
         (5, 0, 1, "byzantine", "honest again")],
        columns=["cycle", "tick", "node", "kind", "detail"],
    )  # fmt: skip
    found = Attacks(faults, 3).byzantine(range(1, 6))
    assert found.T.tolist() == [
        [False] * 5,
        [False, True, True, True, False],
        [False, True, True, False, False],
    ]
    assert not Attacks(faults[faults["kind"] != "byzantine"], 3).byzantine(range(1, 6)).any()
