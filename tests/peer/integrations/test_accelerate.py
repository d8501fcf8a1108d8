"""Under accelerate's gradient accumulation a peer counts the updates that torch's optimizer makes."""

import json

import numpy as np
import pytest
import torch
from support import launch
from support.peer.integrations.sites import end
from support.peer.integrations.thread_ranks import on_ranks
from support.peer.peers import Team, free_address
from torch import distributed, nn
from torch.utils.data import DataLoader

from healmpi import Peer, UsageError


@pytest.fixture
def accelerator():
    """All accelerators of a process share their state, such as a loader that is at its end."""
    accelerate = pytest.importorskip("accelerate")

    def reset():
        accelerate.state.AcceleratorState._reset_state(reset_partial_state=True)
        accelerate.state.GradientState._reset_state()

    reset()
    yield accelerate.Accelerator(cpu=True, gradient_accumulation_steps=4)
    reset()


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path, {"rule.weighting": "samples"}) as made:
        yield made


def updates_of(adam):
    return max((int(state["step"]) for state in adam.state.values()), default=0)


@pytest.mark.parametrize("calls_always", [True, False])
def test_progress_counts_updates_and_samples_add_up(accelerator, team, calls_always):
    """An epoch has 10 batches, so its last update has only two."""
    net = nn.Linear(1, 1)
    adam = torch.optim.Adam(net.parameters())
    optimizer, loader = accelerator.prepare(adam, DataLoader(torch.ones(29, 1), batch_size=3))
    peer = team.add(0, model=net, optimizer=optimizer)
    for _ in range(2):
        for x in loader:
            with accelerator.accumulate(net):
                accelerator.backward(net(x).sum())
                optimizer.step()
                if calls_always or accelerator.sync_gradients:
                    peer.step(len(x))
            assert peer.progress == updates_of(adam)
    assert peer.progress == 6
    assert peer._session._member.shared.samples == (58 if calls_always else 16)


def test_a_loop_whose_calls_miss_each_update_still_makes_steps(accelerator, team):
    net = nn.Linear(1, 1)
    peer = team.add(0, model=net, optimizer=accelerator.prepare(torch.optim.SGD(net.parameters())))
    for batch in range(32):
        with accelerator.accumulate(net):
            if batch % 4 == 0:
                peer.step(1)
    assert peer.progress == 2


def site_of(net, optimizer, team):
    group = distributed.group.WORLD
    common = {"key": team.key, "options": team.options, "listen": free_address()}
    return Peer(net, optimizer=optimizer, process_group=group, **common)


def test_a_site_stays_in_step_if_the_scaler_of_one_rank_skips_an_update(accelerator, team):
    from accelerate.optimizer import AcceleratedOptimizer

    def work(rank):
        net = nn.Linear(1, 1)
        adam = torch.optim.Adam(net.parameters())
        scaler = torch.amp.GradScaler("cpu")
        optimizer = AcceleratedOptimizer(adam, scaler=scaler)
        with site_of(net, optimizer, team) as peer:
            for batch in range(12):
                distributed.barrier()  # the threads share accelerate's flag
                accelerator.sync_gradients = batch % 4 == 3
                x = torch.tensor([torch.inf if (rank, batch) == (1, 5) else 1.0])
                scaler.scale(net(x)).backward()
                optimizer.step()
                optimizer.zero_grad()
                peer.step(1)
        return updates_of(adam), peer.progress

    assert on_ranks(work) == [(3, 3), (2, 3)]


def test_ranks_that_would_count_differently_are_refused(accelerator, team):
    def work(rank):
        net = nn.Linear(1, 1)
        sgd = torch.optim.SGD(net.parameters())
        with pytest.raises(UsageError, match="accumulation is 1 on rank 0 and 4 on rank 1"):
            site_of(net, accelerator.prepare(sgd) if rank else sgd, team)

    on_ranks(work)


def start_example(team, folder, name, place, **environment):
    example = launch.ROOT / "docs/examples/accelerate_peer.py"
    traced = [
        launch.python(),
        launch.SUPPORT / "peer/integrations/traced_accelerate.py",
        name,
        example,
    ]
    words = ["data.npz", f"{name}.pt", "--cpu", "--classes", "160", "--updates", "100"]
    process = launch.start_forked([*traced, *words, *place], folder, **environment)
    team.callback(end, process)
    return process


def test_the_example_follows_the_team_with_two_ranks_and_with_one(team, tmp_path):
    """Each peer joins its own founder, which has made 40 of the 100 updates, and only watches."""
    pytest.importorskip("accelerate")
    np.savez(tmp_path / "data.npz", x=np.eye(160), y=np.arange(160))
    for number in range(2):
        net = nn.Sequential(nn.Linear(160, 64), nn.ReLU(), nn.Linear(64, 160))
        team.add(number, model=net, options={}, progress=40, linger=200)
    pair = {"MASTER_ADDR": "127.0.0.1", "WORLD_SIZE": "2", "GLOO_SOCKET_IFNAME": "lo"}
    processes = [start_example(team, tmp_path, "single", ["--join", team.addresses[0]])]
    for rank in "01":
        place = ["--join", team.addresses[1]]
        processes.append(
            start_example(team, tmp_path, "pair", place, **pair, RANK=rank, LOCAL_RANK=rank)
        )
    launch.wait_until(lambda: len([*tmp_path.glob("joined-*")]) == 2, 120, "both have joined")
    team.finish()
    ends = [launch.finish(process, 120) for process in processes]
    assert [done.code for done in ends] == [0] * 3, "\n".join(done.err for done in ends)

    names = "single-0", "pair-0", "pair-1"
    single, first, second = (torch.load(tmp_path / f"{name}.pt") for name in names)
    rates = pytest.approx([0.05 * (1 - update / 100) for update in range(40, 100)])
    assert single["rates"] == first["rates"] == second["rates"] == rates
    assert sorted(first["labels"][:80] + second["labels"][:80]) == [*range(160)]
    assert single["labels"][:8] != first["labels"][:8] != first["labels"][80:88]
    traces = [json.loads((tmp_path / f"pair-{rank}.json").read_text()) for rank in range(2)]
    assert traces[0] == traces[1]
    for number, name in enumerate(("single", "pair")):
        assert team.peers[number].progress == 100
        torch.testing.assert_close(
            torch.load(tmp_path / f"{name}.pt"), team.models[number].state_dict()
        )
