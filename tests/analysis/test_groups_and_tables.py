"""Runs are grouped by what differs between them, and tables show their numbers in every format."""

from __future__ import annotations

import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis import statistics
from healmpi_analysis.formatting import number, size
from healmpi_analysis.groups import by_ranks, group_records
from healmpi_analysis.records import read_record, read_records
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.tables import all_tables
from healmpi_analysis.timing import scaling
from support.analysis.analysis_sample import config, write


def records_of(*paths):
    records, refused = read_records(list(paths))
    assert not refused
    return records


# Statistics and formatting.


def test_statistics_equal_values_computed_by_hand():
    assert statistics.harmonic_mean([1, 2, 4]) == pytest.approx(3 / 1.75)
    assert (
        np.isnan(statistics.harmonic_mean([1, 0]))
        and np.isnan(statistics.spread([1]))
        and np.isnan(statistics.percentile([1], 10))
    )
    assert statistics.spread([1, 2, 3]) == 1 and statistics.median([1, np.nan, 3]) == 2


def test_numbers_and_sizes_are_formatted_for_readers():
    assert [number(value, 2) for value in (1.005, np.nan, np.inf)] == ["1.00", "-", "infinite"]
    assert [size(value) for value in (0, 999, 1000, 1.5e6, 2e13, np.nan)] == [
        "0 B",
        "999 B",
        "1 kB",
        "1.5 MB",
        "20 TB",
        "-",
    ]


# Scenarios and groups.


def test_runs_that_differ_only_in_seed_and_ranks_are_one_group(tmp_path):
    ring = {"run__algorithm": "ring", "topology__name": "ring"}
    paths = [
        write(tmp_path / "1.h5"), write(tmp_path / "2.h5", config(run__seed=2), ranks=1), write(tmp_path / "3.h5", config(**ring)),
        write(tmp_path / "4.h5", config(rule__fanout=2)), write(tmp_path / "5.h5", config(faults__crash_hubs="none", **ring)),
    ]  # fmt: skip
    groups = group_records(records_of(*paths))
    assert [(group.label, len(group.runs)) for group in groups] == [
        ("heal fanout=1, crash_hubs=all, crash_cycle=3", 2),
        ("heal fanout=2, crash_hubs=all, crash_cycle=3", 1),
        ("ring, no faults", 1),
        ("ring, crash_hubs=all, crash_cycle=3", 1),
    ]
    assert [group.label for group in by_ranks(groups)][:2] == [
        "heal fanout=1, crash_hubs=all, crash_cycle=3, 1 rank",
        "heal fanout=1, crash_hubs=all, crash_cycle=3, 2 ranks",
    ]


def test_a_skewed_partition_is_in_the_name_even_if_another_field_differs(tmp_path):
    plain, skewed = (
        {"data__dataset": "a", "data__partition": "iid"},
        {"data__dataset": "b", "data__partition": "shards"},
    )
    paths = [
        write(tmp_path / f"{number}.h5", config(**one))
        for number, one in enumerate((plain, skewed))
    ]
    variants = [group.variant for group in group_records(records_of(*paths))]
    assert variants == ["heal dataset=a", "heal dataset=b partition=shards"]


SAID = {
    "all hubs crash at 3": {"crash_hubs": "all"},
    "3 best connected crash at 3": {"crash_best_connected": 3},
    "30% crash at 3": {"crash_fraction": 0.3},
    "30% crash at 3, hubs spared": {"crash_fraction": 0.3, "spare_hubs": True},
    "30% loss 2-4": {"loss_fraction": 0.3, "loss_first_cycle": 2, "loss_last_cycle": 4},
    "30% loss 1-end": {"loss_fraction": 0.3, "loss_first_cycle": 1, "loss_last_cycle": 0},
    "all hubs crash at 3 (in reduction)": {"crash_hubs": "all", "crash_point": "in_reduction"},
}


@pytest.mark.parametrize("said", [True, False], ids=["in words", "before schema 1.2"])
def test_faults_of_different_kinds_are_different_scenarios(tmp_path, said):
    paths = []
    for place, (words, faults) in enumerate(SAID.items()):
        settings = config(
            **(
                {"faults__crash_hubs": "none"}
                | {f"faults__{name}": value for name, value in faults.items()}
            )
        )
        paths.append(write(tmp_path / f"{place}.h5", settings, scenario=words if said else ""))
    groups = group_records(records_of(*paths))
    assert (
        len({group.scenario for group in groups})
        == len({group.label for group in groups})
        == len(SAID)
    )
    assert {group.variant for group in groups} == {"heal"}
    assert not said or {group.scenario for group in groups} == set(SAID)


@pytest.mark.parametrize("words", ["2 nodes crash at 3", ""])
def test_other_victims_are_another_scenario_even_if_its_description_is_the_same(tmp_path, words):
    changes = [{"faults__crash_nodes": nodes} for nodes in ([0, 1], [2, 3])]
    changes += [{"faults__crash_nodes": [0, 1], "run__algorithm": "ring"}]
    paths = [
        write(tmp_path / f"{place}.h5", config(faults__crash_hubs="none", **more), scenario=words)
        for place, more in enumerate(changes)
    ]
    groups = group_records(records_of(*paths))
    first, second, ring = (group.scenario for group in groups)
    assert first != second and first == ring and "[0, 1]" in first and "[2, 3]" in second
    assert [group.variant for group in groups] == ["heal", "heal", "ring"]


def test_another_model_of_newcomers_is_another_scenario_only_with_churn(tmp_path):
    def of(name, **faults):
        settings = config(
            faults__crash_hubs="none",
            **{f"faults__{field}": value for field, value in faults.items()},
        )
        return write(tmp_path / name, settings)

    churned = [
        of(f"{model}.h5", churn_fraction=0.1, newcomer_model=model)
        for model in ("random", "initial")
    ]
    assert len({record.scenario for record in records_of(*churned)}) == 2
    assert read_record(of("c.h5", newcomer_model="initial")).scenario == FAULT_FREE


def test_runs_without_faults_are_one_group_whatever_their_fault_options(tmp_path):
    paths = [
        write(
            tmp_path / f"{cycle}.h5", config(faults__crash_hubs="none", faults__crash_cycle=cycle)
        )
        for cycle in (3, 9)
    ]
    (group,) = group_records(records_of(*paths))
    assert (group.scenario, len(group.runs)) == (FAULT_FREE, 2)


def test_a_single_group_is_named_after_its_algorithm(tmp_path):
    assert [group.label for group in group_records(records_of(write(tmp_path / "a.h5")))] == [
        "heal"
    ]


def test_scaling_equals_values_computed_by_hand(tmp_path):
    one, two = write(tmp_path / "1.h5", ranks=1), write(tmp_path / "2.h5", ranks=2)
    base, more = scaling(by_ranks(group_records(records_of(one, two))), "strong")
    assert (base.ranks, base.seconds, base.speed_up) == (1, pytest.approx(0.62), 1)
    assert (more.base_seconds, more.seconds) == (pytest.approx(0.62), pytest.approx(0.32))
    assert (more.speed_up, more.efficiency) == (
        pytest.approx(0.62 / 0.32),
        pytest.approx(0.31 / 0.32),
    )
    assert scaling(by_ranks(group_records(records_of(one, two))), "weak") == []


def test_tables_show_the_same_numbers_in_every_format(tmp_path):
    paths = [
        write(tmp_path / f"{seed}.h5", config(run__seed=seed), lift=lift)
        for seed, lift in ((1, -0.02), (2, 0.0), (3, 0.02))
    ]
    found = {table.name: table for table in all_tables(group_records(records_of(*paths)))}
    assert list(found) == ["accuracy", "time_to_accuracy", "traffic", "load", "time", "recovery"]
    row = found["accuracy"].frame.iloc[0]
    assert (row["n"], row["mean"], row["std"]) == (
        3,
        pytest.approx(0.96),
        pytest.approx(0.02, rel=1e-4),
    )
    # Student's t for three values is 4.3027. No accuracy exceeds 1.
    assert (row["mean_low"], row["mean_high"]) == (
        pytest.approx(0.96 - 4.3027 * 0.02 / 3**0.5, abs=1e-5),
        1,
    )
    assert (
        row["mean_bounds"] == "interval"
        and found["time_to_accuracy"].frame["cycles_bounds"].eq("range").all()
    )
    assert found["time"].frame.iloc[0]["rate"] == pytest.approx(1 / 0.32)
    reached = found["time_to_accuracy"].frame.set_index("target")
    # One seed only reaches 0.94.
    assert reached.loc[0.95, "reached"] == 2 and reached.loc[0.95, "cycles"] == 6
    assert found["accuracy"].csv().splitlines()[0].startswith("group,n,mean,mean_low,mean_high")
    assert "| heal | 3 | 0.9600 [" in found["accuracy"].markdown()
    latex = found["time"].latex()
    assert r"train \%" in latex and r"\toprule" in latex and "95 %" not in latex
