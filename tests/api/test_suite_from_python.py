"""`healmpi.Suite` runs the experiments of `healmpi suite`, and returns a DataFrame."""

from __future__ import annotations

from pathlib import Path

import pytest
import torch
from torch import nn

import healmpi
from healmpi.cli import dispatch

FILE = """
[base.run]
nodes = 4
cycles = 2
[base.data]
dataset = "synthetic"
samples = 100
[axes]
"learner.learning_rate" = [0.1, 1]
seed = [1, 2]
"""


def test_a_dictionary_a_file_and_the_command_line_give_the_same_suite(here, capsys):
    Path("s.toml").write_text(FILE)
    base = {"run.nodes": 4, "run.cycles": 2, "data.dataset": "synthetic", "data.samples": 100}
    axes = {"learner.learning_rate": (0.1, 1), "seed": range(1, 3)}
    table = healmpi.Suite({"base": base, "axes": axes}).run("out", progress=False)
    assert capsys.readouterr().out == ""
    assert table["learner.learning_rate"].tolist() == [0.1, 1, 0.1, 1]
    assert table["seed"].tolist() == [1, 1, 2, 2] and table["valid"].all()
    assert table["result"].iloc[3].figures["loss_mean"] == table["loss_mean"].iloc[3]
    assert dispatch.main(["suite", "s.toml", "-o", "out"]) == 0
    assert "4 of them done already" in capsys.readouterr().out
    again = healmpi.Suite(Path("s.toml")).run(only="*-s2", progress=False)
    assert again["loss_mean"].equals(table["loss_mean"].iloc[2:])


def test_an_included_suite_takes_overrides():
    suite = healmpi.Suite("S", {"run.cycles": 1, "run.nodes": 12})
    table = suite.run(only=["spambase-heal-none-s1"], progress=False)
    assert table.loc["spambase-heal-none-s1", "result"].options["run.cycles"] == 1


def test_a_failed_experiment_is_a_row_and_a_suite_that_cannot_start_an_error(capsys):
    def good():
        return nn.Linear(3, 2)

    def bad():
        return nn.Linear(7, 2)

    x = torch.randn(100, 3, generator=torch.Generator().manual_seed(0))
    given = {"base": {"run.nodes": 4, "run.cycles": 2}, "axes": {"model": [good, bad]}}
    suite = healmpi.Suite(given, train=(x, (x[:, 0] > 0).long()))
    table = suite.run(progress=False)
    assert table["valid"].to_dict() == {"good": True, "bad": False}
    assert "model.factory" in table.loc["bad", "reasons"] and table.loc["bad", "result"] is None
    assert "1 of 2 experiments have failed" in capsys.readouterr().err
    with pytest.raises(healmpi.UsageError, match=r"model\.factory"):
        suite.run(only="bad", progress=False)
