"""A step with a factor, beside that of plain torch with other settings."""

import contextlib
from functools import partial

import pytest
import torch
from recipes_parts.muon import Muon
from support import checkout  # noqa: F401
from support.peer.training.optimizer_teams import Combined, Descent, SignDescent
from torch import nn, optim

from healmpi.machine import memory
from healmpi.peer.shared_state import Tuning
from healmpi.peer.training.model.borrowed import BorrowedModel

RATE = 0.0625
DECAY = 0.5
FACTOR = 2


def weights():
    generator = torch.Generator().manual_seed(0)
    return nn.ParameterList(torch.randn(4, 3, generator=generator) for _ in range(2))


def train(module, *optimizers):
    generator = torch.Generator().manual_seed(1)
    for _ in range(8):
        for weight in module:
            weight.grad = torch.randn(weight.shape, generator=generator)
        for optimizer in optimizers:
            optimizer.step()
    return torch.stack([*module]).detach()


@contextlib.contextmanager
def lengthened(module, optimizer=None):
    with contextlib.closing(BorrowedModel(module, optimizer=optimizer)) as model:
        model.adjuster.tune(Tuning(FACTOR))
        yield model.adjuster


DECOUPLED = [optim.AdamW, partial(optim.AdamW, fused=True), optim.Muon, Muon, SignDescent]
DECOUPLED += [partial(one, decoupled_weight_decay=True) for one in (optim.Adam, optim.RAdam)]
IN_GRADIENT = [optim.Adam, optim.NAdam, optim.RAdam, optim.Adamax, optim.RMSprop, optim.Adagrad]
IN_GRADIENT += [optim.Adadelta, partial(SignDescent, in_gradient=True)]
UNCHANGED = [optim.SGD, partial(optim.SGD, momentum=0.9), Descent]


@pytest.mark.parametrize("is_named", [True, False])
@pytest.mark.parametrize(
    ("make_optimizer", "rate", "decay"),
    [
        *((one, FACTOR * RATE, DECAY / FACTOR) for one in DECOUPLED),
        *((one, FACTOR * RATE, DECAY) for one in IN_GRADIENT),
        *((one, RATE, DECAY) for one in UNCHANGED),
    ],
)
def test_a_lengthened_step_is_that_of_a_higher_rate_with_the_same_decay(
    make_optimizer, rate, decay, is_named
):
    plain = weights()
    expected = train(plain, make_optimizer(plain.parameters(), lr=rate, weight_decay=decay))
    module = weights()
    optimizer = make_optimizer(module.parameters(), lr=RATE, weight_decay=DECAY)
    with lengthened(module, optimizer if is_named else None) as adjuster:
        assert torch.equal(train(module, optimizer), expected)
        adjuster.after_step()
        assert adjuster.kind.step_factor == rate / RATE
        assert not adjuster.unreached()
    assert (optimizer.param_groups[0]["lr"], optimizer.param_groups[0]["weight_decay"]) == (
        RATE,
        DECAY,
    )


def test_the_decay_makes_up_for_the_teams_momentum():
    module = weights()
    expected = (1 - RATE * DECAY * 0.75) * module[0].detach()
    optimizer = optim.AdamW(module.parameters(), RATE, weight_decay=DECAY)
    with lengthened(module, optimizer) as adjuster:
        adjuster.tune(Tuning(FACTOR, momentum=0.25))
        module[0].grad = torch.zeros_like(module[0])
        optimizer.step()
    assert torch.allclose(module[0], expected)


@pytest.mark.parametrize("is_combined", [False, True])
def test_each_of_several_optimizers_gets_its_own_factor_once(is_combined):
    plain = weights()
    expected = train(
        plain, SignDescent([plain[0]], lr=FACTOR * RATE), optim.SGD([plain[1]], lr=RATE)
    )
    module = weights()
    optimizers = [SignDescent([module[0]], lr=RATE), optim.SGD([module[1]], lr=RATE)]
    if is_combined:
        optimizers = [Combined(*optimizers)]
    with lengthened(module, optimizers):
        assert torch.equal(train(module, *optimizers), expected)


def test_the_trial_of_an_optimizer_leaves_it_and_the_random_numbers_alone():
    module = weights()
    optimizer = Muon(module.parameters(), lr=RATE)
    state = torch.get_rng_state()
    with lengthened(module, optimizer):
        train(module, optimizer)
    assert torch.equal(torch.get_rng_state(), state)
    assert {*optimizer.state} == {*module}


def test_master_weights_of_a_named_optimizer_get_the_factor():
    module = weights().bfloat16()
    masters = nn.ParameterList(weight.detach().float() for weight in module)
    before = masters[0].detach().clone()
    optimizer = SignDescent(masters.parameters(), lr=RATE)
    with lengthened(module, optimizer):
        for master in masters:
            master.grad = torch.ones_like(master)
        optimizer.step()
    assert torch.equal(masters[0], before - FACTOR * RATE)


def test_a_loop_without_an_optimizer_is_unreached_once_it_has_gradients():
    module = weights()
    with lengthened(module) as adjuster:
        assert adjuster.unreached() == []
        train(module)
        assert adjuster.unreached() == ["your loop"]


def test_a_step_that_a_cuda_graph_may_capture_keeps_its_rate_and_is_unreached():
    plain = weights()
    expected = train(plain, SignDescent(plain.parameters(), lr=RATE))
    module = weights()
    optimizer = SignDescent([{"params": module.parameters(), "capturable": True}], lr=RATE)
    with lengthened(module, optimizer) as adjuster:
        assert torch.equal(train(module, optimizer), expected)
        assert adjuster.unreached() == ["SignDescent"]


class StoresItsRate(SignDescent):
    """Like fairseq's Adafactor, it writes the rate that it uses into its group."""

    def __init__(self, parameters, lr, shrink):
        super().__init__(parameters, lr)
        self.shrink = shrink

    def step(self):
        for group in self.param_groups:
            group["lr"] = self.shrink * group["lr"]
        super().step()


@pytest.mark.parametrize("shrink", [1.0, 0.5])
def test_the_factor_does_not_compound_in_an_optimizer_that_stores_its_rate(shrink):
    plain = weights()
    expected = train(plain, StoresItsRate(plain.parameters(), FACTOR * RATE, shrink))
    module = weights()
    optimizer = StoresItsRate(module.parameters(), RATE, shrink)
    with lengthened(module, optimizer):
        assert torch.equal(train(module, optimizer), expected)
    assert optimizer.param_groups[0]["lr"] == RATE * shrink**8


def test_a_rate_that_a_later_hook_sets_gets_the_factor_and_stays_the_hooks():
    plain = weights()
    expected = train(plain, SignDescent(plain.parameters(), FACTOR * RATE))
    module = weights()
    optimizer = SignDescent(module.parameters(), 1.0)
    with lengthened(module, optimizer) as adjuster:
        optimizer.register_step_pre_hook(lambda *_: optimizer.param_groups[0].update(lr=RATE))
        adjuster.after_step()
        assert torch.equal(train(module, optimizer), expected)
    assert optimizer.param_groups[0]["lr"] == RATE


def with_empty_groups(parameters, lr):
    return SignDescent([{"params": []}, {"params": parameters}, {"params": []}], lr)


class Configured(SignDescent):
    """It has a function and a table of settings, and flags in its state as Moonshot's Muon has."""

    def __init__(self, parameters, lr):
        super().__init__(parameters, lr)
        self.direction_of = lambda gradient: gradient.sign()
        self.settings = {"is_on": True}
        for weight in self.param_groups[0]["params"]:
            self.state[weight]["is_mine"] = True

    def step(self):
        assert all(self.state[weight]["is_mine"] for weight in self.param_groups[0]["params"])
        assert self.settings["is_on"]
        super().step()


@pytest.mark.parametrize(
    ("make_optimizer", "default_device"),
    [(with_empty_groups, "cpu"), (Configured, "cpu"), (SignDescent, "meta")],
)
def test_the_trial_finds_unusual_optimizers_on_any_default_device(make_optimizer, default_device):
    module = weights()
    expected = module[0].detach() - FACTOR * RATE
    module[0].grad = module[1].grad = torch.ones_like(module[0])
    optimizer = make_optimizer(module.parameters(), RATE)
    with lengthened(module, optimizer) as adjuster:
        with torch.device(default_device):
            optimizer.step()
        assert not adjuster.unreached()
    assert torch.equal(module[0], expected)


def test_a_group_that_is_filled_later_gets_the_factor():
    module = weights()
    expected = module[1].detach() - FACTOR * RATE
    module[0].grad = module[1].grad = torch.ones_like(module[0])
    optimizer = with_empty_groups([module[0]], RATE)
    with lengthened(module, optimizer):
        optimizer.step()
        optimizer.param_groups[0]["params"].append(module[1])
        optimizer.step()
    assert torch.equal(module[1], expected)


@pytest.mark.parametrize(("free_gb", "has_room"), [(1, True), (0.5, False)])
def test_the_free_memory_decides_on_control_variates(free_gb, has_room, monkeypatch):
    """Those of 20 million values take 0.16 GB."""
    monkeypatch.setattr(memory, "available_bytes", lambda: free_gb * 1e9)
    with lengthened(nn.ParameterList([torch.empty(20_000_000)])) as adjuster:
        adjuster.after_step()
        assert adjuster.kind.has_room == has_room
