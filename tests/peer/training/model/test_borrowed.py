"""A network of the user as one vector."""

import time

import numpy as np
import pytest
import torch
from torch import nn

from healmpi.peer.training.model.borrowed import BorrowedModel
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
    model.load(3 * values)
    assert model.read().tolist() == (3 * values).tolist()
    assert weight.flatten().tolist() == (3 * values[:16]).tolist()
    assert net.weight is weight and (weight.dtype, weight.stride()) == (dtype, strides)
    assert (weight.grad == 1).all()


def test_a_load_returns_the_given_vector_unless_the_model_rounds_it():
    values = np.array([0.1, 0.2, 0.3], np.float32)
    values.flags.writeable = False
    assert BorrowedModel(nn.Linear(2, 1)).load(values) is values
    model = BorrowedModel(nn.Linear(2, 1).bfloat16())
    rounded = torch.tensor([0.1, 0.2, 0.3]).bfloat16().tolist()
    assert model.load(values).tolist() == model.read().tolist() == rounded


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
def test_a_constant_buffer_ignores_the_rounding_of_an_average_but_at_the_start_and_the_end(dtype):
    net = nn.Linear(1, 1)
    net.register_buffer("scale", torch.tensor(0.5, dtype=dtype))
    model = BorrowedModel(net)
    first = model.load(np.nextafter(model.read(), np.float32(1)))
    assert net.scale.item() == first[-1] > 0.5
    average = np.nextafter(first, np.float32(1))
    assert model.load(average).tolist() == model.read().tolist() == [*average[:2], first[-1]]
    model.load(average, exactly=True)
    assert net.scale.item() == average[-1]
    model.load(2 * average)
    assert net.scale.item() == 2 * average[-1]


def test_tensors_and_layers_that_the_loop_replaces_are_followed():
    net = normed()
    model = BorrowedModel(net)
    model.read()
    net[1].running_var = torch.full((3,), 7.0)
    assert model.read()[-3:].tolist() == [7] * 3
    net[0] = nn.Linear(2, 3)
    model.load(np.full(model.size, 2, np.float32))
    assert (net[0].weight == 2).all() and (net[1].running_var == 2).all()


def test_tied_weights_count_once_and_stay_tied_in_a_copy():
    net = nn.Sequential(nn.Embedding(3, 2), nn.Linear(2, 3, bias=False))
    net[1].weight = net[0].weight
    model = BorrowedModel(net)
    model.load(np.zeros(6, np.float32))
    model.load(np.ones(6, np.float32))
    made = model.copy_with(np.full(6, 5, np.float32))
    assert model.size == 6 and (net[1].weight == 1).all()
    assert made[1].weight is made[0].weight and (made[1].weight == 5).all()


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


def test_buffers_that_are_added_later_are_named_once_within_a_second_of_steps(caplog):
    net = normed()
    model = BorrowedModel(net)
    model.after_step()
    net.append(nn.BatchNorm1d(3, affine=False))
    deadline = time.monotonic() + 1.5
    while not caplog.records and time.monotonic() < deadline:
        model.after_step()
    assert "2.running_mean, 2.running_var. Make the Peer after" in caplog.text
    model.close()
    assert [record.name for record in caplog.records] == ["healmpi.peer"]


def test_additions_that_are_not_meant_to_be_averaged_cause_no_warning(caplog):
    net = nn.ModuleDict({"body": nn.Linear(1, 1), "heads": nn.ModuleList([nn.Linear(1, 1)])})
    model = BorrowedModel(net, ["heads.*"])
    net["heads"].append(nn.Linear(1, 1))
    net["again"] = net["body"]
    net.register_buffer("cache", torch.ones(2), persistent=False)
    net.register_buffer("count", torch.tensor(0))
    model.close()
    assert not caplog.records
