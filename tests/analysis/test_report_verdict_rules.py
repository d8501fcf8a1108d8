"""The page of a report has the rules of its verdicts, and they are those that the code applies."""

from __future__ import annotations

import html
from dataclasses import replace

import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import verdict_rules
from healmpi_analysis.ratios import Limit, Ratio
from healmpi_analysis.report import make_report
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.verdicts import Cell
from support.analysis.analysis_sample import config, write
from support.runs.simulate import execute


def sections_of(folder, out) -> dict[str, str]:
    """Return the HTML of each section of a report, by its name."""
    text = html.unescape(make_report([folder], out, figures=False).page.read_text())
    return {part.partition('"')[0]: part for part in text.split('<section><h2 id="')[1:]}


def with_rules(sections: dict[str, str]) -> list[str]:
    return [name for name, text in sections.items() if verdict_rules.TITLE in text]


def test_the_rules_of_survival_are_listed_in_the_order_in_which_they_decide():
    """The first cell meets all rules that can hold together. Each change escapes one more."""
    cell = Cell("a", "b", 3, 0.5, 0.4, 0.6, loss=0.02, loss_high=0.009, gain=-0.1, p=0.01)
    cell = replace(cell, gain_low=-0.049, gain_high=-0.051, learnt=0.49)
    cell = replace(cell, not_hit=True, diverged=1, frozen=True, withheld="why")
    steps = [
        ({}, "matched no node"),
        ({"not_hit": False}, "No run without the fault"),
        ({"pairs": 2}, "averaged less than once"),
        ({"withheld": ""}, "Fewer than 3 seeds"),
        ({"pairs": 3}, "diverged"),
        ({"diverged": 0}, "less than 50%"),
        ({"learnt": 0.51}, "loss is below 1 point"),
        ({"loss_high": 0.011}, "no server is left"),
        ({"frozen": False}, "decline is below 5 points"),
        ({"gain": np.nan, "gain_low": np.nan}, "decline is unknown"),
        ({"gain": -0.1, "gain_low": -0.2}, "above 5 points"),
        ({"gain_high": -0.049}, "No other rule"),
    ]
    for (changes, words), (name, rule) in zip(steps, verdict_rules.OF_SURVIVAL, strict=True):
        cell = replace(cell, **changes)
        assert cell.verdict == name and words in rule


def test_the_rules_of_races_are_listed_in_the_order_in_which_they_decide():
    steps = [
        (0.91, 0.99, "within 0.9 to 1.1"),
        (0.89, 0.99, "below 1"),
        (1.01, 1.11, "above 1"),
        (0.99, 1.11, "No other rule"),
    ]
    (first, _), *others = verdict_rules.OF_RACES
    assert Ratio(1.0, "", 6, Limit(0.99), Limit(1.05)).without_verdict("why").verdict == first
    for (low, high, words), (name, rule) in zip(steps, others, strict=True):
        assert Ratio(1.0, "", 6, Limit(high), Limit(1 / low)).verdict == name and words in rule


def test_the_rules_of_survival_stand_below_the_answers_on_faults_and_only_there(tmp_path):
    runs = tmp_path / "runs"
    runs.mkdir()
    write(runs / "quiet.h5", config(faults__crash_hubs="none"), scenario=FAULT_FREE)
    assert with_rules(sections_of(runs, tmp_path / "without")) == []

    write(runs / "crash.h5", config(faults__crash_hubs="all"), scenario="all hubs crash at 3")
    sections = sections_of(runs, tmp_path / "with")
    assert with_rules(sections) == ["survive"]
    text = sections["survive"]
    places = [text.index(rule) for *_, rule in verdict_rules.OF_SURVIVAL]
    assert text.index('class="matrix"') < places[0] < places[-1]
    assert "docs/" not in "".join(sections.values())


def test_the_rules_of_races_stand_below_the_table_of_races(tmp_path):
    common = [
        "run.nodes=4", "run.cycles=2", "data.dataset=synthetic", "data.samples=120", "model.name=logistic", "clock.kind=virtual",
        "task.goals=[0.01]",
    ]  # fmt: skip
    for algorithm in ("federated", "gossip"):
        execute([*common, f"run.algorithm={algorithm}"], tmp_path / f"{algorithm}.h5")
    sections = sections_of(tmp_path, tmp_path / "report")
    assert with_rules(sections) == ["first"]
    text = sections["first"]
    assert all(text.index("</table>") < text.index(rule) for _, rule in verdict_rules.OF_RACES)
