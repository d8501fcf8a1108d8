"""A new peer whose key is refused trains nothing, and stops no team."""

import pytest
from support.peer.peers import Tally, Team

import healmpi
from healmpi import UsageError
from healmpi.peer.protocol.membership import admission
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.key import write_key

REFUSES = "in `join` refuses this peer: it has another key"


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


@pytest.fixture
def other_key(tmp_path):
    write_key(tmp_path / "other.key")
    return tmp_path / "other.key"


@pytest.mark.parametrize("join", [[0], [0, 1], [0, 1, 2]])
@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_peer_with_a_wrong_key_raises(
    team, other_key, tmp_path, monkeypatch, join, has_checkpoint
):
    monkeypatch.setattr(admission, "FOUND_AFTER_TICKS", 30 * TICKS_IN_S)  # for a busy machine
    arguments = {"key": other_key, "checkpoint": tmp_path / "state"}
    if has_checkpoint:
        with team.add(1, **arguments) as peer:
            team.models[1].counts.data += 1
            peer.step()
    team.add(0)
    with pytest.raises(UsageError, match=f"{team.addresses[0]} {REFUSES}"):
        team.add(1, join, **arguments)


def test_a_seed_with_another_key_does_not_keep_a_peer_from_its_team(team, other_key):
    team.add(9, key=other_key)
    team.add(0)
    assert len(team.add(1, [9, 0, 1]).members) == 2


@pytest.mark.parametrize("following", [{}, {"trial": 1}], ids=["stage", "trial"])
def test_a_later_peer_with_another_key_stops_neither_this_training_nor_the_next(
    team, other_key, caplog, following
):
    addresses = [team.addresses[0], team.addresses[9]]
    arguments = {"listen": addresses[0], "join": addresses, "key": team.key}
    model = Tally()
    with healmpi.Peer(model, **arguments) as peer:
        stranger = healmpi.Peer(Tally(), listen=addresses[1], key=other_key)
        team.enter_context(stranger)
        team.until(lambda: "in `join` refuses this member: it has another key" in caplog.text)
        model.counts.data += 1
        peer.step()
    with healmpi.Peer(model, **arguments, **following) as peer:
        peer.step()
    assert peer.global_step == 1
