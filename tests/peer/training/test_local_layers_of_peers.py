"""healmpi.Peer with `model.local`."""

import pytest
import torch
from support.peer.peers import QUICK, Tally, Team
from torch import nn

from healmpi import UsageError
from healmpi.peer.training.model.borrowed import BorrowedModel


def headed(classes):
    model = Tally()
    model.head = nn.Sequential(nn.Linear(3, classes), nn.BatchNorm1d(classes))
    model.head[0].bias.requires_grad = False
    model.head(torch.randn(5, 3))
    return model


def test_local_layers_may_differ_and_are_left_alone(tmp_path):
    models = [headed(2), headed(4)]
    heads = [{k: v.clone() for k, v in one.head.state_dict().items()} for one in models]
    with Team(tmp_path, QUICK | {"model.local": ["head.*"]}) as team:
        team.add(0, model=models[0])
        team.add(1, [0], models[1])
        team.until_mixed()
        for number, head in enumerate(heads):
            for model in (models[number], team.peers[number].global_model()):
                torch.testing.assert_close(dict(model.head.state_dict()), head, rtol=0, atol=0)


def test_a_tied_tensor_stays_if_one_of_its_names_is_local():
    model = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2))
    model[1].weight = model[0].weight
    assert [*BorrowedModel(model, ["1.*"]).places] == ["0.bias"]


@pytest.mark.parametrize("patterns", [["tail.*"], ["counts", "*.weight", "*.bias"]])
def test_patterns_must_match_and_leave_a_trained_parameter(patterns, tmp_path):
    with Team(tmp_path) as team, pytest.raises(UsageError, match=r"model\.local"):
        team.add(0, model=headed(2), options={"model.local": patterns})
