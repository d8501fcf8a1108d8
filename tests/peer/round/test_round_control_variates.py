"""A hub turns the trainers' gradients into corrections, and a loop adds those to its own."""

import pytest
import torch
from round_parts import Sent, floats, fragment_of, trainer, view_of

from healmpi.peer.round.control_variates import PATIENCE_MOVES, GradientExchange
from healmpi.peer.round.messages import Correction, Gradient, GradientRequest
from healmpi.peer.training.model.borrowed import BorrowedModel


@pytest.mark.parametrize("third", [None, 1e6, float("nan")])
def test_corrections_lead_to_the_mean_by_speed_without_a_silent_or_diverged_trainer(third):
    members = tuple(trainer(id, has_own_data=True, can_correct=True) for id in range(3))
    view = view_of(0, 1, 2)._replace(members=members)
    fragment = fragment_of(0)
    exchange = GradientExchange(fragment, sent := Sent())
    exchange.after_move(view)
    assert sent.receivers(GradientRequest) == [0, 1, 2]
    for sender, step_time, value in (0, 100, 1), (1, 300, 5), (2, 100, third):
        if value is not None:
            gradient = Gradient(0, step_time, "none", floats(value).view("uint8"))
            exchange.on_gradient(sender, gradient, view)
    for _ in range(PATIENCE_MOVES):
        exchange.after_move(view)
    found = {id: fragment.unpacked(one.codec, one.payload)[0] for id, one in sent.take(Correction)}
    assert found == pytest.approx({0: 2 - 1, 1: 2 - 5})


@pytest.mark.parametrize("way", ["plain", "closure", "named closure", "scaler"])
def test_each_way_to_step_gets_its_correction_and_reports_its_own_gradient(way):
    weight = torch.nn.Parameter(torch.zeros(3))
    optimizer = torch.optim.SGD([weight], lr=1, fused=True)
    model = BorrowedModel(torch.nn.ParameterList([weight]), optimizer=optimizer)
    scaler = torch.amp.GradScaler("cpu", enabled=way == "scaler")

    def backward():
        optimizer.zero_grad()
        scaler.scale(2 * weight.sum()).backward()

    def step():
        if way == "closure":
            optimizer.step(backward)
        elif way == "named closure":
            optimizer.step(closure=backward)
        else:
            backward()
            scaler.step(optimizer)
            scaler.update()
        model.after_step()

    step()
    model.adjuster.use_corrections(True)
    model.adjuster.set_correction(1, floats(10, 20))
    step()
    step()
    assert model.adjuster.take_gradient((0, 3)).tolist() == [2, 2, 2]
    model.close()
    step()
    assert weight.tolist() == [-8, -28, -48]


@pytest.mark.parametrize("name", ["SGD", "LBFGS", "AdamW", "RMSprop", "Adagrad", "Adafactor"])
def test_optimizers_that_divide_by_the_gradients_size_are_known(name):
    module = torch.nn.Linear(2, 2)
    model = BorrowedModel(module, optimizer=getattr(torch.optim, name)(module.parameters()))
    model.close()
    assert model.adjuster.kind.is_adaptive == (name not in ("SGD", "LBFGS"))
