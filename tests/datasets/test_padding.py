"""A model gets masks and token types, and padding counts in neither loss nor score.

Expected values come from torch or transformers on each text alone, without any padding.
"""

from __future__ import annotations

import json
import math
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from healmpi.config.configuration import Config
from healmpi.datasets.data import dataset
from healmpi.datasets.formats.arrays import Npz
from healmpi.learning import poisoning
from healmpi.learning.learners.kinds import LEARNERS
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.models import files
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.task import Score, Task
from healmpi.learning.tasks.next_token import NextToken
from healmpi.runs.preparation import load, without_clock
from healmpi.settings import UsageError

LENGTH, VOCABULARY, END = 10, 30, 2
_draw = np.random.default_rng(0)
TEXTS = [_draw.integers(5, VOCABULARY, size).tolist() for size in [*range(3, 11)] * 2]
CLASSES = np.arange(len(TEXTS)) % 2
GPT = ("task.name=next-token", "model.name=gpt", "model.layers=1", "model.width=8", "model.heads=2")


def padded(rows, pad: int, side: str = "right") -> np.ndarray:
    fill = [[pad] * (LENGTH - len(row)) for row in rows]
    return np.array([a + b if side == "right" else b + a for a, b in zip(rows, fill, strict=True)])


def with_mask(texts, pad: int, side: str = "right") -> dict[str, np.ndarray]:
    mask = padded([[1] * len(text) for text in texts], 0, side)
    return {"input_ids": padded(texts, pad, side), "attention_mask": mask}


def twice(arrays):
    """The samples for training, and twice for the test, which then has their mean loss.

    They are too few for their repeats to count as copies.
    """
    train = {f"{name}_train": one for name, one in arrays.items()}
    return train | {f"{name}_test": np.concatenate([one, one]) for name, one in arrays.items()}


def config_of(folder, arrays, *options: str) -> Config:
    np.savez(folder / "texts.npz", **arrays)
    given = [f"data.file={folder / 'texts.npz'}", "run.algorithm=central", *options]
    return Config.load(None, given).resolve(1)


def learner_of(folder, arrays, *options: str):
    return without_clock(config_of(folder, twice(arrays), *options)).learner


def evaluated(learner):
    return learner.evaluate([learner.initial(0)])[0]


def next_token_means(network, texts, first: int = 1):
    """Loss and accuracy over all tokens of the texts, from this position on."""
    texts = [text for text in texts if len(text) > first]
    found = [network(torch.tensor([text[:-1]])) for text in texts]
    logits = torch.cat([getattr(one, "logits", one)[0, first - 1 :] for one in found])
    targets = torch.tensor([token for text in texts for token in text[first:]])
    return cross_entropy(logits, targets), (logits.argmax(1) == targets).double().mean().item()


def plain_gpt(learner, length: int = LENGTH - 1) -> nn.Module:
    network = Gpt(Gpt.Settings(layers=1, width=8, heads=2)).build((length,), VOCABULARY)
    nn.utils.vector_to_parameters(torch.tensor(learner.initial(0)), network.parameters())
    return network


# The shipped model, and the forms in which a file can mark its padding.

_RIGHT, _LEFT = with_mask(TEXTS, 0), with_mask(TEXTS, 0, "left")
FORMS = {
    "mask": (_RIGHT, ()),
    "left": (_LEFT, ()),
    "a token of the texts as padding": (with_mask(TEXTS, TEXTS[0][1]), ()),
    "labels": ({"input_ids": padded(TEXTS, 0), "labels": padded(TEXTS, -100)}, ()),
    "labels and left": (_LEFT | {"labels": padded(TEXTS, -100, "left")}, ()),
    "labels that repeat the padding": (_RIGHT | {"labels": padded(TEXTS, 0)}, ()),
    "shifted": ({"x": padded(TEXTS, 0)[:, :-1], "y": padded(TEXTS, -100)[:, 1:]}, ()),
    "shifted with a mask": (
        {name: one[:, :-1] for name, one in _RIGHT.items()} | {"y": padded(TEXTS, 0)[:, 1:]},
        (),
    ),
    "option": ({"tokens": padded(TEXTS, 3)}, ("data.pad_token=3",)),
    "option and left": ({"tokens": padded(TEXTS, 3, "left")}, ("data.pad_token=3",)),
}


@pytest.mark.parametrize("form", FORMS)
def test_scores_are_those_of_the_texts_without_padding(form, tmp_path):
    learner = learner_of(tmp_path, FORMS[form][0], *GPT, *FORMS[form][1])
    loss, accuracy = next_token_means(plain_gpt(learner), TEXTS)
    found = evaluated(learner)
    assert found.loss == pytest.approx(loss.item(), rel=1e-6)
    assert found.scores == pytest.approx((math.exp(loss.item()), accuracy), rel=1e-5)


def test_a_prompt_is_read_but_not_scored_and_texts_without_a_target_are_left_out(tmp_path):
    labels = padded(TEXTS, -100)
    labels[:, :4] = -100
    learner = learner_of(tmp_path, _RIGHT | {"labels": labels}, *GPT)
    loss, _ = next_token_means(plain_gpt(learner), TEXTS, first=4)
    assert evaluated(learner).loss == pytest.approx(loss.item(), rel=1e-6)
    assert "left out: 12 samples without a target" in learner.dataset.summary()


def test_the_mean_is_over_the_tokens_of_all_batches(tmp_path):
    texts = [TEXTS[0]] * 1000 + [TEXTS[7]] * 100
    learner = learner_of(tmp_path, with_mask(texts, 0), *GPT)
    network = Gpt(Gpt.Settings(layers=1, width=8, heads=2)).build((9,), learner.dataset.classes)
    nn.utils.vector_to_parameters(torch.tensor(learner.initial(0)), network.parameters())
    short, long = (next_token_means(network, [TEXTS[one]])[0].item() for one in (0, 7))
    expected = (2000 * short + 900 * long) / 2900
    assert evaluated(learner).loss == pytest.approx(expected, rel=1e-6)


@pytest.mark.parametrize("kind", ["serial", "vmap"])
def test_a_step_follows_the_gradient_of_the_texts_without_padding(kind, tmp_path):
    sgd = "learner.optimizer=sgd", "learner.learning_rate=0.5", "learner.batch_size=16"
    learner = learner_of(tmp_path, _LEFT, *GPT, *sgd, f"learner.kind={kind}")
    network, job = plain_gpt(learner), TrainJob(0, 0, 1, learner.initial(0))
    loss, _ = next_token_means(network, TEXTS)
    gradient = nn.utils.parameters_to_vector(torch.autograd.grad(loss, [*network.parameters()]))
    (result,) = learner.train([job])
    assert result.loss == pytest.approx(loss.item(), rel=1e-6)
    assert np.allclose(result.model, job.model - 0.5 * gradient.numpy(), atol=1e-6)
    if kind == "serial":
        other = learner_of(tmp_path, _LEFT, *GPT, *sgd)
        lent = learner.unpack_result(other.train_packed(learner.pack_job(job)))
        assert np.array_equal(lent.model, result.model)


@pytest.mark.parametrize("kind", ["serial", "vmap"])
@pytest.mark.parametrize("batch", [1, 5])
def test_the_training_loss_is_a_mean_over_tokens_even_if_batches_have_none(kind, batch):
    x, y = padded(TEXTS, 0)[:, :-1], padded(TEXTS, -100)[:, 1:]
    y[:2] = -100
    settings = LEARNERS[kind].Settings(optimizer="sgd", learning_rate=1e-12, batch_size=batch)
    model, shards = Gpt(Gpt.Settings(layers=1, width=8, heads=2)), {0: range(9), 1: range(9, 16)}
    data, parts = dataset("texts", x, y, x, y, VOCABULARY), {n: np.array(shards[n]) for n in shards}
    learner = LEARNERS[kind](settings).make(1, "common", model, data, parts, task=NextToken(None))
    results = learner.train([TrainJob(node, 0, 1, learner.initial(0)) for node in shards])
    for result, texts in zip(results, (TEXTS[2:9], TEXTS[9:]), strict=True):
        loss, _ = next_token_means(plain_gpt(learner), texts)
        assert result.loss == pytest.approx(loss.item(), rel=1e-6)
        assert np.isfinite(result.model).all()


def test_masks_stay_with_their_texts_in_folders_splits_and_own_scores(tmp_path):
    (tmp_path / "owners").mkdir()
    for name, texts in (("a", TEXTS[:8]), ("b", TEXTS[8:])):
        np.savez(tmp_path / "owners" / f"{name}.npz", **with_mask(texts, 0, "left"))
    options = [f"data.folder={tmp_path / 'owners'}", "data.partition=natural", "run.nodes=2"]
    options += ["run.algorithm=gossip", "data.validation_fraction=0.4", *GPT]
    learner = without_clock(Config.load(None, options).resolve(1)).learner
    by_start = {tuple(text[:2]): text for text in TEXTS}
    tested = [by_start[tuple(row[:2])] for row in learner.dataset.test_x]
    for node, texts in enumerate((TEXTS[:8], TEXTS[8:])):
        loss, _ = next_token_means(plain_gpt(learner), [one for one in tested if one in texts])
        own = learner.evaluate_own(node, learner.initial(0))
        assert own == pytest.approx(math.exp(loss.item()), rel=1e-5)


def test_a_node_whose_test_samples_have_no_target_has_no_own_score():
    x, y = padded(TEXTS, 0)[:, :-1], padded(TEXTS, -100)[:, 1:]
    y[0] = -100
    model, data = Gpt(Gpt.Settings(layers=1, width=8, heads=2)), dataset("texts", x, y, x, y, 30)
    shards = {0: np.arange(16)}
    learner = LEARNERS["auto"](LearnerSettings()).make(
        1, "common", model, data, shards, task=NextToken(None)
    )
    learner.own_tests = {0: np.array([0])}
    assert math.isnan(learner.evaluate_own(0, learner.initial(0)))


def test_a_class_of_minus_100_is_no_class(tmp_path):
    x, y = np.random.default_rng(0).random((30, 2)), np.array([0, 1, -100] * 10)
    data = load(config_of(tmp_path, {"x": x, "y": y}).chosen, 1)
    assert data.labels == ("0", "1") and len(data.train_y) + len(data.test_y) == 20
    data = load(config_of(tmp_path, {"x": x, "y": np.where(y == 1, 100, y)}).chosen, 1)
    assert data.labels == ("-100", "0", "100")


@pytest.mark.parametrize(
    ("arrays", "options", "reason"),
    [
        (_RIGHT | {"attention_mask": np.ones((16, 3))}, (), r"shape of the tokens, \(16, 10\)"),
        (_RIGHT | {"attention_mask": np.full((16, 10), 2)}, (), "0 or 1 in attention_mask"),
        (_RIGHT | {"position_ids": np.full((16, 10), -1)}, (), "whole numbers from 0 in position"),
        (
            _RIGHT | {"labels": np.full((16, 10), -100)},
            (),
            "neither -100 nor padding; labels has 0",
        ),
        (_RIGHT | {"labels": padded(TEXTS, -1)}, (), "-100 for labels that do not count"),
        (_RIGHT, ("data.pad_token=0",), "expected -1, since the file has an attention_mask"),
        (
            twice({"tokens": padded(TEXTS, 0)}) | {"attention_mask": _RIGHT["attention_mask"]},
            (),
            "attention_mask for both parts or for neither; tokens_test has none",
        ),
        ({"tokens": padded(TEXTS, 0)}, (), "look padded with the token 0.*data.pad_token = 0"),
        ({"tokens": padded(TEXTS, 4, "left")}, (), "look padded with the token 4"),
    ],
)
def test_padding_that_is_in_doubt_is_refused(arrays, options, reason, tmp_path):
    with pytest.raises(UsageError, match=reason):
        without_clock(config_of(tmp_path, arrays, *GPT, *options))


def test_extras_of_a_custom_data_set_are_checked():
    x = padded(TEXTS, 0)
    data = dataset("texts", x, CLASSES, x, CLASSES, 2)
    with pytest.raises(ValueError, match="test_extras must have 'attention_mask'"):
        replace(data, train_extras={"attention_mask": x > 0})
    with pytest.raises(ValueError, match="there is 'mask'"):
        replace(data, train_extras={"mask": x > 0}, test_extras={"mask": x > 0})


# Custom models, tasks and data sets.


class Bag(nn.Module):
    def __init__(self, shape, classes):
        super().__init__()
        self.words, self.out = nn.Embedding(VOCABULARY, 4), nn.Linear(4, classes)

    def forward(self, tokens):
        return self.out(self.words(tokens).sum(1))


class MaskedBag(Bag):
    def forward(self, tokens, attention_mask):
        return self.out((self.words(tokens) * attention_mask[..., None]).sum(1))


class Tagger(Bag):
    def forward(self, tokens):
        return self.out(self.words(tokens))


class Tagging(Task):
    """Knows nothing of -100."""

    targets, scores = "tokens", (Score("right"),)

    def loss(self, outputs, targets):
        return -outputs.log_softmax(-1).gather(-1, targets[..., None]).mean()

    def measure(self, outputs, targets):
        return {"right": (outputs.argmax(-1) == targets).double().mean()}


class Shortened(Npz):
    def augment(self, x, targets):
        """Drop the first token."""
        return torch.cat([x[:, 1:], torch.zeros_like(x[:, :1])], dim=1), targets


def bag_loss(learner, texts) -> float:
    logits = [Bag.forward(learner.flat.module, torch.tensor([text])) for text in texts]
    return cross_entropy(torch.cat(logits), torch.tensor(CLASSES)).item()


@pytest.mark.parametrize("kind", ["serial", "vmap"])
def test_a_custom_model_gets_the_mask_that_it_names(kind, tmp_path):
    options = f"model.factory={__file__}:MaskedBag", f"learner.kind={kind}", "learner.batch_size=16"
    learner = learner_of(tmp_path, _LEFT | {"y": CLASSES}, *options)
    found = evaluated(learner).loss
    assert found == pytest.approx(bag_loss(learner, TEXTS)) and not learner.remark
    assert learner.train([TrainJob(0, 0, 1, learner.initial(0))])[0].loss == pytest.approx(found)


def test_a_model_that_lacks_an_argument_runs_with_a_note(tmp_path):
    arrays = _LEFT | {"y": CLASSES, "token_type_ids": _LEFT["attention_mask"]}
    learner = learner_of(tmp_path, arrays, f"model.factory={__file__}:Bag")
    assert "takes no attention_mask or token_type_ids" in learner.remark
    loss = evaluated(learner).loss
    assert loss == pytest.approx(bag_loss(learner, _LEFT["input_ids"].tolist()))


def test_arrays_that_look_like_inputs_are_named_as_left_out(tmp_path):
    arrays = _RIGHT | {"completion_mask": _RIGHT["attention_mask"], "length": np.ones(16)}
    summary = load(config_of(tmp_path, arrays, *GPT).chosen, 1).summary()
    assert "left out: completion_mask, length" in summary


@pytest.mark.parametrize("kind", ["serial", "vmap"])
def test_a_custom_task_sees_only_the_labels_that_count(kind, tmp_path):
    tags = padded([[token % 3 if token % 4 else -100 for token in text] for text in TEXTS], -100)
    options = [f"model.factory={__file__}:Tagger", f"task.factory={__file__}:Tagging"]
    options += [f"learner.kind={kind}", "learner.batch_size=16"]
    learner = learner_of(tmp_path, _RIGHT | {"labels": tags}, *options)
    found = evaluated(learner)
    logits = learner.flat.module(torch.tensor(_RIGHT["input_ids"])).detach()
    loss = cross_entropy(logits.transpose(1, 2), torch.tensor(tags)).item()
    right = (logits.argmax(-1).numpy() == tags).sum() / (tags >= 0).sum()
    assert (found.loss, *found.scores) == pytest.approx((loss, right))
    assert learner.train([TrainJob(0, 0, 1, learner.initial(0))])[0].loss == pytest.approx(loss)


def test_augment_gets_the_tokens_and_the_mask_follows_them(tmp_path):
    np.savez(tmp_path / "texts.npz", **twice(_RIGHT | {"y": CLASSES}))
    data = {"factory": f"{__file__}:Shortened", "options": {"file": str(tmp_path / "texts.npz")}}
    table = {"data": data, "model": {"factory": f"{__file__}:MaskedBag"}}
    table |= {"run": {"algorithm": "central"}, "learner": {"batch_size": 16}}
    learner = without_clock(Config.from_table(table).resolve(1)).learner
    expected = bag_loss(learner, [text[1:] for text in TEXTS])
    assert learner.train([TrainJob(0, 0, 1, learner.initial(0))])[0].loss == pytest.approx(expected)


def test_the_trigger_of_a_backdoor_is_not_masked(tmp_path):
    learner = learner_of(tmp_path, _RIGHT | {"y": CLASSES}, f"model.factory={__file__}:MaskedBag")
    x, _ = poisoning.backdoor_test_set(learner.dataset)
    assert np.array_equal(x[:, 0, :-1], twice(_RIGHT)["input_ids_test"][:, :-1])
    assert (x[:, :, -1] == [_RIGHT["input_ids"][:, -1].max(), 1]).all()


# Networks of transformers, small and random.

_SIZES = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
_ENCODER = _SIZES | {"intermediate_size": 16, "max_position_embeddings": 16}
FAMILIES = {
    "bert": _ENCODER,
    "roberta": _ENCODER,
    "gpt2": _SIZES | {"max_position_embeddings": 16, "bos_token_id": END, "eos_token_id": END},
    "llama": _ENCODER | {"eos_token_id": [END, 3]},
    "xlnet": {"d_model": 16, "n_layer": 1, "n_head": 2, "d_inner": 16},
}


@pytest.fixture
def transformers():
    return pytest.importorskip("transformers", reason="an extra package")


def saved(folder, family: str, head: str = "SequenceClassification", **options):
    """A network in evaluation mode, and the options of a run that uses it."""
    import transformers

    options = FAMILIES[family] | {"vocab_size": VOCABULARY, "initializer_range": 0.3} | options
    torch.manual_seed(0)
    config = transformers.AutoConfig.for_model(family, **options)
    network = getattr(transformers, f"AutoModelFor{head}").from_config(config).eval()
    network.save_pretrained(folder / "model")
    task = "next-token" if head == "CausalLM" else "classification"
    place = f"model.pretrained={folder / 'model'}"
    return network, ("model.name=huggingface", place, f"task.name={task}")


def class_loss(network, texts) -> float:
    logits = torch.cat([network(torch.tensor([text])).logits for text in texts])
    return cross_entropy(logits, torch.tensor(CLASSES)).item()


@pytest.mark.parametrize("side", ["left", "right"])
@pytest.mark.parametrize("family", FAMILIES)
def test_a_classifier_gives_the_loss_of_the_texts_alone(family, side, transformers, tmp_path):
    network, options = saved(tmp_path, family)
    learner = learner_of(tmp_path, with_mask(TEXTS, 4, side) | {"y": CLASSES}, *options)
    assert evaluated(learner).loss == pytest.approx(class_loss(network, TEXTS), rel=1e-5)


@pytest.mark.parametrize("side", ["left", "right"])
@pytest.mark.parametrize("has_mask", [True, False])
def test_a_language_model_gives_the_loss_of_the_texts_alone(has_mask, side, transformers, tmp_path):
    network, options = saved(tmp_path, "gpt2", "CausalLM", pad_token_id=4)
    arrays = with_mask(TEXTS, 4, side) if has_mask else {"tokens": padded(TEXTS, 4, side)}
    found = evaluated(learner_of(tmp_path, arrays, *options))
    assert found.loss == pytest.approx(next_token_means(network, TEXTS)[0].item(), rel=1e-5)


def test_vmap_trains_a_network_with_its_mask(transformers, tmp_path):
    network, options = saved(tmp_path, "llama")
    options += ("learner.kind=vmap", "learner.batch_size=16")
    learner = learner_of(tmp_path, _LEFT | {"y": CLASSES}, *options)
    (result,) = learner.train([TrainJob(0, 0, 1, learner.initial(0))])
    assert result.loss == pytest.approx(class_loss(network, TEXTS), rel=1e-5)


def test_an_end_token_counts_although_it_also_pads(transformers, tmp_path):
    network, options = saved(tmp_path, "gpt2", "CausalLM", pad_token_id=END)
    texts = [[END, *text[2:], END] for text in TEXTS]
    expected = next_token_means(network, texts)[0].item()
    for marked in (with_mask(texts, END), {"labels": padded(texts, -100)}):
        learner = learner_of(tmp_path, {"input_ids": padded(texts, END)} | marked, *options)
        assert evaluated(learner).loss == pytest.approx(expected, rel=1e-5)


def test_a_running_text_has_no_padding(transformers, tmp_path):
    network, options = saved(tmp_path, "gpt2", "CausalLM", pad_token_id=0)
    words = {"type": "WordLevel", "vocab": {"?": 0, "a": 1}, "unk_token": "?"}
    split = {"added_tokens": [], "pre_tokenizer": {"type": "Whitespace"}, "model": words}
    (tmp_path / "tokenizer.json").write_text(json.dumps(split))
    (tmp_path / "book.txt").write_text("a a b b " * 20 + "a")
    given = [f"data.file={tmp_path / 'book.txt'}", f"data.tokenizer={tmp_path / 'tokenizer.json'}"]
    given += ["data.dataset=text", "data.context=4", "run.algorithm=central", *options]
    found = evaluated(without_clock(Config.load(None, given).resolve(1)).learner)
    assert found.loss == pytest.approx(next_token_means(network, [[1, 1, 0, 0, 1]])[0].item())


def test_masks_types_and_positions_reach_the_network_as_they_are(transformers, tmp_path):
    network, options = saved(tmp_path, "bert")
    arrays = with_mask([[text[0], 0, *text[2:]] for text in TEXTS], 0)  # 0 is BERT's pad token
    arrays["attention_mask"][7, 4] = 0
    arrays["token_type_ids"] = arrays["input_ids"] % 2
    arrays["position_ids"] = np.tile(np.arange(LENGTH) + 3, (16, 1))
    given = {name: torch.tensor(one) for name, one in (arrays | {"labels": CLASSES}).items()}
    learner = learner_of(tmp_path, arrays | {"labels": CLASSES}, *options)
    assert evaluated(learner).loss == pytest.approx(network(**given).loss.item(), rel=1e-5)
    arrays["token_type_ids"][5, 0] = 2
    with pytest.raises(UsageError, match="token_type_ids below 2, the model's type_vocab_size"):
        learner_of(tmp_path, arrays | {"labels": CLASSES}, *options)


def test_without_a_mask_the_tokenizer_names_the_pad_token(transformers, tmp_path):
    network, options = saved(tmp_path, "llama")
    arrays = {"tokens": padded(TEXTS, 4), "y": CLASSES}
    with pytest.raises(UsageError, match="padded with the token 4, but nothing names a pad token"):
        learner_of(tmp_path, arrays, *options)
    words = {"type": "WordLevel", "vocab": {word: n for n, word in enumerate("abcd_")}}
    split = {"added_tokens": [], "model": words | {"unk_token": "a"}}
    named = {"tokenizer_class": "PreTrainedTokenizerFast", "pad_token": "_"}
    (tmp_path / "model" / "tokenizer.json").write_text(json.dumps(split))
    (tmp_path / "model" / "tokenizer_config.json").write_text(json.dumps(named))
    found = evaluated(learner_of(tmp_path, arrays, *options))
    assert found.loss == pytest.approx(class_loss(network, TEXTS), rel=1e-5)


@pytest.mark.parametrize("is_padded", [False, True])
def test_an_end_token_inside_a_text_is_not_taken_for_padding(is_padded, transformers, tmp_path):
    network, options = saved(tmp_path, "gpt2")
    texts = [[text[0], END, *text[2:]] for text in TEXTS]
    texts = texts if is_padded else [[*(text * 4)[: LENGTH - 1], END] for text in texts]
    found = evaluated(learner_of(tmp_path, {"tokens": padded(texts, END), "y": CLASSES}, *options))
    assert found.loss == pytest.approx(class_loss(network, texts), rel=1e-5)


@pytest.mark.parametrize("last", [7, END])
def test_an_exported_folder_has_a_pad_token_that_gives_the_loss(last, transformers, tmp_path):
    network, options = saved(tmp_path, "llama")
    texts = [[*text[:-1], last] for text in TEXTS]
    learner = learner_of(tmp_path, with_mask(texts, END) | {"y": CLASSES}, *options)
    expected = pytest.approx(class_loss(network, texts), rel=1e-5)
    assert evaluated(learner).loss == expected
    files.write(tmp_path / "out", learner.flat.module, {})
    again = transformers.AutoModelForSequenceClassification.from_pretrained(tmp_path / "out")
    pad = again.config.pad_token_id
    # The end token cannot mark the padding for a network that must read it.
    assert (pad == END) == (last != END) == (f"the token {pad} serves" not in learner.remark)
    given = {name: torch.tensor(one) for name, one in with_mask(texts, pad).items()}
    assert again.eval()(**given, labels=torch.tensor(CLASSES)).loss.item() == expected


def test_padding_does_not_hide_that_a_model_reads_ahead(transformers, tmp_path):
    _, options = saved(tmp_path, "bert", "CausalLM")
    with pytest.raises(UsageError, match="use one that reads from left to right"):
        learner_of(tmp_path, with_mask([text[:4] for text in TEXTS], 0), *options)


def network_of(family: str) -> nn.Module:
    import transformers

    options = FAMILIES[family] | {"vocab_size": VOCABULARY, "initializer_range": 0.3}
    config = transformers.AutoConfig.for_model(family, **options)
    return transformers.AutoModelForSequenceClassification.from_config(config)


def llama(shape, classes):
    return network_of("llama")


class Wrapped(nn.Module):
    def __init__(self, shape, classes):
        super().__init__()
        self.inner = network_of("bert")

    def forward(self, tokens, **others):
        return self.inner(tokens, **others)


@pytest.mark.parametrize(("name", "has_mask"), [("llama", True), ("Wrapped", False)])
def test_a_custom_model_can_be_or_wrap_a_network(name, has_mask, transformers, tmp_path):
    arrays = with_mask(TEXTS, 0) if has_mask else {"tokens": padded(TEXTS, 0)}
    learner = learner_of(tmp_path, arrays | {"y": CLASSES}, f"model.factory={__file__}:{name}")
    found, module = evaluated(learner), learner.flat.module
    logits = torch.cat([module.forward(torch.tensor([text])).logits for text in TEXTS])
    assert found.loss == pytest.approx(
        cross_entropy(logits, torch.tensor(CLASSES)).item(), rel=1e-5
    )
