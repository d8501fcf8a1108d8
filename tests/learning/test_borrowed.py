"""A network of the user as one vector."""

import numpy as np
import pytest
import torch
from torch import nn

from healmpi.learning.borrowed import BorrowedModel
from healmpi.settings import UsageError


def normed():
    return nn.Sequential(nn.Linear(2, 3), nn.BatchNorm1d(3))


def test_the_vector_has_the_trained_parameters_and_then_the_statistics():
    net = normed()
    net[0].bias.requires_grad_(False)
    net.register_buffer("cache", torch.ones(2), persistent=False)
    net.register_buffer("mask", torch.tensor([0, -torch.inf]))
    model = BorrowedModel(net)
    names = ["0.weight", "1.weight", "1.bias", "1.running_mean", "1.running_var"]
    assert ([*model.places], model.size, model.buffers) == (names, 18, 6)
    vector = model.read()
    assert vector.tolist() == torch.cat([net.state_dict()[one].flatten() for one in names]).tolist()
    net[0].weight.data += 1
    assert not vector.flags.writeable and vector[0] != model.read()[0]


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float32, torch.float64])
def test_values_change_in_place_and_keep_their_type_layout_and_gradients(dtype):
    net = nn.Conv2d(2, 2, 2, dtype=dtype).to(memory_format=torch.channels_last)
    weight, strides = net.weight, net.weight.stride()
    weight.grad = torch.ones_like(weight)
    model, values = BorrowedModel(net), np.arange(18, dtype=np.float32)
    model.load(values)
    model.move(values, 3 * values)
    assert model.read().tolist() == (3 * values).tolist()
    assert weight.flatten().tolist() == (3 * values[:16]).tolist()
    assert net.weight is weight and (weight.dtype, weight.stride()) == (dtype, strides)
    assert (weight.grad == 1).all()


def test_a_move_keeps_the_progress_of_parameters_and_replaces_statistics():
    net = normed()
    model = BorrowedModel(net)
    old = model.read()
    net[1].bias.data += 2
    net[1].running_var.fill_(0.25)
    model.move(old, old - 0.5)
    assert net[1].bias.tolist() == [1.5] * 3 and net[1].running_var.tolist() == [0.5] * 3


def test_a_constant_buffer_ignores_the_rounding_of_an_average():
    net = nn.Linear(1, 1)
    net.register_buffer("scale", torch.tensor(0.1, dtype=torch.float64))
    model = BorrowedModel(net)
    model.move(model.read(), np.nextafter(model.read(), np.float32(1)))
    assert net.scale.item() == 0.1


def test_tied_weights_count_once_and_stay_tied_in_a_copy():
    net = nn.Sequential(nn.Embedding(3, 2), nn.Linear(2, 3, bias=False))
    net[1].weight = net[0].weight
    model = BorrowedModel(net)
    model.load(np.zeros(6, np.float32))
    model.move(np.zeros(6, np.float32), np.ones(6, np.float32))
    made = model.copy_with(np.full(6, 5, np.float32))
    assert model.size == 6 and (net[1].weight == 1).all()
    assert made[1].weight is made[0].weight and (made[1].weight == 5).all()


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_the_description_differs_in_frozen_values_but_not_in_trained_ones(dtype):
    net = nn.Linear(2, 2, dtype=dtype)
    net.bias.requires_grad_(False)
    before = BorrowedModel(net).description()
    net.weight.data += 1
    assert BorrowedModel(net).description() == before
    net.bias.data[1] += 1
    after = BorrowedModel(net).description()
    assert [one for one in before if before[one] != after[one]] == ["the digest of the frozen bias"]


def test_a_module_that_keeps_results_of_its_forward_pass_is_copied():
    net = nn.utils.spectral_norm(nn.Linear(2, 2))  # its `weight` is such a result
    net.outputs = {"last": [net(torch.ones(2))]}
    model = BorrowedModel(net.eval())
    made = model.copy_with(model.read())
    assert torch.equal(made(torch.ones(2)), net(torch.ones(2)))
    assert net.outputs["last"][0].requires_grad and not made.outputs["last"][0].requires_grad


def marked(name, trained):
    """A layer whose weight has the attribute by which a library marks its shards."""
    net = nn.Linear(1, 1)
    setattr(net.weight.requires_grad_(trained), name, 0)
    return net


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda: "net", "expected a torch.nn.Module"),
        (lambda: nn.LazyLinear(2), "weight has no values yet"),
        (lambda: nn.Linear(1, 1, device="meta"), "weight has no values yet"),
        (lambda: nn.Linear(1, 1, dtype=torch.complex64), "weight is complex"),
        (lambda: nn.Linear(1, 1).requires_grad_(False), "no parameter that is trained"),
        (lambda: marked("device_mesh", True), "weight is sharded"),
        (lambda: marked("device_mesh", False), "weight is sharded"),
        (lambda: marked("_fsdp_flattened", True), "weight is sharded"),
        (lambda: marked("ds_id", True), "weight is sharded"),
    ],
)
def test_a_model_that_cannot_be_averaged_is_refused(make, why):
    with pytest.raises(UsageError, match=why):
        BorrowedModel(make())


def test_a_parameter_that_is_resized_later_is_named():
    net = normed()
    model = BorrowedModel(net)
    net[0] = nn.Linear(4, 3)
    with pytest.raises(UsageError, match=r"0\.weight has been removed or resized"):
        model.read()


def test_a_frozen_parameter_that_is_trained_later_is_named():
    net = normed()
    net[0].requires_grad_(False)
    model = BorrowedModel(net)
    net.requires_grad_(True)
    with pytest.raises(UsageError, match=r"0\.weight was frozen when the Peer was made"):
        model.read()
