"""`healmpi-report published` compares runs with published numbers and evaluates claims."""

from __future__ import annotations

import json
import re
from pathlib import Path

import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.published import make_pages
from healmpi_analysis.published.claims import Effect
from healmpi_analysis.published.overlays import can_be_measured, overlay_numbers
from healmpi_analysis.published.runs import merged, read_csv, to_csv
from healmpi_analysis.records import read_record
from healmpi_analysis.scenario import FAULT_FREE
from support.analysis.analysis_sample import CRASH, CYCLES, NODES, config, set_faults, tables, write
from support.launch import ROOT

PUBLISHED_SETTING = {
    "run__nodes": 100,
    "run__cycles": 200,
    "model__name": "logistic",
    "learner__optimizer": "sgd",
    "learner__learning_rate": 0.1,
    "elevator__hub_count": 5,
    "data__partition": "iid",
    "topology__view_size": 20,
    "topology__servers": 5,
    "topology__factory": "",
    "learner__weight_decay": 0.0,
    "model__initial": "common",
    "faults__crash_hubs": "none",
}
DIGITS = {
    "data__dataset": "mnist10k",
    "model__name": "lenet5",
    "learner__optimizer": "adam",
    "learner__learning_rate": 0.001,
    "learner__weight_decay": 0.01,
}


def settings(algorithm: str = "heal", **changes) -> dict:
    """Return a configuration for which published numbers exist."""
    return config(**(PUBLISHED_SETTING | {"run__algorithm": algorithm} | changes))


def text_of(*places: Path) -> str:
    """Return the text of all pages."""
    return make_pages(places).whole


def rows_of(text: str, title: str) -> dict[str, list[str]]:
    """Return the first table below a title: first cell of each row -> its other cells."""
    below = text[text.index(f"\n{title}") :]
    lines = re.search(r"(?:^\|.*\n)+", below, re.MULTILINE).group().splitlines()
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return {row[0]: row[1:] for row in cells if set(row[0]) != {"-"}}


def headings(text: str) -> list[str]:
    """Return the headings of the sections."""
    return re.findall(r"^## (.*)$", text.partition(": published and measured")[2], re.MULTILINE)


# Runs without faults.


def test_measured_accuracy_is_compared_with_the_published_one(tmp_path):
    for seed, lift in ((1, 0.0), (2, 0.02)):
        write(tmp_path / f"{seed}.h5", settings(run__seed=seed), scenario=FAULT_FREE, lift=lift)
    text = text_of(tmp_path)
    assert "[Spambase](reproduction/spambase.md): 2 runs" in text
    rows = rows_of(text, "## Without faults")
    assert rows[""] == [
        "published, cycle 1000",
        "common start, cycle 200",
        "published to 0.85/0.90",
        "common: to 0.85/0.90",
    ]
    assert rows["heal"] == ["0.9001", "0.9700 (s.d. 0.0141; 2)", "4/339", "2 / 2"]
    assert rows["gaia"] == ["0.8826", "-", "6/-", ""]
    assert list(rows)[1:] == [
        "federated",
        "gaia",
        "gossip",
        "epidemic",
        "ring",
        "chord",
        "fedlay",
        "heal",
    ]


def test_models_are_counted_by_the_message_kinds_of_the_file(tmp_path):
    write(tmp_path / "a.h5", settings(), scenario=FAULT_FREE)
    # in the last cycle of a short run
    assert rows_of(text_of(tmp_path), "## Models sent")["heal"] == [
        "210",
        "11.0 (1)",
    ]


def test_of_two_equal_runs_the_one_with_more_evaluations_is_used(
    tmp_path,
):
    accuracy = tables()["accuracy"]
    accuracy[::2] = np.nan
    write(tmp_path / "a.h5", settings(evaluation__every=1), scenario=FAULT_FREE)
    write(
        tmp_path / "b.h5",
        settings(evaluation__every=2),
        scenario=FAULT_FREE,
        accuracy=accuracy - 0.5,
    )
    assert rows_of(text_of(tmp_path), "## Without faults")["heal"][1] == "0.9600 (1)"


@pytest.mark.parametrize(
    ("changes", "scenario", "reason"),
    [
        ({"run__nodes": 50}, FAULT_FREE, "run.nodes is 50, not 100"),
        ({"clock__kind": "virtual"}, FAULT_FREE, "clock.kind is simulated, not lockstep"),
        ({"learner__learning_rate": 0.2}, FAULT_FREE, "learner.learning_rate is 0.2, not 0.1"),
        (
            {"run__algorithm": "mine"},
            FAULT_FREE,
            "an algorithm without published numbers (mine)",
        ),
        (
            {"faults__crash_nodes": [0, 1]},
            "2 nodes crash at 3",
            "faults without published numbers (2 nodes crash at 3)",
        ),
        # Files of schema 1.1 do not store their scenario. It is derived from their options, and
        # matches neither a published scenario nor the fault-free one.
        (
            {"faults__loss_fraction": 0.1},
            "",
            "faults without published numbers (loss_fraction=0.1",
        ),
        (
            {"faults__spare_hubs": True},
            "",
            "faults without published numbers (spare_hubs=true",
        ),
    ],
)
def test_runs_without_published_counterpart_are_left_out_and_reported(
    tmp_path, changes, scenario, reason
):
    write(tmp_path / "a.h5", settings(**changes), scenario=scenario)
    pages = make_pages([tmp_path])
    assert pages.used == 0 and headings(pages.whole) == [] and len(pages.left_out) == 1
    assert reason in pages.left_out[0]


def test_a_setting_that_was_not_published_has_its_own_column(tmp_path):
    write(tmp_path / "a.h5", settings(**DIGITS), scenario=FAULT_FREE)
    write(
        tmp_path / "b.h5",
        settings(**DIGITS | {"learner__weight_decay": 0.0}),
        scenario=FAULT_FREE,
        lift=-0.2,
    )
    independent = settings(**DIGITS | {"learner__weight_decay": 0.0}, model__initial="independent")
    write(tmp_path / "i.h5", independent, scenario=FAULT_FREE, lift=-0.16)
    write(
        tmp_path / "c.h5",
        settings(**DIGITS, data__partition="shards", data__shards_per_node=2),
        scenario=FAULT_FREE,
        lift=-0.1,
    )
    text = text_of(tmp_path)
    assert rows_of(text, "## Weight decay") == {
        "": ["0.01", "0.001", "0"],
        "heal": ["0.9600 (1)", "-", "0.7600 (1)"],
        "heal, independent start": ["-", "-", "0.8000 (1)"],
    }
    assert rows_of(text, "## Skewed labels")["heal"] == ["0.9600 (1)", "-", "-", "0.8600 (1)"]
    assert rows_of(text, "## Without faults")["heal"][1] == "0.9600 (1)"


def test_the_hub_sweep_has_a_row_per_number_of_hubs(tmp_path):
    for fanout in (1, 2):
        write(
            tmp_path / f"{fanout}.h5",
            settings(topology__view_size=30, rule__fanout=fanout, elevator__hub_count=4),
            scenario=FAULT_FREE,
        )
    assert rows_of(text_of(tmp_path), "## Hub sweep")["4"] == ["0.9600 (1)", "2", "0.9600 (1)", "2"]


# Runs with faults.


def test_a_published_scenario_has_its_published_number(tmp_path):
    write(tmp_path / "a.h5", settings(**DIGITS), scenario=FAULT_FREE)
    for name in ("heal", "gossip"):
        fields = settings(name, **DIGITS, faults__crash_fraction=0.2)
        write(tmp_path / f"{name}.h5", fields, scenario="20% crash at 10", lift=-0.01)
    assert rows_of(text_of(tmp_path), "## Crashes and loss") == {
        "": ["no faults", "20% crash at 10"],
        "gossip": ["-", "0.9500 (1)"],
        "chord": ["-", "- [0.9520]"],
        "fedlay": ["-", "- [0.9563]"],
        "heal": ["0.9600 (1)", "0.9500 (1) [0.9658]"],
    }


def test_the_table_on_server_crashes_counts_nodes_that_receive_nothing(tmp_path):
    staleness = np.zeros((CYCLES, NODES), np.int32)
    staleness[-1, 1:] = 4
    fields = settings("federated", faults__crash_hubs="all", faults__crash_cycle=CRASH)
    write(tmp_path / "a.h5", fields, scenario="all hubs crash at 10", staleness=staleness)
    assert rows_of(text_of(tmp_path), "## Death of hubs")["federated"] == [
        "0.9000 (1)",
        "0.9600 (1)",
        "-",
        "100 %",
    ]


def test_the_drop_under_churn_is_given_with_and_without_newcomers(tmp_path):
    """Node 1 is replaced in cycles 3 and 4. The newcomer has a random model in both."""
    incarnation, accuracy = (
        np.zeros((CYCLES, NODES), np.int32),
        np.full((CYCLES, NODES), 0.9, np.float32),
    )
    incarnation[2:, 1], incarnation[3:, 1], accuracy[2:4, 1] = 1, 2, 0.1
    changes = {
        "incarnation": incarnation,
        "accuracy": accuracy,
        "alive": np.ones((CYCLES, NODES), np.int8),
    }
    path = write(
        tmp_path / "a.h5",
        settings(faults__churn_fraction=0.1),
        scenario="10% churn 50-150",
        **changes,
    )
    set_faults(path, *((cycle, -1, 1, "churn", "") for cycle in (3, 4)))
    assert rows_of(text_of(tmp_path), "## Churn")["heal"] == [
        "10% churn 50-150",
        "",
        "0.9000 (1)",
        "0.2000 (1)",
        "0.0000 (1)",
    ]


# Claims.


def claim_rows(text: str, words: str) -> list[list[str]]:
    """Return the cells of all lines whose claim begins with `words`: published, data, verdict,
    effect, condition, seeds, runs.
    """
    return [
        [cell.strip() for cell in line.strip("|").split("|")][1:]
        for line in text.splitlines()
        if line.startswith(f"| {words}")
    ]


def test_a_claim_is_evaluated_by_the_interval_over_pairs_with_equal_seeds(tmp_path):
    for seed, lift in ((1, 0.0), (2, 0.01), (3, 0.02)):
        for scenario in (
            "20% crash at 10",
            "30% crash at 10",
            "40% crash at 10",
            "50% crash at 10",
        ):
            for name, worse in (("heal", 0.0), ("gossip", 0.03), ("epidemic", seed / 50)):
                fields = settings(
                    name, run__seed=seed, faults__crash_fraction=float(scenario[:2]) / 100
                )
                write(
                    tmp_path / f"{name}-{scenario[:2]}-{seed}.h5",
                    fields,
                    scenario=scenario,
                    lift=lift - worse,
                )
    text = text_of(tmp_path)
    assert "Of 3 claims, 1 hold on all data on which they were tested, and 1 on none." in text
    (gossip,) = claim_rows(text, "With 20 to 50 % of the nodes crashed, HEAL is better than gossip")
    assert gossip == [
        "no numbers",
        "Spambase",
        "**holds**",
        "+0.030 in all seeds",
        "0.01 or more",
        "3",
        "24",
    ]
    (epidemic,) = claim_rows(
        text, "With 20 to 50 % of the nodes crashed, HEAL is better than epidemic"
    )
    assert epidemic[2:4] == ["undecided", "+0.040 [-0.010, +0.090]"]
    (worse,) = claim_rows(text, "HEAL ends lower with 50 %")
    assert worse[2:4] == ["**does not hold**", "+0.000 in all seeds"]
    (fedlay,) = claim_rows(text, "With 30 to 50 % of the nodes crashed, FedLay")
    assert fedlay[1:4] == ["-", "not run", "-"]
    detail = rows_of(text, "## Claims by fault")
    # the last line of the claim
    assert detail["heal - gossip"][:3] == [
        "50% crash at 10",
        "final accuracy",
        "**holds**",
    ]


@pytest.mark.parametrize(
    ("values", "verdict"),
    [
        ((), "not run"),
        ((0.0, 0.0), "undecided: too few runs"),
        ((0.0, 0.001, -0.001), "**holds**"),
        ((0.0, 0.01, -0.01), "undecided"),
        ((0.1, 0.11, 0.12), "**does not hold**"),
    ],
)
def test_a_verdict_requires_three_seeds_and_the_whole_interval(values, verdict):
    assert Effect(values, len(values)).verdict(-0.01, 0.01) == verdict


# Runs without learning.


def test_runs_of_the_overlay_alone_are_measured_by_their_views(tmp_path):
    alive = np.ones((CYCLES, NODES), np.int8)
    quiet = read_record(
        write(tmp_path / "a.h5", settings(rule__name="none"), scenario=FAULT_FREE, alive=alive)
    )
    hit = read_record(
        write(tmp_path / "b.h5", settings(faults__crash_hubs="all"), scenario="all hubs crash at 3")
    )
    assert can_be_measured(quiet) and not can_be_measured(
        read_record(write(tmp_path / "c.h5", recorded=[]))
    )
    numbers = overlay_numbers(quiet, [2])
    # Node 2 is in every view from the first cycle on.
    assert numbers["settled"] == 1 and np.isnan(numbers["again"])
    assert {name: overlay_numbers(hit, [2])[name] for name in ("again", "live", "hubs")} == {
        "again": 1,
        "live": 3,
        "hubs": 3,
    }


def test_both_clocks_are_compared_with_the_published_cycles(tmp_path):
    for clock in (
        {"clock__kind": "lockstep"},
        {"clock__kind": "virtual", "clock__phases": "random"},
    ):
        sizes = {
            "run__nodes": 1000,
            "elevator__hub_count": 10,
            "run__algorithm": "elevator",
            "rule__name": "none",
        }
        write(
            tmp_path / f"{len(clock)}.h5",
            settings(**sizes, **clock),
            scenario=FAULT_FREE,
            alive=np.ones((CYCLES, NODES), np.int8),
        )
    text = text_of(tmp_path)
    assert rows_of(text, "## Cycles until the hubs")["1000, 20, 10"] == [
        "5",
        "1 (1; 1)",
        "1 (1; 1)",
    ]
    assert [row[1] for row in claim_rows(text, "Elevator: the diameter is 2")] == [
        "lockstep",
        "staggered",
    ]


# The command.


def test_pages_include_the_runs_of_earlier_calls(tmp_path, capsys):
    page, first, second = tmp_path / "page.md", tmp_path / "first", tmp_path / "second"
    for folder, seed in ((first, 1), (second, 2)):
        folder.mkdir()
        write(folder / "a.h5", settings(run__seed=seed), scenario=FAULT_FREE)
    write(second / "b.h5", settings(**DIGITS), scenario=FAULT_FREE)
    assert main(["published", str(first), "-q", "-o", str(page)]) == 0
    assert capsys.readouterr().out == f"{page}: 1 runs, 1 of them newly read\n"
    assert main(["published", str(second), "-q", "-o", str(page)]) == 0
    assert capsys.readouterr().out == f"{page}: 3 runs, 2 of them newly read\n"
    written = {path.name: path.read_bytes() for path in (tmp_path / "page").iterdir()} | {
        "": page.read_bytes()
    }
    assert set(written) == {"", "claims.md", "spambase.md", "digits.md", "runs.csv"}
    assert (
        "[Spambase](page/spambase.md): 2 runs" in page.read_text()
        and b"0.9600 (s.d. 0.0000; 2)" in written["spambase.md"]
    )
    # Without new runs, or with the same ones, nothing changes.
    for places in ([str(first)], []):
        assert main(["published", *places, "-q", "-o", str(page)]) == 0
        assert {path.name: path.read_bytes() for path in (tmp_path / "page").iterdir()} | {
            "": page.read_bytes()
        } == written


def test_a_repeated_run_replaces_the_old_one(tmp_path):
    old, new = (
        make_pages([write(tmp_path / f"{lift}.h5", settings(), scenario=FAULT_FREE, lift=lift)])
        for lift in (0.0, 0.02)
    )
    for name, pages in (("old", old), ("new", new)):
        (tmp_path / name).write_bytes(pages.files["runs.csv"])
    (run,) = merged(read_csv(tmp_path / "old"), read_csv(tmp_path / "new"))
    assert (
        run["accuracy"] == pytest.approx(0.98) and run.cycles == 200 and run.scenario == FAULT_FREE
    )
    assert to_csv([run]) == (tmp_path / "new").read_text()


def test_the_figure_is_drawn_when_all_its_runs_exist(tmp_path):
    for name in ("heal", "federated"):
        write(
            tmp_path / f"{name}.h5",
            settings(name, **DIGITS, faults__crash_hubs="all"),
            scenario="all hubs crash at 10",
        )
    assert "glance.png" not in make_pages([tmp_path]).files
    for name in ("gossip", "epidemic"):
        write(tmp_path / f"{name}.h5", settings(name, **DIGITS), scenario=FAULT_FREE)
    pages = make_pages([tmp_path])
    assert (
        pages.files["glance.png"].startswith(b"\x89PNG")
        and len(pages.files["glance.png"]) < 100_000
    )
    assert b"](glance.png)" in pages.files["claims.md"]


def test_the_manual_has_the_pages_and_the_tally_of_its_stored_runs():
    docs = ROOT / "docs"
    pages = make_pages([], docs / "reproduction")
    renew = "run healmpi-report published -o docs/reproduction.md"
    assert pages.text == (docs / "reproduction.md").read_text(encoding="utf-8"), renew
    for name in pages.files.keys() - {"glance.png"}:
        assert pages.files[name] == (docs / "reproduction" / name).read_bytes(), renew
    (tally,) = re.findall(r"Of \d+ claims, .*? on none\.", pages.whole)
    assert tally in " ".join((docs / "claim.md").read_text(encoding="utf-8").split())


def test_a_claimed_upper_limit_holds_although_the_interval_reaches_below_all_runs():
    """With staggered cycles, nine stored runs have a diameter of 2, and one has 3."""
    text = make_pages([], ROOT / "docs" / "reproduction").whole
    rows = claim_rows(text, "Elevator: the diameter stays below 3.25")
    assert [row[1:4] for row in rows] == [
        ["lockstep", "**holds**", "2.0 in all seeds"],
        ["staggered", "**holds**", "2.1 [1.9, 2.3]"],
    ]


def test_omitted_files_are_reported(tmp_path, capsys):
    write(tmp_path / "a.h5", settings(), scenario=FAULT_FREE)
    write(tmp_path / "b.h5", settings(), scenario=FAULT_FREE, verdict="INVALID")
    (tmp_path / "c.h5").write_bytes(b"")
    assert main(["published", str(tmp_path), "-q"]) == 0
    printed = capsys.readouterr()
    assert (
        printed.out.startswith("# Published and measured\n")
        and "spambase.md): 1 run" in printed.out
    )
    assert (
        "left out: " in printed.err
        and "c.h5 is empty" in printed.err
        and "b.h5 is INVALID" in printed.err
    )


def test_invalid_input_gives_one_line(tmp_path, capsys):
    path = write(tmp_path / "a.h5", settings(), verdict="INVALID")
    with pytest.raises(AnalysisError, match="there is no VALID run in"):
        make_pages([path])
    (tmp_path / "page").mkdir()
    (tmp_path / "page" / "runs.csv").write_text("a,b\n1,2\n")
    good = str(write(tmp_path / "b.h5", settings(), scenario=FAULT_FREE))
    for given, message in (
        ([str(path)], "there is no VALID run"),
        (["-o", str(tmp_path / "other.md")], "there is no VALID run in"),
        ([good, "-o", str(tmp_path / "no" / "page.md")], "cannot be written"),
        ([good, "-o", str(tmp_path / "page.md")], "runs.csv was not written by"),
    ):
        assert main(["published", *given, "-q"]) == 2
        printed = capsys.readouterr().err
        assert message in printed and printed.count("\n") == 1
    with pytest.raises(SystemExit) as ended:
        main(["published", good, "-o", str(tmp_path / "folder")])
    assert ended.value.code == 2 and "the name must end with .md" in capsys.readouterr().err


def test_published_numbers_are_stored_as_data_and_not_in_code(tmp_path):
    """The code of the page contains no name of an algorithm."""
    import healmpi_analysis.published as package

    names = json.dumps(Path(package.__file__).parent.parent.joinpath("published.toml").read_text())
    code = "".join(path.read_text() for path in Path(package.__file__).parent.glob("*.py"))
    for name in ("federated", "gaia", "gossip", "epidemic", "chord", "fedlay", "heal"):
        assert name in names and f'"{name}"' not in code
