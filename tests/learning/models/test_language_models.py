"""Language models: the bits of plain torch, and the same results on any number of ranks."""

from __future__ import annotations

import shutil

import numpy as np
import pytest
import torch
from support.launch import HUGGING_FACE, healmpi, healmpi_mpi, run_many, sets
from support.results.digests import digests
from support.runs.simulate import execute

from healmpi import streams
from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.datasets.data import dataset
from healmpi.learning.learners.kinds import LEARNERS
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.learning.tasks.next_token import NextToken
from healmpi.results import info


def texts(samples: int = 120, positions: int = 9, tokens: int = 11) -> np.ndarray:
    """Texts in which each token is the sum of the two before it, with random first ones."""
    found = np.random.default_rng(0).integers(0, tokens, (samples, positions))
    for place in range(2, positions):
        found[:, place] = found[:, place - 2 : place].sum(1) % tokens
    return found


def test_a_step_of_gpt_has_the_bits_of_plain_torch():
    rows = texts()
    x, y = rows[:, :-1], rows[:, 1:].copy()
    data = dataset("texts", x[:100], y[:100], x[100:], y[100:], 11)
    model = Gpt(Gpt.Settings(layers=2, heads=2, width=16))
    settings = LearnerSettings(
        optimizer="sgd", learning_rate=0.1, weight_decay=0.0, batch_size=10, local_steps=3
    )
    learner = LEARNERS["auto"](settings).make(
        1, "common", model, data, {0: np.arange(100)}, task=NextToken(None)
    )
    start = learner.initial(0)
    (result,) = learner.train([TrainJob(0, 0, 1, start)])

    plain = model.build((8,), 11)
    torch.nn.utils.vector_to_parameters(torch.tensor(start), plain.parameters())
    optimizer = torch.optim.SGD(plain.parameters(), lr=0.1)
    order = streams.orders(streams.keys(1, "batches", [(0, 0, 1)]), 0, np.array([100]), 100)[0]
    for index in np.split(order[:30], 3):
        optimizer.zero_grad()
        scores = plain(torch.from_numpy(x[index]))
        torch.nn.functional.cross_entropy(
            scores.reshape(-1, 11), torch.from_numpy(y[index]).reshape(-1)
        ).backward()
        optimizer.step()
    found = torch.nn.utils.parameters_to_vector(plain.parameters()).detach().numpy()
    assert np.array_equal(found, result.model)


def test_gpt_uses_only_earlier_positions_and_has_the_size_of_nanogpt():
    model = Gpt(Gpt.Settings()).build((64,), 65)
    # 65 + 64 embeddings; a layer has 12 width^2 weights and two norms; the last norm.
    assert (
        sum(one.numel() for one in model.parameters()) == (65 + 64 + 4 * (12 * 128 + 2) + 1) * 128
    )
    tokens = torch.randint(65, (2, 64), generator=torch.Generator().manual_seed(1))
    changed = tokens.clone()
    changed[:, 40] = (changed[:, 40] + 1) % 65
    one, other = model(tokens), model(changed)
    assert torch.equal(one[:, :40], other[:, :40]) and not torch.equal(one[:, 40:], other[:, 40:])


@pytest.mark.mpi
def test_gpt_learns_the_same_bits_on_three_ranks(tmp_path):
    np.savez(tmp_path / "texts.npz", tokens=texts(600), y=texts(600))
    run = [
        "run",
        *sets(
            "data.dataset=npz",
            "data.file=texts.npz",
            "task.name=next-token",
            "model.name=gpt",
            "model.layers=1",
        ),
        *sets("model.heads=2", "model.width=16", "model.dropout=0.1"),
        *sets("run.nodes=4", "run.cycles=3", "learner.learning_rate=0.01"),
    ]
    one = healmpi(*run, "-o", "one.h5", cwd=tmp_path)
    three = healmpi_mpi("openmpi", 3, *run, "-o", "three.h5", cwd=tmp_path)
    assert (one.code, three.code) == (0, 0), one.err + three.err
    assert digests(tmp_path / "one.h5") == digests(tmp_path / "three.h5")


def test_gpt_needs_tokens_and_a_width_that_its_heads_divide(tmp_path):
    done = healmpi("run", *sets("model.name=gpt", "run.cycles=1"), "-o", "a.h5", cwd=tmp_path)
    assert done.code == 2 and "model.name = 'gpt' is not allowed" in done.err
    with pytest.raises(ValueError, match=r"model\.width = 10 is not allowed: expected a multiple"):
        Gpt(Gpt.Settings(width=10)).build((8,), 11)


# Pretrained models. The tests create small ones with random weights and download nothing.


@pytest.fixture(scope="module")
def pretrained(tmp_path_factory):
    """A folder with the models 'gpt2', which predicts the next token, and 'bert'."""
    transformers = pytest.importorskip("transformers", reason="an extra package")
    pytest.importorskip("peft", reason="an extra package")
    folder = tmp_path_factory.mktemp("pretrained")
    torch.manual_seed(0)
    sizes = {"vocab_size": 11, "bos_token_id": None, "eos_token_id": None}
    gpt2 = transformers.GPT2Config(n_positions=8, n_embd=16, n_layer=1, n_head=2, **sizes)
    transformers.GPT2LMHeadModel(gpt2).save_pretrained(folder / "gpt2")
    bert = transformers.DistilBertConfig(
        vocab_size=11, dim=16, hidden_dim=32, n_layers=2, n_heads=2, max_position_embeddings=9
    )
    transformers.DistilBertModel(bert).save_pretrained(folder / "bert")
    return folder


def learner_of(path, predicts_tokens: bool = False, nodes=(0,), initial="common", **options):
    rows = texts()
    x, y = (rows[:, :-1], rows[:, 1:].copy()) if predicts_tokens else (rows, rows[:, 0] % 3)
    data = dataset("texts", x[:100], y[:100], x[100:], y[100:], 11 if predicts_tokens else 3)
    model = HuggingFace(HuggingFace.Settings(pretrained=str(path), **options))
    task = NextToken(None) if predicts_tokens else None
    shards = {node: np.arange(100) for node in nodes}
    return LEARNERS["auto"](LearnerSettings()).make(1, initial, model, data, shards, task=task)


def test_only_the_trained_part_of_a_pretrained_model_is_sent(pretrained):
    head = 16 * 16 + 16 + 16 * 3 + 3
    layer = 4 * (16 * 16 + 16) + 2 * 16 * 32 + 32 + 16 + 4 * 16
    embeddings = (11 + 9 + 2) * 16
    bert = pretrained / "bert"
    assert learner_of(bert).size == embeddings + 2 * layer + head
    assert learner_of(bert, trainable=("head",)).size == head
    # Two matrices of rank 2 beside those for queries and values.
    lora = 2 * 2 * (16 * 2 + 2 * 16)
    assert learner_of(bert, lora_rank=2).size == lora + head
    assert learner_of(bert, trainable=("*layer.1.*", "*position*")).size == layer + 9 * 16
    assert learner_of(pretrained / "gpt2", True, lora_rank=2).size == 16 * 2 + 2 * 3 * 16


def test_training_changes_only_the_trained_part(pretrained):
    learner = learner_of(pretrained / "bert", lora_rank=2)
    before = {name: one.clone() for name, one in learner.flat.module.named_parameters()}
    (result,) = learner.train([TrainJob(0, 0, 1, learner.initial(0))])
    assert np.isfinite(result.loss)
    for name, one in learner.flat.module.named_parameters():
        assert torch.equal(one, before[name]) != one.requires_grad, name


def test_a_classifier_ignores_padding(pretrained):
    network = learner_of(pretrained / "bert").flat.module.eval()
    text = torch.tensor([[3, 4, 5]])
    padded = torch.tensor([[3, 4, 5, 0, 0]])  # the padding token of DistilBERT is 0
    assert torch.allclose(network(text), network(padded), atol=1e-6)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"trainable": ("lora",)}, "'lora' needs a model.lora_rank above 0"),
        ({"trainable": ("*nothing*",)}, r"no name matches '\*nothing\*'"),
        ({"path": ""}, "the folder or the name of a model"),
        ({"path": "."}, r"the folder of a model \("),
    ],
)
def test_options_that_cannot_be_used_are_rejected(pretrained, options, text):
    with pytest.raises(ValueError, match=text):
        learner_of(**{"path": pretrained / "bert"} | options)


def test_texts_must_fit_the_pretrained_model(pretrained):
    with pytest.raises(ValueError, match="have 9 tokens, but this model reads at most 8"):
        learner_of(pretrained / "gpt2")


def test_a_model_that_cannot_be_downloaded_ends_the_run_before_it_starts(
    pretrained, here, monkeypatch, capsys
):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(here / "cache"))
    np.savez("texts.npz", tokens=texts(60), y=texts(60))
    data = sets("data.file=texts.npz", "task.name=next-token")
    model = sets("model.name=huggingface", "model.pretrained=owner/model")
    code = main(["run", *data, *model, "-o", "out.h5"])
    printed = capsys.readouterr().err
    first, *_, last = printed.splitlines()
    assert code == 2 and not (here / "out.h5").exists()
    assert "'owner/model' will be downloaded from Hugging Face" in first
    assert "model.pretrained = 'owner/model' is not allowed" in printed and last


def test_a_run_is_another_one_with_changed_weights(pretrained, tmp_path):
    shutil.copytree(pretrained / "bert", tmp_path / "bert")
    (tmp_path / "own.toml").write_text('[model]\nname = "huggingface"\npretrained = "bert"\n')
    config = Config.load(str(tmp_path / "own.toml")).resolve()
    before = config.identity()
    (tmp_path / "bert" / "README.md").write_text("A description does not change the model.\n")
    assert config.identity() == before
    weights = tmp_path / "bert" / "model.safetensors"
    weights.write_bytes(weights.read_bytes() + b"?")
    assert (
        config.identity().difference(before)
        == f"the file of model.pretrained, {weights}, has changed since the run started"
    )


@pytest.mark.mpi
def test_lora_gives_the_same_bits_on_three_ranks(pretrained, here, monkeypatch):
    monkeypatch.setenv("FORK_SERVER_IMPORTS", HUGGING_FACE)
    np.savez("texts.npz", tokens=texts(300, 8), y=texts(300, 8)[:, 0] % 3)
    options = ["data.file=texts.npz", "model.name=huggingface", "model.lora_rank=2"]
    options += [f"model.pretrained={pretrained / 'gpt2'}", "run.nodes=4", "run.cycles=2"]
    runs = [[*options, f"model.initial={initial}"] for initial in ("common", "independent")]
    run_many("openmpi", 3, runs, here, here)
    for number, run in enumerate(runs):
        one = execute(run, here / f"one-{number}.h5")
        three = here / f"{number}.h5"
        assert info.conclusion(one, verify=False)[0] == [], run
        assert info.conclusion(three, verify=False)[0] == [], run
        assert digests(one) == digests(three), run


def test_a_model_that_reads_in_both_directions_does_not_predict_tokens(tmp_path):
    transformers = pytest.importorskip("transformers", reason="an extra package")
    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_attention_heads": 2}
    config = transformers.BertConfig(vocab_size=11, num_hidden_layers=1, **sizes)
    transformers.BertForMaskedLM(config).save_pretrained(tmp_path)
    with pytest.raises(ValueError, match="use one that reads from left to right"):
        learner_of(tmp_path, predicts_tokens=True)


def test_characters_are_not_taken_for_the_tokens_of_a_pretrained_model(pretrained):
    data = dataset("text", *[texts()[:, :8] % 3] * 4, 3, "abc")
    model = HuggingFace(HuggingFace.Settings(pretrained=str(pretrained / "gpt2")))
    model.expect(data, NextToken(None))
    with pytest.raises(
        ValueError,
        match=r"data\.tokenizer = .* 11 different tokens, but the text has 3 different characters",
    ):
        model.build(data.input_shape, 3)
