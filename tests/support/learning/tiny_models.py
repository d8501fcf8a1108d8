"""Tiny random models of transformers, runs with them, and their loss without healmpi."""

from __future__ import annotations

import warnings
from importlib.util import find_spec
from pathlib import Path

import numpy as np
import pytest
import torch

from healmpi.config.configuration import Config
from healmpi.finished_runs import model_export
from healmpi.job.ranks import Ranks
from healmpi.results import info
from healmpi.runs import preparation, run_one
from healmpi.runs.preparation import Prepared

if not (find_spec("transformers") and find_spec("peft")):
    pytest.skip("transformers and peft are extra packages", allow_module_level=True)

PAD, END, TOKENS, POSITIONS = 1, 2, 30, 10

# Large weights, so that the loss depends on each of them.
COMMON = {"vocab_size": TOKENS, "pad_token_id": PAD, "bos_token_id": 0, "eos_token_id": END}
SIZES = {"hidden_size": 16, "num_hidden_layers": 2, "num_attention_heads": 2}
SIZES |= {"initializer_range": 0.3}
BERT = SIZES | {"intermediate_size": 24, "max_position_embeddings": 16}
LLAMA = BERT | {"num_key_value_heads": 1, "head_dim": 8}
VISION = SIZES | {"intermediate_size": 8, "image_size": 8, "patch_size": 4}
BART = {"layers": 1, "attention_heads": 2, "ffn_dim": 16}

FAMILIES = {
    "albert": BERT | {"embedding_size": 8},
    "bart": {f"{part}_{name}": one for part in ("encoder", "decoder") for name, one in BART.items()}
    | {"d_model": 16, "init_std": 0.3},
    "bert": BERT,
    "bloom": SIZES,
    "distilbert": SIZES | {"hidden_dim": 24},
    "gemma3": {"vision_config": VISION, "mm_tokens_per_image": 4},
    "gpt2": SIZES | {"n_positions": 16},
    "gpt_neox": BERT,
    "llama": LLAMA,
    "mamba": {"hidden_size": 16, "num_hidden_layers": 2, "state_size": 4, "initializer_range": 0.3},
    "mixtral": LLAMA | {"num_local_experts": 3},
    "mpt": SIZES | {"max_seq_len": 16},
    "opt": SIZES | {"ffn_dim": 24, "word_embed_proj_dim": 16, "init_std": 0.3},
    "qwen2_moe": LLAMA
    | {"num_experts": 4, "moe_intermediate_size": 8, "shared_expert_intermediate_size": 8},
    "qwen3": LLAMA | {"tie_word_embeddings": True},
    "roberta": BERT,
    "rwkv": {"hidden_size": 16, "num_hidden_layers": 2},
    "t5": {"d_model": 16, "d_kv": 8, "d_ff": 24, "num_layers": 1, "num_heads": 2}
    | {"decoder_start_token_id": PAD},
    "xlnet": {"d_model": 16, "n_layer": 1, "n_head": 2, "d_inner": 24, "initializer_range": 0.3},
}

CAUSAL, CLASSIFIER = "AutoModelForCausalLM", "AutoModelForSequenceClassification"


def packages():
    """Return transformers and peft. Importing them takes seconds, so collecting tests does not."""
    return pytest.importorskip("transformers"), pytest.importorskip("peft")


def make(family: str, kind: str, folder: Path | None = None, **options):
    """A random network, which is saved if there is a folder. A classifier has three classes."""
    transformers, _ = packages()
    common = {"text_config": LLAMA | COMMON} if family == "gemma3" else COMMON
    labels = {"num_labels": 3} if kind == CLASSIFIER else {}
    torch.manual_seed(0)
    with warnings.catch_warnings(action="ignore"):
        config = transformers.AutoConfig.for_model(
            family, **common | FAMILIES[family] | labels | options
        )
        network = getattr(transformers, kind).from_config(config).eval()
    if folder is not None:
        network.save_pretrained(folder)
    return network


def load(kind: str, folder: Path):
    """The network in a folder. Fails unless the folder has exactly its weights."""
    transformers, _ = packages()
    network, found = getattr(transformers, kind).from_pretrained(folder, output_loading_info=True)
    assert not any(found.values()), found
    return network


def texts(padded: bool = False) -> tuple[np.ndarray, np.ndarray]:
    """Twelve texts that close with END, and their classes."""
    tokens = np.random.default_rng(0).integers(5, TOKENS - 5, (12, POSITIONS))
    for row, text in enumerate(tokens):
        last = POSITIONS - 1 - padded * (row % 5)
        text[last], text[last + 1 :] = END, PAD
    return tokens, np.arange(12) % 3


def loss_of(network, kind: str, padded: bool = False) -> float:
    """The loss that transformers computes for `texts`. It reads each alone, without padding."""
    losses, weights = [], []
    for text, label in zip(*texts(padded), strict=True):
        tokens = torch.tensor(text[text != PAD])[None]
        labels = tokens if kind == CAUSAL else torch.tensor([label])
        with torch.no_grad():
            losses.append(network.eval()(input_ids=tokens, labels=labels).loss.item())
        weights.append(tokens.shape[1] - 1 if kind == CAUSAL else 1)
    return float(np.average(losses, weights=weights))


def options_for(model: Path | str, kind: str, padded: bool = False, names=(0, 1, 2)) -> list[str]:
    """Write `texts` as the test part, and with other first tokens as the training part.

    Returns the options of a short run with them.
    """
    tokens, classes = texts(padded)
    arrays = {"tokens": tokens} | ({"attention_mask": tokens != PAD} if padded else {})
    arrays |= {} if kind == CAUSAL else {"y": np.array(names)[classes]}
    parts = {f"{name}_{part}": one for name, one in arrays.items() for part in ("train", "test")}
    parts["tokens_train"] = np.column_stack([np.roll(tokens[:, 0], 1), tokens[:, 1:]])
    np.savez("texts.npz", **parts)
    return [
        *("data.file=texts.npz", "model.name=huggingface", f"model.pretrained={model}"),
        f"task.name={'next-token' if kind == CAUSAL else 'classification'}",
        *("run.algorithm=central", "run.cycles=2", "results.save_models=true"),
        "learner.learning_rate=0.01",
    ]


def prepare(*options: str) -> Prepared:
    """Raises Refused."""
    return preparation.prepare(Config.load(None, options).resolve(), Ranks())


def first_loss(prepared: Prepared) -> float:
    """The loss of the model with which a run starts."""
    return prepared.learner.evaluate([prepared.learner.initial(0)])[0].loss


def run_and_export(prepared: Prepared) -> float:
    """Write run.h5 and the folder `exported`. Returns the loss that the run reports."""
    run_one.execute(prepared, Ranks(), Path("run.h5"), lambda progress: None)
    reasons, figures = info.conclusion(Path("run.h5"), verify=False)
    assert not reasons
    model_export.export(Path("run.h5"), Path("exported"), None, False)
    return next(one.value for one in figures if one.name == "loss_mean")
