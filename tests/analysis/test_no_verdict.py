"""There is no verdict between runs under unlike conditions, or on one that has hardly averaged."""

from __future__ import annotations

import math

import h5py
import numpy as np
import pytest

pytest.importorskip("pandas", reason="the extra `analysis` is not installed")

from healmpi_analysis import compare, metrics
from healmpi_analysis.contest.results import contest_of
from healmpi_analysis.formatting import Bold
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.records import read_all, read_record
from healmpi_analysis.report import make_report
from healmpi_analysis.study import matrices
from healmpi_analysis.study.standings import who_is_best
from support.analysis.studies import result_of
from support.runs.simulate import execute

import healmpi
from healmpi.config.configuration import Config
from healmpi.faults import plan
from healmpi.results import caveats

BASE = [
    *("data.dataset=spambase", "run.nodes=6", "task.goals=[0.65]", "clock.kind=simulated"),
    *("learner.optimizer=sgd", "learner.learning_rate=0.1", "run.seconds=8"),
]
FAST = ["run.algorithm=epidemic", "clock.period_s=1"]
SLOW = ["run.algorithm=federated", "clock.period_s=2"]
IN_CYCLES = "faults.plan=[{nodes=[5], cycle=3}]"
IN_SECONDS = "faults.plan=[{nodes=[5], at_s=4}]"
UNLIKE = "since faults that are placed in cycles hit them after unlike numbers of seconds."


def race(folder, *options, slow=SLOW):
    for name, own in (("fast", FAST), ("slow", slow)):
        (folder / name).mkdir(exist_ok=True)
        for seed in 1, 2, 3:
            path = folder / name / f"{len(options)}-{seed}.h5"
            execute([*BASE, *own, *options, f"run.seed={seed}"], path)
    return folder


def reasons_of(folder) -> dict[str, str]:
    """Why each way of comparing gives no verdict on the runs in a folder."""
    tasks = split_tasks(read_all([folder]).records)
    (paired,) = result_of(folder).comparisons
    (result,) = contest_of(tasks).results
    (pair,) = compare.compare(folder / "fast", folder / "slow").pairs
    table = healmpi.intervals([healmpi.Result.open(one) for one in sorted(folder.rglob("*.h5"))])
    assert (paired.verdict == "no verdict") == bool(paired.withheld)
    assert (result.lead.ratio.verdict == "no verdict") == bool(result.withheld)
    assert (pair.changes[0].verdict == compare.UNKNOWN) == bool(pair.notes)
    return {
        "paired": paired.withheld,
        "contest": result.withheld,
        "compare": "".join(pair.notes),
        "intervals": max(table.get("no_verdict", [""])),
    }


def test_faults_in_cycles_give_no_verdict_if_seconds_are_compared(tmp_path):
    for reason in reasons_of(race(tmp_path, IN_CYCLES)).values():
        assert reason.startswith("There is no verdict between") and reason.endswith(UNLIKE)
    report = make_report([tmp_path], tmp_path / "report", figures=False)
    assert " ".join(report.answer.split()).split(". ")[0].endswith(UNLIKE[:-1])
    assert " ends best" not in report.page.read_text()


def test_faults_at_the_same_seconds_give_verdicts_although_periods_differ(tmp_path):
    assert set(reasons_of(race(tmp_path, IN_SECONDS)).values()) == {""}


def test_an_algorithm_that_has_hardly_averaged_gets_no_verdict(tmp_path):
    narrow = "network.profile=uniform", "network.model_mb=1", "network.rate_mbit=100"
    race(tmp_path, *narrow, slow=[*SLOW, "network.server_mbit=0.5"])
    with h5py.File(next((tmp_path / "slow").glob("*.h5"))) as file:
        assert np.isnan(file["cycles/averaged_s"][-1, 1:]).all(), "no client has got an average"
    for reason in reasons_of(tmp_path).values():
        assert reason.startswith("There is no verdict on") and "has hardly averaged" in reason
    result = result_of(tmp_path)
    assert who_is_best(result.standings).startswith("There is no verdict on federated")
    sent = dict(matrices.costs(result.settings, result.cells).rows())
    assert [name for name, text in sent.items() if isinstance(text, Bold)] == ["epidemic"]

    race(tmp_path, *narrow, IN_SECONDS, slow=[*SLOW, "network.server_mbit=0.5"])
    assert result_of(tmp_path).cells["federated, node 5 crash at 4 s"].verdict == "no verdict"


def test_averages_are_counted_also_if_rounds_outlast_their_cycles(tmp_path):
    options = "network.profile=uniform", "network.model_mb=1", "network.rate_mbit=30"
    path = execute([*BASE, *options, "run.algorithm=fedavg", "clock.period_s=1"], tmp_path / "a.h5")
    with h5py.File(path) as file:
        moments = [np.unique(node[np.isfinite(node)]) for node in file["cycles/averaged_s"][:].T]
    expected = np.mean([*map(len, moments)])
    assert 1 < expected < 7 and read_record(path).averages == pytest.approx(expected)


def side(name: str, period_s: float, faults: str, budget: str, start: str = "") -> caveats.Side:
    section = Config.load(None, [f"faults.plan=[{{{faults}}}]"]).faults
    config = {"run": {"nodes": 8, budget: 100}}
    known = {caveats.NEWCOMER_START: start} if start else {}
    scenario = plan.scenario(plan.events_of(section))
    cycles = 100 if budget == "cycles" else round(100 / period_s)
    return caveats.Side(name, [caveats.Conditions(config, known, scenario, cycles, period_s, 9)])


@pytest.mark.parametrize(
    ("faults", "unfair_in"),
    [
        ("fraction=0.2, cycle=10", "seconds megabytes"),
        ("fraction=0.2, cycle=1", ""),
        ("fraction=0.2, at_s=10", "cycles megabytes"),
        ("fraction=0.2, at_s=10, restart_after=3", "seconds cycles megabytes"),
        ("mtbf_s=15, restart_after_s=6", "cycles megabytes"),
        ("hubs='all', dose=5, at_s=10, every_s=30, restart_after_s=6", "cycles megabytes"),
        ("kind='churn', fraction=0.1, cycle=1, last_cycle=100", "seconds megabytes"),
        ("kind='churn', fraction=0.125, at_s=10, every_s=10", "cycles megabytes"),
        ("kind='partition', at_s=20, until_s=50", "cycles megabytes"),
        ("kind='trace', file='bamboo-p3', window=[1.8e6, 26.4e6], until_s=500", "cycles megabytes"),
        ("kind='bursts', mtbf_cycles=3", "seconds megabytes"),
    ],
)
def test_faults_must_be_placed_in_the_unit_that_is_compared(faults, unfair_in):
    for budget in "seconds", "cycles", "megabytes":
        fast, slow = (side("x", period_s, faults, budget) for period_s in (1, 4))
        assert bool(caveats.why_no_verdict(fast, slow)) == (budget in unfair_in), budget
        assert not caveats.why_no_verdict(fast, fast)


def test_cycles_are_alike_in_lockstep_unless_other_ones_were_planned():
    early, late = (side("x", math.nan, f"fraction=0.2, cycle={at}", "cycles") for at in (5, 9))
    assert not caveats.why_no_verdict(early, early)
    assert caveats.why_no_verdict(early, late).endswith("were planned for different times.")


def test_unlike_newcomers_give_no_verdict():
    churn = "kind='churn', fraction=0.1, at_s=10, every_s=10"
    asks, trains = (side(start, 1, churn, "seconds", start) for start in ("ask", "train"))
    assert "only the newcomers of ask first fetch a model" in caveats.why_no_verdict(trains, asks)
    assert not caveats.why_no_verdict(asks, asks)


def test_a_run_without_nodes_has_no_score_and_does_not_survive(tmp_path):
    race(race(tmp_path), "faults.plan=[{fraction=1.0, at_s=6}]")
    dead = tmp_path / "fast" / "1-1.h5"
    assert math.isnan(healmpi.Result.open(dead).score)
    assert math.isnan(metrics.final_score(read_record(dead)))
    result = result_of(tmp_path)
    assert matrices.survival(result.settings, result.cells).rows() == [
        [name, "does not survive: no node is left"] for name in ("federated", "epidemic")
    ]
    assert result.comparisons[1].verdict == "no verdict"
    assert not result.standings[1].names("best")
