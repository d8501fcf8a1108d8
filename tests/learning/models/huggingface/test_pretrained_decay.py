"""The default weight decay spares pretrained embeddings, and stored runs keep theirs."""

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
from healmpi.learning.learners.options import LearnerSettings

OWN = """
from healmpi.learning.tasks.classification import Classification

class Same(Classification):
    pass

class Chosen(Classification):
    weight_decay = 0.01
"""


@pytest.fixture
def options(tmp_path, monkeypatch) -> list[str]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FORK_SERVER_IMPORTS", HUGGING_FACE)
    tiny.make("distilbert", CLASSIFIER, Path("model"))
    return tiny.options_for("model", CLASSIFIER)


@pytest.mark.parametrize("chosen", [[], ["learner.weight_decay=0.01"]])
def test_unseen_tokens_keep_their_embeddings_or_a_note_says_so(options, chosen, capsys):
    learner = tiny.prepare(*options, "learner.local_steps=10", *chosen).learner
    unseen = learner.flat.module.get_input_embeddings().weight.detach()[-5:]
    before = unseen.clone()
    learner.train([TrainJob(0, 0, 1, learner.initial(0))])
    assert torch.equal(unseen, before) == (not chosen)
    assert ("soon erases" in " ".join(capsys.readouterr().err.split())) == bool(chosen)


@pytest.mark.parametrize(
    ("more", "decay"),
    [
        ([], 0.0),
        (['model.trainable=["head", "*embeddings*"]'], 0.0),
        (["task.name=auto", "task.factory=decays:Same"], 0.0),
        (["task.name=auto", "task.factory=decays:Chosen"], 0.01),
        (["learner.weight_decay=0.01"], 0.01),
        (["learner.optimizer=adamw"], 0.01),
        (["learner.optimizer=sgd"], 0.01),
        (["model.lora_rank=2"], 0.01),
        (['model.trainable=["head"]'], 0.01),
    ],
)
def test_the_default_is_0_only_where_adam_trains_pretrained_weights(options, more, decay):
    Path("decays.py").write_text(OWN)
    assert Config.load(None, [*options, *more]).resolve().learner.weight_decay == decay


def test_a_run_that_started_with_the_earlier_default_continues_with_it(
    options, tmp_path, monkeypatch
):
    run, longer = ["run", *sets(*options)], sets("run.cycles=3")
    with monkeypatch.context() as earlier:
        earlier.setattr(LearnerSettings, "spares_embeddings", lambda *_: False)
        assert dispatch.main([*run, *longer, "-o", "whole.h5"]) == 0
        assert dispatch.main([*run, "--keep-state", "-o", "a.h5"]) == 0
    chosen = healmpi(*run, *sets("learner.weight_decay=0"), "--resume", "-o", "a.h5", cwd=tmp_path)
    assert chosen.code == 2 and "weight_decay was 0.01" in " ".join(chosen.err.split())
    done = healmpi(*run, *longer, "--resume", "-o", "a.h5", cwd=tmp_path)
    assert done.code == 0 and "as it began, with learner.weight_decay = 0.01" in done.err
    assert digests(tmp_path / "a.h5") == digests(tmp_path / "whole.h5")
