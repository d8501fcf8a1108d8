"""What a peer saves when its loop ends, and what it says if it cannot."""

import contextlib
import logging
import resource
import socket
import subprocess
import sys
import threading

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team, free_address
from support.peer.protocol.peer_network import Network
from support.peer.training.observed_models import Odd, assert_has_seen
from torch import nn

from healmpi.peer.checkpoint.folder import Folder, read_latest
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.trained_weights import TrainedWeights

NO_ROUNDS = {"learner.local_steps": 10**6}


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def count(team, steps):
    for _ in range(steps):
        team.models[0].counts.data += 1
        team.peers[0].step()


@pytest.mark.parametrize("size", [300, 2**20])
def test_an_exception_saves_each_step(team, tmp_path, caplog, size):
    peer = team.add(0, model=Tally(size), checkpoint=tmp_path / "state", options=NO_ROUNDS)
    with contextlib.suppress(LookupError), peer:
        count(team, 12)
        raise LookupError
    saved = read_latest(tmp_path / "state", "")
    assert saved.progress == 12
    assert all((fragment == 12).all() for fragment in saved.fragments)
    assert not caplog.text


@pytest.mark.parametrize(
    "options",
    [
        {"run.algorithm": "gossip"},
        {"run.algorithm": "epidemic"},
        {"run.algorithm": "heal", "rule.fanout": 1},
    ],
)
def test_without_a_streamed_round_a_checkpoint_has_the_steps_that_wait(team, tmp_path, options):
    team.options = NO_ROUNDS | options
    peer = team.add(0, checkpoint=tmp_path / "state")
    team.add(1, [0])
    wait_until(lambda: len(peer.status()["members"]) == 2, DEADLINE_S, "they have met")
    count(team, 12)
    team.remove(0)
    saved = read_latest(tmp_path / "state", "")
    assert saved.progress == 12
    assert saved.fragments[0][0] in (6, 12)  # with or without the other's zeros


@pytest.mark.parametrize("ending", [None, LookupError])
def test_other_weights_stay_in_the_model_and_out_of_the_checkpoint(team, tmp_path, caplog, ending):
    model = Tally(start=50.0)
    peer = team.add(0, model=model, progress=50, checkpoint=tmp_path / "state", options=NO_ROUNDS)
    count(team, 12)
    model.counts.data.fill_(55)
    peer.__exit__(ending)
    saved = read_latest(tmp_path / "state", "")
    assert saved.progress == saved.fragments[0][0] == 50
    assert model.counts[0] == 55
    assert "the last 12 steps have reached neither" in caplog.text


@pytest.mark.parametrize("kind", [torch.optim.SGD, torch.optim.AdamW])
@pytest.mark.parametrize("seed", range(3))
def test_torchs_moving_average_is_told_from_a_further_step_and_a_cast(kind, seed):
    torch.manual_seed(seed)
    model = nn.Sequential(nn.Linear(20, 200), nn.Tanh(), nn.Linear(200, 20))
    optimizer = kind(model.parameters(), 0.01)
    ema = torch.optim.swa_utils.get_ema_avg_fn(0.99)
    average = torch.optim.swa_utils.AveragedModel(model, avg_fn=ema)
    trained = TrainedWeights(BorrowedModel(model))
    for step in range(60):
        optimizer.zero_grad()
        samples = torch.randn(16, 20)
        nn.functional.mse_loss(model(samples), samples).backward()
        optimizer.step()
        assert trained.are_present() or not step
        trained.note_step()
        average.update_parameters(model)
    model.bfloat16()
    assert trained.are_present()
    model.float()
    model[2].weight.data = average.module[2].weight.data
    assert not trained.are_present()


def test_a_submitted_copy_keeps_the_steps_of_a_peer_that_has_gone():
    network = Network()
    network.add(0, step_s=None)
    network.add(1, [0])
    network.run(4)
    network.kill(1)
    network.run(12)
    network.models[0][0] = 5
    network.loops[0].submit_copy(network.models[0].copy())
    network.run(1)
    assert network.saved(0).fragments[0][:2] == pytest.approx([5, 1], abs=0.01)


def test_the_last_state_of_the_published_round_has_steps_that_no_hub_has_answered():
    network = Network({"run": {"algorithm": "heal"}, "rule": {"fanout": 1}})
    for number in range(3):
        network.add(number, [0][:number])
    network.until_mixed()
    network.frozen = {0, 1}
    network.step_s[2] = None
    network.models[2][-1] = 5
    network.loops[2].flush()
    network.run(0.01)
    assert network.members[2].replica.snapshot(is_last=True).fragments[0][-1] == 5


# Failures.


@pytest.mark.parametrize("error", [OSError(28, "No space left on device"), MemoryError()])
def test_close_counts_what_a_failed_save_has_lost(team, tmp_path, monkeypatch, caplog, error):
    def fail(*_):
        raise error

    team.add(0, progress=50, checkpoint=tmp_path / "state").close()
    monkeypatch.setattr(Folder, "save", fail)
    with team.add(0, checkpoint=tmp_path / "state"):
        count(team, 12)
    assert caplog.records[-1].levelno == logging.ERROR
    assert caplog.messages[-1].endswith("lacks the last 12 steps of 62")


def test_a_member_saves_after_an_error_of_its_own(team, tmp_path, monkeypatch):
    peer = team.add(0, checkpoint=tmp_path / "state")
    team.until(lambda: peer.global_model().counts[0] > 0)
    monkeypatch.setattr("healmpi.peer.protocol.membership.member.Member.tick", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        team.until(lambda: False)
    assert read_latest(tmp_path / "state", "").progress > 0


@pytest.fixture
def hub(team, tmp_path):
    """It has the address of the number 9."""
    command = [sys.executable, "-m", "healmpi", "hub", "--listen", team.addresses[9]]
    command += ["--key", team.key, "--checkpoint", tmp_path / "hub", "--checkpoint-every", "0.5"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        yield process
        process.kill()


def test_the_full_disk_of_a_hub_shows_in_status_warning_and_exit_code(team, hub, tmp_path, caplog):
    peer = team.add(0, [9], listen=None)

    def of_hub(key):
        return next((row[key] for row in peer.status()["members"] if not row["has_data"]), None)

    team.until(lambda: of_hub("saved_progress"))
    assert of_hub("error") is None
    resource.prlimit(hub.pid, resource.RLIMIT_FSIZE, (100, 100))
    team.until(lambda: "cannot save its checkpoint (File too large)" in caplog.text)
    saved = read_latest(tmp_path / "hub", "").progress
    assert f"{team.addresses[9]} saved {saved:,} steps" in str(peer.status())
    assert str(peer.status()).endswith("and cannot save: File too large")
    hub.terminate()
    _, said = hub.communicate(timeout=DEADLINE_S)
    assert hub.returncode == 1
    assert "the last save has failed" in said


@pytest.mark.parametrize("ending", [None, LookupError])
def test_a_peer_without_a_folder_counts_the_steps_that_its_dead_hub_lacks(
    team, hub, caplog, ending
):
    peer = team.add(0, [9], listen=None)
    wait_until(lambda: len(peer.status()["members"]) == 2, DEADLINE_S, "it knows the hub")
    hub.kill()
    wait_until(lambda: len(peer.members) == 1, DEADLINE_S, "it misses the hub")
    count(team, 12)
    peer.__exit__(ending)
    assert "up to 12 steps of this peer may not have reached the others" in caplog.text


def test_after_an_exception_a_hub_has_the_state_that_is_not_averaged(team, hub):
    model = Odd()
    with contextlib.suppress(LookupError), team.add(0, [9], model, listen=None) as peer:
        wait_until(lambda: len(peer.status()["members"]) == 2, DEADLINE_S, "it knows the hub")
        model.advance(3.0)
        peer.step()
        raise LookupError
    team.add(1, [9], Odd(), listen=None)
    assert_has_seen(team.models[1].state_dict(), 3.0)


def test_a_peer_goes_on_from_its_checkpoint_if_its_seed_dies_in_the_handshake(
    team, tmp_path, caplog
):
    with team.add(0, checkpoint=tmp_path / "state"):
        count(team, 12)
    seed = socket.create_server(("127.0.0.1", 0))
    address = f"127.0.0.1:{seed.getsockname()[1]}"

    def die_in_the_handshake():
        with seed, seed.accept()[0] as caller:
            caller.recv(1)

    threading.Thread(target=die_in_the_handshake, daemon=True).start()
    peer = team.add(1, join=[address], checkpoint=tmp_path / "state", timeout=15)
    assert peer.progress == 12
    assert "another key" not in caplog.text


def test_even_a_short_loop_tells_that_nobody_has_answered(team, caplog):
    absent = free_address()
    team.add(0, join=[team.addresses[0], absent]).close()
    assert f"alone although `join` was given ({absent}: no answer)" in caplog.text
