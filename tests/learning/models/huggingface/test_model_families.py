"""Families of pretrained models have the loss that transformers computes, or are refused."""

from __future__ import annotations

import numpy as np
import pytest
from support.learning import tiny_models as tiny
from support.learning.tiny_models import CAUSAL, CLASSIFIER

from healmpi.job.ranks import Refused


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("family", "kind", "rank"),
    [
        *((one, CAUSAL, 0) for one in ("bloom", "gpt2", "gpt_neox", "mixtral", "mpt", "opt")),
        *((one, CAUSAL, 2) for one in ("gemma3", "gpt2", "llama", "mamba", "qwen2_moe", "rwkv")),
        *((one, CLASSIFIER, 0) for one in ("albert", "bert", "gemma3", "llama", "t5")),
        *((one, CLASSIFIER, 2) for one in ("bart", "distilbert", "gpt2", "roberta", "xlnet")),
    ],
)
def test_the_loss_is_that_of_transformers_before_and_after_training(family, kind, rank, tmp_path):
    before = tiny.loss_of(tiny.make(family, kind, tmp_path / "model"), kind, padded=True)
    prepared = tiny.prepare(
        *tiny.options_for("model", kind, padded=True), f"model.lora_rank={rank}"
    )
    assert tiny.first_loss(prepared) == pytest.approx(before, rel=1e-5)
    reported = tiny.run_and_export(prepared)
    assert reported != pytest.approx(before, rel=1e-3)
    after = tiny.loss_of(tiny.load(kind, tmp_path / "exported"), kind, padded=True)
    assert reported == pytest.approx(after, rel=1e-5, abs=1e-6)


@pytest.mark.parametrize(
    ("family", "limit", "offset"),
    [
        ("bert", "max_position_embeddings", 0),
        ("roberta", "max_position_embeddings", tiny.PAD + 1),
        ("gpt2", "n_positions", 0),
        ("mpt", "max_seq_len", 0),
    ],
)
def test_texts_may_be_as_long_as_the_model_reads_and_no_longer(family, limit, offset, tmp_path):
    fits = tiny.make(family, CLASSIFIER, tmp_path / "fits", **{limit: tiny.POSITIONS + offset})
    prepared = tiny.prepare(*tiny.options_for("fits", CLASSIFIER))
    assert tiny.first_loss(prepared) == pytest.approx(tiny.loss_of(fits, CLASSIFIER), rel=1e-5)
    tiny.make(family, CLASSIFIER, tmp_path / "short", **{limit: tiny.POSITIONS + offset - 1})
    with pytest.raises(Refused, match="have 10 tokens, but this model reads at most 9"):
        tiny.prepare(*tiny.options_for("short", CLASSIFIER))


def test_the_vocabulary_of_a_nested_configuration_counts(tmp_path):
    text = tiny.LLAMA | tiny.COMMON | {"vocab_size": 12}
    tiny.make("gemma3", CLASSIFIER, tmp_path / "model", text_config=text)
    with pytest.raises(Refused, match="this one has 12"):
        tiny.prepare(*tiny.options_for("model", CLASSIFIER))


def test_a_classifier_that_reads_at_the_end_token_needs_it_in_every_text(tmp_path):
    tiny.make("t5", CLASSIFIER, tmp_path / "model")
    options, (tokens, classes) = tiny.options_for("model", CLASSIFIER), tiny.texts()
    tokens[7, -1] = 9
    np.savez("texts.npz", tokens=tokens, y=classes)
    with pytest.raises(Refused, match=r"needs its end token, 2, .* 0 to 1 times"):
        tiny.prepare(*options)


def test_a_model_that_fails_on_the_samples_is_refused_before_the_start(tmp_path):
    tiny.make("bert", CLASSIFIER, tmp_path / "model", chunk_size_feed_forward=4)
    with pytest.raises(Refused, match=r"a model that can read these samples .* chunk size 4"):
        tiny.prepare(*tiny.options_for("model", CLASSIFIER))
