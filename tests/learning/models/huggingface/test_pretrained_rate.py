"""The default rate and weight decay spare pretrained weights, and stored runs keep theirs."""

from __future__ import annotations

from pathlib import Path

import pytest
import torch
from support.launch import HUGGING_FACE, healmpi, sets
from support.learning import tiny_models as tiny
from support.learning.tiny_models import CLASSIFIER
from support.results.digests import digests

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.learning.learners.learner import TrainJob


@pytest.fixture
def options(tmp_path, monkeypatch) -> list[str]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FORK_SERVER_IMPORTS", HUGGING_FACE)
    tiny.make("distilbert", CLASSIFIER, Path("model"))
    return [one for one in tiny.options_for("model", CLASSIFIER) if "learning_rate" not in one]


def test_unseen_tokens_keep_their_embeddings(options):
    learner = tiny.prepare(*options, "learner.local_steps=10").learner
    unseen = learner.flat.module.get_input_embeddings().weight.detach()[-5:]
    before = unseen.clone()
    learner.train([TrainJob(0, 0, 1, learner.initial(0))])
    assert torch.equal(unseen, before)


@pytest.mark.parametrize(
    ("more", "rate"),
    [
        ([], 5e-5),
        (["learner.optimizer=adamw"], 5e-5),
        (['model.trainable=["head", "*embeddings*"]'], 5e-5),
        (["learner.learning_rate=0.001"], 0.001),
        (["learner.optimizer=sgd"], 0.001),
        (["model.lora_rank=2"], 0.001),
        (['model.trainable=["head"]'], 0.001),
    ],
)
def test_the_rate_is_low_only_where_adam_trains_pretrained_weights(options, more, rate):
    assert Config.load(None, [*options, *more]).resolve().learner.learning_rate == rate


def test_a_run_that_started_with_the_earlier_rate_continues_with_it(options, tmp_path, monkeypatch):
    run, longer = ["run", *sets(*options)], sets("run.cycles=3")
    with monkeypatch.context() as earlier:
        earlier.setattr("healmpi.learning.learners.options.FINE_TUNING_RATE", 0.001)
        assert dispatch.main([*run, *longer, "-o", "whole.h5"]) == 0
        assert dispatch.main([*run, "--keep-state", "-o", "a.h5"]) == 0
    other = sets("learner.learning_rate=5e-5")
    chosen = healmpi(*run, *other, "--resume", "-o", "a.h5", cwd=tmp_path)
    assert chosen.code == 2 and "learning_rate was 0.001" in " ".join(chosen.err.split())
    done = healmpi(*run, *longer, "--resume", "-o", "a.h5", cwd=tmp_path)
    assert done.code == 0 and "as it began, with learner.learning_rate = 0.001" in done.err
    assert digests(tmp_path / "a.h5") == digests(tmp_path / "whole.h5")
