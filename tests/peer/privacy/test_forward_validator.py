"""Which calls of a private loop are replayed, and what the user hears if they cannot be."""

import functools
from types import SimpleNamespace

import pytest
import torch
from torch import nn

from healmpi.learning.privacy.sample_gradients import SampleGradients
from healmpi.peer.privacy.dp_sgd.validator import ForwardCall, ForwardValidator
from healmpi.settings import UsageError

X = torch.tensor([[1.0, 2], [-3, 1], [0.5, -1]])


class Network(nn.Module):
    """Two layers. ending: makes the result of their output."""

    def __init__(self, ending=torch.sin):
        super().__init__()
        self.first = nn.Linear(2, 2)
        self.second = nn.Linear(2, 2)
        self.ending = ending
        for parameter in self.parameters():
            nn.init.constant_(parameter, 0.3)

    def forward(self, x):
        return self.ending(self.second(self.first(x.reshape(-1, 2))))


class Watched:
    """A network with a validator. events: 'begins' for each call, and the start of each warning."""

    def __init__(self, ending=torch.sin):
        self.network = Network(ending)
        self.events = []
        refusal = functools.partial(UsageError, "privacy.unit", "sample")
        self.gradients = SampleGradients(
            self.network, dict(self.network.named_parameters()), 1.0, refusal
        )
        self.validator = ForwardValidator(
            self.gradients,
            begins=lambda: self.events.append("begins"),
            warn=lambda text: self.events.append(text.split(",")[0]),
        )

    def step(self, x=X):
        self.network(x=x)
        self.gradients.forget_passes()
        self.validator.check(len(X))


def mixing(outputs):
    return SimpleNamespace(logits=outputs * outputs.sum(0), name="mixed")


def test_only_the_outermost_calls_that_can_have_gradients_count():
    watched = Watched()
    watched.step()
    with torch.no_grad():
        watched.step()
    watched.network.first(X)
    watched.step()
    watched.network.eval()
    watched.step()
    assert watched.events == [*["begins"] * 3, "the loop joins the parts of the model itself"]


def test_the_first_two_steps_with_different_samples_are_replayed():
    watched = Watched()
    watched.step(torch.ones(3, 2))
    watched.step()
    watched.network.ending = mixing
    with pytest.raises(UsageError, match="mixes the samples"):
        watched.step()
    for ending in (torch.sin, mixing):
        watched.network.ending = ending
        watched.step()


def test_a_model_that_cannot_be_tried_gets_a_warning():
    flat = Watched(torch.sum)
    flat.step(X.flatten())
    assert flat.events == ["begins", "no argument of the model has a row for each sample"]
    generator = torch.Generator().manual_seed(1)
    noisy = Watched(lambda outputs: outputs * torch.rand(2, generator=generator))
    noisy.step()
    assert noisy.events == ["begins", "the model gives other results in each pass"]


def test_a_model_without_a_gradient_is_refused():
    with pytest.raises(UsageError, match=r" it returns no tensor with a gradient\)"):
        Watched(torch.detach).step()


@pytest.mark.parametrize(("dtype", "tolerance"), [(torch.float32, 1e-3), (torch.bfloat16, 8 / 128)])
def test_a_call_is_replayed_in_its_precision_with_eight_units_of_tolerance(dtype, tolerance):
    with torch.autocast("cpu", torch.bfloat16, enabled=dtype == torch.bfloat16):
        call = ForwardCall(Network(), (X[:2],), {})
    batch = call.batch(2)
    assert (batch.outputs(torch.arange(2)).dtype, batch.tolerance) == (dtype, tolerance)
    assert call.batch(1) is None
