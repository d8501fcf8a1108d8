"""A user's network learns with the default weight decay, and stored runs keep the earlier one."""

from dataclasses import replace
from pathlib import Path

import h5py
import pytest
import torch
from torch import nn

import healmpi
from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.files import stored_options
from healmpi.learning.learners.options import LearnerSettings

SUITE = """
[base]
run = { nodes = 4, cycles = 2 }
data = { dataset = "synthetic", samples = 80 }
[axes]
algorithm = ["fedavg", "gossip"]
"""


def deep():
    inner = [layer for _ in range(4) for layer in (nn.Linear(32, 32), nn.ReLU())]
    return nn.Sequential(nn.Linear(4, 32), nn.ReLU(), *inner, nn.Linear(32, 2))


def test_a_deep_network_learns_with_default_options():
    """With the published decay it ends as a constant."""
    x = torch.randn(2500, 4, generator=torch.Generator().manual_seed(0))
    y = (x[:, 0] * x[:, 1] > 0).long()
    data = {"train": (x[:2000], y[:2000]), "test": (x[2000:], y[2000:])}
    experiment = healmpi.Experiment({"run.nodes": 4, "run.cycles": 15}, model=deep, **data)
    assert experiment.run(progress=False).figures["accuracy_mean"] > 0.85


@pytest.mark.parametrize(
    ("task", "decay", "is_given"),
    [("classification", 0.01, False), ("classification", 0.0, True), ("regression", 0.0, False)],
)
def test_the_decay_that_an_earlier_version_chose_does_not_count_as_set(task, decay, is_given):
    options = [f"task.name={task}", f"learner.weight_decay={decay}", "learner.optimizer=adamw"]
    table = Config.load(None, options).resolve().stored_table()
    assert ("learner.weight_decay" in stored_options.given_in({}, table)) == is_given


def test_a_run_that_trains_nothing_is_stored_as_before():
    table = Config.load(None, ["run.algorithm=elevator"]).resolve().stored_table()
    assert "learner" not in stored_options.changed(table)


def test_a_half_done_suite_gives_its_other_experiments_the_earlier_decay(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(SUITE)
    suite, today = ["suite", "mine.toml", "-o", "out"], LearnerSettings.of_task

    def as_before(*arguments):
        return replace(today(*arguments), weight_decay=0.01)

    with monkeypatch.context() as earlier:
        earlier.setattr(LearnerSettings, "of_task", as_before)
        assert dispatch.main([*suite, "--only", "fedavg"]) == 0
    assert dispatch.main(suite) == 0
    with h5py.File("out/gossip.h5") as file:
        assert stored_options.of_file(file)["learner"]["weight_decay"] == 0.01
