"""Loads survive loops that keep their own weights, and all other loops are left alone.

The expected values come from the same loop without a BorrowedModel, whose copies are moved by hand.
"""

import collections
import contextlib
import threading

import numpy as np
import pytest
import torch
from support.peer.training import own_loops
from torch import nn
from torch.nn.utils import parameters_to_vector
from torch.optim import optimizer as optimizers

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.optimizers import pending_change, step_hook
from healmpi.peer.training.model.vector import blocks

BFLOAT16, FLOAT16, FLOAT32 = torch.bfloat16, torch.float16, torch.float32


@pytest.fixture(autouse=True, params=["whole", "spans"])
def _loads(request, monkeypatch):
    """Each test also runs with each load in spans, on parameters that count as large."""
    if request.param == "whole":
        return
    load = BorrowedModel.load

    def load_in_spans(model, vector, exactly=False, start=0):
        for first in range(0, len(vector), 11):
            load(model, vector[first : first + 11], exactly, start + first)

    monkeypatch.setattr(BorrowedModel, "load", load_in_spans)
    monkeypatch.setattr(blocks, "MOST_VALUES", 7)
    monkeypatch.setattr(pending_change, "SAMPLED_VALUES", 16)


def network(dtype, seed=0):
    """Its two norms begin with equal values."""
    torch.manual_seed(seed)
    layers = nn.Linear(6, 8), nn.LayerNorm(8), nn.Tanh(), nn.LayerNorm(8), nn.Linear(8, 1)
    return nn.Sequential(*layers).to(dtype)


def loss_of(net):
    x = torch.randn(32, 6, generator=torch.Generator().manual_seed(5))
    return (net(x.to(net[0].weight.dtype)).float() - x[:, :1]).square().mean() / 4


def values_of(net):
    return parameters_to_vector(net.parameters()).detach().float()


def borrowed(net, optimizer=None):
    return contextlib.closing(BorrowedModel(net, optimizer=optimizer))


def changes(net, is_newcomer, steps=24):
    """What each load adds to the model. The first one comes before any step."""
    first = values_of(network(net[0].weight.dtype, seed=1)) - values_of(net)
    generator = torch.Generator().manual_seed(2)
    later = [0.03 * torch.randn(len(first), generator=generator) for _ in range(steps)]
    return [first if is_newcomer else 0 * first, *later]


def train(loop, model, changes):
    model.load(model.read() + changes[0].numpy())
    for change in changes[1:]:
        loop.step()
        model.after_step()
        model.load(model.read() + change.numpy())


def add_by_hand(loop, change):
    pieces = change.split([parameter.numel() for parameter in loop.parameters])
    for parameter, copies, piece in zip(loop.parameters, loop.copies(), pieces, strict=True):
        before = parameter.detach().float().clone()
        parameter.data.copy_(before + piece.view_as(before))
        for copy in copies:
            copy += parameter.detach().float() - before


def train_by_hand(loop, changes):
    add_by_hand(loop, changes[0])
    for change in changes[1:]:
        loop.step()
        add_by_hand(loop, change)


def distance_from_expected(kind, dtype, is_newcomer, is_named=False):
    """The mean over the values. The small loads alone move each by about 0.12.

    The first step of a master, before it is found, has the weight decay of its old values.
    """
    expected = kind(network(dtype), loss_of)
    loads = changes(expected.net, is_newcomer)
    train_by_hand(expected, loads)
    expected.step()
    wanted = values_of(expected.net)
    del expected
    loop = kind(network(dtype), loss_of)
    with borrowed(loop.net, loop.optimizer if is_named else None) as model:
        train(loop, model, loads)
        loop.step()
        model.after_step()
    return float((values_of(loop.net) - wanted).abs().mean())


@pytest.mark.parametrize("is_newcomer", [False, True], ids=["founder", "newcomer"])
@pytest.mark.parametrize(
    ("kind", "dtype", "tolerance"),
    [
        (own_loops.Masters, BFLOAT16, 1e-3),
        (own_loops.Masters, FLOAT16, 3e-4),
        (own_loops.Masters, FLOAT32, 3e-4),
        (own_loops.FlatMasters, BFLOAT16, 2e-3),
        (own_loops.FlatMasters, FLOAT32, 3e-4),
        (own_loops.StateMasters, BFLOAT16, 1e-6),
        (own_loops.ScheduleFree, FLOAT32, 1e-6),
        (own_loops.Lookahead, FLOAT32, 1e-6),
        (own_loops.LookaheadOnMasters, BFLOAT16, 1e-3),
    ],
)
@pytest.mark.parametrize("is_named", [False, True], ids=["inferred", "named"])
def test_the_weights_of_an_optimizer_move_with_each_load(
    kind, dtype, tolerance, is_newcomer, is_named, caplog
):
    assert distance_from_expected(kind, dtype, is_newcomer, is_named) < tolerance
    assert not caplog.records


@pytest.mark.parametrize("is_newcomer", [False, True], ids=["founder", "newcomer"])
def test_masters_that_no_optimizer_trains_move_too(is_newcomer, caplog):
    loop = own_loops.MastersByHand(network(BFLOAT16), loss_of)
    with borrowed(loop.net) as model:
        train(loop, model, changes(loop.net, is_newcomer, steps=4))
        loaded = values_of(loop.net)
    torch.testing.assert_close(parameters_to_vector(loop.masters), loaded, rtol=0.01, atol=0.003)
    assert not caplog.records


@pytest.mark.parametrize(
    ("kind", "dtype", "tolerance"),
    [
        (own_loops.HiddenMasters, BFLOAT16, 3e-3),
        (own_loops.HiddenMasters, FLOAT32, 1e-5),
        (own_loops.MastersByHand, FLOAT32, 1e-5),
        (own_loops.NewMastersByHand, BFLOAT16, 3e-3),
    ],
)
def test_a_newcomer_whose_masters_are_not_found_gets_each_load_again_and_is_told_once(
    kind, dtype, tolerance, caplog
):
    assert distance_from_expected(kind, dtype, is_newcomer=True) < tolerance
    (record,) = caplog.records
    assert "overwrites 0.weight" in record.message and "weight decay" in record.message


@pytest.mark.parametrize(
    ("kind", "dtype"),
    [
        (own_loops.Masters, BFLOAT16),
        (own_loops.FlatMasters, FLOAT32),
        (own_loops.MastersByHand, BFLOAT16),
        (own_loops.StateMasters, BFLOAT16),
        (own_loops.Lookahead, FLOAT32),
    ],
)
def test_a_founder_that_loads_one_span_after_each_step_keeps_all_of_them(kind, dtype, caplog):
    """The last layer's turn comes when all searches among the tensors of the process are over."""
    loop = kind(network(dtype)[::2], lambda net: parameters_to_vector(net.parameters()).sum() / 10)
    twin = kind(network(dtype)[::2], loop.loss)
    with borrowed(loop.net) as model:
        for start in range(0, model.size, 4):
            stop = min(start + 4, model.size)
            model.load(model.read((start, stop)) + 1, start=start)
            loop.step()
            model.after_step()
    for _ in range(0, model.size, 4):
        twin.step()
    ahead = values_of(loop.net) - values_of(twin.net)
    # The first span waits for the second sighting of its master, and weight decay takes its part.
    assert ahead[4:].tolist() == pytest.approx([0.95] * (model.size - 4), abs=0.1)
    assert not caplog.records


def test_a_founder_whose_masters_are_new_tensors_in_each_step_is_told_the_cure(caplog):
    loop = own_loops.NewMastersByHand(network(BFLOAT16), loss_of)
    with borrowed(loop.net) as model:
        train(loop, model, changes(loop.net, is_newcomer=False, steps=6))
    (record,) = caplog.records
    assert record.message.endswith("change it in place")


@pytest.mark.parametrize(
    "kind",
    [own_loops.Masters, own_loops.StateMasters, own_loops.Lookahead, own_loops.HiddenMasters],
)
def test_weights_that_are_made_after_the_first_load_do_not_get_it_again(kind, caplog):
    expected = kind(network(FLOAT32, seed=1), loss_of)
    net = network(FLOAT32)
    with borrowed(net) as model:
        model.load(values_of(expected.net).numpy())
        loop = kind(net, loss_of)
        for _ in range(6):
            expected.step()
            loop.step()
            model.after_step()
    assert torch.equal(values_of(net), values_of(expected.net)) and not caplog.records


def test_a_newcomer_with_masters_that_begin_at_zero_keeps_the_first_load():
    net = nn.Linear(4, 1, bias=False).bfloat16()
    nn.init.zeros_(net.weight)
    loop = own_loops.MastersByHand(net, lambda net: 0.01 * net.weight.float().sum())
    with borrowed(net) as model:
        model.load(np.full(4, 5, np.float32))
        loop.step()
        model.after_step()
        assert model.read().tolist() == [5] * 4


def test_a_table_that_has_each_value_of_a_small_parameter_is_not_taken_for_its_master(caplog):
    table = 1.001 + torch.arange(128) / 128  # it rounds to each bfloat16 from 1 to 2
    unchanged = table.tolist()
    net = nn.Linear(100, 1).bfloat16()
    nn.init.constant_(net.bias, 1.75)
    with borrowed(net) as model:
        for _ in range(6):
            model.load(model.read() + np.float32(1 / 64))
            net.bias.data -= 1 / 16
            model.after_step()
    assert table.tolist() == unchanged and not caplog.records
    assert net.bias.item() == 1.75 + 6 / 64 - 6 / 16


@pytest.mark.parametrize("kind", [own_loops.Masters, own_loops.FlatMasters])
def test_two_equal_models_in_one_thread_each_find_their_own_masters(kind, caplog, monkeypatch):
    monkeypatch.setattr(own_loops, "DECAY", 0)
    torch.manual_seed(0)
    nets = [nn.Linear(8, 4, bias=False, dtype=FLOAT16) for _ in range(2)]
    for net in nets:
        net.weight.data /= 8
    loops = [kind(net, lambda net: net.weight.float().sum()) for net in nets]
    with borrowed(nets[0]) as founder, borrowed(nets[1]) as newcomer:
        founder.load(founder.read())
        newcomer.load(founder.read())
        for _ in range(20):
            for loop in loops:
                loop.step()
            newcomer.after_step()
            founder.after_step()
            founder.load(founder.read() + np.float32(1 / 64))
    ahead = values_of(nets[0]) - values_of(nets[1])
    assert ahead.tolist() == pytest.approx([20 / 64] * 32, abs=0.01) and not caplog.records


def test_loads_are_not_added_again_if_the_loop_has_made_no_step():
    loop = own_loops.HiddenMasters(network(FLOAT32), loss_of)
    with borrowed(loop.net) as model:
        train(loop, model, changes(loop.net, is_newcomer=True, steps=3))
        loaded = model.read()
        model.after_step()
        model.after_step()
        assert model.read().tolist() == loaded.tolist()


@pytest.mark.parametrize("kind", [own_loops.Masters, own_loops.HiddenMasters])
def test_masters_that_the_loop_makes_anew_get_only_the_later_loads(kind):
    expected = kind(network(FLOAT32), loss_of)
    loop = kind(network(FLOAT32), loss_of)
    loads = changes(loop.net, is_newcomer=True, steps=6)
    with borrowed(loop.net) as model:
        for _ in range(2):
            train_by_hand(expected, loads)
            expected.prepare()
            train(loop, model, loads)
            loop.prepare()
            expected.step()
            loop.step()
            model.after_step()
    torch.testing.assert_close(values_of(loop.net), values_of(expected.net), rtol=0, atol=1e-3)


def test_masters_that_are_not_finite_recover_with_the_model():
    loop = own_loops.Masters(network(BFLOAT16), loss_of)
    with borrowed(loop.net) as model:
        train(loop, model, changes(loop.net, is_newcomer=True, steps=3))
        good = model.read()
        loop.masters[0].fill_(torch.nan)
        loop.write(loop.masters)
        model.after_step()
        model.load(good)
    assert loop.masters[0].flatten().tolist() == good[:48].tolist()


@pytest.mark.parametrize("is_newcomer", [False, True], ids=["founder", "newcomer"])
@pytest.mark.parametrize("dtype", [FLOAT32, BFLOAT16])
@pytest.mark.parametrize("kind", [own_loops.Loop, own_loops.ByHand])
def test_a_plain_loop_keeps_every_bit(kind, dtype, is_newcomer, caplog):
    assert distance_from_expected(kind, dtype, is_newcomer) == 0
    assert not caplog.records


def by_optimizer(net, target, pull):
    optimizer = torch.optim.SGD(net.parameters(), pull)

    def step():
        net.weight.grad = (net.weight.detach() - target).to(net.weight.dtype)
        optimizer.step()

    return step


def by_hand(net, target, pull):
    return lambda: net.weight.data.copy_(net.weight.detach().float().lerp(target, pull))


@pytest.mark.parametrize("is_newcomer", [False, True], ids=["founder", "newcomer"])
@pytest.mark.parametrize("dtype", [FLOAT32, BFLOAT16])
@pytest.mark.parametrize("pull", [0.02, 0.5, 0.9, 1.0])
@pytest.mark.parametrize("make_step", [by_optimizer, by_hand])
def test_a_loop_that_pulls_back_to_its_optimum_is_left_alone(
    make_step, pull, dtype, is_newcomer, caplog
):
    """The team holds the model in one place, so each step takes back what the last load did."""
    torch.manual_seed(0)
    net = nn.Linear(8, 4, bias=False).to(dtype)
    target = torch.randn(4, 8)
    step = make_step(net, target, pull)
    with borrowed(net) as model:
        team = np.full(32, 50, np.float32) if is_newcomer else model.read()
        for _ in range(20):
            model.load(team)
            step()
            stepped = model.read()
            model.after_step()
            assert model.read().tolist() == stepped.tolist()
    torch.manual_seed(0)
    nn.Linear(8, 4, bias=False)
    assert torch.equal(target, torch.randn(4, 8)) and not caplog.records


class Averaging(torch.optim.Optimizer):
    """Its state equals the gradient."""

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            self.state[parameter]["exp_avg"] = parameter.grad.clone()


@pytest.mark.parametrize(
    "make",
    [
        lambda parameters: torch.optim.SGD(parameters, 1e-4, momentum=0.9),
        lambda parameters: torch.optim.ASGD(parameters, 1e-4),
        lambda parameters: Averaging(parameters, {}),
    ],
    ids=["momentum", "asgd", "custom"],
)
def test_other_state_stays_even_if_it_equals_the_parameters(make):
    net = nn.Linear(8, 4, bias=False)
    optimizer = make(net.parameters())
    with borrowed(net) as model:
        model.load(model.read())
        net.weight.grad = net.weight.detach().clone()
        optimizer.step()
        model.after_step()
        state = {key: value.clone() for key, value in optimizer.state[net.weight].items()}
        model.load(model.read() + 1)
    torch.testing.assert_close(optimizer.state[net.weight], state, rtol=0, atol=0)


def test_parameters_that_are_views_of_what_the_optimizer_trains_move_once():
    net = nn.Linear(3, 1, bias=False)
    flat = torch.tensor([1.0, 2, 3, 4])
    net.weight.data = flat[:3].view(1, 3)
    flat.grad = torch.ones(4)
    optimizer = torch.optim.SGD([flat], 1)
    with borrowed(net) as model:
        for _ in range(3):
            model.load(model.read() + 10)
            optimizer.step()
            model.after_step()
    assert flat.tolist() == [28, 29, 30, 1]


def test_two_models_with_equal_masters_in_one_thread_keep_their_own_loads(caplog):
    loops = [own_loops.Masters(network(FLOAT32), loss_of) for _ in range(2)]
    expected = [own_loops.Masters(network(FLOAT32), loss_of) for _ in range(2)]
    with borrowed(loops[0].net) as first, borrowed(loops[1].net) as second:
        jump, *later = changes(loops[0].net, is_newcomer=True, steps=6)
        for change in (jump, *later):
            for sign, model, twin in zip((1, -1), (first, second), expected, strict=True):
                own_change = change if change is jump else sign * change
                model.load(model.read() + own_change.numpy())
                add_by_hand(twin, own_change)
            for loop in loops:
                loop.step()
            first.after_step()
            second.after_step()
            for twin in expected:
                twin.step()
    for loop, twin in zip(loops, expected, strict=True):
        masters = parameters_to_vector(loop.masters)
        torch.testing.assert_close(masters, parameters_to_vector(twin.masters), rtol=0, atol=3e-3)
    assert not caplog.records


@pytest.mark.parametrize("kind", [own_loops.Masters, own_loops.MastersByHand])
def test_an_equal_loop_without_a_peer_is_left_alone_and_hides_no_master(kind):
    """The gradient is constant, so the masters of both loops stay equal."""
    loop, twin, alone = (
        kind(network(BFLOAT16), lambda net: parameters_to_vector(net.parameters()).sum() / 10)
        for _ in range(3)
    )
    with borrowed(loop.net) as model:
        for _ in range(8):
            model.load(model.read() + 0.25)
            loop.step()
            twin.step()
            model.after_step()
    for _ in range(8):
        alone.step()
    assert torch.equal(values_of(twin.net), values_of(alone.net))
    assert 1.7 < (values_of(loop.net) - values_of(alone.net)).mean() < 2.05


def test_a_last_load_from_another_thread_reaches_the_slow_weights():
    loop = own_loops.Lookahead(network(FLOAT32), loss_of)
    with borrowed(loop.net) as model:
        train(loop, model, changes(loop.net, is_newcomer=False, steps=5))
        closing = threading.Thread(target=model.load, args=(model.read() + 1, True))
        closing.start()
        closing.join()
    slow = parameters_to_vector(copies[0] for copies in loop.copies())
    torch.testing.assert_close(slow, values_of(loop.net))


def test_the_last_model_that_closes_removes_the_hook(monkeypatch):
    """It has hooks of its own, since other tests leave models open until they are collected."""
    hooks = collections.OrderedDict()
    monkeypatch.setattr(optimizers, "_global_optimizer_pre_hooks", hooks)
    monkeypatch.setattr(
        "healmpi.peer.training.model.optimizers.optimizers.STEP_HOOK", step_hook.StepHook()
    )
    with borrowed(nn.Linear(1, 1)) as first:
        first.load(first.read())
        with borrowed(nn.Linear(1, 1)) as second:
            second.load(second.read())
        assert len(hooks) == 1
    first.load(first.read())
    assert not hooks
