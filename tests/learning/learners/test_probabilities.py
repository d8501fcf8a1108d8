"""A network that returns probabilities gets their cross entropy, as plain torch computes it."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

import healmpi
from healmpi.learning.tasks.classification import Classification

X = torch.randn(64, 5, generator=torch.Generator().manual_seed(0))
TESTED = 0.9 * X
CLASSES = X[:, :3].argmax(1)
FLAGS = (X[:, :3] > 0).float()
RATE = 0.5
ONE_STEP = {
    "run.algorithm": "allreduce",
    "run.nodes": 2,
    "run.cycles": 1,
    "learner.batch_size": 32,
    "learner.optimizer": "sgd",
    "learner.learning_rate": RATE,
    "learner.weight_decay": 0.0,
}
CONVERTED = "takes its outputs as probabilities"
MISLEADS = "takes its outputs as logits"

ENDINGS = {
    "logits": lambda z, training: z,
    "softmax": lambda z, training: functional.softmax(z, dim=1),
    "written out": lambda z, training: z.exp() / z.exp().sum(1, keepdim=True),
    "only in evaluation": lambda z, training: z if training else z.softmax(1),
    "log_softmax": lambda z, training: z.log_softmax(1),
    "softmax of the batch": lambda z, training: z.softmax(0),
    "sigmoid": lambda z, training: z.sigmoid(),
    "reshaped sigmoid": lambda z, training: z[:, None].sigmoid().squeeze(1).clamp(1e-9, 1),
    "logsigmoid": lambda z, training: functional.logsigmoid(z),
    "gated": lambda z, training: z * z.sigmoid(),
}


class Net(nn.Module):
    def __init__(self, ending, scale=1.0):
        super().__init__()
        self.ending = ending
        self.layer = nn.Linear(5, 3)
        with torch.no_grad():
            self.layer.weight.copy_(scale * torch.linspace(-0.5, 0.4, 15).view(3, 5))
            self.layer.bias.zero_()

    def forward(self, x):
        return ENDINGS[self.ending](self.layer(x), self.training)


def trained(ending, y, options=None, scale=1.0, **objects):
    experiment = healmpi.Experiment(
        ONE_STEP,
        options,
        model=lambda: Net(ending, scale),
        train=(X, y),
        test=(TESTED, y),
        **objects,
    )
    return experiment.run(progress=False)


def assert_is_one_step_of(loss_of, result):
    """loss_of: the loss for the outputs of the linear layer."""
    layer = Net("logits").layer
    loss_of(layer(X)).backward()
    torch.optim.SGD(layer.parameters(), RATE).step()
    torch.testing.assert_close(result.model().layer.weight, layer.weight, atol=1e-4, rtol=0)
    assert result.figures["loss_mean"] == pytest.approx(loss_of(layer(TESTED)).item(), abs=1e-4)


def cross_entropy(z):
    return functional.cross_entropy(z, CLASSES)


@pytest.mark.parametrize("kind", ["serial", "vmap"])
@pytest.mark.parametrize("ending", ["softmax", "written out", "only in evaluation"])
def test_a_softmax_is_not_applied_twice(ending, kind, capfd):
    result = trained(ending, CLASSES, {"learner.kind": kind})
    assert_is_one_step_of(cross_entropy, result)
    assert CONVERTED in " ".join(capfd.readouterr().err.split())
    torch.testing.assert_close(result.model()(X).sum(1), torch.ones(64))


def test_a_private_run_with_a_softmax_trains_like_one_without(monkeypatch):
    # Both need the same noise, although their gradients differ in the last bits.
    monkeypatch.setattr("healmpi.learning.privacy.randomness.checksum", lambda values: 0)
    private = {"privacy.unit": "sample", "privacy.noise": 1.0, "privacy.clip_norm": 1.0}
    private["privacy.randomness"] = "seed"
    weights = [trained(end, CLASSES, private).model().layer.weight for end in ("softmax", "logits")]
    torch.testing.assert_close(*weights)


@pytest.mark.parametrize("ending", ["logits", "log_softmax"])
def test_logits_and_their_log_softmax_need_no_note(ending, capfd):
    assert_is_one_step_of(cross_entropy, trained(ending, CLASSES))
    assert "ends in" not in capfd.readouterr().err


def test_a_sigmoid_inside_the_last_activation_is_no_ending(capfd):
    result = trained("gated", CLASSES)
    assert_is_one_step_of(lambda z: cross_entropy(functional.silu(z)), result)
    assert "ends in" not in capfd.readouterr().err


@pytest.mark.parametrize("ending", ["sigmoid", "reshaped sigmoid", "softmax"])
def test_probabilities_of_several_labels_get_bce_and_the_threshold_one_half(ending):
    result = trained(ending, FLAGS, {"task.name": "multi-label"})

    def binary_cross_entropy(z):
        return functional.binary_cross_entropy(ENDINGS[ending](z, True), FLAGS)

    assert_is_one_step_of(binary_cross_entropy, result)
    chosen = result.model()(TESTED) > 0.5
    f1 = 2 * (chosen * FLAGS).sum() / (chosen.sum() + FLAGS.sum())
    assert result.figures["f1_mean"] == pytest.approx(f1.item(), abs=1e-4)


def test_a_softmax_over_next_tokens_gives_the_true_perplexity():
    tokens = np.random.default_rng(0).integers(6, size=(40, 9))
    result = healmpi.Experiment(
        ONE_STEP,
        {"task.name": "next-token"},
        model=lambda: nn.Sequential(nn.Embedding(6, 6), nn.Softmax(-1)),
        train=(tokens[:30, :-1], tokens[:30, 1:]),
        test=(tokens[30:, :-1], tokens[30:, 1:]),
    ).run(progress=False)
    test = torch.tensor(tokens[30:])
    shares = result.model()(test[:, :-1]).gather(2, test[:, 1:, None])
    perplexity = shares.log().mean().neg().exp().item()
    assert result.figures["perplexity_mean"] == pytest.approx(perplexity, rel=1e-4)


@pytest.mark.parametrize(("ending", "y"), [("softmax", CLASSES), ("sigmoid", FLAGS)])
def test_probabilities_that_are_rounded_to_0_or_1_leave_all_finite(ending, y):
    task = "classification" if y is CLASSES else "multi-label"
    result = trained(ending, y, {"task.name": task}, scale=1000.0)
    assert np.isfinite(result.figures["loss_mean"])
    assert result.model().layer.weight.isfinite().all()


class OwnMeasure(Classification):
    def measure(self, outputs, targets):
        return {"accuracy": outputs.amax(1).mean()}


@pytest.mark.parametrize(
    ("ending", "y", "task"),
    [
        ("sigmoid", CLASSES, "classification"),
        ("softmax of the batch", CLASSES, "classification"),
        ("logsigmoid", FLAGS, "multi-label"),
        ("softmax", CLASSES, OwnMeasure),
    ],
)
def test_an_ending_without_a_clear_meaning_gets_a_note(ending, y, task, capfd):
    trained(ending, y, task=task)
    assert MISLEADS in " ".join(capfd.readouterr().err.split())


class OwnLoss(Classification):
    def loss(self, outputs, targets):
        return functional.nll_loss(outputs.log(), targets)


def test_a_custom_loss_gets_what_the_network_returns(capfd):
    assert_is_one_step_of(cross_entropy, trained("softmax", CLASSES, task=OwnLoss))
    assert "ends in" not in capfd.readouterr().err
