"""Peers with LoRA and a new classifier's head, which each has drawn for itself."""

import pytest
import torch
from support.learning.tiny_models import CLASSIFIER, make, packages, texts
from support.peer.peers import Team

from healmpi import UsageError
from healmpi.peer.training.model.carried.adapters import replaced_by


def classifier(folder, seed):
    transformers, peft = packages()
    torch.manual_seed(seed)
    model = getattr(transformers, CLASSIFIER).from_pretrained(folder, num_labels=3)
    config = peft.LoraConfig(task_type="SEQ_CLS", target_modules="all-linear")
    return peft.get_peft_model(model, config).eval()


@pytest.mark.parametrize("family", ["bert", "distilbert", "roberta", "llama"])
def test_a_new_head_joins_and_resumes_but_another_base_is_refused(tmp_path, caplog, family):
    make(family, "AutoModel", tmp_path / "base")
    *models, restarted, other = (classifier(tmp_path / "base", seed) for seed in range(4))
    other.get_input_embeddings().weight += 1
    tokens, labels = map(torch.tensor, texts())
    with Team(tmp_path) as team:
        team.add(0, model=models[0], checkpoint=tmp_path / "state")
        team.add(1, [0], models[1])
        for model, peer in zip(models, team.peers.values(), strict=True):
            model(tokens, labels=labels).loss.backward()
            torch.optim.SGD(model.parameters(), lr=0.1).step()
            peer.step()
        team.finish()
        assert not [record for record in caplog.records if record.name == "healmpi.peer"]
        assert team.add(2, model=restarted, checkpoint=tmp_path / "state").progress == 2
        with pytest.raises(UsageError, match=r"frozen \S*embed"):
            team.add(3, [2], other)
    for model in models:
        assert torch.equal(model(tokens).logits, restarted(tokens).logits)


def test_an_original_without_a_trained_copy_must_still_be_equal():
    trained = ["layer.lora_A", "head.modules_to_save.default.dense.bias"]
    assert replaced_by(trained) == {"head.original_module.dense.bias"}
