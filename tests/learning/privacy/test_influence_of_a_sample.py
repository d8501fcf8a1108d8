"""One more sample moves the clipped sum by at most one clipping norm, in a run and in a Peer.

The sum is read from a step of SGD with all samples, a learning rate of 1 and hardly any noise.
"""

import copy

import pytest
import torch
from support.peer.privacy.private_loops import (
    FAINT,
    Apply,
    private_loop,
    train_privately,
    weights_of,
)
from torch import nn
from torch.nn.functional import cross_entropy

import healmpi

layers = pytest.importorskip("opacus.layers")
pytestmark = pytest.mark.filterwarnings("ignore:Full backward hook is firing")

CLIP_NORM = 0.05
OPTIONS = FAINT | {"privacy.clip_norm": CLIP_NORM}
SAMPLES = 24


def numbers(*shape):
    x = torch.randn(SAMPLES, *shape)
    x[-1] *= 100
    return x


def tokens():
    return torch.randint(20, (SAMPLES, 5))


def recurrent():
    lstm = layers.DPLSTM(4, 6, batch_first=True)
    return nn.Sequential(lstm, Apply(lambda outputs: outputs[0][:, -1]), nn.Linear(6, 2))


KINDS = {
    "Linear": (
        lambda: nn.Sequential(nn.Linear(6, 8), nn.ReLU(), nn.Linear(8, 2)),
        lambda: numbers(6),
    ),
    "Conv2d": (
        lambda: nn.Sequential(nn.Conv2d(1, 4, 3), nn.Tanh(), nn.Flatten(), nn.Linear(36, 2)),
        lambda: numbers(1, 5, 5),
    ),
    "Embedding": (
        lambda: nn.Sequential(nn.Embedding(20, 4), nn.Flatten(), nn.Linear(20, 2)),
        tokens,
    ),
    "LayerNorm": (
        lambda: nn.Sequential(nn.Linear(6, 8), nn.LayerNorm(8), nn.Linear(8, 2)),
        lambda: numbers(6),
    ),
    "GroupNorm": (
        lambda: nn.Sequential(nn.GroupNorm(2, 4), nn.Flatten(), nn.Linear(36, 2)),
        lambda: numbers(4, 3, 3),
    ),
    "LSTM": (recurrent, lambda: numbers(5, 4)),
}


def sum_in_a_peer(folder, model, x, y):
    trained = copy.deepcopy(model)
    train_privately(folder, trained, x, y, options=OPTIONS)
    return (weights_of(model) - weights_of(trained)) * len(y)


def sum_in_a_run(folder, model, x, y):
    options = OPTIONS | {
        "run.algorithm": "central",
        "run.nodes": 1,
        "run.cycles": 1,
        "data.scaling": "none",
        "learner.local_steps": 1,
        "learner.batch_size": len(y),
        "learner.optimizer": "sgd",
        "learner.learning_rate": 1.0,
        "learner.weight_decay": 0.0,
    }
    experiment = healmpi.Experiment(
        options, model=lambda: copy.deepcopy(model), train=(x, y), test=(x.flip(-1), y)
    )
    trained = experiment.run(folder.with_suffix(".h5")).model()
    return (weights_of(model) - weights_of(trained)) * len(y)


@pytest.mark.parametrize("clipped_sum", [sum_in_a_run, sum_in_a_peer])
@pytest.mark.parametrize("kind", KINDS)
def test_one_more_sample_adds_its_own_clipped_gradient(kind, clipped_sum, tmp_path):
    with torch.random.fork_rng():
        torch.manual_seed(1)
        network, inputs = KINDS[kind]
        model = network()
        x = inputs()
    y = torch.arange(SAMPLES) % 2
    y[-1] = model(x[-1:]).argmin()
    with_it = clipped_sum(tmp_path / "with", model, x, y)
    without_it = clipped_sum(tmp_path / "without", model, x[:-1], y[:-1])
    influence = (with_it - without_it) / CLIP_NORM
    assert influence.norm() <= 1.001
    parts = torch.autograd.grad(cross_entropy(model(x[-1:]), y[-1:]), [*model.parameters()])
    gradient = torch.cat([part.flatten() for part in parts])
    torch.testing.assert_close(influence, gradient / gradient.norm(), atol=1e-3, rtol=0)


def test_the_sum_of_a_model_in_16_bits_is_rounded_only_after_the_noise(tmp_path, monkeypatch):
    from healmpi.peer.privacy.dp_sgd.optimizer import PrivateOptimizer

    sums = []
    monkeypatch.setattr(PrivateOptimizer, "_noisy_step", lambda _, total, __: sums.append(total))
    x = torch.rand(2049, 2000, generator=torch.Generator().manual_seed(0)).bfloat16()
    options = {"privacy.unit": "sample", "privacy.noise": 1.0}
    for count in (2048, 2049):
        model = nn.Linear(2000, 1, bias=False).bfloat16()
        loop = private_loop(
            tmp_path / str(count), model, x[:count], x[:count, 0], options, loss_reduction="sum"
        )
        with loop as (_, optimizer, loader):
            for batch, _ in loader:
                model(batch).sum().backward()
                optimizer.step()
    assert (sums[1] - sums[0]).norm() == pytest.approx(1, abs=0.005)
