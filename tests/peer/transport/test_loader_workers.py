"""A peer beside the worker processes of a DataLoader, which may inherit its sockets."""

import os
import signal

import pytest
import torch
from support.launch import SUPPORT, finish, python, start_forked
from support.peer.peers import Team, free_address
from torch.utils.data import DataLoader


@pytest.mark.parametrize(
    ("method", "life"), [("fork", "persistent"), ("fork", "renewed"), ("spawn", "persistent")]
)
def test_a_peer_with_workers_mixes_and_returns_to_its_address_after_a_kill(method, life, tmp_path):
    with Team(tmp_path) as team:
        team.add(0)
        listen = team.addresses[1] = free_address()
        script, worker = SUPPORT / "peer/transport/peer_with_workers.py", tmp_path / "worker"
        arguments = listen, team.addresses[0], team.key, method, life
        process = start_forked([python(), script, *arguments], tmp_path)
        try:
            team.until(
                lambda: (
                    process.poll() is not None or (worker.exists() and team.models[0].counts[1] > 0)
                )
            )
            assert process.poll() is None, process.stderr.read()
            pid, parent = map(int, worker.read_text().split())
            os.kill(pid, signal.SIGSTOP)  # like a worker that hangs in a sample
            try:
                os.kill(parent, signal.SIGKILL)
                team.add(1, through=[0])
            finally:
                os.kill(pid, signal.SIGKILL)
            team.until_mixed()
        finally:
            finish(process, 0)


@pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")
def test_persistent_workers_do_not_keep_the_address_of_a_closed_peer(tmp_path):
    loader = DataLoader(
        range(4), num_workers=1, multiprocessing_context="fork", persistent_workers=True
    )
    with Team(tmp_path) as team:
        team.add(0)
        team.add(1, through=[0])
        assert torch.cat([*loader]).tolist() == [0, 1, 2, 3]
        team.remove(1)
        team.add(1, through=[0])
        team.until_mixed()
        assert torch.cat([*loader]).tolist() == [0, 1, 2, 3]
