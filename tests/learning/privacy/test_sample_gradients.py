"""Clipped gradients against autograd, and the trial that refuses networks where they are wrong."""

import functools
import re

import pytest
import torch
from torch import nn

from healmpi.learning.privacy import sample_gradients
from healmpi.learning.privacy.sample_gradients import SampleGradients
from healmpi.learning.privacy.trial import Batch, Trial
from healmpi.settings import UsageError

X = torch.tensor([[1.0, 2], [-3, 1], [0.5, -1], [4, 3], [0, 0.25]])
Y = torch.tensor([0.0, 9, -1, 30, 0.1])
CLIP_NORM = 5.0


@pytest.fixture(autouse=True)
def _seeded():
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(1)
        yield


class Applies(nn.Module):
    """A layer that computes function(x, linear), where linear is a layer of its own."""

    def __init__(self, function):
        super().__init__()
        self.function = function
        self.linear = nn.Linear(3, 3)

    def forward(self, x):
        return self.function(x, self.linear)


def around(layer):
    return nn.Sequential(nn.Linear(2, 3), layer, nn.Linear(3, 1))


def squared_error(outputs, y):
    return (outputs.flatten() - y).square().sum()


def hooked(network, **options):
    refusal = functools.partial(UsageError, "privacy.unit", "sample")
    return SampleGradients(network, dict(network.named_parameters()), CLIP_NORM, refusal, **options)


def clipped_by_torch(network, x, y):
    total = 0
    for sample, target in zip(x, y, strict=True):
        squared_error(network(sample[None]), target).backward()
        nn.utils.clip_grad_norm_(network.parameters(), CLIP_NORM)
        total += torch.cat([parameter.grad.flatten() for parameter in network.parameters()])
        network.zero_grad()
    return total


def clipped_sum(gradients, x, y):
    total = torch.zeros(sum(parameter.numel() for parameter in gradients.trained.values()))
    loss = gradients.clipped_sum(lambda x, y: squared_error(gradients.module(x), y), x, y, total)
    return total, loss


@pytest.mark.parametrize(
    ("singly", "most_values", "batches"),
    [(False, 99, [5]), (False, 26, [2, 2, 1]), (False, 5, [1] * 5), (True, 99, [1] * 5)],
)
def test_the_sum_is_that_of_clipping_each_sample(singly, most_values, batches, monkeypatch):
    monkeypatch.setattr(sample_gradients, "MOST_VALUES", most_values)
    network = around(nn.ReLU(inplace=True))  # 13 values
    expected = clipped_by_torch(network, X, Y), squared_error(network(X), Y)
    passed = []
    network.register_forward_pre_hook(lambda _, inputs: passed.append(len(inputs[0])))
    torch.testing.assert_close(clipped_sum(hooked(network, singly=singly), X, Y), expected)
    assert passed == batches


def test_a_sample_without_a_finite_gradient_adds_nothing():
    network = around(nn.Tanh())
    expected = clipped_by_torch(network, X[1:], Y[1:])
    y = torch.tensor([torch.nan, *Y[1:]])
    torch.testing.assert_close(clipped_sum(hooked(network), X, y)[0], expected)


def test_the_padding_of_an_embedding_gets_no_gradient():
    network = nn.Sequential(nn.Embedding(4, 2, padding_idx=1), nn.Flatten(), nn.Linear(4, 1))
    tokens = torch.tensor([[0, 1], [2, 3], [1, 1], [3, 1], [2, 0]])
    expected = clipped_by_torch(network, tokens, Y)
    torch.testing.assert_close(clipped_sum(hooked(network), tokens, Y)[0], expected)


def test_a_pass_without_backward_is_forgotten_and_closing_restores_the_network():
    network = around(nn.ReLU(inplace=True))
    expected = clipped_by_torch(network, X, Y)
    gradients = hooked(network)
    network(X[:2])
    gradients.forget_passes()
    assert not hasattr(network[0], "activations")
    torch.testing.assert_close(clipped_sum(gradients, X, Y)[0], expected)
    gradients.close()
    assert network[1].inplace is True
    assert not hasattr(network[0].weight, "grad_sample")


def trial(layer, can_choose=True, singly=False):
    network = around(layer)
    batch = Batch(
        samples=len(X),
        outputs=lambda places: network(X[places]),
        loss=lambda outputs, places, rows: squared_error(outputs[rows], Y[places][rows]),
        can_choose=can_choose,
    )
    return Trial(hooked(network, singly=singly), batch)


@pytest.mark.parametrize("can_choose", [True, False])
def test_dropout_and_unused_layers_pass_the_trial(can_choose):
    sound = trial(Applies(lambda x, linear: nn.functional.dropout(x, 0.3)), can_choose)
    sound.check()
    assert sound.is_repeatable()


def test_a_layer_with_a_generator_of_its_own_is_not_repeatable():
    generator = torch.Generator().manual_seed(1)
    noisy = Applies(lambda x, linear: x * torch.rand(3, generator=generator))
    assert not trial(noisy).is_repeatable()


MIXES = "the layer 1 (Applies), or the code before it, mixes the samples of a batch"


@pytest.mark.parametrize(
    ("function", "reason"),
    [
        (lambda x, linear: x - 0.05 * x.mean(0), MIXES),
        (lambda x, linear: x + x[:1].detach(), MIXES),
        (lambda x, linear: x + x[-1:].detach(), MIXES),
        (lambda x, linear: x @ linear.weight, "for 1.linear.weight of the layer 1.linear (Linear)"),
        (lambda x, linear: linear(x) + linear.bias, "of each sample for 1.linear.bias of"),
        (lambda x, linear: linear(x).add_(x), "in place: write x = x + y, not x += y"),
        (lambda x, linear: linear(x.T), "Opacus cannot handle the layer 1.linear (Linear) ("),
    ],
)
def test_the_trial_names_the_layer_that_would_void_the_guarantee(function, reason):
    with pytest.raises(UsageError, match=re.escape(reason)):
        trial(Applies(function)).check()


def test_a_weight_outside_its_layer_is_found_without_choosing_samples():
    remedy = (
        "freeze it, or use it in each step and only by calling its layer, with one row for each"
    )
    with pytest.raises(UsageError, match=f"; {remedy} sample on the first axis$"):
        trial(Applies(lambda x, linear: x @ linear.weight), can_choose=False).check()


@pytest.mark.parametrize("singly", [True, False])
def test_a_buffer_that_follows_the_samples_is_refused(singly):
    layer = Applies(lambda x, linear: x + layer.seen.add_(x.detach().sum()))
    layer.register_buffer("seen", torch.zeros(()))
    with pytest.raises(UsageError, match=r"1 \(Applies\) keeps statistics .* in 1\.seen;"):
        trial(layer, singly=singly).check()


def test_layers_that_opacus_cannot_split_are_refused():
    for layer in (nn.LSTM(3, 3), nn.MultiheadAttention(3, 1), nn.BatchNorm1d(3)):
        with pytest.raises(UsageError, match=rf"the layer 1 \({type(layer).__name__}\); freeze"):
            hooked(around(layer))
