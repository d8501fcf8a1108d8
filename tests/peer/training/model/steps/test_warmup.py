"""A fresh optimizer that is eased in makes the steps of plain torch with a rising learning rate."""

import contextlib
import copy
from functools import partial

import pytest
import torch
from support.peer.training.optimizer_teams import SignDescent
from torch import nn, optim

from healmpi.peer.shared_state import Tuning
from healmpi.peer.training.model.borrowed import BorrowedModel

RATE = 0.125
RISING = [min(1, step / 20) for step in range(1, 25)]
CONSTANT = [1] * len(RISING)


class Training:
    """Each begins with the same values."""

    def __init__(self, make_optimizer=optim.AdamW, rate=RATE):
        self.module = nn.ParameterList([torch.tensor([3.0, -5.0])])
        self.optimizer = make_optimizer(self.module.parameters(), lr=rate)

    @property
    def group(self):
        return self.optimizer.param_groups[0]

    def loss(self):
        self.optimizer.zero_grad()
        return self.module[0].square().sum()

    def step(self):
        self.loss().backward()
        self.optimizer.step()
        return self.module[0].tolist()

    def steps(self):
        return [self.step() for _ in RISING]

    def steps_with(self, factors):
        values = []
        for factor in factors:
            self.group["lr"] = RATE * factor
            values.append(self.step())
        return values


class DerivedAdam(optim.Adam):
    def __init__(self, parameters, lr):
        super().__init__(parameters, lr)
        optim.Adam(self.param_groups[0]["params"])  # now torch calls its hooks in both classes

    def step(self):
        super().step()


@contextlib.contextmanager
def eased(training, is_scaled=False):
    with contextlib.closing(BorrowedModel(training.module)) as model:
        model.load(model.read())
        model.adjuster.tune(Tuning(is_eased=True, is_scaled=is_scaled))
        yield model


@pytest.mark.parametrize(
    ("make_optimizer", "factors"),
    [
        (optim.Adam, RISING),
        (partial(optim.AdamW, fused=True), RISING),
        (optim.Adamax, RISING),
        (optim.NAdam, RISING),
        (optim.RMSprop, RISING),
        (DerivedAdam, RISING),
        (optim.SGD, CONSTANT),
        (partial(optim.SGD, momentum=0.9), CONSTANT),
    ],
)
def test_with_the_plain_mean_adam_reaches_its_rate_in_20_steps_and_sgd_at_once(
    make_optimizer, factors
):
    expected = Training(make_optimizer).steps_with(factors)
    training = Training(make_optimizer)
    with eased(training):
        assert training.steps() == expected


@pytest.mark.parametrize("make_optimizer", [optim.AdamW, optim.SGD, optim.Adagrad, SignDescent])
def test_by_default_any_class_reaches_its_rate_in_20_steps(make_optimizer):
    expected = Training(make_optimizer).steps_with(RISING)
    training = Training(make_optimizer)
    with eased(training, is_scaled=True):
        assert training.steps() == expected


def test_an_optimizer_whose_state_is_restored_is_left_alone():
    plain = Training()
    plain.step()
    training = Training()
    training.module.load_state_dict(plain.module.state_dict())
    with eased(training):
        training.optimizer.load_state_dict(copy.deepcopy(plain.optimizer.state_dict()))
        assert training.steps() == plain.steps()


def test_another_model_is_left_alone_also_in_a_group_of_the_same_optimizer():
    expected = Training().steps()
    training = Training()
    other = Training()
    other.optimizer.add_param_group({"params": training.module.parameters()})
    with eased(training):
        assert Training().steps() == expected
        assert other.steps() == expected


def test_a_loop_that_renews_its_optimizer_has_only_one_ramp():
    plain = Training()
    plain.steps_with(RISING)
    plain.optimizer = optim.AdamW(plain.module.parameters())
    training = Training()
    with eased(training):
        training.steps()
        training.optimizer = optim.AdamW(training.module.parameters())
        assert training.steps() == plain.steps()


@pytest.mark.parametrize("kind_of_rate", [float, torch.tensor])
def test_a_scheduler_sees_only_its_own_rates_even_in_a_hook(kind_of_rate):
    expected = Training().steps_with([1 / 20, 2 / 20 / 2, 3 / 20 / 4])
    training = Training(rate=kind_of_rate(RATE))
    scheduler = optim.lr_scheduler.ExponentialLR(training.optimizer, gamma=0.5)
    training.optimizer.register_step_post_hook(lambda *_: scheduler.step())
    with eased(training):
        for step, values in enumerate(expected, start=1):
            assert training.step() == pytest.approx(values)
            assert training.group["lr"] == RATE / 2**step


def test_steps_that_a_grad_scaler_skips_do_not_count():
    fused = partial(optim.AdamW, fused=True)
    training = Training(fused)
    scaler = torch.amp.GradScaler("cpu")
    with eased(training):
        scaler.scale(training.loss() * torch.inf).backward()
        scaler.step(training.optimizer)
        assert training.steps() == Training(fused).steps_with(RISING)


@pytest.mark.parametrize("call", [BorrowedModel.after_step, BorrowedModel.close])
def test_the_rate_returns_after_a_step_that_has_raised(call):
    training = Training()
    with eased(training) as model:
        for _ in range(2):
            with pytest.raises(ZeroDivisionError):
                training.optimizer.step(lambda: 1 / 0)
        call(model)
        assert training.group["lr"] == RATE


def test_closing_ends_the_ramp():
    training = Training()
    with eased(training):
        first = training.step()
    assert [first, training.step()] == Training().steps_with([1 / 20, 1])
    assert not training.optimizer._optimizer_step_post_hooks
