"""What the manual promises of `healmpi.Peer`, with its real threads, sockets and folders."""

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team

from healmpi import UsageError
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.transport.tcp.key import write_key


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def count(team, number, steps):
    for _ in range(steps):
        team.models[number].counts.data += 1
        team.peers[number].step()


def test_a_newcomer_loads_the_model_and_all_close_with_its_steps(team):
    for number, start in enumerate([5.0, -100.0]):
        model = Tally(start=start)
        model.head = torch.nn.Parameter(torch.full([number + 1], start))
        options = {"model.local": ["head"]}
        team.add(number, range(number), model, options=options, linger=DEADLINE_S)
    count(team, 1, 12)
    team.finish()
    for number, peer in team.peers.items():
        assert team.models[number].counts.tolist() == [5 + 12] * 300
        assert peer.global_model().counts.tolist() == [5 + 12] * 300
    assert [model.head.tolist() for model in team.models.values()] == [[5], [-100, -100]]


def test_a_peer_with_other_options_is_refused(team):
    team.add(0)
    with pytest.raises(UsageError, match=r"learner\.local_steps is 3 here and 2 there"):
        team.add(1, [0], options=QUICK | {"learner.local_steps": 3})


def test_a_running_peer_saves_at_its_interval(team, tmp_path):
    folder = tmp_path / "state"
    team.add(0, checkpoint=folder, checkpoint_every=0.5)
    count(team, 0, 12)

    def is_saved():
        return any(folder.glob("*.npz")) and read_latest(folder, "").fragments[0][0] == 12

    team.until(is_saved, learns=False)


def test_a_new_key_protects_a_new_training(team, tmp_path):
    with team.add(1, checkpoint=tmp_path / "old"):
        count(team, 1, 500)
    team.remove(1)
    team.key.unlink()
    write_key(team.key)
    new = team.add(0)
    team.until(lambda: new.global_model().counts[0] > 0)
    with pytest.raises(UsageError, match="unrelated"):
        team.add(1, [0], checkpoint=tmp_path / "old")
    assert new.global_model().counts[-1] == 0


def test_a_member_is_known_by_the_address_that_it_advertises(team):
    advertised = team.addresses[1].replace("127.0.0.1", "localhost")
    founder = team.add(0)
    team.add(1, [0], advertise=advertised)
    wait_until(lambda: len(founder.members) == 2, DEADLINE_S, "they have met")
    assert {*founder.members} == {team.addresses[0], advertised}
