"""`healmpi export-model` writes a team's Hugging Face model as a folder for `from_pretrained`."""

import pytest
import torch
from support.peer.peers import Tally, Team

from healmpi.cli.dispatch import main

transformers = pytest.importorskip("transformers")
peft = pytest.importorskip("peft")

TOKENS = torch.arange(8).reshape(1, 8)


def llama(kind=transformers.AutoModelForCausalLM):
    torch.manual_seed(0)
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2}
    config = transformers.LlamaConfig(
        vocab_size=32, num_hidden_layers=1, tie_word_embeddings=True, **sizes
    )
    return kind.from_config(config).eval()


def train_and_export(model, tmp_path):
    with Team(tmp_path) as team:
        peer = team.add(0, model=model, checkpoint=tmp_path / "state")
        for parameter in model.parameters():
            if parameter.requires_grad:
                parameter.data += torch.randn_like(parameter)
        peer.step()
        peer.close()
    return main(["export-model", str(tmp_path / "state"), "-o", str(tmp_path / "model")])


def test_a_whole_model_loads_without_a_missing_or_an_unknown_tensor(tmp_path):
    model = llama()
    assert train_and_export(model, tmp_path) == 0
    loaded, report = transformers.AutoModelForCausalLM.from_pretrained(
        tmp_path / "model", output_loading_info=True
    )
    assert not any(report.values())
    assert torch.equal(loaded(TOKENS).logits, model(TOKENS).logits)


@pytest.mark.parametrize("use_dora", [False, True])
def test_an_adapter_with_a_new_head_loads_onto_its_base(tmp_path, use_dora):
    kind = transformers.AutoModelForSequenceClassification
    lora = peft.LoraConfig(r=2, task_type="SEQ_CLS", use_dora=use_dora)
    model = peft.get_peft_model(llama(kind), lora).eval()
    assert train_and_export(model, tmp_path) == 0
    loaded = peft.PeftModel.from_pretrained(llama(kind), tmp_path / "model")
    assert torch.equal(loaded(TOKENS).logits, model(TOKENS).logits)


def frozen_norm():
    model = llama()
    model.model.norm.requires_grad_(False)
    return model


@pytest.mark.parametrize(
    ("make", "why"),
    [(Tally, "model is from transformers"), (frozen_norm, "lacks model.norm.weight")],
)
def test_a_folder_that_would_not_have_the_model_is_refused(tmp_path, capsys, make, why):
    assert train_and_export(make(), tmp_path) == 2
    assert why in capsys.readouterr().err
    assert not (tmp_path / "model").exists()
