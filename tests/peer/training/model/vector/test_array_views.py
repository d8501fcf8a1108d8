"""The fast path for float32 on the CPU does what torch would, whatever the loop does to a model."""

import contextlib
import weakref

import numpy as np
import pytest
import torch
from torch import nn

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.vector.array_views import ArrayViews


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Sequential(nn.Linear(3, 3)), nn.BatchNorm1d(3))


def values_of(net):
    return torch.cat([tensor.detach().flatten() for tensor in net.parameters()]).float().numpy()


@contextlib.contextmanager
def after_a_step(net, optimizer=None):
    optimizer = optimizer or torch.optim.AdamW(net.parameters())
    with contextlib.closing(BorrowedModel(net)) as model:
        model.load(model.read(), exactly=True)
        optimizer.step()
        model.after_step()
        yield model


def transpose(net):
    net[0][0].weight.data = net[0][0].weight.data.t()


@pytest.mark.parametrize("change", [nn.Module.float, transpose])
def test_rebase_adds_the_difference_to_its_span_only(change):
    net = network()
    change(net)
    base, offer = torch.randn(2, 10).numpy()
    expected = values_of(net)
    expected[4:14] = (expected[4:14] - base) + offer
    with after_a_step(net) as model:
        assert model.rebase(base, offer, start=4)
    assert values_of(net).tolist() == expected.tolist()


@pytest.mark.parametrize("obstacle", ["two types", "buffer"])
def test_rebase_declines_and_changes_nothing(obstacle):
    net = network()
    if obstacle == "two types":
        net[1].bfloat16()
    before = values_of(net)
    base = np.zeros(19 if obstacle == "buffer" else 18, np.float32)
    with after_a_step(net) as model:
        assert not model.rebase(base, base + 1, start=0)
    assert values_of(net).tolist() == before.tolist()


@pytest.mark.parametrize(
    "change",
    [
        transpose,
        nn.Module.double,
        nn.Module.share_memory,
        lambda net: setattr(net[0][0].weight, "data", torch.ones(5, 3)[2:]),
        lambda net: setattr(net[0][0], "weight", nn.Parameter(torch.ones(3, 3))),
        lambda net: setattr(net, "0", nn.Sequential(nn.Linear(3, 3))),
    ],
)
def test_a_span_follows_a_tensor_that_is_replaced_or_moved(change):
    net = network()
    with after_a_step(net) as model:
        model.read((0, 9))
        change(net)
        assert model.read((0, 9)).tolist() == values_of(net)[:9].tolist()
        model.load(np.arange(9, dtype=np.float32))
    assert values_of(net)[:9].tolist() == [*range(9)]


def test_the_tensors_of_a_span_are_looked_up_once_as_long_as_they_stay(monkeypatch):
    net = network()
    with after_a_step(net) as model:
        model.read((0, 12))
        monkeypatch.delattr(ArrayViews, "of")
        model.load(np.arange(12, dtype=np.float32))
        assert model.read((0, 12)).tolist() == [*range(12)]
    assert values_of(net)[:12].tolist() == [*range(12)]


def test_a_span_follows_a_tensor_that_moves_while_it_is_looked_up(monkeypatch):
    net = network()
    view_of = ArrayViews.of

    def view_before_a_move(views, name, tensor):
        monkeypatch.undo()
        view = view_of(views, name, tensor)
        tensor.data = torch.full((3, 3), 7.0)
        return view

    with after_a_step(net) as model:
        monkeypatch.setattr(ArrayViews, "of", view_before_a_move)
        model.read((0, 9))
        assert model.read((0, 9)).tolist() == [7] * 9


def test_the_former_memory_of_a_converted_model_is_freed():
    net = network()
    memory = weakref.ref(net[0][0].weight.untyped_storage())
    with after_a_step(net) as model:
        model.read((0, 9))
        net.bfloat16()
        model.read((0, 9))
        assert memory() is None


def test_a_tensor_can_still_grow():
    net = network()
    with after_a_step(net):
        assert len(net[1].running_mean.resize_(1000)) == 1000


@pytest.mark.parametrize("rebases", [True, False])
def test_autograd_notices_the_change(rebases):
    net = network()
    ones = np.ones(9, np.float32)
    with after_a_step(net) as model:
        loss = net[0][0].weight.square().sum()
        if rebases:
            model.rebase(ones, 2 * ones, start=0)
        else:
            model.load(ones)
    with pytest.raises(RuntimeError, match="modified by an inplace operation"):
        loss.backward()
