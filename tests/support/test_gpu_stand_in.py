"""The stand-in for a GPU rejects what CUDA rejects and leaves no trace; attention is not fused."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from support.learning import gpu_stand_in
from torch.utils._python_dispatch import TorchDispatchMode

from healmpi.datasets.data import dataset
from healmpi.learning.learners.kinds import Serial
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.models.gpt import Gpt
from healmpi.learning.tasks.next_token import NextToken


@pytest.mark.gpu
@pytest.mark.parametrize(
    "mix",
    [
        lambda there, here: there + here,
        lambda there, here: (2 * there)[:1].exp() * here,
        lambda there, here: here.sum().add_(there.sum()),
        lambda there, here: torch.stack([there.sum(), here.sum()]),
        lambda there, here: here[there.long()],
        lambda there, here: torch.nn.Linear(2, 2)(there),
        lambda there, here: torch.nn.Linear(2, 2).to("cuda")(here),
        lambda there, here: torch.vmap(lambda row: row * here)(there.expand(3, 2)),
        lambda there, here: setattr(there, "grad", here),
        lambda there, here: there.numpy(),
    ],
)
def test_tensors_of_two_devices_cannot_be_mixed(mix):
    with pytest.raises((RuntimeError, TypeError), match="device"):
        mix(torch.ones(2, device="cuda"), torch.ones(2))


@pytest.mark.gpu
def test_numbers_indices_and_copies_can_come_from_the_host():
    here = torch.ones(2)
    there = here.to("cuda").mul_(torch.tensor(3.0))
    assert there[torch.tensor([1])].is_cuda and not there.cpu().is_cuda
    assert here.tolist() == [1, 1] and here.copy_(there).numpy().tolist() == [3, 3]


@pytest.mark.gpu
def test_the_gpu_has_a_generator_of_its_own():
    before, drawn = torch.get_rng_state(), []
    for seed in (1, 1, 2):
        torch.cuda.manual_seed(seed)
        drawn.append(torch.rand(4, device="cuda").tolist())
    assert drawn[0] == drawn[1] != drawn[2] and torch.equal(torch.get_rng_state(), before)


def test_the_stand_in_leaves_torch_as_it_was():
    def facts():
        return dict(vars(torch.cuda)), torch.autocast.__init__, torch.backends.cudnn.deterministic

    before = facts()
    with gpu_stand_in.active():
        torch.backends.cudnn.deterministic = not before[2]
        tensor = torch.ones(1, device="cuda")
    assert facts() == before and not tensor.is_cuda


class Kernels(TorchDispatchMode):
    """Collects the names of the kernels that torch runs, also in a backward pass."""

    def __init__(self):
        super().__init__()
        self.names = set()

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        self.names.add(func.name())
        return func(*args, **(kwargs or {}))


@pytest.mark.parametrize("device", ["cpu", pytest.param("cuda", marks=pytest.mark.gpu)])
def test_only_the_cpu_trains_with_fused_attention(device):
    text = np.random.default_rng(0).integers(11, size=(12, 7))
    x, y = text[:, :-1], text[:, 1:]
    data = dataset("generated", x[:8], y[:8], x[8:], y[8:], 11)
    model, task = Gpt(Gpt.Settings(layers=1, heads=2, width=8)), NextToken(NextToken.Settings())
    kind = Serial(Serial.Settings(device=device))
    learner = kind.make(1, "common", model, data, {0: np.arange(8)}, [8], task, 1)
    with Kernels() as kernels:
        learner.train([TrainJob(0, 0, 1, learner.initial(0))])
    fused = [name for name in kernels.names if "attention" in name and "backward" in name]
    assert bool(fused) == (device == "cpu") and any("backward" in name for name in kernels.names)
    assert torch.backends.cuda.flash_sdp_enabled()
