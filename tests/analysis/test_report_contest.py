"""The report says who reaches the target first. Expected values are worked out by hand."""

from __future__ import annotations

import json
import math
from dataclasses import replace
from pathlib import Path

import h5py
import numpy as np
import pandas as pd
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import report, verdicts
from healmpi_analysis.cli import main
from healmpi_analysis.contest import tables
from healmpi_analysis.contest.figure import map_picture
from healmpi_analysis.contest.grid import grid_of
from healmpi_analysis.contest.profile import profile_picture
from healmpi_analysis.contest.results import Contest, contest_of
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.groups import name_of, split_tasks
from healmpi_analysis.records import Reading, Record, read_record
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.tables import score_table, target_table
from support.analysis.analysis_sample import CYCLES, config, write
from support.runs.simulate import execute

NEVER = CYCLES + 1
LAN = {"clock.kind": "simulated", "network.profile": "lan", "network.model_mb": 1.0}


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


def test_a_win_has_its_time_factor_interval_and_bytes(runs):
    races = contest(runs("gossip", 10, (5, 5, 5)), runs("heal+", 4, (4, 4, 4)))
    assert shown(tables.race_table(races)) == [
        {
            "network": "lan, 1 MB",
            "faults": "no faults",
            "first": "heal+",
            "seconds (range)": "16",
            "sent": "4 kB",
            "faster than the next": "3.1× gossip",
            "best opponent": "gossip",
            "HEAL": "wins: 0.32 [0.24, 0.40]",  # from 12 / 50 to 16 / 40
        }
    ]
    assert tables.summary(races) == (
        "In the race to accuracy 0.8, heal+ is first. Against the best opponent, heal+ wins 1, "
        "ties 0 and loses 0, with 0 undecided."
    )


@pytest.mark.parametrize(
    ("heal", "other", "unclear", "standing"),
    [
        ((1, (2, 2, 2)), (10, (5, 5)), "too few seeds", "undecided: 0.04"),
        ((4, (3, 3, 3)), (10, (2, 2, 2)), "interval includes 1", "undecided: 0.60 [0.40, 1.20]"),
        ((4, (3, 3, 3)), (1, (NEVER,) * 3), "runs too short", "undecided: at most 2.0 [below 2.0]"),
        ((1, (2, 2, NEVER)), (9, (NEVER,) * 3), "runs too short", "undecided: both miss"),
        ((1, (3, 3, 3)), (2, (NEVER,) * 3), None, "wins: at most 0.25 [below 0.25]"),
        ((2, (NEVER,) * 3), (1, (3, 3, 3)), None, "loses: at least 4.0 [above 4.0]"),
    ],
)
def test_the_table_shows_bounds_and_why_a_race_is_undecided(runs, heal, other, unclear, standing):
    row = row_of(runs("heal", *heal), runs("gossip", *other))
    assert (row.get("unclear"), row["HEAL"]) == (unclear, standing)


def test_an_algorithm_with_a_diverged_seed_can_only_lose_a_race(runs):
    first, *others = runs("heal", 4, (4, 4, 4))
    reasons = ("3 loss values of live nodes are not finite",)
    heal = [replace(first, facts=replace(first.facts, reasons=reasons)), *others]
    ahead = row_of(heal, runs("gossip", 10, (5, 5, 5)))
    assert (ahead["HEAL"], ahead["seconds (range)"]) == ("no verdict", "16, 1 of 3 diverged")
    assert row_of(heal, runs("gossip", 1, (3, 3, 3)))["HEAL"].startswith("loses")


def test_a_win_needs_a_win_against_each_opponent(runs):
    races = contest(
        runs("heal", 1, (2, 2, 2)), runs("gossip", 1, (4, 4, 4)), runs("ring", 1, (2, 6, 6))
    )
    duels = [(row["opponent"], row["verdict"]) for row in shown(tables.duel_table(races))]
    assert duels == [("gossip", "wins"), ("ring", "undecided")]
    row = tables.race_table(races).frame.iloc[0]
    assert row[["baseline", "verdict", "heal_standing"]].tolist() == ["gossip", "undecided", "open"]


def test_heal_loses_if_it_loses_to_any_opponent(runs):
    lists = runs("heal", 1, (5, 5, 5)), runs("gossip", 1, (1, 1, 6)), runs("ring", 1, (3, 3, 3))
    assert row_of(*lists)["HEAL"].startswith("loses")


def test_one_variant_stands_for_heal_in_all_races(runs):
    lists = [
        runs(name, period_s, (5, 5, 5), options={"network.model_mb": size})
        for size, periods in ((1, (1, 9, 3)), (2, (1, 9, 3)), (3, (9, 1, 3)))
        for name, period_s in zip(("heal-fast", "heal", "ring"), periods, strict=True)
    ]
    races = contest(*lists)
    assert tables.summary(races).startswith("Of 3 races to accuracy 0.8, heal-fast is first in 2")
    assert tables.summary(races).endswith(
        "heal-fast wins 2, ties 0 and loses 1, with 0 undecided. After Holm's correction for 3 "
        "races, it wins 2, ties 0 and loses 1."
    )


def about(name: str, *lists: list[Record]) -> Contest:
    tasks = split_tasks([run for runs in lists for run in runs])
    return contest_of(tasks, subject=lambda run: name_of(run) == name)


def test_another_subject_is_compared_with_each_opponent_and_called_by_its_name(runs):
    lists = runs("mine", 4, (4, 4, 4)), runs("heal", 10, (5, 5, 5)), runs("ring", 1, (4, 4, 4))
    races = about("mine", *lists)
    table = tables.race_table(races)
    (row,) = shown(table)
    assert "HEAL" not in " ".join([*row, table.note])
    # From 12 / 4 to 16 / 3.
    assert (row["best opponent"], row["mine"]) == ("ring", "loses: 4.0 [3.0, 5.3]")
    assert table.frame.loc[0, ["heal", "heal_standing"]].tolist() == ["mine", "loses"]
    assert "mine wins 0, ties 0 and loses 1" in tables.summary(races)
    duels = tables.duel_table(races).frame[["algorithm", "opponent", "verdict"]]
    assert duels.to_numpy().tolist() == [["mine", "ring", "loses"], ["mine", "heal", "wins"]]


def test_a_cell_of_the_map_shows_the_subject_instead_of_heal(runs):
    periods_s = {"ring": 1, "gossip": 2, "heal": 3, "mine": 4}
    races = about(
        "mine", *(runs(name, period_s, (6, 6, 6)) for name, period_s in periods_s.items())
    )
    (axes,) = map_picture(races).figure.axes
    texts = [text.get_text() for text in axes.texts]
    assert texts == ["ring", "2.0× as fast", "as gossip", "mine: 4.0× the time"]


def test_two_settings_of_an_algorithm_race_under_their_names_in_the_suite(runs):
    def named(name: str, run: Record) -> Record:
        provenance = run.facts.provenance | {"suite": json.dumps({"algorithm": name})}
        return replace(run, facts=replace(run.facts, provenance=provenance))

    ours = [named("Ours", run) for run in runs("gossip", 4, (4, 4, 4))]
    theirs = [named("Theirs", run) for run in runs("gossip", 10, (5, 5, 5))]
    (row,) = shown(tables.race_table(about("Ours", ours, theirs)))
    assert row["Ours"] == "wins: 0.32 [0.24, 0.40]"


def test_without_runs_of_the_subject_the_first_is_compared_with_the_others(runs):
    races = about("mine", runs("heal", 10, (5, 5, 5)), runs("ring", 1, (4, 4, 4)))
    assert "the first wins 1" in tables.summary(races)
    assert tables.duel_table(races).frame["algorithm"].tolist() == ["ring"]


def test_runs_that_never_reach_the_target_are_censored_not_dropped(runs):
    # Without its two censored runs, HEAL would be first. (62 * 62 * 31 / 3) ** (1 / 3) is 34.1.
    found = contest(runs("heal", 31 / 3, (1, NEVER, NEVER)), runs("gossip", 7, (3, 3, 3)))
    (row,) = shown(tables.race_table(found))
    assert (row["first"], row["faster than the next"]) == ("gossip", "at least 1.62× heal")
    last = shown(tables.entry_table(found))[-1]
    assert [last[name] for name in ("reached", "seconds (range)", "sent")] == [
        "1 of 3", "over 34 (10 to never)", "over 6 kB",
    ]  # fmt: skip
    numbers = tables.entry_table(found).frame
    assert numbers["seconds"].tolist() == [21, math.inf]


def test_if_nobody_reaches_the_target_the_best_final_score_is_named(runs):
    found = contest(runs("heal", 1, [NEVER] * 3), runs("gossip", 1, [NEVER] * 3, low=0.7))
    (row,) = shown(tables.race_table(found))
    assert (row["first"], row["faster than the next"]) == ("nobody", "best: gossip, 0.700")
    assert "no algorithm reaches it" in tables.summary(found)


def test_the_median_time_to_a_goal_counts_the_runs_that_miss_it(runs):
    (task,) = split_tasks(runs("heal", 1, (1, NEVER, NEVER)) + runs("ring", 1, (2, 4, NEVER)))
    frame = target_table(task.groups).frame.drop_duplicates("group")
    assert frame["cycles"].tolist() == [math.inf, 4]


@pytest.mark.parametrize(("live", "bound_s"), [(0, 60), (3, 40)], ids=["all down", "not scored"])
def test_a_miss_counts_until_the_end_if_all_nodes_are_down_in_the_last_cycles(runs, live, bound_s):
    def without_last_scores(run: Record) -> Record:
        series = run.series.copy()
        series.loc[5:, ["accuracy", "live"]] = math.nan, live
        return replace(run, series=series)

    missing = [without_last_scores(run) for run in runs("heal", 10, [NEVER] * 3)]
    (result,) = contest(missing, runs("gossip", 1, (2, 2, 2))).results
    assert result.subject.mean_s == pytest.approx(bound_s)


def test_runs_that_end_at_their_goal_are_not_ranked_by_final_scores(runs):
    options = {"run.until_goal": True}
    records = runs("heal", 1, [NEVER] * 3, options=options)
    records += runs("gossip", 1, [NEVER] * 3, low=0.7, options=options)
    assert "faster than the next" not in row_of(records)
    assert "final score" not in shown(tables.entry_table(contest(records)))[0]
    (task,) = split_tasks(records)
    assert not verdicts.matrix(task)
    assert score_table(task.groups).frame.empty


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
        ("aws, 1 MB", "no faults", "undecided: 1.00 [0.50, 1.50]"),
        ("aws, 1 MB", crash, "undecided: 1.00 [0.50, 1.50]"),
        *(("lan, 1 MB", one, "wins: 0.33 [0.17, 0.50]") for one in ("no faults", "5% loss", crash)),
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
    assert "'all hubs crash' hit no node of gossip." in note


def test_a_contest_needs_several_algorithms_in_simulated_time(runs):
    assert contest(runs("heal", 1, (2,)), runs("heal", 2, (2,))) is None
    real = {"options": {"clock.kind": "realtime"}}
    assert contest(runs("heal", 1, (2,), **real), runs("gossip", 1, (2,), **real)) is None


def race(runs, profile, crashes, *, spread=1.0, unreachable=0.0, hubs="none") -> list[Record]:
    """Return runs of 6 s with so many crashes. The rounds of the fastest take 2 s."""
    place = {"network.profile": profile, "network.unreachable": unreachable}
    plan = f"{crashes} nodes and {hubs} hubs" if crashes else ""
    records = runs("heal", 1, (2, 2, 2), faults=plan, options=place)
    records += runs("fedavg", 1, (6, 6, 6), faults=plan, options=place | {"network.server_mbit": 9})
    section = {"faults": {"plan": [{"hubs": hubs}] if crashes else []}}
    return [
        replace(
            run,
            facts=replace(run.facts, config=run.facts.config | section),
            faults=pd.DataFrame({"kind": ["crash", "restart"] * crashes, "cycle": 1}),
            rounds=np.array([0, 1] * 3),
            link_spread=spread,
        )
        for run in records
    ]


def places(races: Contest) -> list[dict[int, float]]:
    columns = grid_of(races).columns
    return [{cell.row: round(cell.faults_per_round, 2) for cell in column} for column in columns]


def test_the_map_is_ordered_by_measured_links_and_faults_and_omits_aimed_faults(runs):
    races = contest(
        *(race(runs, "phones", crashes, spread=4, unreachable=0.75) for crashes in (0, 12)),
        *(race(runs, "phones", crashes, spread=5) for crashes in (0, 3, 12)),
        race(runs, "uniform", 3),
        race(runs, "uniform", 6, hubs="all"),
    )
    names = [network.name for network in grid_of(races).networks]
    assert names == ["uniform, 1 MB", "phones, 1 MB", "phones, 1 MB, 75% unreachable"]
    assert places(races) == [{1: 0, 2: 0}, {0: 1, 1: 1}, {1: 4, 2: 4}]


def test_different_plans_with_similar_rates_share_a_column(runs):
    plans = [("aws", 3), ("aws", 12), ("lan", 4), ("lan", 15)]
    races = contest(*(race(runs, *plan) for plan in plans))
    assert places(races) == [{0: 1, 1: 1.33}, {0: 4, 1: 5}]


@pytest.mark.parametrize(
    ("cycles", "words", "hatch"),
    [
        ((6, 6, 6), ["ring", "2.0× as fast", "as gossip"], None),
        ((2, 3, 6), ["undecided", "ring 1.10× as fast", "as gossip?"], "//"),
    ],
)
def test_a_cell_has_a_colour_only_for_a_win_and_always_shows_heal(runs, cycles, words, hatch):
    races = contest(
        runs("ring", 1, (3, 3, 3)), runs("gossip", 1, cycles), runs("heal", 2, [NEVER] * 3)
    )
    (axes,) = map_picture(races).figure.axes
    assert [text.get_text() for text in axes.texts[-4:]] == [*words, "heal: ≥ 4.0× the time"]
    (cell,) = axes.patches
    assert cell.get_hatch() == hatch
    assert (cell.get_facecolor() == (1, 1, 1, 1)) == bool(hatch)


def test_a_win_that_fails_holms_correction_loses_its_colour(runs):
    narrow = runs("ring", 1, (2, 2, 2)) + runs("gossip", 1, (4, 5, 6))  # p is 0.017
    alike = [
        runs(name, 1, (3, 3, 3), options={"network.model_mb": size})
        for name in ("ring", "gossip")
        for size in (2, 3, 4, 5)
    ]
    for races, coloured in ((contest(narrow), 1), (contest(narrow, *alike), 0)):
        (axes,) = map_picture(races).figure.axes
        assert sum(cell.get_facecolor() != (1, 1, 1, 1) for cell in axes.patches) == coloured


def test_the_map_names_the_winners_of_races_that_it_leaves_out(runs):
    races = contest(race(runs, "lan", 3), race(runs, "lan", 6, hubs="all"))
    texts = map_picture(races).figure.get_supxlabel().splitlines()
    assert "Of the races that are not on this map, heal wins 1." in texts


def test_cells_name_their_targets_if_these_differ(runs):
    easier = [
        replace(run, facts=replace(run.facts, config=run.facts.config | {"task": {"goals": [0.7]}}))
        for run in race(runs, "aws", 0)
    ]
    (axes,) = map_picture(contest(easier, race(runs, "lan", 0))).figure.axes
    assert {"to accuracy 0.7", "to accuracy 0.8"} < {text.get_text() for text in axes.texts}


def test_the_profile_has_one_line_for_a_tuned_algorithm_and_a_miss_is_infinite(runs):
    aws = {"network.profile": "aws"}
    races = contest(
        runs("heal", 1, (2, 2, 2)),
        runs("ring", 1, (6, 6, 6)),
        runs("heal", 2, (1, 1, NEVER), options=aws),
        runs("ring", 3, (2, 2, 2), options=aws),
        runs("gossip", 3, (4, 4, 4), options=aws),
    )
    (axes,) = profile_picture(races).figure.axes
    assert {line.get_label(): line.get_xydata().round(2).tolist() for line in axes.lines} == {
        "heal": [[1, 0.5], [3.75, 0.5]],
        "ring": [[1, 0.5], [3, 1], [3.75, 1]],
        "gossip (ran 1 of 2)": [[1, 0], [2, 1], [3.75, 1]],
    }


@pytest.mark.parametrize(("profile", "least", "most"), [("uniform", 1, 1.05), ("phones", 2, 100)])
def test_rounds_and_unequal_links_are_measured_in_a_real_run(tmp_path, profile, least, most):
    options = [
        "data.dataset=synthetic", "model.name=logistic", "run.nodes=10", "clock.kind=virtual", "run.algorithm=heal-fast",
        "run.cycles=40", "clock.period_s=1", f"network.profile={profile}", "network.model_mb=1", "compute.profile=uniform",
        "compute.sample_ms=80", "learner.batch_size=10", "learner.local_steps=5",
    ]  # fmt: skip
    if profile == "uniform":
        options.append("network.rate_mbit=10")
    path = execute(options, tmp_path / "a.h5")
    with h5py.File(path) as file:
        trainings = (file["cycles/steps_kept"][()] > 0).sum(axis=0).mean()
    record = read_record(path)
    assert trainings > 5
    assert record.rounds.sum() == pytest.approx(trainings, abs=1)
    assert least <= record.link_spread <= most


def test_a_large_tuned_contest_has_few_figures_and_names_stay_text(runs, tmp_path):
    name = "<b>$x_|"
    records = tuned(runs, name)
    records += [
        replace(run, config=run.config | {"network.model_mb": size}, facts=facts)
        for size in (5.0, 10.0)
        for run in records
        if (facts := replace(run.facts, path=run.path / str(size))) and run.seed == 1
    ]
    wanted = report.Wanted(questions=["first"])
    report._Writer(Reading(records, [], [], []), wanted).write(tmp_path, "title", quiet=True)
    drawn = {path.stem for path in (tmp_path / "figures").iterdir()}
    assert drawn == {"survive", "contest", "contest_profile"}
    text = (tmp_path / "index.html").read_text()
    assert name not in text and "&lt;b&gt;$x_|" in text
    # Unescaped, <b> would be a tag, $ could begin a formula, _ emphasis, and | would end the cell.
    table = (tmp_path / "tables" / "contest.md").read_text()
    assert r"&#60;b>&#36;x\_\|" in table
    assert "<b>" not in table and "$" not in table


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
    assert f"{first} is first (without a win)" in printed and "too few seeds  " in printed
    text = (out / "index.html").read_text()
    assert text.index('id="first"') < text.index("too few seeds</td>") < text.index('id="cost"')


def test_an_algorithm_has_the_colour_of_the_main_figure_in_those_of_races(
    runs, tmp_path, monkeypatch
):
    colours = {}

    def note_colours(picture):
        lines = [line for axes in picture.figure.axes for line in axes.lines]
        colours[picture.name] = {line.get_label(): line.get_color() for line in lines}
        return {}

    monkeypatch.setattr(Picture, "files", note_colours)
    monkeypatch.setattr(Picture, "pdf", lambda picture: b"")
    in_no_race = runs("a.py:A", 1, (2, 2, 2), options={"network.profile": "aws"})
    records = [*in_no_race, *runs("b.py:B", 1, (2, 2, 2)), *runs("ring", 1, (3, 3, 3))]
    wanted = report.Wanted(questions=["first"])
    report._Writer(Reading(records, [], [], []), wanted).write(tmp_path, "title", quiet=True)
    assert colours["survive"]["a.py:A"] == "#000000"
    assert colours["contest_profile"]["b.py:B"] == colours["survive"]["b.py:B"] != "#000000"
