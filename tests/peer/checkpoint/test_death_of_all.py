"""Real peers continue from their checkpoints, or from the steps that their users name."""

import socket
import time

import pytest
import torch
from support.peer.peers import QUICK, Tally, Team, free_address
from torch import nn

import healmpi
from healmpi.cli.dispatch import main
from healmpi.peer.checkpoint.folder import read_latest

PRIVATE = {"privacy.unit": "node", "privacy.noise": 1.0}


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def network():
    model = nn.Sequential(nn.Linear(40, 40), nn.BatchNorm1d(40), nn.Linear(40, 40))
    model[2].weight = model[0].weight
    return model


def train(model, steps, after_step=lambda: None):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(8, 40)).square().mean().backward()
        optimizer.step()
        after_step()


def test_a_restart_and_an_export_have_the_last_model_bit_for_bit(team, tmp_path):
    folder = tmp_path / "state"
    model = network()
    with team.add(0, model=model, checkpoint=f"{folder}/") as peer:
        train(model, 25, peer.step)
        assert peer.progress == 25
    options = QUICK | {"rule.outer": "nesterov"}
    assert team.add(0, model=network(), checkpoint=folder, options=options).progress == 25
    assert main(["export-model", str(folder), "-o", str(tmp_path / "w.pt")]) == 0
    for state in team.models[0].state_dict(), torch.load(tmp_path / "w.pt")["state_dict"]:
        torch.testing.assert_close(dict(state), dict(model.state_dict()), rtol=0, atol=0)


@pytest.mark.parametrize("algorithm", ["heal-fast", "gossip"])
def test_a_checkpoint_that_comes_after_an_empty_peer_wins(team, tmp_path, algorithm, caplog):
    team.options = QUICK | {"run.algorithm": algorithm}
    folder = tmp_path / "state"
    team.add(1, model=Tally(start=5.0), progress=10**5, checkpoint=folder, checkpoint_every=0.5)
    team.until(lambda: [*folder.glob("*.npz")])
    team.remove(1)
    empty = team.add(0)
    team.until(lambda: empty.global_model().counts[0] > 0)
    team.add(1, [0], checkpoint=folder)
    team.until_mixed()
    assert team.models[0].counts[-1].item() == pytest.approx(5)
    assert empty.progress > 10**5
    assert caplog.text.count("your trained model was replaced") == 1


def test_a_peer_with_a_checkpoint_need_not_wait_for_those_in_join(team, caplog):
    assert team.add(1, [0], progress=7, timeout=12).progress == 7
    assert "no team has answered" in caplog.text


def test_of_the_users_model_and_the_folder_the_further_one_counts(team, tmp_path):
    for steps, expected in (50, 50), (20, 50), (90, 90):
        model = Tally(start=float(steps))
        team.add(0, model=model, progress=steps, checkpoint=tmp_path / "state").close()
        assert model.counts[0] == read_latest(tmp_path / "state", "").progress == expected


@pytest.mark.parametrize(
    ("steps", "progress", "warns"), [(0, None, False), (30, None, True), (30, 0, False)]
)
def test_a_model_that_looks_trained_is_not_replaced_in_silence(
    team, caplog, steps, progress, warns
):
    torch.manual_seed(0)
    team.add(0, model=network())
    model = network()
    train(model, steps)
    team.add(1, [0], model=model, progress=progress)
    assert ("pass progress=STEPS" in caplog.text) == warns


def test_the_folder_of_another_model_is_refused_and_stays(team, tmp_path):
    folder = tmp_path / "state"
    team.add(0, progress=9, checkpoint=folder).close()
    with pytest.raises(healmpi.UsageError, match=r"checkpoint = .* \[7\] here and \[300\] there"):
        team.add(0, model=Tally(7), checkpoint=folder)
    assert team.add(0, checkpoint=folder).progress == 9


def test_a_full_disk_does_not_stop_the_training(team, tmp_path, monkeypatch, caplog):
    def fail(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("healmpi.peer.checkpoint.folder.Folder.save", fail)
    team.add(0, checkpoint=tmp_path / "state", checkpoint_every=0.5)
    team.until(lambda: "No space left" in caplog.text)
    monkeypatch.undo()
    team.until(lambda: [*(tmp_path / "state").glob("*.npz")])


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"progress": -1}, "progress = -1 .* whole number"),
        ({"progress": 2.5}, "progress = 2.5 .* whole number"),
        ({"checkpoint": 3}, "checkpoint = 3 .* a folder"),
        ({"checkpoint_every": 5}, "checkpoint_every = 5 .* only with a folder"),
        ({"checkpoint_every": 0}, "checkpoint_every = 0 .* at least"),
        (
            {"listen": None, "join": "127.0.0.1", "spent": "{peer}", "options": PRIVATE},
            "spent = .* no lasting address",
        ),
        ({"advertise": "0.0.0.0"}, "advertise = .* under which the other peers reach"),
        ({"listen": None, "join": "127.0.0.1", "advertise": "127.0.0.1"}, "only together with"),
        (
            {"listen": None, "join": "127.0.0.1", "options": {"run.algorithm": "gossip"}},
            "run.algorithm = 'gossip' .* without `listen`",
        ),
    ],
)
def test_bad_arguments_are_refused(team, arguments, told):
    with pytest.raises(healmpi.UsageError, match=told):
        healmpi.Peer(Tally(), **{"listen": free_address(), "key": team.key} | arguments)


# Names.


@pytest.fixture
def names(monkeypatch):
    """A name service: host -> from when it is known, and its address."""
    known = {}
    look_up = socket.getaddrinfo

    def answer(host, *arguments, **keywords):
        since, numbers = known.get(host, (0, host))
        if time.monotonic() < since or not numbers.startswith("127."):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up(numbers, *arguments, **keywords)

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return known


def test_a_name_may_become_known_late_and_move(team, names):
    team.add(0)
    port = team.addresses[0].rpartition(":")[2]
    names["alpha"] = time.monotonic() + 1, "127.0.0.1"
    team.add(1, listen=None, join=f"alpha:{port}")
    team.until_mixed()
    team.remove(0)
    team.add(2, listen=f"127.0.0.2:{port}")
    names["alpha"] = 0, "127.0.0.2"
    team.until_mixed()


def test_a_name_that_stays_unknown_is_named(team, names):
    with pytest.raises(healmpi.UsageError, match="alpha:7460: this host is not known"):
        team.add(0, join="alpha", timeout=0.2)


def test_others_call_a_peer_by_the_name_that_it_advertises(team, names):
    names["beta"] = 0, "127.0.0.1"
    team.add(0)
    team.add(1, [0], advertise="beta")
    team.until_mixed()
    assert team.addresses[1].replace("127.0.0.1", "beta") in team.peers[0].members


def test_a_seed_is_called_where_the_user_has_said_as_through_a_tunnel(team, names):
    team.add(0, advertise="unknown-here")
    team.add(1, [0], listen=None)
    team.add(2, [0])
    team.until_mixed()
