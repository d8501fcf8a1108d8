"""Accuracy, traffic, times and recoveries of a run equal values computed by hand."""

from __future__ import annotations

import dataclasses
from csv import DictReader

import h5py
import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import metrics
from healmpi_analysis.groups import baselines_of, group_records, is_central
from healmpi_analysis.metrics import final_distance
from healmpi_analysis.records import read_record, read_records
from healmpi_analysis.recovery import (
    BEFORE,
    FAULT_FREE_RUN,
    NEVER,
    episodes,
    fault_free_runs,
    recoveries,
)
from healmpi_analysis.series import TABLES
from healmpi_analysis.source import BLOCK_BYTES, open_source
from healmpi_analysis.tables import all_tables, recovery_table, target_table
from support.analysis.analysis_sample import (
    CYCLES,
    MEANS,
    NODES,
    config,
    set_faults,
    tables,
    write,
    write_parts,
)


def records_of(*paths):
    records, refused = read_records(list(paths))
    assert not refused
    return records


# A single file.


def test_accuracy_is_the_mean_over_live_nodes(tmp_path):
    series = read_record(write(tmp_path / "a.h5")).series
    assert series.index.tolist() == [1, 2, 3, 4, 5, 6]
    assert series["accuracy"].tolist() == pytest.approx(MEANS, abs=1e-6)
    assert series["accuracy_std"].tolist() == pytest.approx(
        [0.02] * 2 + [0.02 * np.sqrt(2 / 3)] * 4, abs=1e-6
    )
    assert series["accuracy_min"].tolist() == pytest.approx(
        [mean - 0.02 for mean in MEANS], abs=1e-6
    )
    assert series["evaluated"].tolist() == series["live"].tolist() == [4, 4, 3, 3, 3, 3]
    assert series["hubs"].tolist() == [1, 1, 0, 1, 1, 1]


def test_traffic_is_counted_for_all_and_for_hubs_and_others(tmp_path):
    record = read_record(write(tmp_path / "a.h5"))
    series = record.series
    # 12 from each live node, and 5 more from a hub
    assert series["messages"].tolist() == [
        53,
        53,
        36,
        41,
        41,
        41,
    ]
    assert series["model_messages"].tolist() == [13, 13, 6, 11, 11, 11]
    assert (series["bytes"] == 100 * series["messages"]).all()
    assert series["hub_messages"].tolist() == [17, 17, 0, 17, 17, 17]
    # Node 3 accepts all messages, which counts as load of a node that is not a hub.
    assert series["other_messages"].tolist() == [
        36 + 53,
        36 + 53,
        36 + 36,
        24 + 41,
        24 + 41,
        24 + 41,
    ]
    assert metrics.load(record, "messages") == (
        17.0,
        pytest.approx((89 * 2 + 72 + 65 * 3) / (3 * 3 + 2 * 3)),
    )
    assert metrics.messages_per_cycle(record) == pytest.approx(265 / 6)
    assert record.kind_messages[0].tolist() == [40, 0, 8, 5, 0]


def test_seconds_are_those_of_the_slowest_rank_without_harness_and_evaluation(tmp_path):
    record = read_record(write(tmp_path / "a.h5"))
    # the second rank waits 0.01 s per node
    assert record.series["seconds"].tolist() == pytest.approx([2 * 0.16] * 6)
    assert record.series["elapsed"].tolist() == pytest.approx(0.32 * np.arange(1, 7))
    assert record.series["wall_seconds"].tolist() == pytest.approx([2 * 0.66] * 6)
    assert record.rank_seconds[:, 0].tolist() == pytest.approx([1.2, 1.2])
    assert record.rank_seconds[:, 2].tolist() == pytest.approx([0.0, 0.12])
    assert metrics.cycles_per_second(record) == pytest.approx(1 / 0.32)
    assert metrics.wall_seconds(record) == 10.0
    assert metrics.phase_shares(record)["train"] == pytest.approx(0.1 / 0.355)


def test_cycles_and_seconds_to_an_accuracy(tmp_path):
    record = read_record(write(tmp_path / "a.h5"))
    assert [metrics.cycles_to(record, target) for target in (0.85, 0.95)] == [2, 6]
    assert metrics.seconds_to(record, 0.85) == pytest.approx(0.64)
    assert np.isnan(metrics.cycles_to(record, 0.99)) and np.isnan(metrics.seconds_to(record, 0.99))
    assert metrics.final_score(record.held) == pytest.approx(0.96)


def test_recovery_ends_when_hubs_are_stable_and_accuracy_has_recovered(tmp_path):
    (one,) = recoveries(read_record(write(tmp_path / "a.h5")))
    assert (one.episode.kind, one.episode.first, one.episode.nodes, one.episode.hubs) == (
        "crash",
        3,
        1,
        1,
    )
    assert (one.hub_cycles, one.hub_seconds) == (1, pytest.approx(0.32))
    assert one.score_drop == pytest.approx(0.9 - 0.7)
    assert (one.score_cycles, one.score_seconds) == (2, pytest.approx(0.64))


def test_a_node_that_is_a_hub_for_one_cycle_is_not_a_stable_hub(tmp_path):
    hub = tables()["is_hub"]
    # Node 2 considers itself a hub in the cycle of the crash, node 1 from the next one on.
    hub[2, 2] = 1
    (one,) = recoveries(read_record(write(tmp_path / "a.h5", is_hub=hub)))
    assert one.hub_cycles == 1


def test_consecutive_cycles_of_churn_are_one_episode(tmp_path):
    hit = ((2, 1), (2, 2), (3, 1), (5, 3))
    rows = [*((cycle, -1, node, "churn", "") for cycle, node in hit), (6, -1, -1, "none", "")]
    found = episodes(read_record(set_faults(write(tmp_path / "a.h5"), *rows)))
    assert [(one.first, one.last, one.nodes) for one in found] == [(2, 3, 2), (5, 5, 1)]


def test_lowest_accuracy_is_given_with_and_without_newcomers(tmp_path):
    fields, accuracy = tables(), tables()["accuracy"]
    fields["incarnation"][2:, 1] = 1
    accuracy[2, 1] = 0.1
    (one,) = recoveries(
        read_record(write(tmp_path / "a.h5", incarnation=fields["incarnation"], accuracy=accuracy))
    )
    assert one.score_drop == pytest.approx(0.9 - (0.1 + 0.68 + 0.7) / 3, abs=1e-6)
    assert one.settled_drop == pytest.approx(0.9 - (0.68 + 0.7) / 2, abs=1e-6)


def test_a_fault_without_a_node_is_an_episode(tmp_path):
    path = write(tmp_path / "a.h5")
    with h5py.File(path, "a") as file:
        file["faults/kind"][...], file["faults/node"][...], file["faults/detail"][...] = (
            b"loss",
            -1,
            b"0.1",
        )
    (one,) = episodes(read_record(path))
    assert (one.kind, one.nodes, one.hubs) == ("loss", 0, 0)


def test_cycles_without_evaluation_and_unsampled_nodes_have_no_accuracy(tmp_path):
    accuracy = tables()["accuracy"]
    accuracy[[0, 2, 4]] = np.nan
    accuracy[:, 1] = np.nan
    record = read_record(write(tmp_path / "a.h5", accuracy=accuracy))
    assert record.accuracy.index.tolist() == [2, 4, 6]
    assert record.accuracy[2] == pytest.approx(0.9 + 0.02 / 3, abs=1e-6)


# Recovery compared with the fault-free run.

QUIET = {"faults__crash_hubs": "none"}
FLAT = np.where(tables()["alive"] != 0, np.float32(0.8), np.float32(np.nan))
"""Accuracies that stay at 0.8. Compared with the value before the fault, the run recovers
immediately.
"""


def rising(to: float) -> np.ndarray:
    """Return accuracies of all nodes that are 0.8 until the crash and then rise linearly to this
    value.
    """
    return np.repeat(
        np.interp(np.arange(1, CYCLES + 1), [2, CYCLES], [0.8, to])[:, None], NODES, axis=1
    ).astype(np.float32)


def recovery_beside(tmp_path, accuracy, quiet_accuracy, **quiet):
    """Return the recovery of a run, compared with a fault-free run whose configuration differs in
    `quiet`.
    """
    records = records_of(
        write(tmp_path / "a.h5", accuracy=accuracy),
        write(tmp_path / "b.h5", config(**(QUIET | quiet)), accuracy=quiet_accuracy),
    )
    (one,) = recoveries(records[0], fault_free_runs(records).get(records[0].path))
    return one


def test_nodes_that_stop_learning_while_the_fault_free_run_improves_never_recover(tmp_path):
    one = recovery_beside(tmp_path, FLAT, rising(0.9))
    assert (one.against, one.score_cycles, one.score_seconds) == (
        FAULT_FREE_RUN,
        NEVER,
        NEVER,
    )
    assert (one.score_gap, one.final_gap) == (
        pytest.approx(0.1, abs=1e-6),
        pytest.approx(0.1, abs=1e-6),
    )


def test_accuracy_has_recovered_when_it_reaches_that_of_the_fault_free_run(tmp_path):
    caught = rising(0.9)
    caught[3:5] -= 0.02
    one = recovery_beside(tmp_path, caught, rising(0.9))
    assert (one.score_cycles, one.score_gap, one.final_gap) == (
        3,
        pytest.approx(0.02, abs=1e-6),
        0,
    )


def test_a_run_that_drops_no_more_than_the_fault_free_one_has_lost_nothing(tmp_path):
    falling = rising(0.6)
    one = recovery_beside(tmp_path, falling, falling)
    assert (one.score_cycles, one.score_gap) == (0, 0) and one.score_drop == pytest.approx(
        0.2, abs=1e-6
    )


@pytest.mark.parametrize(
    "other",
    [{"run__seed": 2}, {"rule__fanout": 2}, {"evaluation__every": 2}, {"run__algorithm": "ring"}],
)
def test_the_fault_free_run_must_differ_only_in_its_faults(tmp_path, other):
    one = recovery_beside(tmp_path, FLAT, rising(0.9), **other)
    assert (one.against, one.score_cycles) == (BEFORE, 0)


@pytest.mark.parametrize(
    "other",
    [{"faults__crash_cycle": 9}, {"results__save_models": True}, {"limits__step_timeout_s": 9.0}],
)
def test_the_fault_free_run_may_differ_in_options_that_do_not_affect_results(tmp_path, other):
    assert recovery_beside(tmp_path, FLAT, rising(0.9), **other).against == FAULT_FREE_RUN


def test_recovery_is_unknown_if_the_run_ends_with_the_fault(tmp_path):
    low = tables()["accuracy"]
    low[-1] -= 0.5
    path = set_faults(write(tmp_path / "a.h5", accuracy=low), (CYCLES, 0, 1, "crash", "start"))
    (one,) = recoveries(read_record(path))
    assert np.isnan(one.score_cycles) and np.isnan(one.hub_cycles) and one.score_gap > 0.4


def test_hubs_that_do_not_recover_are_reported_as_never_and_runs_without_hubs_as_missing(tmp_path):
    hub = np.zeros((CYCLES, NODES), np.int8)
    hub[:2, 0] = 1
    (one,) = recoveries(read_record(write(tmp_path / "a.h5", is_hub=hub)))
    assert one.hub_cycles == one.hub_seconds == NEVER
    (one,) = recoveries(read_record(write(tmp_path / "b.h5", is_hub=hub, hub_count=0)))
    assert np.isnan(one.hub_cycles)


def test_never_is_distinct_from_missing_in_every_table_format(tmp_path):
    hub = np.zeros((CYCLES, NODES), np.int8)
    hub[:2, 0] = 1
    paths = [
        write(tmp_path / "a.h5", is_hub=hub, accuracy=FLAT),
        write(tmp_path / "b.h5", config(**QUIET), accuracy=rising(0.9)),
    ]
    table = recovery_table(group_records(records_of(*paths)))
    (row,) = table.rows()
    assert row[5:9] == ["0 of 1", "never", "never", FAULT_FREE_RUN] and row[10:13] == [
        "0 of 1",
        "never",
        "never",
    ]
    assert table.frame["accuracy_cycles"][0] == NEVER
    (csv,) = DictReader(table.csv().splitlines())
    assert (
        csv["hub_cycles"] == csv["accuracy_cycles"] == csv["accuracy_seconds"] == "never"
        and csv["accuracy_cycles_low"] == ""
    )
    assert "| never |" in table.markdown() and "never &" in table.latex()
    targets = target_table(group_records(records_of(*paths))).rows()
    assert next(row[1:] for row in targets if row[2] == "0 of 1") == [
        "0.85",
        "0 of 1",
        "never",
        "never",
        "never",
    ]


def test_the_table_names_what_accuracy_is_compared_with(tmp_path):
    (row,) = recovery_table(group_records(records_of(write(tmp_path / "a.h5")))).rows()
    assert row[8] == BEFORE == "the last value before"


# Positions of faults on the time axis, on which c is the end of cycle c.


@pytest.mark.parametrize(
    ("row", "begins"),
    [
        ((3, 20, 0, "crash", "start"), (2.0, 2.5)),
        ((3, 20, 0, "crash", "in_reduction"), (2.4, 2.6)),
        ((3, -1, 0, "crash", "after_send"), (3.0, 3.0)),
        ((3, 20, 0, "churn", "incarnation 1"), (2.0, 2.5)),
    ],
)
def test_a_fault_of_a_cycle_lies_between_its_end_and_the_one_before(tmp_path, row, begins):
    (one,) = episodes(read_record(set_faults(write(tmp_path / "a.h5"), row)))
    assert (
        begins[0] <= one.begins == one.ends <= begins[1]
        and (begins[0] == 3.0 or one.begins > 2.0)
        and not one.lasts
    )


def test_churn_is_shaded_from_the_start_of_its_first_to_the_end_of_its_last_cycle(
    tmp_path,
):
    rows = [(cycle, 9 * cycle, 1, "churn", "incarnation 1") for cycle in (3, 4)]
    (one,) = episodes(read_record(set_faults(write(tmp_path / "a.h5"), *rows)))
    assert 2.0 < one.begins < 2.5 and one.ends == 4.0 and one.lasts


@pytest.mark.parametrize(
    ("faults", "last"),
    [
        ({"loss_fraction": 0.1, "loss_first_cycle": 2, "loss_last_cycle": 4}, 4),
        ({"loss_fraction": 0.1, "loss_first_cycle": 2, "loss_last_cycle": 0}, CYCLES),
        ({"plan": [{"kind": "loss", "cycle": 2, "last_cycle": 5, "fraction": 0.1}]}, 5),
        (
            {"plan": [{"kind": "loss", "cycle": 2, "last_cycle": 2**31 - 1, "fraction": 0.1}]},
            CYCLES,
        ),
        ({"plan": [{"kind": "loss", "cycle": 2, "fraction": 0.1}]}, 2),
    ],
)
def test_message_loss_is_shaded_until_the_end_of_its_last_cycle(tmp_path, faults, last):
    settings = config(**{f"faults__{name}": value for name, value in faults.items()})
    (one,) = episodes(
        read_record(set_faults(write(tmp_path / "a.h5", settings), (2, 9, -1, "loss", "10% loss")))
    )
    assert (one.first, one.last, one.begins, one.ends) == (2, last, 1.0, last) and one.lasts


# Sampled evaluation.


def test_distinct_models_are_counted_among_the_evaluated_nodes(tmp_path):
    crc = tables()["model_crc32"]
    # Two of four nodes are evaluated, and one of them dies.
    crc[:, 2:] = 0
    series = read_record(write(tmp_path / "a.h5", model_crc32=crc)).series
    assert series["models_seen"].tolist() == [2, 2, 1, 1, 1, 1] and series[
        "distinct_models"
    ].tolist() == [2, 2, 1, 1, 1, 1]
    assert series["live"].tolist() == [4, 4, 3, 3, 3, 3]


# Skewed labels.


def skewed(path, **more):
    """Write a file with accuracies on own labels and for three classes. The last cycle has no
    evaluation.
    """
    own = tables()["accuracy"] + np.float32(0.02)
    classes = np.linspace(0, 1, 3 * CYCLES, dtype=np.float32).reshape(CYCLES, 3)
    own[-1], classes[-1] = np.nan, np.nan
    return write(path, own_accuracy=own, class_accuracy=classes, **more)


def test_accuracy_on_own_labels_and_by_class_is_read_if_the_file_has_it(tmp_path):
    record = read_record(skewed(tmp_path / "a.h5"))
    assert record.series["own_accuracy"].tolist()[:5] == pytest.approx(
        [mean + 0.02 for mean in MEANS[:5]], abs=1e-6
    )
    assert metrics.own_score(record) == pytest.approx(0.92, abs=1e-6)
    assert metrics.class_accuracy(record).tolist() == pytest.approx([12 / 17, 13 / 17, 14 / 17])
    found = {table.name: table for table in all_tables(group_records([record]))}
    assert "on own labels" in [column.header for column in found["accuracy"].columns]
    assert found["class_accuracy"].rows() == [
        ["heal", "1", "0.706 (class 0)", "0.706", "0.765", "0.824"]
    ]


def test_files_and_parts_without_accuracy_by_class_have_none(tmp_path):
    for record in (
        read_record(write(tmp_path / "a.h5")),
        read_record(write_parts(tmp_path / "b.h5")),
    ):
        assert (
            record.series["own_accuracy"].isna().all() and metrics.class_accuracy(record).size == 0
        )
        found = {table.name: table for table in all_tables(group_records([record]))}
        assert "class_accuracy" not in found and "on own labels" not in [
            column.header for column in found["accuracy"].columns
        ]


def test_bytes_are_counted_until_an_accuracy_is_reached(tmp_path):
    record = read_record(write(tmp_path / "a.h5"))
    assert metrics.bytes_to(record, 0.85) == 100 * (53 + 53) and np.isnan(
        metrics.bytes_to(record, 0.99)
    )
    (row,) = [row for row in target_table(group_records([record])).rows() if row[1] == "0.85"]
    assert row[-1] == "10.6 kB"


# Centralized training.


def central(path, seed=1, **changes):
    """Write a run of one node that sends nothing. The algorithm's name does not reveal this."""
    settings = config(
        run__algorithm="upper", run__nodes=1, run__seed=seed, faults__crash_hubs="none", **changes
    )
    alone = {name: table[:, 1:2] for name, table in tables().items()}
    for name in alone:
        if name.startswith(("messages", "bytes")):
            alone[name] = 0 * alone[name]
    return write(path, settings, nodes=1, ranks=1, **alone)


def test_centralized_training_is_recognized_by_one_node_and_no_messages(tmp_path):
    paths = [
        write(tmp_path / "a.h5"),
        central(tmp_path / "b.h5"),
        central(tmp_path / "c.h5", seed=2, data__partition="shards"),
    ]
    paths += [
        central(tmp_path / "d.h5", data__dataset="mnist10k"),
        central(tmp_path / "e.h5", model__hidden=[9]),
    ]
    groups = group_records(records_of(*paths))
    assert [is_central(group) for group in groups] == [False, True, True, True, True]
    # Runs with another seed, data set or model are not a baseline for this one.
    (one,) = baselines_of(groups[:1], groups)
    assert [run.path.name for run in one.runs] == ["b.h5"] and one.label.endswith("all data (n=1)")


def test_centralized_training_matches_whatever_the_partition_and_initial_models(tmp_path):
    paths = [
        write(tmp_path / "a.h5"),
        central(tmp_path / "b.h5", data__partition="shards", model__initial="independent"),
    ]
    groups = group_records(records_of(*paths))
    (one,) = baselines_of(groups[:1], groups)
    assert one.label == "upper, all data (n=1)"


# Consensus.


def test_consensus_is_computed_from_checksums_and_saved_models(tmp_path):
    models = np.array([[9, 9], [1, 0], [-1, 0], [0, 0]], np.float32)  # node 0 is dead
    path = write(tmp_path / "a.h5", models=models)
    assert read_record(path).series["distinct_models"].tolist() == [4, 4, 3, 3, 1, 1]
    with open_source(path) as source:
        assert final_distance(source) == pytest.approx(np.sqrt(2 / 3))
    with open_source(write(tmp_path / "b.h5")) as source:
        assert np.isnan(final_distance(source))


def test_reading_in_blocks_of_any_size_gives_the_same_record(tmp_path, monkeypatch):
    path = write(tmp_path / "a.h5")
    whole = read_record(path)
    monkeypatch.setattr("healmpi_analysis.source.BLOCK_BYTES", 1)
    with open_source(path) as source:
        assert len(list(source.blocks(["alive"]))) == CYCLES
    assert read_record(path).series.equals(whole.series)


def test_a_block_of_a_large_run_stays_within_its_memory_limit(tmp_path):
    with open_source(write(tmp_path / "a.h5")) as source:
        source.cycles = np.arange(1000)
        source.facts = dataclasses.replace(source.facts, nodes=1000)
        steps = [stop - start for start, stop in source.blocks(TABLES)]
    # At most 8 B for each number of a node: 7 single values, 6 phases, and 4 tables with 5 kinds.
    assert sum(steps) == 1000 and max(steps) * 8 * 1000 * (7 + 6 + 4 * 5) <= BLOCK_BYTES < 2 * max(
        steps
    ) * 8 * 1000 * (7 + 6 + 4 * 5)
