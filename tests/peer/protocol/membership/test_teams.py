"""Peers found a team, join it, are refused by it, and end with one model."""

import socket

import pytest
import torch
from support.peer.peers import QUICK, Tally, Team, free_address

import healmpi
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.key import write_key


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def test_a_peer_that_is_alone_leaves_its_model_as_the_loop_made_it(team):
    peer, steps = team.add(0), 0
    while peer.global_model().counts[0] < 30:
        team.until(iter([False, True]).__next__)
        steps += 1
    peer.close()
    assert peer.round == 0, "nothing was averaged"
    assert team.models[0].counts.tolist() == [steps] + [0] * 299
    assert torch.equal(peer.global_model().counts[1:], torch.zeros(299))
    assert not peer.is_hub
    with pytest.raises(healmpi.UsageError, match="closed"):
        peer.step()


def test_a_newcomer_takes_the_model_and_the_round_through_any_peer(team):
    team.add(0, model=Tally(start=5.0))
    team.add(1, [0])
    team.until_mixed()
    team.rounds(4)
    team.remove(0)
    before = team.peers[1].round
    peer = team.add(2, [0, 1], model=Tally(start=-100.0))
    assert peer.round >= before > 3
    assert (team.models[2].counts[:2] > 6).all()
    assert torch.allclose(team.models[2].counts[2:], torch.tensor(5.0))


def test_all_peers_end_with_the_same_model_which_has_the_steps_of_each(team):
    team.add(0, linger=60)
    for number in (1, 2, 3):
        team.add(number, [number - 1], linger=60)
    team.until_mixed()
    team.until(lambda: all(len(one.members) == 4 for one in team.peers.values()))
    team.until(lambda: 0 < sum(one.is_hub for one in team.peers.values()) < 4)
    team.finish()
    first = team.models[0].counts
    assert (first[:4] > 0).all()
    assert not first[4:].any()
    for number, peer in team.peers.items():
        assert torch.equal(team.models[number].counts, first)
        assert torch.equal(peer.global_model().counts, first)


def test_the_first_peer_restarts_without_join_and_does_not_replace_the_model(team):
    team.add(0, model=Tally(start=5.0))
    team.add(1, [0])
    team.until_mixed()
    team.remove(0)
    team.add(0, model=Tally(start=-100.0))
    team.until(lambda: team.models[0].counts[-1] > 0)
    team.until_mixed()
    for model in team.models.values():
        assert torch.allclose(model.counts[2:], torch.tensor(5.0))


def test_peers_with_the_same_list_form_one_team(team):
    for number in (0, 1):
        team.add(number, [0, 1], model=Tally(start=float(number)))
    team.until_mixed()
    assert not team.models[1].counts[2:].any()


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"model": Tally(7)}, r"the shape of counts is \[7\] here and \[300\] there"),
        (
            {"options": QUICK | {"rule.outer": "nesterov"}},
            'rule.outer is "nesterov" here and "none"',
        ),
    ],
    ids=["model", "options"],
)
def test_a_peer_that_differs_is_refused_alone_and_told_why(team, arguments, told):
    team.add(0)
    team.add(1, [0])
    with pytest.raises(healmpi.UsageError, match=told):
        team.add(2, [1], **arguments)
    team.until_mixed()
    team.add(2, [1])
    team.until_mixed()


def test_a_peer_of_another_version_is_told_to_install_the_same_one(team, monkeypatch):
    team.add(0)
    monkeypatch.setattr("healmpi.peer.protocol.description.PROTOCOL", "0")
    with pytest.raises(healmpi.UsageError, match=r"another protocol; install the same version"):
        team.add(1, [0])


def test_another_key_and_foreign_connections_disturb_nobody(team, tmp_path):
    team.add(0)
    team.add(1, [0])
    write_key(tmp_path / "other.key")
    place = tuple(Address.parse(team.addresses[0]))
    with socket.create_connection(place), socket.create_connection(place) as noisy:
        noisy.sendall(b"GET / HTTP/1.1\r\n\r\n" * 100)
        with pytest.raises(healmpi.UsageError, match="it has another key"):
            team.add(2, [0], key=tmp_path / "other.key", timeout=3)
        team.until_mixed()
    assert set(team.peers[0].members) == {team.addresses[0], team.addresses[1]}


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"listen": "0.0.0.0:7460"}, "listen = .* under which the other peers reach"),
        ({"listen": "127.0.0.1:80"}, "listen = .* from 1024 to 65535"),
        ({"join": ["a b"]}, "join = 'a b' .* HOST:PORT"),
        ({"join": 7}, "join = 7 .* a list"),
        ({"key": None}, "key = None .* `healmpi key"),
        ({"key": "missing.key"}, "key = .*No such file"),
        ({"timeout": -1}, "timeout = -1 .* seconds"),
        ({"linger": "long"}, "linger = 'long' .* seconds"),
        ({"options": {"learner.batch_size": 8}}, "learner.batch_size = 8 .* your own loop"),
        ({"options": {"learner.local_steps": 0}}, "learner.local_steps = 0 .* at least 1"),
        ({"options": {"rule.outre": "none"}}, "rule.outre"),
    ],
)
def test_bad_arguments_are_refused(team, arguments, told):
    with pytest.raises(healmpi.UsageError, match=told):
        healmpi.Peer(Tally(), **{"listen": free_address(), "key": team.key} | arguments)


def test_a_peer_that_nobody_answers_says_whom_it_has_called(team):
    with pytest.raises(healmpi.UsageError, match=r"within 0.2 s \(127.0.0.1:\d+: no answer\)"):
        team.add(1, [0], timeout=0.2)
    assert team.add(1).round == 0  # its port is free again
