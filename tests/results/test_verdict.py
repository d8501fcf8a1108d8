"""The verdict, figures of merit and summary of a results file equal those worked out by hand."""

from __future__ import annotations

import json
import re
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.results.results_sample import (
    KINDS,
    config,
    finish,
    group_row,
    older,
    open_writer,
    random_run,
    write_run,
)

from healmpi.files.stored_options import hash_of
from healmpi.results import info, merge, verdict
from healmpi.results.schema import (
    GROUP_OUTCOMES,
)
from healmpi.results.writer import CycleRows, FaultRow


def spoil(rows: list[list[CycleRows]], name: str, where: tuple, value) -> None:
    getattr(rows[0][-1], name)[where] = value


def reasons_of(out: Path, rows, groups=(), **changes) -> list[str]:
    merge.merge(write_run(out, rows, groups, **changes), remove_parts=True, force=True)
    reasons = info.conclusion(out)[0]
    with h5py.File(out) as file:
        assert verdict.conclude(file).reasons == reasons
    return reasons


def reasons_with_facts(out: Path, **facts: tuple[int, int]) -> list[str]:
    """Return why a run on two ranks with these entries in /ranks is INVALID."""
    for rank, rows in enumerate(random_run(out, counts=(1, 1))):
        writer = open_writer(out, rank, 2, range(rank, rank + 1), 2, config(len(rows), 2))
        for one in rows:
            writer.append(one, [], [])
        finish(writer, 1, rank_facts={name: pair[rank] for name, pair in facts.items()})
    return info.conclusion(merge.merge(out, remove_parts=True))[0]


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("late_us", "who", "least_ms"),
    [
        ((0, 2000), None, None),
        ((5, 2001), "rank 1 was", "2.0"),
        ((9000, 3500), "ranks 0, 1 were", "3.5"),
    ],
)
def test_a_rank_is_too_busy_if_it_is_late_by_over_a_tenth_of_the_timeout(
    late_us, who, least_ms, tmp_path
):
    """Only the 99th percentile counts, not the latest deadline."""
    facts = {"late_p99_us": late_us, "late_most_us": (10**6, 10**6), "timeout_us": (20_000, 20_000)}
    found = reasons_with_facts(tmp_path / "a.h5", **facts)
    expected = (
        f"{who} too busy to measure: 1 % of the deadlines were missed by {least_ms} ms or more; "
        "the limit is 2.0 ms"
    )
    assert [reason[: len(expected)] for reason in found] == ([expected] if who else [])


@pytest.mark.parametrize(("late", "said"), [((20, 0), []), ((20, 4), ["6 %"])])
def test_at_most_a_twentieth_of_all_messages_between_ranks_may_be_late(late, said, tmp_path):
    found = reasons_with_facts(tmp_path / "a.h5", messages_crossed=(100, 300), messages_late=late)
    ending = " of the messages between ranks came too late"
    assert [reason.partition(ending)[0] for reason in found] == said


def test_a_run_without_wrong_numbers_is_valid(tmp_path):
    rows = random_run(tmp_path)
    spoil(rows, "trained", (0,), True)
    assert reasons_of(tmp_path / "a.h5", rows) == []


@pytest.mark.parametrize(
    ("name", "where", "value", "expected"),
    [
        ("messages_in", (0, 1), -1000, r"^model messages: \d+ sent, .* unaccounted for"),
        ("messages_dropped", (0, 0), 1, r"^test_ask messages: .* 1 too many"),
        (
            "loss",
            (1,),
            np.nan,
            "1 loss values of live nodes are not finite; the first is the loss of node 1 in cycle 3",
        ),
        ("train_loss", (0,), np.inf, "the first is the train_loss of node 0 in cycle 3"),
    ],
)
def test_wrong_numbers_make_a_run_invalid(tmp_path, name, where, value, expected):
    rows = random_run(tmp_path)
    spoil(rows, "trained", (0,), True)
    spoil(rows, name, where, value)
    (reason,) = reasons_of(tmp_path / "b.h5", rows)
    assert re.search(expected, reason), reason


def test_a_loss_that_was_not_measured_does_not_count_as_diverged(tmp_path):
    rows = random_run(tmp_path)
    spoil(rows, "trained", (0,), False)
    spoil(rows, "train_loss", (0,), np.nan)
    for name in ("accuracy", "loss"):
        spoil(rows, name, (1,), np.nan)
    assert reasons_of(tmp_path / "a.h5", rows) == []


def test_errors_of_groups_audit_and_ranks_make_a_run_invalid(tmp_path):
    rows = random_run(tmp_path)
    same = [group_row(1, 5), group_row(2, 5, reused=True, node=1)]
    assert reasons_of(tmp_path / "a.h5", rows, same) == []
    assert reasons_of(tmp_path / "b.h5", rows, [*same, group_row(3, 5, (0, 2))]) == [
        "the member lists reported for group 5 differ"
    ]
    assert reasons_of(tmp_path / "c.h5", rows, audit=["cycle 1, node 0: off"]) == [
        "audit: cycle 1, node 0: off"
    ]
    assert reasons_of(tmp_path / "d.h5", rows, survivors_finished=False) == [
        "ranks 0, 1 reported that some live nodes did not finish"
    ]
    assert reasons_of(tmp_path / "e.h5", rows, asked=4) == [
        "the run is not complete: 3 cycles were recorded in all parts"
    ]
    many = reasons_of(tmp_path / "f.h5", rows, audit=[f"{i} " + "x" * 1000 for i in range(300)])
    assert len(many) == 100 and many[-1] == "audit: and 201 more"


def test_figures_of_merit_equal_values_computed_by_hand(tmp_path):
    rows = random_run(tmp_path, counts=(2, 2), cycles=4)
    for rank, mine in enumerate(rows):
        for cycle, one in enumerate(mine):
            one.accuracy[:] = np.nan if cycle == 3 else [0.8 + 0.1 * cycle, 0.7 + 0.1 * cycle]
            one.own_accuracy[:] = [0.5, 0.6] if rank == 0 else [np.nan, 0.9]
            one.alive[:] = [True, rank == 0 or cycle == 0]
            one.is_hub[:] = [rank == 0, True]
            one.seconds[:] = [1, 2, 3, 4, 0, 90]
            one.messages_out[:], one.messages_in[:], one.bytes_out[:] = 1, 1, 10
            one.messages_out[0, 0] = one.messages_in[0, 0] = 3
    groups = [
        group_row(1, 5),
        group_row(1, 5, node=1),
        group_row(2, 5, reused=True),
        group_row(3, 6, outcome=1),
        group_row(4, 7, (0,), outcome=2),
    ]
    assert reasons_of(tmp_path / "a.h5", rows, groups) == []
    found = {figure.name: figure.value for figure in info.conclusion(tmp_path / "a.h5")[1]}
    expected = {
        "accuracy_mean": 2.9 / 3,
        "accuracy_std": np.std([1.0, 0.9, 1.0]),
        "accuracy_min": 0.9,
        "own_accuracy_mean": 0.55,
        "cycles_to_0.85": 2,
        "cycles_to_0.90": 3,
        "cycles_to_0.95": 3,
        "bytes_to_0.85": 2 * 40 * len(KINDS),
        "bytes_to_0.90": 3 * 40 * len(KINDS),
        "bytes_to_0.95": 3 * 40 * len(KINDS),
        "live_nodes": 3,
        "hubs": 2,
        "wall_s": 2.0,
        "cycles_per_s": 2.0,
        "train_share": 0.01,
        "messaging_share": 0.02,
        "wait_share": 0.03,
        "group_share": 0.04,
        "harness_share": 0.0,
        "evaluation_share": 0.9,
        "messages_per_cycle": 4 * len(KINDS) + 4,
        "model_messages_per_cycle": 8,
        "bytes_per_cycle": 40 * len(KINDS),
        "groups_created": 1,
        "groups_reused": 1,
        "groups_abandoned": 1,
    }
    assert set(found) == set(expected) | {"loss_mean"}
    for name, value in expected.items():
        assert found[name] == pytest.approx(value, abs=1e-6), name


def test_a_run_without_learning_has_no_figures_of_learning(tmp_path):
    rows = random_run(tmp_path)
    for one in (one for mine in rows for one in mine):
        one.accuracy[:] = one.loss[:] = one.train_loss[:] = np.nan
        one.trained[:] = False
    assert reasons_of(tmp_path / "a.h5", rows, model_digests=[]) == []
    names = {figure.name for figure in info.conclusion(tmp_path / "a.h5")[1]}
    assert "hubs" in names and not any(
        name.startswith(("accuracy", "loss", "cycles_to")) for name in names
    )
    assert "accuracy" not in info.describe(tmp_path / "a.h5")


def test_an_incomplete_run_has_only_this_reason_for_invalid(tmp_path):
    rows = random_run(tmp_path)
    spoil(rows, "messages_in", (0, 1), -1000)
    assert reasons_of(tmp_path / "a.h5", rows, asked=9) == [
        "the run is not complete: 3 cycles were recorded in all parts"
    ]


def test_a_run_without_survivors_has_no_final_accuracy(tmp_path):
    rows = random_run(tmp_path, counts=(2,))
    rows[0][-1].alive[:] = False
    assert reasons_of(tmp_path / "a.h5", rows) == []
    found = {figure.name: figure.value for figure in info.conclusion(tmp_path / "a.h5")[1]}
    assert found["live_nodes"] == 0 and not {
        "accuracy_mean",
        "accuracy_min",
        "own_accuracy_mean",
        "loss_mean",
    } & set(found)


def test_a_summary_shows_faults_groups_and_figures(tmp_path):
    rows = random_run(tmp_path)
    faults = [
        FaultRow(1, 4, -1, "none", "crash of all hubs hit nobody"),
        FaultRow(2, 9, 0, "crash", "start"),
    ]
    alone = group_row(1, 5, (0,), outcome=GROUP_OUTCOMES.index("alone"))
    out = merge.merge(write_run(tmp_path / "a.h5", rows, [alone], faults), remove_parts=True)
    with h5py.File(out) as file:
        assert file["faults/node"][:].tolist() == [-1, 0]
        assert file["groups"].attrs["outcomes"][file["groups/outcome"][0]] == "alone"
    text = info.describe(out)
    for line in (
        "faults: 1 node hit",
        "  cycle 1: crash of all hubs hit nobody",
        "  cycle 2: crash of 1 node (start)",
        "hub groups: 1 report",
    ):
        assert f"\n{line}" in text
    assert (
        "(alone 1)" in text
        and "hubs*" in text
        and "* nodes that consider themselves hubs\n" in text
    )
    assert all(f"\n  {figure.name} " in text for figure in info.conclusion(out)[1])
    short, conclusion = info.ending(out)
    # compared as strings, since a figure can be NaN
    assert str(conclusion) == str(info.conclusion(out))
    assert (
        "verdict" not in short and "figures of merit" not in short and "faults: 1 node hit" in short
    )
    assert set(short.splitlines()) < set(text.splitlines())


@pytest.mark.parametrize(
    ("chosen", "title"),
    [
        ({"run": {"algorithm": "heal"}}, "heal"),
        (
            {
                "run": {"algorithm": "custom"},
                "topology": {"name": "ring"},
                "rule": {"name": "gossip"},
            },
            "ring+gossip",
        ),
        (
            {
                "run": {"algorithm": "custom"},
                "topology": {"name": "", "factory": "tree:Tree"},
                "rule": {"name": "gossip"},
            },
            "tree:Tree+gossip",
        ),
    ],
)
def test_a_file_without_a_title_is_named_after_its_options(tmp_path, chosen, title):
    out = older(
        merge.merge(write_run(tmp_path / "a.h5", random_run(tmp_path)), remove_parts=True), "1.1"
    )
    with h5py.File(out, "r+") as file:
        file["config"].attrs.update(
            {"json": json.dumps(chosen), "hash": hash_of(json.dumps(chosen))}
        )
    assert info.describe(out).startswith(f"{title}: 3 nodes on 2 ranks")
