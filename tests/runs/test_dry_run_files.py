"""A dry run refuses the files that a run refuses, in the same words."""

from __future__ import annotations

import pytest
import torch

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks, Refused
from healmpi.runs import preparation
from healmpi.settings import UsageError

DATA = "data.dataset=spambase", "model.name=logistic"
TIMED = "clock.kind=virtual"


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "good.csv").write_text("node,from,to\n0,1,2\n")
    (tmp_path / "bad.csv").write_text("node,from,to\n0,1,oops\n")
    (tmp_path / "far.csv").write_text("node,from,to\n99,1,2\n")
    (tmp_path / "cut.pt").write_bytes(b"PK")
    for name, features in (("good.pt", 57), ("other.pt", 5)):
        torch.save(torch.nn.Sequential(torch.nn.Linear(features, 2)).state_dict(), name)


def resolved(*options: str) -> Config:
    return Config.load(None, [*DATA, *options]).resolve()


@pytest.mark.parametrize(
    "options",
    [
        (TIMED, "compute.availability=bad.csv"),
        (TIMED, "compute.availability=far.csv"),
        (TIMED, "compute.availability=missing.csv"),
        ("model.start=cut.pt",),
        ("model.start=other.pt",),
    ],
)
def test_a_dry_run_refuses_a_file_as_the_run_does(options):
    with pytest.raises(Refused) as run:
        preparation.prepare(resolved(*options), Ranks())
    with pytest.raises(UsageError, match=options[-1].partition("=")[0]) as dry:
        preparation.preview(resolved(*options))
    assert str(dry.value) == str(run.value)


def test_a_dry_run_refuses_a_folder_without_the_keys_of_the_ledger():
    with pytest.raises(UsageError, match=r"ledger\.keys.*node-0\.pem cannot be read"):
        preparation.preview(resolved("ledger.kind=log", "ledger.keys=."))


def test_a_dry_run_accepts_usable_files():
    config = resolved(TIMED, "compute.availability=good.csv", "model.start=good.pt")
    assert "4597 samples" in preparation.preview(config)[0]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["data.folder=texts", "task.name=classification"], "data.text"),
        (["data.folder=texts", "task.name=regression"], "data.text"),
        (["data.folder=texts", "model.name=mlp"], "consists of tokens"),
        (["data.dataset=spambase", "model.name=gpt"], "consists of numbers"),
        (["data.dataset=synthetic", "model.name=gpt"], "consists of numbers"),
        (["data.dataset=synthetic", "task.name=regression"], "numbers as targets"),
    ],
)
def test_a_dry_run_refuses_a_task_or_model_that_does_not_fit_the_data(tmp_path, options, reason):
    for label in ("pos", "neg"):
        folder = tmp_path / "texts" / label
        folder.mkdir(parents=True)
        (folder / "1.txt").write_text(" ".join(f"{label}{number}" for number in range(2000)))
    with pytest.raises(Refused) as run:
        preparation.prepare(Config.load(None, options).resolve(), Ranks())
    with pytest.raises(UsageError, match=reason) as dry:
        preparation.preview(Config.load(None, options).resolve())
    assert str(dry.value) == str(run.value)


def test_texts_in_folders_of_parts_and_classes_are_refused_with_advice(tmp_path, capsys):
    for name in "train/spam", "train/ham", "test/spam", "test/ham":
        (tmp_path / "mails" / name).mkdir(parents=True)
        (tmp_path / "mails" / name / "1.txt").write_text("some words")
    options = ["--set=data.folder=mails", "--set=task.name=classification"]
    assert dispatch.main(["run", "--dry-run", *options]) == 2
    assert "data.text" in capsys.readouterr().err
