"""The texts of a table reach a pretrained model as they would in transformers."""

from __future__ import annotations

import csv
import itertools
import json
from pathlib import Path

import numpy as np
import pytest
import torch
from support.learning import tiny_models
from support.learning.tiny_models import CAUSAL, CLASSIFIER

from healmpi.config.configuration import Config
from healmpi.finished_runs import model_export
from healmpi.learning.models import files
from healmpi.runs import preparation
from healmpi.settings import UsageError

WORDS = ["dull", "fine", "film", "plot", "warm", "flat"]
TEXTS = [" ".join(one * (1 + at % 4)) for at, one in enumerate(itertools.permutations(WORDS, 2))]
MOODS = ["bad", "good", "mixed"] * 10
RUN = "data.file=set.csv", "model.pretrained=model", "run.algorithm=central", "run.cycles=2"
SHORT = "data.context=8", "results.save_models=true"


@pytest.fixture(autouse=True)
def table(tmp_path, monkeypatch):
    """The test part has TEXTS, and the training part has them with another first word."""
    monkeypatch.chdir(tmp_path)
    rows = [*zip(TEXTS, TEXTS[::-1], MOODS, range(30), strict=True)]
    with open("set.csv", "w", newline="") as file:
        lines = [(f"drab {text[5:]}", *others, "train") for text, *others in rows]
        lines += [(*row, "test") for row in rows]
        csv.writer(file).writerows([("text", "answer", "label", "stars", "split"), *lines])


def tokenizer_in(folder: str, like_bert: bool = True):
    """Save a tokenizer of whole words. Like GPT-2's, the other has no pad token and adds nothing."""
    transformers, _ = tiny_models.packages()
    from tokenizers import Tokenizer, models, pre_tokenizers, processors

    names = ["[CLS]", "[PAD]", "[SEP]", "[UNK]", *WORDS]
    inner = Tokenizer(models.WordLevel({name: at for at, name in enumerate(names)}, "[UNK]"))
    inner.pre_tokenizer, options = pre_tokenizers.Whitespace(), {"eos_token": "[SEP]"}
    if like_bert:
        inner.post_processor = processors.BertProcessing(("[SEP]", 2), ("[CLS]", 0))
        inputs = ["input_ids", "token_type_ids", "attention_mask"]
        options = {"pad_token": "[PAD]", "model_input_names": inputs}
    found = transformers.PreTrainedTokenizerFast(tokenizer_object=inner, **options)
    found.save_pretrained(folder)
    return found


@pytest.mark.parametrize(
    ("family", "is_pair", "is_regression"),
    [("bert", True, False), ("bert", False, True), ("gpt2", False, False)],
)
def test_the_exported_model_and_tokenizer_give_the_loss_of_the_run(family, is_pair, is_regression):
    transformers, _ = tiny_models.packages()
    is_bert, texts = family == "bert", [TEXTS, TEXTS[::-1]][: 1 + is_pair]
    tiny_models.make(family, CLASSIFIER, Path("model"), pad_token_id=1 if is_bert else None)
    tokenizer = tokenizer_in("model", is_bert)
    options = ['data.text=["text", "answer"]'] * is_pair
    options += [
        "task.name=regression",
        "data.label=stars",
        "task.scale_targets=false",
    ] * is_regression
    prepared = tiny_models.prepare(*RUN, *SHORT, *options)
    data = preparation.load(prepared.config.chosen, 1)
    if is_bert:
        wanted = tokenizer(*texts, padding="max_length", truncation=True, max_length=8)
        found = {"input_ids": data.test_x, **data.test_extras}
        assert {name: one.astype(int).tolist() for name, one in found.items()} == dict(wanted)
        cut = 2 * sum(len(one) > 8 for one in tokenizer(*texts)["input_ids"])
        assert f"{cut} of 60 texts are truncated to data.context = 8 tokens" in data.notes
    loss = tiny_models.run_and_export(prepared)
    network = tiny_models.load(CLASSIFIER, Path("exported"))
    tokenizer = transformers.AutoTokenizer.from_pretrained("exported")
    batch = tokenizer(*texts, padding=True, truncation=True, return_tensors="pt")
    labels = np.arange(30, dtype=np.float32)
    if not is_regression:
        labels = np.array([network.config.label2id[one] for one in MOODS])
    assert network(**batch, labels=torch.tensor(labels)).loss.item() == pytest.approx(loss, 1e-5)


@pytest.mark.parametrize(
    ("family", "kind"), [("bert", CLASSIFIER), ("gpt2", CLASSIFIER), ("gpt2", CAUSAL)]
)
def test_the_exported_folder_is_the_same_without_the_texts(family, kind):
    is_bert = family == "bert"
    tiny_models.make(family, kind, Path("model"), pad_token_id=1 if is_bert else None)
    tokenizer_in("model", is_bert)
    options = ['data.text=["text", "answer"]'] if is_bert else ["data.text=text"]
    options += ["task.name=next-token"] * (kind == CAUSAL)
    tiny_models.run_and_export(tiny_models.prepare(*RUN, *SHORT, *options))
    Path("set.csv").unlink()
    assert "not scored" in model_export.export(Path("run.h5"), Path("stored"), None, False)
    read, stored = (
        {path.name: path.read_bytes() for path in Path(folder).iterdir()}
        for folder in ("exported", "stored")
    )
    facts, stored_facts = (json.loads(one.pop(f"{files.FACTS}.json")) for one in (read, stored))
    assert stored == read
    (score,) = facts.keys() - stored_facts.keys()
    assert stored_facts | {score: facts[score]} == facts


def test_documents_have_the_loss_that_transformers_computes():
    network = tiny_models.make("gpt2", CAUSAL, Path("model"), pad_token_id=None)
    texts = tokenizer_in("model", like_bert=False)(TEXTS)["input_ids"]
    losses = [network(torch.tensor([one]), labels=torch.tensor([one])).loss.item() for one in texts]
    prepared = tiny_models.prepare(*RUN, *SHORT, "task.name=next-token", "data.text=text")
    wanted = np.average(losses, weights=[len(one) - 1 for one in texts])
    assert tiny_models.first_loss(prepared) == pytest.approx(wanted, 1e-5)


def test_a_dry_run_refuses_a_missing_tokenizer_too_many_tokens_and_damaged_weights():
    def summary(*options: str) -> str:
        return preparation.preview(Config.load(None, [*RUN, *options]).resolve())[0]

    tiny_models.make("bert", CLASSIFIER, Path("model"))
    with pytest.raises(UsageError, match=r"model\.pretrained.*has none.*set data\.tokenizer"):
        summary(*SHORT)
    tokenizer_in("other")
    assert "tokenized by other" in summary(*SHORT, "data.tokenizer=other")
    with pytest.raises(UsageError, match=r"at most 16.*data\.context"):
        summary("data.tokenizer=other")
    with pytest.raises(UsageError, match=r"data\.context.*at least 3"):
        summary("data.tokenizer=other", "data.context=2")
    Path("model/model.safetensors").write_bytes(b"cut")
    with pytest.raises(UsageError, match="expected the folder of a model"):
        summary(*SHORT, "data.tokenizer=other")


def test_a_run_is_not_the_same_with_a_changed_tokenizer():
    tiny_models.make("bert", CLASSIFIER, Path("model"))
    tokenizer_in("model")
    options = *RUN, "data.text=text"
    before = Config.load(None, options).resolve().identity()
    tokenizer_in("model", like_bert=False)
    assert "tokenizer" in Config.load(None, options).resolve().identity().difference(before)
