"""A loop that keeps overwriting the averages gets one warning, and no other loop does."""

import contextlib
import functools

import numpy as np
import pytest
import torch
from support.peer.peers import Tally, Team
from torch import optim

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Offer, SharedState, SyncRequest
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel

WARNING = "keeps overwriting the team's averages in counts"


class OwnSGD(optim.Optimizer):
    def __init__(self, parameters, lr=0.02):
        super().__init__(parameters, {})
        (self.weight,) = self.param_groups[0]["params"]
        self.lr = lr

    def step(self):
        self.weight.data -= self.lr * self.weight.grad


class DualAveraging(OwnSGD):
    def step(self):
        state = self.state[self.weight]
        state["sum"] = state.get("sum", 0) + self.weight.grad
        state["step"] = state.get("step", 0) + 1
        self.weight.data.copy_(-0.1 * state["sum"] / state["step"] ** 0.5)


class PrivateCopy(OwnSGD):
    copy = 0

    def step(self):
        self.copy = self.copy - self.lr * self.weight.grad
        self.weight.data.copy_(self.copy)


class Restoring:
    """It puts its copy back before the step of an ordinary optimizer, as BinaryConnect does."""

    def __init__(self, parameters):
        (self.weight,) = parameters
        self.inner = optim.SGD([self.weight], lr=0.02)
        self.copy = self.weight.detach().clone()

    def step(self):
        self.weight.data.copy_(self.copy)
        self.inner.step()
        self.copy.copy_(self.weight.detach())


def step(net, optimizer, target, noise):
    net.counts.grad = net.counts.detach() - target + noise * torch.randn(net.counts.shape)
    optimizer.step()


def train_pair(make, period, pull, noise, size=50):
    """Two loops with opposite targets are averaged after each `period` steps. Returns the pauses."""
    torch.manual_seed(0)
    pauses = 0
    with contextlib.ExitStack() as stack:
        nets = Tally(size), Tally(size)
        models = [stack.enter_context(contextlib.closing(BorrowedModel(net))) for net in nets]
        optimizers = [make(net.parameters()) for net in nets]
        for count in range(300):
            if any(model.wants_pause() for model in models):
                pauses += 1
            elif count % period == 0:
                mean = (models[0].read() + models[1].read()) / 2
                for model in models:
                    model.load(mean)
            for model, optimizer, target in zip(models, optimizers, (pull, -pull), strict=True):
                step(model.module, optimizer, target, noise)
                model.after_step()
    return pauses


@pytest.mark.parametrize(("period", "pull", "noise"), [(1, 1, 0), (10, 1, 1), (1, 0, 1)])
@pytest.mark.parametrize("make", [DualAveraging, PrivateCopy, Restoring])
def test_each_loop_that_overwrites_gets_one_warning(make, period, pull, noise, caplog):
    train_pair(make, period, pull, noise)
    assert caplog.text.count(WARNING) == len(caplog.records) == 2


@pytest.mark.parametrize(("period", "size", "noise"), [(1, 50, 0), (3, 50, 0.1), (1, 1, 1)])
@pytest.mark.parametrize(
    "make",
    [
        OwnSGD,
        functools.partial(OwnSGD, lr=0.7),
        functools.partial(optim.SGD, lr=0.1, momentum=0.9),
        functools.partial(optim.SGD, lr=1.0),  # each step ends at the optimum
        functools.partial(optim.Adam, lr=0.1),
    ],
)
def test_ordinary_loops_that_pull_against_each_other_get_none(make, period, size, noise, caplog):
    assert train_pair(make, period, 1, noise, size) < 30
    assert not caplog.records


def test_dual_averaging_gets_a_warning_and_plain_sgd_none(caplog):
    train_pair(OwnSGD, period=5, pull=1, noise=0)
    assert not caplog.records
    train_pair(DualAveraging, period=5, pull=1, noise=0)
    assert caplog.text.count(WARNING) == 2


def test_a_peer_whose_loop_overwrites_is_told(tmp_path, caplog):
    with Team(tmp_path, options={}) as team:
        for number in range(2):
            team.add(number, range(number))
        optimizers = [DualAveraging(net.parameters()) for net in team.models.values()]

        def trains_and_is_told():
            for number, net in team.models.items():
                step(net, optimizers[number], target=number, noise=1)
            return caplog.text.count(WARNING) == 2

        team.until(trains_and_is_told, learns=False)


def late_averages_of_a_waiting_loop(make):
    """Its team always answers with the same model. Returns the steps that end without that."""
    average = np.zeros(50, np.float32)
    shared = SharedState()
    shared.offers = [Offer(1, 0, average)]
    late = []
    net = Tally(50)
    with contextlib.closing(BorrowedModel(net)) as model:
        loop = Loop(model, Layout.of(50, 0, {}, 1), shared, lambda: None, None)
        loop.join(0)
        optimizer = make(net.parameters())
        for count in range(300):
            shared.sync_request = SyncRequest(1, count, 0, (0,), True)
            step(net, optimizer, target=1, noise=0)
            loop.step(0)
            shared.offers[0] = Offer(1, shared.updates.get_nowait().serial, average)
            loop.load_awaited()
            assert not loop.is_waiting
            if net.counts.any():
                late.append(count)
    return late


def test_a_waiting_loop_that_overwrites_is_told(caplog):
    late_averages_of_a_waiting_loop(DualAveraging)
    assert caplog.text.count(WARNING) == 1


def test_an_ordinary_waiting_loop_hardly_has_a_late_average_and_with_torch_none(caplog):
    assert late_averages_of_a_waiting_loop(functools.partial(optim.SGD, lr=0.02)) == []
    late = late_averages_of_a_waiting_loop(OwnSGD)
    assert len(late) <= 2 and min(late) > 100
    assert not caplog.records
