"""Results files and parts have the declared and documented datasets, and older versions are read."""

from __future__ import annotations

import re
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import ROOT
from support.results.results_sample import (
    KIND_COUNT,
    config,
    finish,
    group_row,
    make_rows,
    older,
    open_writer,
    random_run,
    write_run,
)
from support.results.stored_parts import columns
from support.runs.simulate import execute

from healmpi.results import info, integrity, merge, verdict
from healmpi.results.folder import PartsFolder
from healmpi.results.schema import (
    FIGURES,
    HEADLINE_FIGURES,
    LONG_LISTS,
    PART_TABLES,
    PHASES,
    ROBUST,
    SCHEMA_VERSION,
    TABLES,
    ResultsError,
    fact_column,
)
from healmpi.results.writer import FaultRow

FORMAT = (ROOT / "docs" / "results.md").read_text(encoding="utf-8")
VERSIONS = (ROOT / "docs" / "formats.md").read_text(encoding="utf-8")


def test_xarray_opens_every_group(tmp_path):
    xarray = pytest.importorskip("xarray")
    pytest.importorskip("h5netcdf")
    out = tmp_path / "with space.h5"
    write_run(out, random_run(out), [group_row()])
    merge.merge(out, remove_parts=True)
    assert "VALID" in info.describe(out)
    for group in (
        "cycles",
        "overlay",
        "groups",
        "faults",
        "partition",
        "models",
        "ranks",
        "summary",
    ):
        with xarray.open_dataset(out, group=group, engine="h5netcdf") as data:
            data.load()
            assert all(variable.dtype != object for variable in data.variables.values()), group
    with xarray.open_dataset(out, group="cycles", engine="h5netcdf") as data:
        # Select by string, as docs/results.md describes, which works with all engines.
        by_text = data.messages_out.isel(kind=data.kind.astype(str) == "model")
        assert (
            by_text.identical(data.messages_out.sel(kind=["model"])) and by_text.sizes["kind"] == 1
        )
        assert dict(data.sizes) == {
            "cycle": 3,
            "node": 3,
            "kind": KIND_COUNT,
            "phase": len(PHASES),
            "label": 2,
            "score": 0,
            "number": 0,
        }
        assert data.alive.dtype == bool and data.messages_out.dims == ("cycle", "node", "kind")
        assert data.sel(cycle=2, phase="train").seconds.shape == (3,)
        assert data.carries_model.dims == ("kind",) and data.kind[
            data.carries_model
        ].values.tolist() == ["model", "test_total"]


def test_files_of_other_programs_are_rejected_by_name(tmp_path):
    def refused(path: Path, text: str) -> None:
        for read in (info.describe, info.conclusion):
            with pytest.raises(ResultsError, match=text) as caught:
                read(path)
            assert "\n" not in str(caught.value)

    good = merge.merge(
        write_run(tmp_path / "good.h5", random_run(tmp_path, cycles=30)), remove_parts=False
    )
    refused(tmp_path / "no.h5", "does not exist")
    refused(tmp_path, "is a folder, not a results file")
    refused(PartsFolder(good).path, r"run `healmpi merge .*good.h5`")
    refused(PartsFolder(good).part(0), "is the part file of a single rank")
    (tmp_path / "empty.h5").touch()
    refused(tmp_path / "empty.h5", "is empty")
    (tmp_path / "text.h5").write_text("cycle,accuracy\n")
    refused(tmp_path / "text.h5", "is not an HDF5 file")
    with h5py.File(tmp_path / "foreign.h5", "w") as file:
        file["x"] = 1
    refused(tmp_path / "foreign.h5", "not a healmpi results file")
    refused(tmp_path / "foreign.h5", "its 'schema' attribute is not")
    with h5py.File(good) as file, h5py.File(tmp_path / "unversioned.h5", "w") as other:
        other.attrs["schema"] = file.attrs["schema"]
    refused(tmp_path / "unversioned.h5", "its 'schema_version' attribute is missing")
    for share in (0.02, 0.5, 0.99):
        (tmp_path / "cut.h5").write_bytes(good.read_bytes()[: int(good.stat().st_size * share)])
        refused(tmp_path / "cut.h5", "truncated or damaged")
    with h5py.File(good, "r+") as file:
        file.attrs["schema_version"] = "2.0"
    refused(good, "schema version 2.0, but this version of healmpi reads only 1.x")
    with h5py.File(good, "r+") as file:
        file.attrs["schema_version"] = "1.7"
        file.create_group("addition")
        integrity.seal(file)
    assert "verdict" in info.describe(good)
    with h5py.File(good, "r+") as file:
        del file["summary"]
    refused(good, "is damaged: ")


def test_every_dataset_of_a_results_file_is_declared(tmp_path):
    facts = {
        "host": "h",
        "wall_s": 1.0,
        "startup_s": 1,
        "checkpoint_s": 1.0,
        "tail_s": 1.0,
        "peak_memory_bytes": 9,
        "odd_s": 2.0,
        "pid": 3,
        "word": "w",
    }
    rows = random_run(tmp_path, counts=(2,))
    last = rows[0][-1]
    last.accuracy[:] = 1  # all target accuracies are reached
    last.averaged_accuracy = last.averaged_loss = last.consensus_distance = np.ones(2)
    last.steps_trained = last.steps_kept = np.ones(2, int)
    faults = [FaultRow(1, 2, 0, "crash", "start")]
    out = write_run(
        tmp_path / "a.h5", rows, [group_row()], faults, rank_facts=facts, models=np.ones((2, 5))
    )
    declared = {
        f"{group}/{column.name}": column for group, columns in TABLES.items() for column in columns
    }
    declared |= {
        f"ranks/{name}": fact_column(name, [facts[name]]) for name in ("odd_s", "pid", "word")
    }
    seen = []

    def check(path: str, table) -> None:
        if not isinstance(table, h5py.Dataset):
            return
        column = declared[path]
        seen.append(path)
        assert table.dtype == (
            h5py.string_dtype() if column.dtype.startswith("S") else np.dtype(column.dtype)
        ), path
        if column.is_scale:
            assert table.is_scale, path
        else:
            assert (
                tuple(table.dims[axis][0].name.split("/")[-1] for axis in range(table.ndim))
                == column.dims
            ), path
            assert tuple(len(table.parent[dim]) for dim in column.dims) == table.shape, path
        assert (table.attrs["unit"], table.attrs["long_name"]) == (column.unit, column.doc), path
        assert (table.attrs.get("dtype") == "bool") == (column.unit == "bool"), path

    with h5py.File(merge.merge(out, remove_parts=True)) as file:
        file.visititems(check)
    # figures of another clock
    simulated = {
        "summary/recovery_s",
        "summary/idle_share",
        "summary/hub_uplink_share",
    }
    simulated |= {name for name in declared if name.startswith("summary/seconds_to")}
    of_private_runs = {  # tests/results/test_epsilon.py has them
        f"summary/{name}"
        for name in ("epsilon", "epsilon_global", "models_averaged_min", "privacy_noise")
    }
    simulated |= {  # tests/results/test_healed.py has them
        f"summary/{name}"
        for name in ("cycles_after_faults", "healed", "cycles_to_heal", "seconds_to_heal")
    }
    of_liars = (
        "honest_averaged_accuracy_mean",
        "honest_accuracy_mean",
        "honest_accuracy_min",
        "backdoor_success_mean",
        "common_hubs",
        "lying_hubs",
        "groups_split",
        "own_accuracy_min",
    )
    simulated |= of_private_runs | {
        f"summary/{name}"
        for name in (*of_liars, *ROBUST, "noticed_ms", "healed_ms", "late_share", "cycles_to_hubs")
    }
    of_ledger = (
        "ledger_",
        "checks",
        "proof_",
        "cycles_to_proof",
        "cycles_to_drop",
        "drops",
        "models_unproven",
    )
    simulated |= {f"summary/{name}" for name in FIGURES if name.startswith(of_ledger)}
    # tests/results/test_headline.py has these.
    simulated |= {f"summary/{name}" for name in HEADLINE_FIGURES}
    simulated |= {"ranks/model_bytes", "ranks/allreduce_s", "ranks/core_wait_share", "ranks/bare_s"}
    # Only real runs have these: tests/engine/test_scoring.py, runs/test_memory_need.py, api/test_notes.py.
    simulated |= {"ranks/models_scored", "ranks/expected_memory_bytes", "summary/majority_accuracy"}
    rare = {"ranks/damage", "ranks/incident", *(f"groups/{one.name}" for one in LONG_LISTS)}
    assert set(seen) == set(declared) - rare - simulated, (
        "a complete run has every declared dataset"
    )
    assert {declared[f"ranks/{name}"].unit for name in ("odd_s", "pid", "word")} == {
        "s",
        "1",
        "text",
    }


def test_the_documented_format_has_the_current_version():
    assert (
        f"(version {SCHEMA_VERSION} of" in FORMAT
        and f"`{SCHEMA_VERSION}` |" in FORMAT
        and f"\n| {SCHEMA_VERSION} |" in VERSIONS
    )


def test_every_dataset_of_a_part_is_declared(tmp_path):
    out = tmp_path / "a.h5"
    writer = open_writer(out, 0, 1, range(2), 2, config(1, 2))
    writer.append(
        make_rows(np.random.default_rng(0), 1, 2),
        [group_row()],
        [FaultRow(1, 2, 0, "crash", "start")],
    )
    finish(writer, 2, models=np.ones((2, 5)))
    expected = {
        f"{group}/{column.name}": column.dtype
        for group, columns in PART_TABLES.items()
        for column in columns
        # These exist only for tasks with scores of their own, and for rules with numbers.
        if not {"score", "number"} & {*column.dims}
    }
    merged = {f"{group}/{column.name}" for group, columns in TABLES.items() for column in columns}
    assert expected.keys() - merged == {"cycles/class_hits"}, (
        "parts have these sums instead of class_accuracy"
    )
    with h5py.File(PartsFolder(out).part(0)) as file:
        found = {path: values.dtype for path, values in columns(file).items()}
    assert found == {path: np.dtype(dtype) for path, dtype in expected.items()}


def test_title_scenario_and_message_kinds_are_in_the_file(tmp_path):
    out = merge.merge(write_run(tmp_path / "a.h5", random_run(tmp_path)), remove_parts=True)
    with h5py.File(out) as file:
        assert (file.attrs["title"], file["faults"].attrs["scenario"]) == ("a ring", "no faults")
        assert file.attrs["schema_version"] == SCHEMA_VERSION
        assert file["cycles/kind"][:].tolist() == [
            b"test_ask",
            b"model",
            b"test_total",
            b"test_answer",
        ]
        assert file["cycles/carries_model"][:].tolist() == [0, 1, 1, 0]
    assert info.describe(out).startswith("a ring: 3 nodes on 2 ranks, 3 cycles")


def test_a_file_of_the_previous_minor_version_gives_the_same_summary(tmp_path):
    out = merge.merge(write_run(tmp_path / "a.h5", random_run(tmp_path)), remove_parts=True)
    new = info.identity(out), info.conclusion(out), info.describe(out)
    older(out, "1.2")
    assert (info.identity(out), info.conclusion(out), info.describe(out)) == new
    with h5py.File(out) as file:
        assert verdict.conclude(file).reasons == []
        again = {figure.name for figure in verdict.conclude(file).figures}
    assert {figure.name for figure in new[1][1]} - again == {"own_accuracy_mean"}


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_files_of_older_minor_versions_are_read(tmp_path, version):
    out = merge.merge(write_run(tmp_path / "a.h5", random_run(tmp_path)), remove_parts=True)
    new = info.identity(out), info.conclusion(out), info.describe(out)
    older(out, version)
    assert (info.identity(out), info.conclusion(out)) == new[:2]
    assert info.describe(out).splitlines()[1:] == new[2].splitlines()[1:] and info.describe(
        out
    ).startswith("ring: 3 nodes on 2 ranks")
    with h5py.File(out) as file:
        assert verdict.conclude(file).reasons == []
        again = {figure.name for figure in verdict.conclude(file).figures}
    assert {figure.name for figure in new[1][1]} - again == {"own_accuracy_mean"}


def test_the_documented_examples_run(tmp_path, monkeypatch):
    pytest.importorskip("h5netcdf")
    run = ["data.dataset=synthetic", "run.nodes=3", "run.cycles=3", "elevator.hub_count=2"]
    execute(run, tmp_path / "out.h5")
    monkeypatch.chdir(tmp_path)
    defined: dict = {}
    for example in re.findall(r"```python\n(.*?)```", FORMAT, re.DOTALL):
        known: dict = {}
        exec(example, known)
        defined |= known
    assert defined["hubs"].shape == (3, 3, 2)
