"""Wrappers do not change which model a peer has."""

import numpy as np
import pytest
import torch
from torch import distributed, nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from torch.nn.parallel import DistributedDataParallel

from healmpi.peer.privacy.change_detector import ChangeDetector
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.settings import UsageError


@pytest.fixture
def process_group():
    distributed.init_process_group("gloo", store=distributed.HashStore(), rank=0, world_size=1)
    yield
    if distributed.is_initialized():
        distributed.destroy_process_group()


def network():
    torch.manual_seed(0)
    net = nn.Sequential(nn.Linear(2, 3), nn.BatchNorm1d(3), nn.Linear(3, 1))
    net[0].bias.requires_grad_(False)
    return net.eval()


def compiled(net):
    return torch.compile(net, backend="eager")


def with_layers(wrap):
    return lambda net: nn.Sequential(*map(wrap, net))


WRAPPERS = {
    "compiled": (compiled, "_orig_mod.2.*"),
    "compiled layers": (with_layers(compiled), "2._orig_mod.*"),
    "checkpointed layers": (with_layers(checkpoint_wrapper), "2._checkpoint_wrapped_module.*"),
    "data parallel": (nn.DataParallel, "module.2.*"),
    "distributed": (DistributedDataParallel, "module.2.*"),
    "two": (lambda net: DistributedDataParallel(compiled(net)), "module._orig_mod.2.*"),
}


@pytest.mark.parametrize(("wrap", "full_pattern"), WRAPPERS.values(), ids=WRAPPERS)
def test_a_wrapped_model_is_the_same_model(wrap, full_pattern, process_group):
    plain = BorrowedModel(network())
    wrapped = BorrowedModel(wrap(network()))
    assert [*wrapped.places.items()] == [*plain.places.items()]
    assert wrapped.description() == plain.description()
    assert wrapped.frozen_digests() == plain.frozen_digests() != {}
    assert wrapped.carried() == plain.carried() != b""
    shared = ["0.weight", "1.weight", "1.bias", "1.running_mean", "1.running_var"]
    for pattern in ("2.*", full_pattern):
        assert [*BorrowedModel(wrap(network()), [pattern]).places] == shared
        assert [*BorrowedModel(network(), [pattern]).places] == shared


@pytest.mark.parametrize("wrap", [wrap for wrap, _ in WRAPPERS.values()], ids=WRAPPERS)
def test_the_copy_of_a_wrapped_model_computes_with_its_own_values(wrap, process_group):
    net = wrap(network())
    model = BorrowedModel(net)
    first = model.read()
    expected = network()
    for tensor in (*expected.parameters(), expected[1].running_mean, expected[1].running_var):
        if tensor is not expected[0].bias:
            tensor.data.fill_(0.5)
    made = model.copy_with(np.full(model.size, 0.5, np.float32))
    assert type(made) is type(net)
    with torch.no_grad():
        torch.testing.assert_close(made(torch.ones(4, 2)), expected(torch.ones(4, 2)))
    assert model.read().tolist() == first.tolist()


@pytest.mark.parametrize("has_ended", [False, True], ids=["own group", "ended group"])
def test_a_distributed_wrapper_that_torch_cannot_copy_is_left_out(has_ended, process_group):
    group = None if has_ended else distributed.new_group([0])
    model = BorrowedModel(DistributedDataParallel(network(), process_group=group))
    if has_ended:
        distributed.destroy_process_group()
    made = model.copy_with(np.full(model.size, 0.5, np.float32))
    assert type(made) is nn.Sequential and (made[2].weight == 0.5).all()
    assert (model.module.module[2].weight != 0.5).all()


def test_a_layer_that_is_only_called_module_keeps_its_name():
    net = nn.ModuleDict({"module": nn.Linear(1, 1)})
    assert [*BorrowedModel(net).places] == ["module.weight", "module.bias"]


def test_a_layer_that_is_wrapped_later_is_still_averaged(caplog):
    net = network()
    model = BorrowedModel(net)
    last = net[2]
    net[2] = checkpoint_wrapper(last)
    model.load(np.full(model.size, 0.5, np.float32))
    model.close()
    assert (last.weight == 0.5).all() and not caplog.records


def test_a_pattern_that_matches_under_no_spelling_is_refused():
    with pytest.raises(UsageError, match=r"'module\.head\.\*' matches nothing"):
        BorrowedModel(nn.DataParallel(network()), ["module.head.*"])


def test_a_wrapper_hides_no_buffer_from_the_watch_of_a_private_peer():
    with pytest.raises(UsageError, match=r"add '1\.\*' to model\.local"):
        ChangeDetector(BorrowedModel(nn.DataParallel(network())), everything=False)
    net = nn.Linear(1, 1)
    net.register_buffer("mean", torch.zeros(1))
    watch = ChangeDetector(BorrowedModel(nn.DataParallel(net)), everything=False)
    net.mean += 1
    with pytest.raises(UsageError, match="mean has changed without noise"):
        watch.check()
