"""Ranks share the GPUs of their machine, and train there as reproducibly as on the CPU."""

from __future__ import annotations

import pytest
import torch
from support.learning.small_learners import Task, cycles, last_accuracy, make_learner

from healmpi.learning.learners import device
from healmpi.learning.learners.kinds import Serial
from healmpi.settings import UsageError


@pytest.mark.skipif(torch.cuda.is_available(), reason="there is a GPU")
def test_cuda_is_rejected_without_a_gpu():
    with pytest.raises(
        UsageError,
        match=r"learner.device = 'cuda' is not allowed: torch .* finds no GPU .*; use 'cpu'",
    ):
        make_learner(Task(learner={"device": "cuda"}))


@pytest.fixture
def two_gpus(monkeypatch):
    """Make torch report two GPUs, without using any. Return the current one in a list."""
    current = [0]
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(torch.cuda, "current_device", lambda: current[0])
    monkeypatch.setattr(torch.cuda, "set_device", lambda number: current.__setitem__(0, number))
    for name in ("allow_tf32", "deterministic", "benchmark"):
        # monkeypatch restores these values after the test.
        monkeypatch.setattr(torch.backends.cudnn, name, getattr(torch.backends.cudnn, name))
    return current


def test_the_ranks_of_a_machine_share_its_gpus_evenly(two_gpus):
    settings, taken = Serial.Settings(device="cuda"), []
    for local_rank in range(3):
        device.take_gpu(local_rank)
        taken.append((two_gpus[0], device.find(settings)))
    assert taken == [(number, torch.device("cuda", number)) for number in (0, 1, 0)]


@pytest.mark.parametrize(
    ("variables", "allowed"), [({}, False), ({device.TF32: "0"}, False), ({device.TF32: "1"}, True)]
)
@pytest.mark.usefixtures("two_gpus")
def test_convolutions_on_a_gpu_use_float32_unless_the_user_allows_tf32(
    variables, allowed, monkeypatch
):
    monkeypatch.delenv(device.TF32, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    torch.backends.cudnn.allow_tf32 = True  # torch's default
    device.find(Serial.Settings(device="cuda"))
    assert torch.backends.cudnn.allow_tf32 is allowed


@pytest.mark.gpu
def test_on_a_gpu_training_is_reproducible_and_as_accurate_as_on_the_cpu():
    task = Task(learner={"device": "cuda"})
    assert cycles(make_learner(task), range(4), 3) == cycles(make_learner(task), range(4), 3)
    assert last_accuracy(task, 10) == pytest.approx(last_accuracy(Task(), 10), abs=0.05)
