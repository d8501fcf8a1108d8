"""The report says who reaches the target first. Expected values are worked out by hand."""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from analysis_sample import CYCLES, config, write
from healmpi_analysis import report
from healmpi_analysis.cli import main
from healmpi_analysis.contest import tables
from healmpi_analysis.contest.figure import contest_pictures
from healmpi_analysis.contest.results import Contest, contest_of
from healmpi_analysis.figures.catalogue import styled
from healmpi_analysis.groups import split_tasks
from healmpi_analysis.records import Reading, Record, read_record
from healmpi_analysis.results.scores import StoredScore
from simulate import execute

NEVER = CYCLES + 1
LAN = {"clock.kind": "virtual", "network.profile": "lan", "network.model_mb": 1.0}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Return a function that makes the runs of an algorithm, one for each seed.

    A run has six cycles of 1000 bytes. Its accuracy jumps from `low` to 0.9 in the given cycle.
    """
    settings = config(faults__crash_hubs="none", task__goals=[0.8])
    base = read_record(write(tmp_path_factory.mktemp("contest") / "a.h5", settings))

    def made(algorithm, period_s, cycles, *, low=0.5, faults="", options=None) -> list[Record]:
        found, numbers = [], base.cycles
        for seed, cycle in enumerate(cycles, 1):
            columns = {"elapsed": period_s * numbers, "seconds": period_s, "link_bytes": 1000.0}
            series = base.series.assign(accuracy=np.where(numbers >= cycle, 0.9, low), **columns)
            own = {"run.algorithm": algorithm, "run.seed": seed, "clock.period_s": period_s}
            own |= {"faults.crash_point": faults} | (options or {})
            path = Path(repr(own).replace("/", ""))
            facts = replace(base.facts, path=path, title=algorithm, scenario=faults)
            found.append(replace(base, facts=facts, series=series, config=base.config | LAN | own))
        return found

    return made


def contest(*lists: list[Record]) -> Contest:
    return contest_of(split_tasks([run for runs in lists for run in runs]))


def shown(table) -> list[dict[str, str]]:
    headers = [column.header for column in table.columns]
    return [dict(zip(headers, row, strict=True)) for row in table.rows()]


def row_of(*lists: list[Record]) -> dict[str, str]:
    (row,) = shown(tables.race_table(contest(*lists)))
    return row


def test_a_clear_lead_has_its_time_factor_and_bytes(runs):
    found = contest(runs("gossip", 10, (3, 4, 5)), runs("heal+", 4, (2, 4, 3)))
    assert shown(tables.race_table(found)) == [
        {
            "network": "lan, 1 MB",
            "faults": "no faults",
            "first": "heal+",
            "seconds (range)": "12 (8.0 to 16)",
            "sent": "3 kB",
            "faster than the next": "3.3× gossip",
            "HEAL": "wins: 3.3× faster",
        }
    ]
    assert tables.summary(found) == (
        "In the race to accuracy 0.8, heal+ is first; against the best baseline, HEAL wins 1, ties "
        "0 and loses 0."
    )


@pytest.mark.parametrize(
    ("heal", "other", "unclear", "standing"),
    [
        ((1, (2,)), (10, (5,)), "too few seeds", "open: 25.0× faster"),
        ((1, (2, 2, 2)), (10, (5, 5)), "too few seeds", "open: 25.0× faster"),
        ((1, (2, 2, 4)), (1, (4, 5, 5)), "seeds overlap", "ties: 2.5× faster"),
        ((1, (2, 2, NEVER)), (10, (5, 5, 5)), "seeds overlap", "ties: 25.0× faster"),
        # The other was evaluated after 10 and 20 s, so it may have been there before 12 s.
        ((4, (3, 3, 3)), (10, (2, 2, 2)), "below resolution", "ties: 1.67× faster"),
        ((4, (3, 3, 3)), (4, (3, 3, 3)), "below resolution", "ties: equal"),
        # The other ended after 6 s.
        ((4, (3, 3, 3)), (1, (NEVER,) * 3), "runs too short", "open"),
        ((4, (3, 3, 3)), (4, (4, 4, 4)), None, "wins: 1.33× faster"),
        ((4, (4, 4, 4)), (4, (3, 3, 3)), None, "loses: 1.33× slower"),
    ],
)
def test_a_lead_is_unclear_by_the_stated_rule(runs, heal, other, unclear, standing):
    row = row_of(runs("heal", *heal), runs("gossip", *other))
    assert (row.get("unclear"), row["HEAL"]) == (unclear, standing)


def test_a_lead_is_clear_only_against_all_others(runs):
    lists = runs("heal", 1, (2, 2, 2)), runs("gossip", 1, (4, 4, 4)), runs("ring", 1, (1, 6, 6))
    row = row_of(*lists)
    assert (row["faster than the next"], row["unclear"]) == ("2.0× gossip", "seeds overlap")


def test_heal_loses_to_any_baseline_that_is_clearly_faster(runs):
    lists = runs("heal", 1, (5, 5, 5)), runs("gossip", 1, (1, 1, 6)), runs("ring", 1, (3, 3, 3))
    assert row_of(*lists)["HEAL"] == "loses: 5.0× slower"


def test_runs_that_never_reach_the_target_are_censored_not_dropped(runs):
    # Without its two censored runs, HEAL would be first. 62 / 21 is 2.95, a lower bound.
    found = contest(runs("heal", 31 / 3, (1, NEVER, NEVER)), runs("gossip", 7, (3, 3, 3)))
    (row,) = shown(tables.race_table(found))
    assert (row["first"], row["faster than the next"]) == ("gossip", "at least 2.9× heal")
    last = shown(tables.entry_table(found))[-1]
    assert [last[name] for name in ("reached", "seconds (range)", "sent")] == [
        "1 of 3", "not reached by 62", "over 6 kB",
    ]  # fmt: skip
    numbers = tables.entry_table(found).frame
    assert numbers["seconds"].tolist() == [21, math.inf]


def test_if_nobody_reaches_the_target_the_best_final_score_is_named(runs):
    found = contest(runs("heal", 1, [NEVER] * 3), runs("gossip", 1, [NEVER] * 3, low=0.7))
    (row,) = shown(tables.race_table(found))
    assert (row["first"], row["faster than the next"]) == ("nobody", "best: gossip, 0.700")
    assert "no algorithm reaches it" in tables.summary(found)


def test_the_target_is_the_hardest_goal_that_is_reached_also_if_lower_is_better(runs):
    def of_error(run: Record) -> Record:
        settings = run.facts.config | {"task": {"goals": [0.05, 0.6, 0.2]}}
        facts = replace(run.facts, scores=(StoredScore("error", "1", False),), config=settings)
        return replace(run, facts=facts, series=run.series.assign(error=1 - run.series["accuracy"]))

    lists = runs("heal", 1, (4, 4, 4)), runs("gossip", 1, (2, 2, 2))
    (result,) = contest(*([of_error(run) for run in one] for one in lists)).results
    assert result.target == "0.2"
    assert [(one.name, one.seconds) for one in result.entries] == [("gossip", 2), ("heal", 4)]


def tuned(runs, name: str = "gossip") -> list[Record]:
    """Two algorithms on two networks with three faults; one race has only HEAL."""
    crash = "all hubs crash every 40 s from 20 s (restart after 5 s, by asking), 5% churn at 3"
    found = []
    for profile, period_s in (("lan", 1), ("aws", 3)):
        for faults, loss in (("", 0.0), ("", 0.05), (crash, 0.0)):
            place = {"network.profile": profile, "network.loss": loss}
            own = {"rule.quorum": period_s / 10, "run.cycles": 60 // period_s}
            found += runs("heal+", period_s, (2, 2, 2), faults=faults, options=place | own)
            if (profile, loss) != ("aws", 0.05):
                found += runs(name, 2, (3, 3, 3), faults=faults, options=place)
    return found


def test_algorithms_with_their_own_settings_share_a_race_for_each_network_and_fault(runs):
    found, crash = contest(tuned(runs)), "all hubs crash repeatedly, 5% churn"
    table = tables.race_table(found)
    assert [(row["network"], row["faults"], row["HEAL"]) for row in shown(table)] == [
        ("aws, 1 MB", "no faults", "ties: equal"),
        ("aws, 1 MB", crash, "ties: equal"),
        *(("lan, 1 MB", one, "wins: 3.0× faster") for one in ("no faults", "5% loss", crash)),
    ]
    assert "only one algorithm: 1 of" in table.note and "every 40 s from 20 s" in table.note
    assert {(row["algorithm"], row["settings"]) for row in shown(tables.entry_table(found))} == {
        ("heal+", "period_s=3 quorum=0.3"),
        ("heal+", "period_s=1 quorum=0.1"),
        ("gossip", "period_s=2"),
    }


def test_races_that_differ_in_other_ways_have_different_names(runs):
    lists = [
        runs(name, 1, (2,), faults=f"20% crash at {cycle}", options={"run.nodes": nodes})
        for name in ("ring", "gossip")
        for nodes, cycle in ((4, 2), (8, 2), (8, 5))
    ]
    assert [(one.race.network, one.race.faults) for one in contest(*lists).results] == [
        ("lan, 1 MB", "20% crash at 5"),
        ("lan, 1 MB, nodes=4", "20% crash at 2"),
        ("lan, 1 MB, nodes=8", "20% crash at 2"),
    ]


def test_the_note_names_algorithms_that_a_fault_does_not_hit(runs):
    crash = {"faults": "all hubs crash at 3"}
    nobody = pd.DataFrame({"cycle": [3], "node": [-1], "kind": ["none"]})
    spared = [replace(run, faults=nobody) for run in runs("gossip", 1, (2,), **crash)]
    found = contest(runs("heal", 10, (3,), **crash), spared)
    note = tables.race_table(found).note
    assert "'all hubs crash' hit no node of gossip." in note and "placed in cycles" in note
    assert "HEAL is ahead in 0 and behind in 1 that need more or longer runs" in tables.summary(
        found
    )


def test_a_contest_needs_several_algorithms_in_simulated_time(runs):
    assert contest(runs("heal", 1, (2,)), runs("heal", 2, (2,))) is None
    real = {"options": {"clock.kind": "realtime"}}
    assert contest(runs("heal", 1, (2,), **real), runs("gossip", 1, (2,), **real)) is None


def test_the_picture_shows_times_spread_roles_and_who_does_not_arrive(runs):
    found = contest(
        runs("heal", 4, (2, 4, 3)),
        runs("ring", 10, (3, 4, 5)),
        runs("gossip", 10, [NEVER] * 3),
    )
    (picture,) = styled(lambda: contest_pictures(found))
    (axes,) = picture.figure.axes
    assert [text.get_text() for text in axes.texts] == [
        "heal", "12", "gossip", "not reached", "ring", "40",
    ]  # fmt: skip
    assert [(bar.get_width(), bar.get_fill()) for bar in axes.patches] == [
        (12, True), (60, False), (40, True),
    ]  # fmt: skip
    assert [list(line.get_xdata()) for line in axes.lines[1:]] == [[8, 16], [30, 50]]
    assert "HEAL wins, 3.3×" in [text.get_text() for text in picture.figure.texts]


@pytest.mark.slow
def test_a_large_tuned_contest_has_one_figure_and_names_stay_text(runs, tmp_path):
    name = "<b>$x_|"
    records = tuned(runs, name)
    records += [
        replace(run, config=run.config | {"network.model_mb": size}, facts=facts)
        for size in (5.0, 10.0)
        for run in records
        if (facts := replace(run.facts, path=run.path / str(size))) and run.seed == 1
    ]
    folder = report.Folder(tmp_path, report.MANIFEST, report.PAGE)
    report._write(Reading(records, [], [], []), folder, "title", report.Wanted(), quiet=True)
    assert {path.stem for path in (tmp_path / "figures").iterdir()} == {"contest"}
    text = (tmp_path / "index.html").read_text()
    assert name not in text and "&lt;b&gt;$x_|" in text and "--question" in text
    # Unescaped, <b> would be a tag, $ could begin a formula, _ emphasis, and | would end the cell.
    table = (tmp_path / "tables" / "contest.md").read_text()
    assert r"&#60;b>&#36;x\_\|" in table
    assert "<b>" not in table and "$" not in table


@pytest.mark.slow
def test_the_report_of_real_runs_agrees_with_their_figures_of_merit(tmp_path, capsys):
    common = [
        "data.dataset=synthetic", "model.name=logistic", "run.nodes=6", "clock.kind=virtual", "run.seconds=12",
        "network.profile=lan", "network.model_mb=10", "compute.profile=uniform", "task.goals=[0.8]", "learner.learning_rate=0.01",
    ]  # fmt: skip
    expected = {}
    for algorithm, period_s in (("heal+", 3), ("fedavg", 2)):
        own = [f"run.algorithm={algorithm}", f"clock.period_s={period_s}"]
        with h5py.File(execute([*common, *own], tmp_path / f"{algorithm}.h5")) as file:
            names = "seconds_to_0.8", "bytes_to_0.8", "kept_share"
            expected[algorithm] = [file["summary"][name][()] for name in names]
    out = tmp_path / "report"
    capsys.readouterr()
    assert main([str(tmp_path), "-o", str(out), "-q", "--no-figures"]) == 0
    table = pd.read_csv(out / "tables" / "contest_all.csv", index_col="algorithm")
    for algorithm, (end_s, *values) in expected.items():
        assert table.loc[algorithm, ["bytes", "kept_share"]].tolist() == pytest.approx(values)
        # On a fast network the models are ready long before the period ends.
        assert end_s - 3 < table.loc[algorithm, "seconds"] < end_s - 0.5
    assert table["bytes"].min() > 1e7
    printed, first = capsys.readouterr().out, min(expected, key=expected.get)
    assert f"{first} is first (unclear)" in printed and "too few seeds  " in printed
    text = (out / "index.html").read_text()
    assert text.index('id="first"') < text.index("too few seeds</td>") < text.index('id="survive"')
