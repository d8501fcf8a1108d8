"""Peers and checkpoints whose models give the labels other numbers are refused."""

import pytest
import torch
from support.peer.checkpoint.checkpoint_fuzz import rewrite_head, saved_files
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import QUICK, Team
from torch import nn

from healmpi import UsageError
from healmpi.peer.training.model.carried.labels import label_digests
from healmpi.peer.training.model.vector.plain_names import PlainNames

transformers = pytest.importorskip("transformers")

SORTED = ["billing", "delivery", "repair"]
TURNED = ["delivery", "repair", "billing"]


def classifier(names=(), **tables):
    torch.manual_seed(0)
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 1}
    config = transformers.BertConfig(vocab_size=8, num_hidden_layers=1, num_labels=3, **sizes)
    if names:
        tables = {"id2label": dict(enumerate(names))}
        tables["label2id"] = {name: number for number, name in enumerate(names)}
    vars(config).update(tables)
    return transformers.BertForSequenceClassification(config)


def with_adapter(model):
    peft = pytest.importorskip("peft")
    return peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS", r=1))


def digests(model, local=()):
    return label_digests(PlainNames(model), local)


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


@pytest.mark.parametrize("wrap", [lambda model: model, with_adapter, nn.Sequential])
def test_a_peer_with_other_numbers_is_refused_and_the_team_goes_on(team, wrap):
    team.add(0, model=wrap(classifier(SORTED)))
    with pytest.raises(UsageError, match=r"labels .* here and .* there; .*sorted list"):
        team.add(1, [0], wrap(classifier(TURNED)))
    assert len(team.add(2, [0], wrap(classifier(SORTED))).members) == 2


def test_peers_with_a_local_head_may_number_as_they_like(team):
    team.options = QUICK | {"model.local": ["classifier.*"]}
    team.add(0, model=classifier(SORTED))
    assert len(team.add(1, [0], classifier(TURNED)).members) == 2


def test_other_local_layers_do_not_excuse_them():
    local = ["*LayerNorm*", "*pooler*"]
    assert digests(classifier(SORTED), local) == digests(classifier(SORTED)) != {}


def test_the_form_of_the_tables_and_a_wrapper_make_no_difference():
    expected = digests(classifier(SORTED))
    as_texts = {name: str(number) for number, name in reversed([*enumerate(SORTED)])}
    assert digests(classifier(label2id=as_texts)) == expected
    assert digests(classifier(id2label=dict(enumerate(SORTED)))) == expected
    replicas = on_ranks(
        lambda _: digests(nn.parallel.DistributedDataParallel(classifier(SORTED))), 1
    )
    assert replicas == [expected]
    assert digests(classifier()) == {}


def test_a_restart_with_other_numbers_is_refused_unless_the_checkpoint_has_none(team, tmp_path):
    model = classifier(SORTED)
    with team.add(0, model=model, checkpoint=tmp_path / "state") as peer:
        model.classifier.bias.data += 1
        peer.step()
    with pytest.raises(UsageError, match="numbered labels"):
        team.add(0, model=classifier(TURNED), checkpoint=tmp_path / "state")
    rewrite_head(saved_files(tmp_path / "state")[-1], digests={})  # as up to 0.6.0
    assert team.add(0, model=classifier(SORTED), checkpoint=tmp_path / "state").progress == 1
