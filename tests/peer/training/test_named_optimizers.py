"""`Peer(model, optimizer=...)` does its work without a global hook or the garbage collector."""

import gc

import pytest
import torch
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import free_address
from support.peer.privacy.private_loops import FAINT, usual_step, weights_of
from support.peer.training import own_loops
from torch import distributed, nn, optim
from torch.nn.modules import module as modules
from torch.optim import optimizer as optimizers
from torch.utils.data import DataLoader, TensorDataset

from healmpi import Peer, UsageError
from healmpi.peer.training.model.optimizers.step_hook import STEP_HOOK
from healmpi.transport.tcp.key import write_key


@pytest.fixture
def common(tmp_path):
    write_key(tmp_path / "key")
    return {"key": tmp_path / "key", "linger": 0}


def global_hooks():
    tables = vars(modules) | vars(optimizers)
    return {
        (name, key)
        for name, table in tables.items()
        if name.startswith("_global_") and isinstance(table, dict)
        for key in table
    } | {*STEP_HOOK.listeners()}  # an earlier test may have left the shared hook


@pytest.fixture
def intrusions(monkeypatch):
    """A function that returns the global hooks and the searches that the test has caused."""
    searches = set()
    monkeypatch.setattr(gc, "get_referrers", lambda *_: searches.add("search") or [])
    monkeypatch.setattr(gc, "get_objects", lambda *_: searches.add("search") or [])
    earlier = global_hooks()
    return lambda: searches | (global_hooks() - earlier)


def network(seed, dtype=torch.float32):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(6, 8), nn.LayerNorm(8), nn.Linear(8, 2)).to(dtype)


def loss_of(net):
    return net(torch.eye(6).to(net[0].weight)).float().square().mean() / 10


def founder(net, common, **arguments):
    return Peer(net, optimizer=optim.SGD(net.parameters()), **common, **arguments)


@pytest.mark.parametrize("is_named", [False, True])
def test_only_a_peer_without_the_argument_hooks_and_searches_the_process(
    is_named, common, intrusions
):
    net = network(1, torch.bfloat16)
    optimizer = optim.Adam(net[0].parameters())  # the idle layers are a reason to search
    named = optimizer if is_named else None
    address = free_address()
    with (
        founder(network(0, torch.bfloat16), common, listen=address, progress=500),
        Peer(net, optimizer=named, join=address, **common) as peer,
    ):
        for _ in range(40):
            loss_of(net).backward()
            optimizer.step()
            peer.step()
        assert ("search" in intrusions()) == (not is_named)
        assert bool(intrusions() - {"search"}) == (not is_named)
    assert not optimizer._optimizer_step_pre_hooks
    assert not optimizer._optimizer_step_post_hooks


class Facade:
    """A wrapper that is no torch optimizer."""

    def __init__(self, inner):
        self.chain = [inner]
        self.param_groups = inner.param_groups

    def step(self):
        self.chain[0].step()


def of_accelerate(inner):
    return pytest.importorskip("accelerate").Accelerator(cpu=True).prepare(inner)


def of_lightning(inner):
    return pytest.importorskip("lightning.pytorch.core.optimizer").LightningOptimizer(inner)


def of_opacus(inner):
    wrap = pytest.importorskip("opacus.optimizers").DPOptimizer
    return wrap(inner, noise_multiplier=1, max_grad_norm=1, expected_batch_size=1)


@pytest.mark.parametrize(
    "wrap",
    [
        lambda inner: inner,
        lambda inner: [optim.SGD([torch.ones(1)]), inner, inner],
        own_loops.LookaheadWrapper,
        Facade,
        of_accelerate,
        of_lightning,
        of_opacus,
    ],
)
def test_the_adam_inside_a_wrapper_begins_with_a_twentieth_of_its_rate(wrap, common):
    net = nn.ParameterList([torch.zeros(2)])
    adam = optim.Adam(net.parameters(), lr=1.0)
    address = free_address()
    with (
        founder(nn.ParameterList([torch.ones(2)]), common, listen=address, progress=500),
        Peer(net, optimizer=wrap(adam), join=address, **common) as peer,
    ):
        net[0].sum().backward()
        adam.step()
        assert net[0].tolist() == pytest.approx([0.95, 0.95])
        peer.step()


@pytest.mark.filterwarnings("ignore:Full backward hook")
def test_a_private_loop_names_the_optimizer_that_it_makes_private(common, intrusions):
    x = torch.eye(6)
    y = torch.arange(6) % 2
    expected = network(0)
    usual_step(expected, optim.SGD(expected.parameters(), lr=0.1), x, y)
    net = network(0)
    optimizer = optim.SGD(net.parameters(), lr=0.1)
    with Peer(net, optimizer=optimizer, listen=free_address(), options=FAINT, **common) as peer:
        optimizer, loader = peer.make_private(optimizer, DataLoader(TensorDataset(x, y), 6))
        usual_step(net, optimizer, *next(iter(loader)))
        peer.step()
        assert not intrusions()
    torch.testing.assert_close(weights_of(net), weights_of(expected))


@pytest.mark.parametrize(
    ("given", "why"),
    [
        (lambda net: "adam", "expected a torch optimizer"),
        (lambda net: optim.Adam, "expected a torch optimizer"),
        (lambda net: [], "a list of one or more"),
        (lambda net: [optim.SGD(net.parameters()), None], "expected a torch optimizer"),
        (lambda net: optim.lr_scheduler.StepLR(optim.SGD(net.parameters()), 1), "StepLR"),
        (lambda net: optim.SGD(network(1).parameters()), "neither parameters of the model"),
        (lambda net: optim.SGD(nn.Linear(9, 9).parameters()), "neither parameters of the model"),
    ],
)
def test_what_does_not_train_the_model_is_refused(given, why, common):
    net = network(0)
    with pytest.raises(UsageError, match=why):
        Peer(net, optimizer=given(net), listen=free_address(), **common)


def test_each_rank_of_a_site_names_its_own_masters(common, intrusions):
    def work(rank):
        loop = loops[rank]
        group = distributed.group.WORLD
        with Peer(
            loop.net, optimizer=loop.optimizer, process_group=group, join=address, **common
        ) as peer:
            loop.step()
            peer.step()
            assert not intrusions()

    loops = [own_loops.Masters(network(1), loss_of) for _ in range(2)]
    expected = own_loops.Masters(network(0), loss_of)
    expected.step()
    address = free_address()
    with founder(network(0), common, listen=address):
        on_ranks(work)
    for loop in loops:
        torch.testing.assert_close(loop.masters[0], expected.masters[0], rtol=0, atol=0.01)


def test_all_ranks_refuse_the_wrong_optimizer_of_one(common):
    def work(rank):
        optimizer = optim.SGD(nets[0].parameters())
        group = distributed.group.WORLD
        with pytest.raises(UsageError, match="neither parameters of the model"):
            Peer(nets[rank], optimizer=optimizer, process_group=group, listen=address, **common)

    nets = [network(0), network(1)]
    address = free_address()
    on_ranks(work)
