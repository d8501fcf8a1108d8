"""A Peer and a site on a GPU. The same tests run on the CPU, with gloo in the place of NCCL."""

import contextlib
import gc
import threading

import pytest
import torch
from support import launch
from support.peer.integrations.sites import end
from support.peer.peers import DEADLINE_S, Team
from support.peer.training import device_loops, own_loops
from support.peer.training.device_loops import RATE, network, state_on_host, train
from torch import distributed, nn

from healmpi.peer.checkpoint.folder import read_latest

each_device = pytest.mark.parametrize(
    "device", ["cpu", pytest.param("cuda", marks=pytest.mark.gpu)]
)

needs_nccl = pytest.mark.skipif(
    not (torch.cuda.is_available() and distributed.is_nccl_available()), reason="no GPU with NCCL"
)


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path, options={}) as made:
        yield made


def assert_is_trained_founder(state):
    expected = network(seed=1)
    train(expected, torch.optim.SGD(expected.parameters(), RATE), "cpu", lambda: None)
    # Changes travel quantized. One step moves the last bias by more than 0.02.
    torch.testing.assert_close(state, expected.state_dict(), rtol=0, atol=0.005)


@each_device
def test_a_peer_trains_the_model_of_a_founder_on_the_cpu(team, device):
    team.add(0, model=network(seed=1), linger=DEADLINE_S)
    net = network(seed=2).to(device)
    optimizer = torch.optim.SGD(net.parameters(), RATE)
    with team.add(1, [0], model=net, optimizer=optimizer, linger=1) as peer:
        train(net, optimizer, device, peer.step)
    team.peers[0].close()
    for model in (net, peer.global_model(), team.models[0]):
        assert_is_trained_founder(state_on_host(model))


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
@pytest.mark.parametrize(
    "backend", ["gloo", pytest.param("nccl", marks=[pytest.mark.gpu, needs_nccl])]
)
def test_a_site_trains_the_model_of_a_founder_on_the_cpu(team, tmp_path, backend, kind):
    count = min(2, torch.cuda.device_count()) if backend == "nccl" else 2
    founder = team.add(0, model=network(seed=1))
    processes = []
    for rank in range(count):
        words = [backend, kind, str(rank), str(count), team.addresses[0]]
        command = [launch.python(), device_loops.__file__, *words]
        process = launch.start(command, tmp_path, GLOO_SOCKET_IFNAME="lo", NCCL_SOCKET_IFNAME="lo")
        team.callback(end, process)
        processes.append(process)
    ends = [launch.finish(process, 2 * DEADLINE_S) for process in processes]
    assert [done.code for done in ends] == [0] * count, "\n".join(done.err for done in ends)
    founder.close()
    assert_is_trained_founder(team.models[0].state_dict())
    for rank in range(count):
        assert_is_trained_founder(torch.load(tmp_path / f"{rank}.pt"))


def tensor_bytes(device):
    gc.collect()
    kinds = torch.Tensor, nn.Parameter
    tensors = [value for value in gc.get_referrers(*kinds) if type(value) in kinds]
    storages = [
        tensor.untyped_storage()
        for tensor in tensors
        if torch._C._has_storage(tensor) and tensor.device.type == device
    ]
    return sum({storage._cdata: storage.nbytes() for storage in storages}.values())


@contextlib.contextmanager
def allocating_at_most(limit_bytes, device):
    """It counts the tensors that remain, and on a real GPU also the allocator's peak."""
    before = tensor_bytes(device)
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
        peak_before = torch.cuda.max_memory_allocated()
    yield
    assert tensor_bytes(device) - before <= limit_bytes
    if device == "cuda":
        assert torch.cuda.max_memory_allocated() - peak_before <= limit_bytes


def deep_network(seed):
    torch.manual_seed(seed)
    return nn.Sequential(*(nn.Linear(256, 256, bias=False) for _ in range(48))).bfloat16()


DEEP_BYTES = 48 * 256 * 256 * 2


def sum_of_weights(net):
    return sum(parameter.sum() for parameter in net.parameters())


@each_device
@pytest.mark.parametrize(
    "kind", [own_loops.Loop, own_loops.Masters, own_loops.FlatMasters, own_loops.Lookahead]
)
def test_a_newcomer_takes_less_than_half_a_model_on_its_device(team, device, kind, monkeypatch):
    monkeypatch.setattr("healmpi.peer.training.model.vector.blocks.MOST_VALUES", 2**16)  # to scale
    team.add(0, model=deep_network(seed=1), progress=500)
    loop = kind(deep_network(seed=2).to(device), sum_of_weights)
    with allocating_at_most(DEEP_BYTES / 2, device):
        peer = team.add(1, [0], model=loop.net, optimizer=loop.optimizer)
    loop.step()
    with allocating_at_most(DEEP_BYTES / 2, device):
        peer.step()
    # Adam has moved each value by at most 0.005. The two networks differ by up to 0.12.
    for tensor in (loop.net[-1].weight, *loop.copies()[-1]):
        expected = team.models[0][-1].weight.float()
        torch.testing.assert_close(tensor.cpu().float(), expected, rtol=0, atol=0.01)


@pytest.mark.gpu
def test_a_private_peer_keeps_its_copy_on_the_host(team):
    net = deep_network(seed=1).cuda()
    with allocating_at_most(DEEP_BYTES / 2, "cuda"):
        team.add(0, model=net, options={"privacy.unit": "sample", "privacy.noise": 1.0})


@each_device
def test_no_other_thread_touches_a_tensor_for_a_checkpoint_a_newcomer_or_the_end(
    team, tmp_path, device, monkeypatch
):
    threads = set()

    def noting_access(tensor, name):
        threads.add(threading.current_thread())
        return object.__getattribute__(tensor, name)

    monkeypatch.setattr(torch.Tensor, "__getattribute__", noting_access)
    net = network(seed=1).to(device)
    folder = tmp_path / "state"
    with team.add(0, model=net, checkpoint=folder, progress=5, linger=0) as peer:
        net.seed += 6
        net[0].bias.fill_(3)
        peer.step()
        newcomer = network(seed=2).to(device)
        team.add(1, [0], model=newcomer)  # the founder's loop pauses meanwhile
        assert newcomer.seed.item() == 7
        assert newcomer[0].bias.tolist() == [3] * 7
        net.seed += 2
    assert read_latest(folder, "").carried.endswith((9).to_bytes(8, "little"))
    assert threads == {threading.current_thread()}
