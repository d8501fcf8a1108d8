"""Every answer box of a report begins with one plain sentence that has at most three numbers."""

from __future__ import annotations

import html
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from healmpi_analysis import answers, verdicts
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.records import read_all
from healmpi_analysis.report import make_report
from healmpi_analysis.scenario import FAULT_FREE
from support.analysis.analysis_sample import CYCLES, NODES, config, write
from support.runs.simulate import execute

CRASH = "all hubs crash at 3"
QUIET = (0.5, 0.6, 0.7, 0.8, 0.9, 0.9)
AFTER = {"heal": (0.5, 0.6, 0.7, 0.8, 0.85, 0.87), "gaia": (0.5, 0.6, 0.3, 0.3, 0.3, 0.3)}


def first_sentences(page: Path) -> list[str]:
    """Return the first sentence of each box, and check that it is short and plain."""
    text = page.read_text()
    found = re.findall(r'<p class="answer[^"]*"><b>([^<]*)</b>', text)
    assert len(found) == text.count('class="answer')
    for sentence in map(html.unescape, found):
        assert len(re.findall(r"\d[\d.,]*", sentence)) <= 3 and len(sentence.split()) <= 30, (
            sentence
        )
        assert sentence.endswith(".") and not re.search(r"\. |[;\[(]", sentence), sentence
    return found


@pytest.fixture(scope="module")
def folder(tmp_path_factory) -> Path:
    """Write three seeds of two algorithms, with and without a crash."""
    made = tmp_path_factory.mktemp("runs")
    for name, after in AFTER.items():
        for seed in (1, 2, 3):
            for hubs, means, scenario in (("none", QUIET, FAULT_FREE), ("all", after, CRASH)):
                settings = config(run__algorithm=name, run__seed=seed, faults__crash_hubs=hubs)
                accuracy = np.tile(np.float32(means)[:, None], (1, NODES))
                assert len(accuracy) == CYCLES
                write(
                    made / f"{name}-{hubs}-{seed}.h5",
                    settings,
                    accuracy=accuracy,
                    scenario=scenario,
                )
    return made


@pytest.mark.parametrize(
    "files, survival, cost",
    [
        ("*", "heal survives the crash of all hubs, unlike gaia, but its accuracy ends 3.0 points worse than without faults.", "heal"),
        ("gaia-*", "gaia does not survive the crash of all hubs.", "gaia"),
        ("heal-all-*", "heal ends with accuracy 0.870 after the crash of all hubs, but a verdict needs runs without faults.", "heal"),
        ("heal-*-1.h5", "Too few runs for a verdict: 1 of 1 scenarios", "heal"),
        ("heal-none-*", "There is no verdict on faults", ""),
    ],
)  # fmt: skip
def test_survival_and_cost_begin_with_their_answer(folder, tmp_path, files, survival, cost):
    made = make_report(
        sorted(folder.glob(files)), tmp_path, figures=False, questions=("survive", "cost")
    )
    first, second = first_sentences(made.page)
    assert first.startswith(survival)
    # 20 live node-cycles of 12 messages and 5 hub-cycles of 5, each of 100 bytes
    when = f"With the crash of all hubs, {cost}" if cost else "Without faults, heal"
    assert second == f"{when} sends 26.5 kB in a run."


def test_each_verdict_and_each_order_of_costs_has_its_sentence(folder):
    (task,) = split_tasks(read_all([folder]).records)
    heal, gaia = verdicts.of_scenario(verdicts.matrix(task), CRASH)
    for changes, expected in (
        ({"loss_high": 0.0}, "heal survives the crash of all hubs unharmed."),
        ({"p": 0.5}, "heal survives the crash of all hubs."),
        ({"learnt": 0.1}, "heal learns little even without the crash of all hubs."),
        (
            {"gain_low": -1.0},
            "More seeds are needed to tell whether heal survives the crash of all hubs.",
        ),
        ({"not_hit": True}, "heal was not hit, because the fault matched none of its nodes."),
        (
            {"gain": np.nan, "gain_low": np.nan},
            "After the crash of all hubs, the accuracy of heal ends 3.0 points worse than without faults.",
        ),
    ):
        assert answers.survival(task, [replace(heal, **changes)], CRASH) == expected
    for share, expected in (
        (2.0, "in a run, and no other algorithm shown to survive sends less."),
        (0.25, "in a run, 4.0 times as much as gaia, the cheapest algorithm shown to survive."),
        (0.0, "in a run, while gaia, the cheapest algorithm shown to survive, sends nothing."),
    ):
        survivor = replace(gaia, loss_high=0.0, bytes=share * heal.bytes)
        assert answers.cost(task, [heal, survivor], CRASH).endswith(expected)


def test_a_contest_with_hubs_has_its_answer_above_them(tmp_path):
    common = [
        "run.nodes=8", "run.cycles=8", "data.dataset=synthetic", "data.samples=240", "model.name=logistic", "clock.kind=virtual",
        "task.goals=[0.01]", "faults.crash_hubs=all", "faults.crash_cycle=4",
    ]  # fmt: skip
    for algorithm, period_s in (("federated", 1), ("gossip", 1)):
        own = [f"run.algorithm={algorithm}", f"clock.period_s={period_s}"]
        execute([*common, *own], tmp_path / f"{algorithm}.h5")
    made = make_report([tmp_path], tmp_path / "report", questions=("hubs", "first"))
    winner, hubs, again = first_sentences(made.page)
    first = re.search(r"(\w+) is first", made.answer)[1]
    assert winner == again == f"{first} reaches accuracy 0.01 first, but its lead is not clear."
    assert hubs == "The only hub crashed in cycle 4, and no node took over."
