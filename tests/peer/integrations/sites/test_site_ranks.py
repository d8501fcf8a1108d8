"""What can be seen of a process group without further ranks. The rest is in ../test_sites.py."""

import pytest
import torch

from healmpi.peer.integrations.sites.process_group import Ranks, default_group, device_for
from healmpi.settings import UsageError


@pytest.mark.parametrize("group", ["WORLD", True, 0, [0, 1], -100])
def test_only_a_process_group_is_accepted(group):
    """torch gives -100 to a rank that is no member of a new group."""
    with pytest.raises(UsageError, match=r"process_group = .* of which this rank is a member"):
        Ranks(group)


def test_a_group_gets_its_tensors_on_the_host_unless_it_has_only_nccl(monkeypatch):
    monkeypatch.setattr(torch.cuda, "current_device", lambda: 3)
    assert device_for("cuda:nccl") == torch.device("cuda:3")
    assert device_for("cuda:nccl,cpu:gloo") == torch.device("cpu")


def test_nccl_uses_the_gpu_of_the_model_whichever_is_current(monkeypatch):
    monkeypatch.setattr(torch.cuda, "current_device", lambda: 0)
    of_model = [torch.device("cpu"), torch.device("cuda:2")]
    assert device_for("cuda:nccl", of_model) == torch.device("cuda:2")


def test_a_process_without_torch_distributed_has_no_group():
    assert default_group(torch.nn.Linear(1, 1)) is None
