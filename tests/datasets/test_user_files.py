"""Commands say what they have read from a data file, and name one that is missing or invalid."""

from __future__ import annotations

import json
import tomllib

import h5py
import pytest
from support.datasets.data_files import LABELS, csv, load, npz, ones

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.tables import Csv
from healmpi.settings import UsageError

IRISES = "width,species\n" + "1.5,setosa\n4.5,virginica\n5.5,virginica\n" * 8
SAID = (
    "csv: 24 samples of 1 feature, 2 classes: 0 = setosa (8), 1 = virginica (16); label: column 2 "
    "(species); features: width"
)


def test_runs_dry_runs_and_info_say_what_was_read(tmp_path, capsys):
    csv(tmp_path, IRISES)
    given = [
        "--set",
        f"data.file={tmp_path / 'set.csv'}",
        "--set",
        "run.nodes=4",
        "--set",
        "run.cycles=1",
    ]
    assert dispatch.main(["run", *given, "--dry-run"]) == 0
    shown = capsys.readouterr().out
    assert (
        shown.splitlines()[-2] == f"# data: {SAID}"
        and tomllib.loads(shown)["data"]["dataset"] == "csv"
    )
    assert dispatch.main(["run", *given, "-o", str(tmp_path / "out.h5")]) == 0
    assert capsys.readouterr().err.count(f"healmpi: data: {SAID}\n") == 1
    assert dispatch.main(["info", str(tmp_path / "out.h5")]) == 0
    assert f"data: {SAID}" in " ".join(capsys.readouterr().out.split())
    with h5py.File(tmp_path / "out.h5") as file:
        assert json.loads(file["provenance"].attrs["class_names"]) == ["setosa", "virginica"]


def test_a_suite_says_once_what_all_its_experiments_read(tmp_path, capsys):
    csv(tmp_path, IRISES.replace("setosa", "sylvestris"))
    (tmp_path / "s.toml").write_text(
        '[base.data]\nfile = "set.csv"\n[base.run]\nnodes = 4\ncycles = 1\n[axes]\nseed = [1, 2]\n'
    )
    assert dispatch.main(["suite", str(tmp_path / "s.toml"), "-o", str(tmp_path / "out")]) == 0
    assert capsys.readouterr().err.count("data: csv: 24 samples") == 1


def test_a_dry_run_rejects_invalid_data_and_accepts_missing_files(tmp_path, capsys):
    assert dispatch.main(["run", "--dry-run", "--set", f"data.file={tmp_path / 'later.csv'}"]) == 0
    assert "# data: not read: data.file = " in capsys.readouterr().out
    csv(tmp_path, "1\n2\n")
    assert dispatch.main(["run", "--dry-run", "--set", f"data.file={tmp_path / 'set.csv'}"]) == 2
    assert "at least two columns are needed" in capsys.readouterr().err


@pytest.mark.parametrize("kind", [Npz, Csv])
def test_a_missing_file_is_named_and_has_no_samples(tmp_path, kind):
    for name in ("", str(tmp_path / "nothing"), str(tmp_path)):
        data = kind(kind.Settings(file=name))
        assert data.samples() == 0
        with pytest.raises(
            UsageError, match=rf"data\.file = '{name}' is not allowed: expected an existing file"
        ):
            data.load(1)


def test_a_tilde_means_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    npz(tmp_path, x=ones(20, 2), y=LABELS)
    csv(tmp_path, "1.5,0\n2.5,1\n")
    assert len(load(Npz, 1, file="~/set.npz").train_y) == 18
    assert len(load(Csv, 1, file="~/set.csv").train_y) == 1


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ("file=a.csv", "'' unless data.dataset is 'csv' or 'leaf' or 'npz' or 'table' or 'text'"),
        ("label=a", "'' unless .* 'csv'"),
    ],
)
def test_an_option_of_data_files_without_effect_is_rejected(given, reason):
    with pytest.raises(UsageError, match=reason):
        Config.load(None, ["data.dataset=spambase", f"data.{given}"]).resolve()


@pytest.mark.parametrize(
    ("name", "kind"),
    [("a.csv", "csv"), ("a.data", "csv"), ("A.NPZ", "npz"), ("a.npy", "npz"), ("a", "csv")],
)
def test_the_data_set_follows_from_the_name_of_its_file(name, kind):
    assert Config.load(None, [f"data.file={name}"]).resolve().data.dataset == kind
