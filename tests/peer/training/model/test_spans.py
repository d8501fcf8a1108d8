"""A span of a user's model is read and loaded at a cost that follows the span."""

import contextlib
import gc
import itertools
import tracemalloc

import numpy as np
import pytest
import torch
from torch import nn
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.carried_state import sample_of
from healmpi.peer.training.model.optimizers import optimizers, pending_change, weight_copies
from healmpi.peer.training.model.vector import blocks


def borrowed(net):
    return contextlib.closing(BorrowedModel(net))


def mixed_network(dtype=torch.float32):
    """It has tensors in three layouts, an empty one, one without axes, and statistics."""
    torch.manual_seed(0)
    net = nn.Sequential(nn.Conv2d(3, 2, 2), nn.BatchNorm2d(2), nn.Linear(3, 4))
    net.to(dtype, memory_format=torch.channels_last)
    net[2].weight = nn.Parameter(torch.randn(3, 4, dtype=dtype).t())
    net[1].empty = nn.Parameter(torch.ones(0, 3, dtype=dtype))
    net[1].scale = nn.Parameter(torch.tensor(2, dtype=dtype))
    return net


def flattened(net):
    tensors = [*net.parameters(), net[1].running_mean, net[1].running_var]
    return torch.cat([tensor.detach().flatten() for tensor in tensors]).float().cpu()


@pytest.mark.parametrize("most_values", [5, 1000])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_each_span_has_its_values_and_a_load_changes_no_others(dtype, most_values, monkeypatch):
    monkeypatch.setattr(blocks, "MOST_VALUES", most_values)
    net = mixed_network(dtype)
    expected = flattened(net)
    with borrowed(net) as model:
        for start, stop in [*itertools.combinations_with_replacement(range(model.size + 1), 2)][
            ::3
        ]:
            read = model.read((start, stop))
            assert read.tolist() == expected[start:stop].tolist()
            assert read.dtype == np.float32 and not read.flags.writeable
            given = torch.randn(stop - start).numpy()
            given.flags.writeable = False
            stored = model.load(given, start=start)
            expected[start:stop] = torch.tensor(given).to(dtype)
            assert stored.tolist() == expected[start:stop].tolist()
            assert stored is given or dtype != torch.float32
            assert torch.equal(flattened(net), expected)
    assert net[0].weight.is_contiguous(memory_format=torch.channels_last)


def test_a_part_of_a_constant_buffer_ignores_the_rounding_of_an_average():
    net = nn.Linear(1, 1)
    net.register_buffer("table", torch.tensor([1.0, 2, 3]))
    with borrowed(net) as model:
        model.load(model.read((0, 2)), exactly=True)
        average = np.nextafter(model.read((3, 5)), np.float32(9))
        assert model.load(average, start=3).tolist() == [2, 3]
        assert model.load(average, exactly=True, start=3) is average
    assert net.table.tolist() == [1, *average]


class Work(TorchDispatchMode):
    """Notes the size of the largest tensor that torch computes with, and counts its operations."""

    def __init__(self):
        super().__init__()
        self.largest = 0
        self.count = 0

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        result = func(*args, **kwargs or {})
        self.count += 1
        if not func.is_view and "lift" not in str(func):
            touched = [result] if "take" in str(func) else tree_leaves((args, result))
            sizes = [tensor.numel() for tensor in touched if isinstance(tensor, torch.Tensor)]
            self.largest = max([self.largest, *sizes])
        return result


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_span_costs_no_pass_over_its_tensor_and_no_operation_on_the_others(dtype):
    counts = []
    for others in (0, 300):
        large = torch.ones(100, 40, 10, 10).to(dtype, memory_format=torch.channels_last)
        net = nn.ParameterList([large, *torch.ones(others, 2, dtype=dtype)])
        with borrowed(net) as model, Work() as work:
            for exactly in (True, False):
                model.load(model.read((12_345, 22_345)) + 1, exactly, start=12_345)
        assert work.largest <= 10_000
        assert net[0].double().sum() == 400_000 + 2 * 10_000
        counts.append(work.count)
    assert counts[0] == counts[1]


def test_a_sample_has_the_same_values_in_each_layout_and_costs_no_pass_over_its_tensor():
    places = torch.arange(400_000.0).view(100, 40, 10, 10)
    channels_last = places.to(memory_format=torch.channels_last)
    with Work() as work:
        sample = sample_of(channels_last)
    assert sample.tolist() == sample_of(places).tolist() == [*range(0, 400_000, 97)]
    assert work.largest == len(sample)


@contextlib.contextmanager
def traced_memory():
    """It sees numpy's arrays, but no tensors."""
    tracemalloc.start()
    try:
        yield tracemalloc.get_traced_memory
    finally:
        tracemalloc.stop()


def test_a_read_only_array_is_loaded_without_a_copy():
    net = nn.Linear(1000, 1000, bias=False)
    optimizer = torch.optim.SGD(net.parameters())
    with borrowed(net) as model:
        values = model.read()
        model.load(values)
        optimizer.step()
        model.after_step()
        with traced_memory() as memory, Work() as work:
            model.load(values)
            _, peak = memory()
    assert peak < values.nbytes / 20 and work.count < 10


def tensor_bytes():
    """Of all tensors of real numbers in this process, and of the arrays of pending changes."""
    kind = pending_change.PendingChange
    changes = [value.change for value in gc.get_referrers(kind) if type(value) is kind]
    tensors = [*changes, *optimizers.living_tensors(10**9)]
    storages = [tensor.untyped_storage() for tensor in tensors if tensor is not None]
    return sum({storage.data_ptr(): storage.nbytes() for storage in storages}.values())


def load_in_spans(model, values, count=32):
    for indices in np.array_split(np.arange(model.size), count):
        model.load(values[indices], exactly=True, start=int(indices[0]))


@pytest.fixture
def only_new_tensors(monkeypatch):
    """A tensor that another test has left could be a master, and a load would be kept for it."""
    living = optimizers.living_tensors
    earlier = {id(tensor): tensor for tensor in living(10**9)}
    monkeypatch.setattr(
        optimizers,
        "living_tensors",
        lambda size: [tensor for tensor in living(size) if id(tensor) not in earlier],
    )


@pytest.mark.usefixtures("only_new_tensors")
@pytest.mark.parametrize("has_optimizer", [True, False])
def test_a_newcomer_keeps_one_model_until_its_steps_and_next_to_nothing_later(has_optimizer):
    net = nn.Sequential(nn.Embedding(3001, 301), nn.Linear(301, 1001))
    optimizer = torch.optim.AdamW(net.parameters())
    with borrowed(net) as model:
        bare = tensor_bytes()
        load_in_spans(model, model.read() + 1)
        assert tensor_bytes() - bare < 1.03 * 4 * model.size
        for _ in range(1 if has_optimizer else weight_copies.IDLE_STEPS):
            if has_optimizer:
                optimizer.step()  # without gradients, so it makes no state
            model.after_step()
        load_in_spans(model, model.read() + 1)
        assert tensor_bytes() - bare < 0.03 * 4 * model.size


@pytest.mark.usefixtures("only_new_tensors")
@pytest.mark.parametrize("is_found", [True, False])
def test_a_master_that_waits_many_steps_keeps_the_load_or_the_user_is_told(is_found, caplog):
    net = nn.Linear(67, 131, bias=False)
    hidden = net.weight.detach().numpy().copy()
    master = torch.from_numpy(hidden) if is_found else None
    with borrowed(net) as model:
        team = model.read() + 1
        load_in_spans(model, team)
        for _ in range(5 * weight_copies.IDLE_STEPS):
            model.after_step()
        hidden += 0.001
        net.weight.data.copy_(torch.from_numpy(hidden))
        model.after_step()
        if master is None:
            assert "That has undone the team's model" in caplog.text
        else:
            np.testing.assert_allclose(model.read(), team + 0.001, atol=1e-6)


def test_a_load_of_one_value_of_a_large_parameter_reaches_its_master():
    net = nn.Embedding(pending_change.SAMPLED_VALUES, 10)
    master = net.weight.detach().clone()
    first = float(master[0, 1])
    optimizer = torch.optim.SGD([master])
    with borrowed(net) as model:
        model.load(model.read((1, 2)) + 5, start=1)
        optimizer.step()
        net.weight.data.copy_(master)
        model.after_step()
    assert master[0, 1].item() == net.weight[0, 1].item() == pytest.approx(first + 5)


class Transfers(TorchFunctionMode):
    """Notes the pinned buffers, and both ends of each copy between the host and the GPU."""

    def __init__(self):
        super().__init__()
        self.pinned = []
        self.copies = []

    def __torch_function__(self, func, types, args=(), kwargs=None):
        result = func(*args, **kwargs or {})
        name = getattr(func, "__name__", "")
        if name == "pin_memory" or (kwargs or {}).get("pin_memory"):
            self.pinned.append(result)
        elif name in ("copy_", "to", "cpu", "cuda", "type_as"):
            source = args[1] if name == "copy_" else args[0]
            if source.is_cuda != result.is_cuda:
                self.copies.append((result, source) if source.is_cuda else (source, result))
        return result


@pytest.mark.gpu
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_on_a_gpu_all_values_pass_through_one_small_pinned_buffer(dtype, monkeypatch):
    monkeypatch.setattr(blocks, "MOST_VALUES", 7)
    net = mixed_network(dtype).cuda()
    before = flattened(net)
    with borrowed(net) as model, Transfers() as transfers:
        read = model.read()
        model.load(read[:30] + 1, exactly=True)
        model.load(read[30:] + 1, start=30)
        made = model.copy_with(read)
    assert read.tolist() == before.tolist() == flattened(made).tolist()
    assert torch.equal(flattened(net), (before + 1).to(dtype).float())

    (pinned,) = transfers.pinned
    assert pinned.nbytes == 4 * 7
    assert sum(on_host.numel() for on_host, _ in transfers.copies) >= 3 * model.size
    for on_host, on_gpu in transfers.copies:
        assert on_host.untyped_storage().data_ptr() == pinned.data_ptr()
        # With other types or layouts, torch would make a pageable copy of its own.
        assert on_host.dtype == on_gpu.dtype and on_gpu.is_contiguous()
