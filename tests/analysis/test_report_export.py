"""Runs are exported as tables and for TensorBoard."""

from __future__ import annotations

import sys

import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.cli import main
from healmpi_analysis.export import export
from support.analysis.analysis_sample import CYCLES, write, write_parts


def test_a_run_is_exported_with_one_row_per_cycle(tmp_path, capsys):
    write(tmp_path / "a.h5")
    assert main(["export", str(tmp_path / "a.h5"), "-o", str(tmp_path / "out"), "-q"]) == 0
    assert capsys.readouterr().out == f"{tmp_path / 'out'}: 1 runs\n"
    rows = (tmp_path / "out" / "a.csv").read_text().splitlines()
    heads = rows[0].split(",")
    assert len(rows) == 1 + CYCLES and {
        "cycle",
        "accuracy",
        "sent_bytes",
        "kind_messages_model",
        "phase_seconds_wait",
    } <= set(heads)
    assert dict(zip(heads, rows[2].split(","), strict=True))["sent_bytes"] == "10600.0"
    assert "own_accuracy" not in heads, "a column without numbers"


def test_runs_with_equal_names_in_two_folders_are_exported_to_two_files(tmp_path):
    for name in ("x", "y"):
        (tmp_path / name).mkdir()
        write(tmp_path / name / "a.h5")
    write_parts(tmp_path / "b.h5")
    written, refused = export([tmp_path], tmp_path / "out")
    assert (
        sorted(path.name for path in written)
        == sorted(path.name for path in (tmp_path / "out").glob("*.csv"))
        and refused == []
    )
    assert {path.name for path in written} == {"x-a.csv", "y-a.csv", f"{tmp_path.name}-b.csv"}


def test_without_tensorboard_its_format_is_rejected(tmp_path, monkeypatch, capsys):
    # A submodule that another test has imported would still be found without its package.
    imported = [name for name in sys.modules if name.startswith("tensorboard.")]
    for name in ("tensorboard", *imported):
        monkeypatch.setitem(sys.modules, name, None)
    path = write(tmp_path / "a.h5")
    assert (
        main(["export", str(path), "-o", str(tmp_path / "out"), "--format", "tensorboard", "-q"])
        == 2
    )
    printed = capsys.readouterr().err
    assert (
        "needs the package tensorboard" in printed
        and printed.count("\n") == 1
        and not (tmp_path / "out").exists()
    )


def test_tensorboard_reads_the_exported_files(tmp_path):
    reader = pytest.importorskip(
        "tensorboard.backend.event_processing.event_accumulator",
        reason="tensorboard is not installed",
    )
    export([write(tmp_path / "a.h5")], tmp_path / "out", kind="tensorboard")
    events = reader.EventAccumulator(str(tmp_path / "out" / "a"))
    events.Reload()
    assert [(one.step, one.value) for one in events.Scalars("accuracy/accuracy")][1] == (
        2,
        pytest.approx(0.9),
    )
    assert [one.value for one in events.Scalars("traffic/sent_bytes")][:2] == [5300, 10600]
