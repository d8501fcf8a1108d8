"""`healmpi-report compare` gives correct verdicts and exit codes, and fails if it cannot tell."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import h5py
import numpy as np
import pytest

pytest.importorskip("pandas", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.compare import Rules, compare, describe
from support.analysis.analysis_sample import config, tables, write, write_parts
from support.runs.simulate import execute

from healmpi.results.integrity import seal

OK, USAGE, REGRESSED, NOT_EVALUATED = 0, 2, 3, 4


def seeds(
    folder: Path,
    count: int,
    fields: dict | None = None,
    *,
    turn: int | None = None,
    facts: dict | None = None,
    **changes,
) -> Path:
    """Write runs that differ in the seed to a folder.

    turn: 0 or 1 if these runs alternated with those of the other side; None if they did not.
    """
    folder.mkdir()
    for seed in range(1, count + 1):
        scattered = {
            "lift": changes.get("lift", 0.0) + 0.002 * seed,
            "scale": changes.get("scale", 1.0) * (1 + 0.01 * seed),
        }
        started = (
            f"2026-01-{2 * seed + turn:02d}"
            if turn is not None
            else f"2026-{len(folder.name):02d}-{seed:02d}"
        )
        made = {"started": started} | (facts or {})
        write(
            folder / f"{seed}.h5",
            config(run__seed=seed, **(fields or {})),
            facts=made,
            **(changes | scattered),
        )
    return folder


def verdict(capsys) -> str:
    return capsys.readouterr().out.splitlines()[-1].removeprefix("verdict: ")


# Verdicts from numbers.


@pytest.mark.parametrize(
    "changes, expected, code",
    [
        ({}, "no difference seen", OK),
        # significant, but below the tolerance
        ({"scale": 1.03}, "no difference seen", OK),
        ({"scale": 1.5}, "slower", REGRESSED),
        ({"scale": 0.5}, "faster", OK),
        ({"lift": -0.02}, "less accurate", REGRESSED),
        ({"lift": 0.02}, "more accurate", OK),
        ({"lift": 0.02, "scale": 2.0}, "more accurate, slower", REGRESSED),
    ],
)
def test_the_verdict_and_exit_code_of_a_comparison(tmp_path, capsys, changes, expected, code):
    """The versions of healmpi differ. With equal versions the bits would have to be equal."""
    a, b = (
        seeds(tmp_path / "a", 4, turn=0),
        seeds(tmp_path / "b", 4, turn=1, facts={"healmpi": "2"}, **changes),
    )
    assert main(["compare", str(a), str(b), "-q", "--json", str(tmp_path / "found.json")]) == code
    assert verdict(capsys) == expected
    assert json.loads((tmp_path / "found.json").read_text())["verdict"] == expected


def test_changed_data_are_reported_and_need_not_give_the_same_bits(tmp_path, capsys):
    files = [{"samples_file": "d.csv", "samples_sha256": one * 64} for one in "ab"]
    a, b = (
        seeds(tmp_path / "a", 2, facts=files[0]),
        seeds(tmp_path / "b", 2, facts=files[1], lift=0.001),
    )
    assert main(["compare", str(a), str(b), "-q", "--ignore-time"]) == OK
    printed = " ".join(capsys.readouterr().out.split())
    assert (
        f"the data file has changed (d.csv): {'a' * 12} -> {'b' * 12}" in printed
        and "NOT IDENTICAL" not in printed
    )
    older = seeds(tmp_path / "older", 2)
    assert main(["compare", str(older), str(a), "-q", "--ignore-time"]) == OK
    assert "has changed" not in capsys.readouterr().out, (
        "a fact that a file lacks is not a difference"
    )


def test_a_comparison_gives_numbers_with_their_intervals(tmp_path):
    a, b = (
        seeds(tmp_path / "a", 3, turn=0),
        seeds(tmp_path / "b", 3, {"rule__fanout": 2}, turn=1, scale=2.0),
    )
    found = compare(a, b)
    assert found.differences == (("rule.fanout", "1", "2"),)
    changes = {change.name: change for change in found.pairs[0].changes}
    time = changes["seconds per cycle"]
    assert (time.a, time.b, time.change) == (
        pytest.approx(0.32 * 1.02),
        pytest.approx(0.64 * 1.02),
        pytest.approx(1.0),
    )
    assert 0.95 < time.low <= 1.0 <= time.high < 1.05
    assert changes["messages per cycle"].change == changes["messages per cycle"].high == 0
    assert "rule.fanout: 1 -> 2" in describe(found)


def test_groups_are_compared_with_their_counterparts(tmp_path):
    for side in ("a", "b"):
        (tmp_path / side).mkdir()
        for algorithm in ("heal", "ring"):
            write(
                tmp_path / side / f"{algorithm}.h5",
                config(run__algorithm=algorithm, learner__threads=1 + (side == "b")),
            )
    write(tmp_path / "b" / "chord.h5", config(run__algorithm="chord", learner__threads=2))
    found = compare(tmp_path / "a", tmp_path / "b")
    assert [pair.label for pair in found.pairs] == ["heal", "ring"] and found.only_b == ("chord",)
    assert found.differences == (("learner.threads", "1", "2"),) and not found.regressed


def test_a_field_without_effect_does_not_prevent_a_comparison(tmp_path):
    """The field, a number of hubs, has no effect on `ring`."""
    for side, hubs in (("a", 2), ("b", 0)):
        (tmp_path / side).mkdir()
        for algorithm, count in (("heal", 2), ("ring", hubs)):
            write(
                tmp_path / side / f"{algorithm}.h5",
                config(run__algorithm=algorithm, elevator__hub_count=count),
            )
    found = compare(tmp_path / "a", tmp_path / "b")
    assert (
        not found.broken
        and not found.only_b
        and [pair.label for pair in found.pairs] == ["heal", "ring"]
    )
    assert "elevator.hub_count: 2 -> 0" in found.pairs[1].notes and "elevator" not in str(
        found.pairs[0].notes
    )


@pytest.mark.parametrize(
    "lift, tolerance, code",
    [(-0.4, [], 3), (-0.02, [], 3), (-0.02, ["--accuracy-tolerance", "0.03"], 0)],
)
def test_single_runs_are_compared_by_the_tolerance_of_accuracy(
    tmp_path, capsys, lift, tolerance, code
):
    a, b = write(tmp_path / "a.h5"), write(tmp_path / "b.h5", lift=lift, facts={"healmpi": "2"})
    assert main(["compare", str(a), str(b), "-q", *tolerance]) == code
    assert ("less accurate" in verdict(capsys)) == (code == REGRESSED)


@pytest.mark.parametrize("lift", [0.4, 0.0, -0.4])
def test_two_single_runs_with_different_seeds_give_no_verdict(tmp_path, capsys, lift):
    a, b = write(tmp_path / "a.h5"), write(tmp_path / "b.h5", config(run__seed=2), lift=lift)
    assert main(["compare", str(a), str(b), "-q", "--ignore-time"]) == OK
    out = capsys.readouterr().out
    assert (
        out.splitlines()[-1] == "verdict: one run each with different seeds: no verdict"
        and "accurate" not in out
    )
    assert main(["compare", str(a), str(b), "-q", "--ignore-time", "--strict"]) == NOT_EVALUATED


def test_a_single_run_is_compared_with_the_run_of_the_same_seed(tmp_path, capsys):
    a, b = write(tmp_path / "a.h5"), tmp_path / "b"
    b.mkdir()
    for seed, lift in ((1, -0.02), (2, 0.3), (3, 0.3)):
        write(b / f"{seed}.h5", config(run__seed=seed), lift=lift, facts={"healmpi": "2"})
    assert main(["compare", str(a), str(b), "-q"]) == REGRESSED
    out = " ".join(capsys.readouterr().out.split())
    assert "less accurate" in out and "accuracies are those of seed 1, which both sides have" in out
    (b / "1.h5").unlink()
    assert main(["compare", str(a), str(b), "-q", "--ignore-time"]) == OK
    assert verdict(capsys) == "accuracy not evaluated"


def test_an_accuracy_that_b_did_not_measure_is_ignored(tmp_path, capsys):
    nothing = np.full_like(tables()["accuracy"], np.nan)
    a, b = (
        write(tmp_path / "a.h5"),
        write(tmp_path / "b.h5", config(evaluation__every=0), accuracy=nothing),
    )
    assert main(["compare", str(a), str(b), "-q", "--ignore-time"]) == OK
    assert "needs an evaluated cycle on both sides" in capsys.readouterr().out
    assert main(["compare", str(a), str(b), "-q", "--ignore-time", "--strict"]) == NOT_EVALUATED


# Time.


@pytest.mark.parametrize("count, turns", [(1, (0, 1)), (2, (0, 1)), (4, (None, None))])
def test_time_is_compared_only_between_alternating_repeats(tmp_path, capsys, count, turns):
    a = seeds(tmp_path / "a", count, turn=turns[0])
    b = seeds(tmp_path / "later", count, turn=turns[1], scale=3.0)
    assert main(["compare", str(a), str(b), "-q"]) == OK
    out = capsys.readouterr().out
    assert (
        "slower" not in out
        and "not evaluated: needs at least 3 runs per side, started alternately" in out
    )
    assert out.splitlines()[-1] == "verdict: no difference seen, seconds per cycle not evaluated"
    assert main(["compare", str(a), str(b), "-q", "--strict"]) == NOT_EVALUATED


def test_ignored_time_is_reported_and_needs_no_repeats(tmp_path, capsys):
    a, b = seeds(tmp_path / "a", 3, turn=0), seeds(tmp_path / "b", 3, turn=1, scale=2.0)
    assert main(["compare", str(a), str(b), "-q", "--ignore-time", "--strict"]) == OK
    out = capsys.readouterr().out
    assert (
        "seconds per cycle: 0.3264 -> 0.6528 s" in out
        and out.splitlines()[-1] == "verdict: no difference seen"
    )


def test_times_are_paired_by_seed_and_a_missed_goal_gives_a_bound(tmp_path):
    a = seeds(tmp_path / "a", 3, turn=0)
    b = seeds(tmp_path / "b", 3, turn=1, scale=2.0, lift=-0.3, facts={"healmpi": "2"})
    comparison = compare(a, b)
    _, per_cycle, to_goal, *_ = comparison.pairs[0].changes
    # The seeds differ by 1 %, but each takes exactly twice as long in B.
    assert [per_cycle.low, per_cycle.high] == pytest.approx([1, 1], abs=1e-5)
    assert (to_goal.bound, to_goal.standing) == ("at least", "loses")
    assert "at least +100.0 % [+100.0 %, -]" in " ".join(describe(comparison).split())


# Missing and incomplete runs.


def broken(make) -> str:
    return make.__name__


def missing_group(folder: Path) -> None:
    for path in folder.glob("heal*"):
        path.unlink()


def missing_seed(folder: Path) -> None:
    (folder / "heal 2.h5").unlink()


def invalid(folder: Path) -> None:
    write(folder / "heal 1.h5", config(run__seed=1), verdict="INVALID")


def truncated(folder: Path) -> None:
    path = folder / "heal 1.h5"
    path.write_bytes(path.read_bytes()[:2000])


def killed(folder: Path) -> None:
    (folder / "heal 1.h5").unlink()
    write_parts(folder / "heal 1.h5")


def empty(folder: Path) -> None:
    (folder / "heal 1.h5").write_bytes(b"")


@pytest.mark.parametrize(
    "make", [missing_group, missing_seed, invalid, truncated, killed, empty], ids=broken
)
def test_missing_failed_and_invalid_runs_in_b_are_a_regression_and_reported_first(
    tmp_path, capsys, make
):
    for side in ("a", "b"):
        (tmp_path / side).mkdir()
        for algorithm in ("heal", "ring"):
            for seed in (1, 2):
                write(
                    tmp_path / side / f"{algorithm} {seed}.h5",
                    config(run__algorithm=algorithm, run__seed=seed),
                )
    make(tmp_path / "b")
    assert main(["compare", str(tmp_path / "a"), str(tmp_path / "b"), "-q"]) == REGRESSED
    lines = capsys.readouterr().out.splitlines()
    first = next(line for line in lines[lines.index("") :] if line)
    assert first.startswith("MISSING OR INVALID:") and lines[-1].startswith(
        "verdict: runs missing or invalid"
    )
    assert main(["compare", str(tmp_path / "b"), str(tmp_path / "a"), "-q"]) in (OK, USAGE)


def test_a_single_invalid_file_is_a_regression_as_b_and_an_error_as_a(tmp_path, capsys):
    a, b = write(tmp_path / "a.h5"), write(tmp_path / "b.h5", verdict="INVALID")
    assert main(["compare", str(a), str(b), "-q"]) == REGRESSED
    assert "b.h5 is INVALID (rank 1 left no part file <&>)" in " ".join(
        capsys.readouterr().out.split()
    )
    assert main(["compare", str(b), str(a), "-q"]) == USAGE
    assert "has no VALID run" in capsys.readouterr().err
    assert main(["compare", str(a), str(b), "-q", "--include-invalid"]) == OK
    # The last cycle of a killed run's parts is an earlier one.
    assert (
        main(["compare", str(a), str(write_parts(tmp_path / "c.h5")), "-q", "--include-invalid"])
        == REGRESSED
    )


def test_a_run_that_was_killed_before_its_first_cycle_is_a_regression(tmp_path, capsys):
    a, b = write(tmp_path / "a.h5"), write_parts(tmp_path / "b.h5", committed=(0, 0))
    assert main(["compare", str(a), str(b), "-q", "--include-invalid"]) == REGRESSED
    assert "MISSING OR INVALID" in capsys.readouterr().out


def test_sides_with_nothing_in_common_are_rejected(tmp_path, capsys):
    for side, algorithms in (("a", ("heal", "ring")), ("b", ("chord", "gaia"))):
        (tmp_path / side).mkdir()
        for algorithm in algorithms:
            write(tmp_path / side / f"{algorithm}.h5", config(run__algorithm=algorithm))
    assert main(["compare", str(tmp_path / "a"), str(tmp_path / "b"), "-q"]) == USAGE
    assert "no comparable runs" in capsys.readouterr().err


# Bits.


def test_different_bits_in_runs_that_must_agree_are_a_regression(tmp_path, capsys):
    accuracy = tables()["accuracy"]
    accuracy[4, 2] += np.float32(1e-7)
    a, b = (
        write(tmp_path / "a.h5"),
        write(tmp_path / "b.h5", accuracy=accuracy, train_loss=tables()["train_loss"]),
    )
    assert main(["compare", str(a), str(b), "-q"]) == REGRESSED
    text = " ".join(capsys.readouterr().out.split())
    assert (
        "NOT IDENTICAL: " in text
        and "the first difference is in cycles/accuracy from cycle 5 on" in text
    )
    assert "verdict: results not identical" in text


def test_a_table_that_only_one_side_has_is_named_and_not_a_difference_in_bits(tmp_path, capsys):
    a, b = write(tmp_path / "a.h5"), write(tmp_path / "b.h5")
    for path, name in ((a, "older"), (b, "younger")):
        with h5py.File(path, "a") as file:
            file[f"cycles/{name}"] = np.arange(len(file["cycles/cycle"]))
    assert main(["compare", str(a), str(b), "-q", "--json", str(tmp_path / "found.json")]) == OK
    out = capsys.readouterr().out
    assert (
        "only in A: table cycles/older\nonly in B: table cycles/younger\n" in out
        and "NOT IDENTICAL" not in out
    )
    found = json.loads((tmp_path / "found.json").read_text())
    assert found["agreed"] == 1 and found["only_a"] == found["only_b"] == found["left_out"] == []


@pytest.mark.parametrize("facts", [{"torch": "9"}, {"numpy": "9"}, {"healmpi": "9"}])
def test_other_versions_may_give_other_bits(tmp_path, facts):
    found = compare(write(tmp_path / "a.h5"), write(tmp_path / "b.h5", facts=facts, lift=0.001))
    assert not found.other_bits and not found.regressed and found.differences[0][0] in facts


def test_other_processor_instructions_may_give_other_bits(tmp_path):
    for name, capability in (("a", b"AVX2"), ("b", b"DEFAULT")):
        with h5py.File(write(tmp_path / f"{name}.h5", lift=0.001 * (name == "b")), "a") as file:
            file["ranks/cpu_capability"] = np.array([capability] * 2)
    found = compare(tmp_path / "a.h5", tmp_path / "b.h5")
    assert not found.other_bits and ("CPU capability", "AVX2", "DEFAULT") in found.differences


def test_times_and_the_order_of_message_kinds_are_not_compared(tmp_path):
    order = [4, 2, 3, 0, 1]
    made = tables()
    changed = {
        name: made[name][..., order] for name in made if name.startswith(("messages_", "bytes_"))
    }
    kinds = tuple(
        np.array(("cache_request", "cache_reply", "model", "global_model", "news_request"))[order]
    )
    found = compare(
        write(tmp_path / "a.h5"), write(tmp_path / "b.h5", scale=1.3, kinds=kinds, **changed)
    )
    assert (found.other_bits, found.agreed) == ((), 1)


def test_equal_real_runs_agree_and_a_modified_one_is_found(tmp_path):
    small = [
        "data.dataset=synthetic",
        "run.nodes=6",
        "run.cycles=3",
        "model.name=logistic",
        "faults.crash_cycle=2",
        "faults.crash_hubs=all",
    ]
    for name in ("a", "b"):
        execute(small, tmp_path / f"{name}.h5")
    assert compare(tmp_path / "a.h5", tmp_path / "b.h5").agreed == 1
    shutil.copy(tmp_path / "b.h5", tmp_path / "c.h5")
    with h5py.File(tmp_path / "c.h5", "a") as file:
        file["cycles/messages_in"][1, 3, 0] += 1
    damaged, *_ = compare(tmp_path / "a.h5", tmp_path / "c.h5").broken
    assert damaged.endswith("/cycles/messages_in does not match its stored SHA-256")
    with h5py.File(tmp_path / "c.h5", "a") as file:
        seal(file)
    (difference,) = compare(tmp_path / "a.h5", tmp_path / "c.h5").other_bits
    assert difference.endswith("the first difference is in cycles/messages_in from cycle 2 on")


# Reading.


def test_the_output_fits_into_80_columns(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for side in ("a", "b"):
        seeds(Path(side), 2, scale=1.0 + (side == "b"), lift=-0.1 * (side == "b"))
    invalid_run = write(Path("b/9.h5"), config(run__seed=9), verdict="INVALID")
    assert main(["compare", "a", "b", "-q"]) == REGRESSED and invalid_run.exists()
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80


def test_copies_of_a_run_count_once(tmp_path):
    a = seeds(tmp_path / "a", 2)
    shutil.copytree(a, tmp_path / "b")
    shutil.copy(tmp_path / "b" / "1.h5", tmp_path / "b" / "again.h5")
    found = compare(a, tmp_path / "b", Rules())
    assert [(pair.n_a, pair.n_b) for pair in found.pairs] == [(2, 2)] and found.agreed == 2
    assert any("is a copy of" in text for text in found.left_out)
