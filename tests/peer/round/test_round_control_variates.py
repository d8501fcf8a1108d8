"""A hub turns the trainers' gradients into corrections, and a loop adds those to its own."""

import pytest
import torch
from support.peer.round.round_parts import Sent, floats, fragment_of, trainer, view_of
from support.peer.training.optimizer_teams import Combined

from healmpi.peer.round.control_variates import INTERVAL_MOVES, PATIENCE_MOVES, GradientExchange
from healmpi.peer.round.messages import Correction, Gradient, GradientRequest
from healmpi.peer.shared_state import Tuning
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
    model.adjuster.tune(Tuning(corrects=True))
    model.adjuster.set_correction(1, floats(10, 20))
    step()
    step()
    assert model.adjuster.take_gradient((0, 3)).tolist() == [2, 2, 2]
    model.close()
    step()
    assert weight.tolist() == [-8, -28, -48]


def last_corrections(gradients_of_rounds):
    members = tuple(trainer(id, has_own_data=True, can_correct=True) for id in range(2))
    view = view_of(0, 1)._replace(members=members)
    fragment = fragment_of(0)
    exchange = GradientExchange(fragment, sent := Sent())
    for gradients in gradients_of_rounds:
        for _ in range(INTERVAL_MOVES):
            exchange.after_move(view)
        for sender, value in enumerate(gradients):
            payload = floats(value).view("uint8")
            exchange.on_gradient(sender, Gradient(0, 100, "none", payload), view)
    for _ in range(PATIENCE_MOVES):
        exchange.after_move(view)
    return {id: fragment.unpacked(one.codec, one.payload)[0] for id, one in sent.take(Correction)}


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [
        ([(3, -1)] * 4, {0: -2, 1: 2}),
        ([(3, -1), (-1, 3)] * 2, {0: 0, 1: 0}),
        ([(3, -1), (-1, 3)] * 2 + [(3, -1)] * 6, {0: -2, 1: 2}),
        ([(3, -1), (3,)], {0: 0, 1: 2}),
    ],
    ids=["lasting", "swinging", "settled", "paused"],
)
def test_a_correction_is_sent_only_while_it_holds(rounds, expected):
    assert last_corrections(rounds) == pytest.approx(expected)


class Corrected:
    """Two weights with the gradient 2, whose correction is 10."""

    def __init__(self, make_optimizers):
        self.weights = torch.nn.ParameterList([torch.zeros(1), torch.zeros(1)])
        self.optimizers = make_optimizers(*self.weights)
        self.adjuster = BorrowedModel(self.weights, optimizer=self.optimizers).adjuster
        self.adjuster.tune(Tuning(corrects=True))
        self.adjuster.set_correction(0, floats(10, 10))

    def loss(self, used=2):
        self.weights.zero_grad()
        return 2 * sum(self.weights[:used]).sum()

    def moves_and_means(self):
        moves = [-weight.item() for weight in self.weights]
        return moves, self.adjuster.take_gradient((0, 2)).tolist()


def sgd(*weights):
    return torch.optim.SGD(weights, lr=1, fused=True)


def test_a_weight_that_a_step_has_not_used_gets_its_correction_too():
    training = Corrected(sgd)
    training.loss(used=1).backward()
    training.optimizers.step()
    assert training.moves_and_means() == ([12, 10], [2, 0])


def test_an_optimizer_that_calls_two_others_corrects_once():
    training = Corrected(lambda *weights: Combined(*map(sgd, weights)))
    training.loss().backward()
    training.optimizers.step()
    assert training.moves_and_means() == ([12, 12], [2, 2])


def test_a_rarer_optimizer_reports_the_mean_of_its_own_steps():
    training = Corrected(lambda *weights: [*map(sgd, weights)])
    frequent, rare = training.optimizers
    training.loss().backward()
    rare.step()
    for _ in range(5):
        training.loss().backward()
        frequent.step()
    assert training.moves_and_means() == ([60, 12], [2, 2])
    assert training.moves_and_means() == ([60, 12], [2, 2])  # without a further step


def test_a_fused_step_that_a_grad_scaler_skips_does_not_count():
    training = Corrected(sgd)
    scaler = torch.amp.GradScaler("cpu")
    for factor in 1, torch.inf, 1:
        scaler.scale(factor * training.loss()).backward()
        scaler.step(training.optimizers)
        scaler.update()
    assert training.moves_and_means() == ([24, 24], [2, 2])
