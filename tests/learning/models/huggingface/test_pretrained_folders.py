"""A pretrained model is the one in its folder, with its adapter, or it is refused."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from support.learning import tiny_models as tiny
from support.learning.tiny_models import CAUSAL, CLASSIFIER

from healmpi.config.configuration import Config
from healmpi.finished_runs import model_export
from healmpi.job.ranks import Ranks, Refused
from healmpi.runs import preparation
from healmpi.settings import UsageError

safetensors = pytest.importorskip("safetensors.torch", reason="an extra package")


MODEL, ADAPTER = Path("model"), Path("adapter")


@pytest.fixture(autouse=True)
def _in_an_empty_folder_without_a_hub(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "cache"))


@pytest.fixture
def notes(capsys):
    """A function that returns the notes since its last call."""
    return lambda: " ".join(" ".join(capsys.readouterr().err.split("note:")[1:]).split())


def change_tensors(path: Path, change) -> None:
    tensors = safetensors.load(path.read_bytes())
    path.unlink()
    safetensors.save_file(change(tensors), path, {"format": "pt"})


def change_json(path: Path, **values) -> None:
    path.write_text(json.dumps(json.loads(path.read_text()) | values))


def without(word: str):
    return lambda tensors: {name: one for name, one in tensors.items() if word not in name}


def prepare(folder, kind, *more, **data):
    return tiny.prepare(*tiny.options_for(folder, kind, **data), *more)


def starts_as(network, prepared, kind) -> bool:
    return tiny.first_loss(prepared) == pytest.approx(tiny.loss_of(network, kind), rel=1e-5)


def exports_its_loss(prepared, kind) -> bool:
    reported = tiny.run_and_export(prepared)
    found = tiny.loss_of(tiny.load(kind, Path("exported")), kind)
    return reported == pytest.approx(found, rel=1e-5, abs=1e-6)


# Weights.


@pytest.mark.parametrize(
    ("form", "old", "new"),
    [
        ("one file", "transformer.", "_orig_mod.transformer."),
        ("shards", "transformer.", "module._orig_mod.transformer."),
        ("bin", "transformer.", "module.transformer."),
        ("one file", ".h.1.", ".h.1._orig_mod."),
    ],
)
def test_weights_with_the_names_of_a_wrapper_are_loaded(form, old, new, notes):
    network = tiny.make("gpt2", CAUSAL)
    network.save_pretrained(MODEL, max_shard_size="5KB" if form == "shards" else "1GB")
    for path in [*MODEL.glob("*.safetensors")]:
        change_tensors(path, lambda all: {name.replace(old, new): all[name] for name in all})
        if form == "bin":
            torch.save(safetensors.load(path.read_bytes()), MODEL / "pytorch_model.bin")
            path.unlink()
    prepared = prepare(MODEL, CAUSAL)
    assert starts_as(network, prepared, CAUSAL) and not notes()
    assert exports_its_loss(prepared, CAUSAL)


@pytest.mark.parametrize(
    ("change", "config", "text"),
    [
        (without("1.output.dense.bias"), {}, "it lacks bert.encoder.layer.1.output.dense.bias$"),
        (lambda all: {f"net.{name}": all[name] for name in all}, {}, "and has net.bert.emb"),
        (dict, {"vocab_size": 31}, r"word_embeddings.weight has the shape \(30, 16\) instead of"),
        (dict, {"num_hidden_layers": 1}, "the network has no place for bert.encoder.layer.1"),
        (dict, {"num_hidden_layers": 3}, "it lacks bert.encoder.layer.2"),
        (lambda all: all | {"classifier.weight": torch.ones(3, 5)}, {}, r"shape \(3, 5\)"),
        (dict, {"quantization_config": {"quant_method": "gptq"}}, "quantized with gptq"),
    ],
)
def test_weights_that_cannot_be_loaded_are_refused(change, config, text):
    tiny.make("bert", CLASSIFIER, MODEL)
    change_tensors(MODEL / "model.safetensors", change)
    change_json(MODEL / "config.json", **config)
    with pytest.raises(Refused, match=text):
        prepare(MODEL, CLASSIFIER)


def test_weights_in_8_bit_floats_are_converted():
    network, saved = tiny.make("llama", CAUSAL, MODEL), {}
    for name, one in network.state_dict().items():
        if "_proj." in name:
            saved[name] = (2 * one).to(torch.float8_e4m3fn)
            saved[f"{name}_scale_inv"] = torch.full([size // 8 for size in one.shape], 0.5)
            one.copy_(saved[name].float() / 2)
    change_tensors(MODEL / "model.safetensors", lambda tensors: tensors | saved)
    blocks = {"quant_method": "fp8", "weight_block_size": [8, 8]}
    change_json(MODEL / "config.json", quantization_config=blocks)
    assert starts_as(network, prepare(MODEL, CAUSAL), CAUSAL)


def test_constants_that_old_folders_contain_are_no_fault():
    network = tiny.make("gpt2", CAUSAL, MODEL)
    old = {"transformer.h.0.attn.masked_bias": torch.tensor(-1e4)}
    change_tensors(MODEL / "model.safetensors", lambda tensors: tensors | old)
    assert starts_as(network, prepare(MODEL, CAUSAL), CAUSAL)


@pytest.mark.parametrize(
    ("family", "saved", "options", "kind", "text"),
    [
        ("bert", "AutoModelForMaskedLM", {}, CLASSIFIER, "bert.pooler.dense.weight, classifier"),
        ("roberta", "AutoModel", {}, CLASSIFIER, "classifier.out_proj.weight start with random"),
        ("bert", CLASSIFIER, {"num_labels": 5}, CLASSIFIER, "has 5 outputs, not 3"),
        ("llama", "AutoModel", {}, CAUSAL, "lm_head.weight start with random"),
    ],
)
def test_only_a_new_head_starts_at_random_with_a_note(family, saved, options, kind, text, notes):
    known = tiny.make(family, saved, MODEL, **options).base_model.state_dict()
    found = prepare(MODEL, kind).learner.flat.module.base_model.state_dict()
    assert text in notes()
    assert all(torch.equal(one, known[name]) for name, one in found.items() if "pooler" not in name)


def test_a_trained_head_gets_the_order_of_the_classes_in_the_data(notes):
    network = tiny.make("roberta", CLASSIFIER, MODEL, id2label={0: "LOW", 1: "MID", 2: "HIGH"})
    prepared = prepare(MODEL, CLASSIFIER, names=("low", "mid", "high"))
    assert prepared.learner.dataset.labels == ("high", "low", "mid")
    assert starts_as(network, prepared, CLASSIFIER) and not notes()
    prepare(MODEL, CLASSIFIER, names=("a", "b", "c"))
    assert "trained for other classes" in notes()


@pytest.mark.parametrize("name", ["later/model.safetensors", "later.bin"])
def test_a_run_starts_from_a_file_that_has_a_tied_weight_once(name):
    tiny.make("gpt2", CAUSAL, MODEL)
    later = tiny.make("gpt2", CAUSAL, Path("later"), initializer_range=0.5)
    tensors = safetensors.load_file("later/model.safetensors")
    tensors["lm_head.weight"] = tensors.pop("transformer.wte.weight")
    torch.save({f"_orig_mod.{name}": one for name, one in tensors.items()}, "later.bin")
    assert starts_as(later, prepare(MODEL, CAUSAL, f"model.start={name}"), CAUSAL)


def test_a_file_with_two_values_for_a_tied_weight_is_refused():
    tiny.make("gpt2", CAUSAL, MODEL)
    tiny.make("gpt2", CAUSAL, Path("later"), tie_word_embeddings=False)
    with pytest.raises(Refused, match="are tied in the network, but differ in the file"):
        prepare(MODEL, CAUSAL, "model.start=later/model.safetensors")


# Code.


@pytest.mark.parametrize(
    "config",
    [
        {},
        {"attn_implementation": "someone/attention"},
        {"attn_implementation": "flash_attention_2"},
        {"experts_implementation": "sonicmoe"},
        {"return_dict": False},
    ],
)
def test_a_folder_cannot_choose_kernels_or_the_form_of_the_output(config):
    network = tiny.make("mixtral", CAUSAL, MODEL)
    change_json(MODEL / "config.json", **config)
    prepared = prepare(MODEL, CAUSAL)
    assert starts_as(network, prepared, CAUSAL)
    assert not prepared.learner.flat.module.use_kernels


def test_code_in_a_folder_is_never_run(notes):
    network = tiny.make("gpt2", CAUSAL, MODEL)
    (MODEL / "own.py").write_text("raise SystemExit('it has run')")
    change_json(MODEL / "config.json", auto_map={"AutoConfig": "own.Config", CAUSAL: "own.Net"})
    assert starts_as(network, prepare(MODEL, CAUSAL), CAUSAL)
    assert "is not run; the network is GPT2LMHeadModel" in notes()
    change_json(MODEL / "config.json", model_type="own")
    with pytest.raises(Refused, match="'own' comes with its own code"):
        prepare(MODEL, CAUSAL)


# Adapters.


def lora(**options):
    return {"peft_type": "LORA", "r": 3, "lora_alpha": 11, "target_modules": ["k_proj"]} | options


def adapter(family, kind, config, saved=None, **options):
    """Save a base model and an adapter with random values. Returns the network of peft."""
    tiny.make(family, saved or kind, MODEL)
    transformers, peft = tiny.packages()
    base = getattr(transformers, kind).from_pretrained(MODEL, **options)
    network = peft.get_peft_model(base, peft.get_peft_config(config))
    with torch.no_grad():
        for one in network.parameters():
            one += one.requires_grad * 0.2 * torch.randn_like(one)
    network.save_pretrained(ADAPTER)
    return network


HEAD = {"task_type": "SEQ_CLS"}


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(
    ("family", "kind", "config"),
    [
        ("llama", CAUSAL, lora(rank_pattern={"1.self_attn.k_proj": 5}, use_rslora=True)),
        ("llama", CAUSAL, lora(use_dora=True, modules_to_save=["norm"])),
        ("qwen3", CAUSAL, lora(modules_to_save=["lm_head"])),
        ("qwen3", CAUSAL, lora(target_modules=["embed_tokens", "up_proj"])),
        ("qwen3", CAUSAL, lora(trainable_token_indices=[6, 7])),
        ("mixtral", CAUSAL, lora(target_parameters=["mlp.experts.down_proj"])),
        ("llama", CAUSAL, {"peft_type": "IA3"}),
        ("bert", CLASSIFIER, lora(target_modules=["key"], bias="lora_only", **HEAD)),
        ("distilbert", CLASSIFIER, lora(target_modules=["k_lin"], **HEAD)),
    ],
)
def test_an_adapter_is_kept_trained_and_exported(family, kind, config, notes):
    options = {"saved": "AutoModel", "num_labels": 3} if kind == CLASSIFIER else {}
    network = adapter(family, kind, config, **options)
    prepared = prepare(ADAPTER, kind, 'model.trainable=["lora"]')
    assert starts_as(network, prepared, kind) and not notes()
    trained = sum(one.numel() for one in network.parameters() if one.requires_grad)
    assert len(prepared.learner.flat.gradient) == trained
    assert exports_its_loss(prepared, kind)
    assert tiny.loss_of(tiny.load(kind, Path("exported")), kind) < tiny.loss_of(network, kind)


def test_the_rank_is_that_of_the_adapter_and_0_trains_everything(notes):
    network = adapter("llama", CAUSAL, lora())
    assert starts_as(network, prepare(ADAPTER, CAUSAL, "model.lora_rank=3"), CAUSAL)
    with pytest.raises(Refused, match=r"lora_rank = 2 .* expected 3, as in the adapter"):
        prepare(ADAPTER, CAUSAL, "model.lora_rank=2")
    prepared = prepare(ADAPTER, CAUSAL)
    assert starts_as(network, prepared, CAUSAL) and "all weights are trained" in notes()
    assert exports_its_loss(prepared, CAUSAL)
    with pytest.raises(UsageError, match="a folder without an adapter"):
        model_export.export(Path("run.h5"), ADAPTER, None, True)


def test_the_head_of_an_adapter_for_other_classes_is_new(notes):
    config = lora(target_modules=["key"], **HEAD)
    adapter("bert", CLASSIFIER, config, saved="AutoModel", num_labels=5)
    prepared = prepare(ADAPTER, CLASSIFIER, "model.lora_rank=3")
    assert notes().endswith("has 5 outputs, not 3")
    assert exports_its_loss(prepared, CLASSIFIER)


@pytest.mark.parametrize("place", ["inside", "beside", "cache"])
def test_the_base_of_an_adapter_is_found_and_checked(place):
    network = adapter("llama", CAUSAL, lora())
    Path("moved").mkdir()
    folder = ADAPTER.rename("moved/adapter")
    cached = Path("cache/models--model")
    base = {"inside": folder, "beside": "moved/model", "cache": cached / "snapshots" / ("a" * 40)}
    shutil.copytree(MODEL, base[place], dirs_exist_ok=True)
    shutil.rmtree(MODEL)
    if place == "cache":
        (cached / "refs").mkdir()
        (cached / "refs/main").write_text("a" * 40)
    prepared = prepare(folder, CAUSAL)
    assert starts_as(network, prepared, CAUSAL) and not prepared.config.chosen.model.notice()
    change_tensors(Path(base[place], "model.safetensors"), without("model.norm"))
    with pytest.raises(Refused, match=r"it lacks model\.norm\.weight"):
        prepare(folder, CAUSAL)


@pytest.mark.parametrize(
    ("change", "config", "text"),
    [
        (without("1.self_attn.k_proj.lora_B"), {}, "it lacks model.layers.1.self_attn.k_proj.lora"),
        (dict, {"r": 4}, r"has the shape \(3, 16\) instead of \(4, 16\)"),
        (dict, {"layers_to_transform": [0]}, "no place for model.layers.1"),
        (dict, {"base_model_name_or_path": "/no/such/folder"}, "it is '/no/such/folder'"),
        (dict, {"base_model_name_or_path": None}, "to be a folder or a model's name"),
    ],
)
def test_an_adapter_that_cannot_be_loaded_is_refused(change, config, text):
    adapter("llama", CAUSAL, lora())
    change_tensors(ADAPTER / "adapter_model.safetensors", change)
    change_json(ADAPTER / "adapter_config.json", **config)
    with pytest.raises(Refused, match=text):
        prepare(ADAPTER, CAUSAL)


def test_an_adapter_that_adds_tokens_to_the_input_is_refused():
    prompt = {"peft_type": "PROMPT_TUNING", "num_virtual_tokens": 2, "task_type": "CAUSAL_LM"}
    adapter("llama", CAUSAL, prompt)
    with pytest.raises(Refused, match="expected an adapter that can be loaded into 'model'"):
        prepare(ADAPTER, CAUSAL)


def test_the_download_of_a_base_model_is_announced(notes):
    adapter("llama", CAUSAL, lora())
    change_json(ADAPTER / "adapter_config.json", base_model_name_or_path="owner/base")
    with pytest.raises(Refused, match="owner/base"):
        prepare(ADAPTER, CAUSAL)
    assert "'owner/base', the base of model.pretrained = 'adapter', will be downloaded" in notes()


@pytest.mark.parametrize("file", [ADAPTER / "adapter_config.json", MODEL / "model.safetensors"])
def test_a_run_is_another_one_if_the_adapter_or_its_base_has_changed(file):
    adapter("llama", CAUSAL, lora())
    config = Config.load(None, tiny.options_for(ADAPTER, CAUSAL)).resolve()
    before = config.identity()
    file.write_bytes(file.read_bytes() + b" ")
    assert f"{file}, has changed" in config.identity().difference(before)


# Exported folders.


def test_an_exported_folder_has_the_tokenizer_and_knows_its_task():
    tiny.make("bert", CLASSIFIER, MODEL, problem_type="single_label_classification")
    (MODEL / "vocab.txt").write_text("[UNK]\n[PAD]\nword\n")
    options, (tokens, _) = tiny.options_for(MODEL, CLASSIFIER), tiny.texts()
    flags = tokens[:, :2] % 2
    np.savez("texts.npz", tokens_train=tokens, tokens_test=tokens, y_train=1 - flags, y_test=flags)
    reported = tiny.run_and_export(tiny.prepare(*options, "task.name=multi-label"))
    network = tiny.load(CLASSIFIER, Path("exported"))
    assert network.config.problem_type == "multi_label_classification"
    found = network(torch.tensor(tokens), labels=torch.tensor(flags).float()).loss.item()
    assert reported == pytest.approx(found, rel=1e-5)
    assert Path("exported/vocab.txt").read_text() == (MODEL / "vocab.txt").read_text()


def test_a_stored_run_with_a_folder_that_is_now_refused_can_be_exported():
    tiny.make("bert", CLASSIFIER, MODEL)
    change_json(MODEL / "config.json", num_hidden_layers=3)
    config = Config.load(
        None, [*tiny.options_for(MODEL, CLASSIFIER), "model.lora_rank=2"]
    ).resolve()
    config.chosen.model.is_strict = False
    assert exports_its_loss(preparation.prepare(config, Ranks()), CLASSIFIER)


def test_a_stored_run_that_did_not_use_its_adapter_is_not_exported_with_it():
    adapter("llama", CAUSAL, lora())
    prepared = prepare(ADAPTER, CAUSAL, "model.lora_rank=3")
    earlier = {name: one for name, one in prepared.sources.items() if not name.startswith("base")}
    with pytest.raises(UsageError, match="replaced the adapter"):
        tiny.run_and_export(replace(prepared, sources=earlier))
