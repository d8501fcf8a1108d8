"""A revocation reaches all members of a team on loopback, and outlasts partitions and restarts."""

import pytest
import torch
from support.peer.invited_teams import Cable, InvitedTeam

from healmpi import UsageError
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.keys.owner import invite


@pytest.fixture
def team(tmp_path):
    with InvitedTeam(tmp_path) as made:
        yield made


def is_told(name):
    return pytest.raises(UsageError, match=f"the team's owner revoked the key of {name} on 20")


def leaders(peer):
    return [row["name"] for row in peer.status()["members"] if row["is_leader"]]


def test_revoking_the_leader_is_like_its_death_and_its_name_can_be_invited_again(team, capsys):
    team.add(0)
    team.add(1, through=[0])
    team.add(2, through=[0], listen=None)
    team.until_mixed()
    team.until(lambda: leaders(team.peers[2]) == ["ada"] and "ben" in team.names_seen_by(2))
    assert team.revoke("ada", at=1) == 0
    assert "no member keeps a checkpoint" in capsys.readouterr().out
    with is_told("ada"):
        team.until(lambda: False)
    team.remove(0)
    team.until(lambda: leaders(team.peers[2]) == ["ben"])
    team.until_mixed()
    with is_told("ada"):
        team.add(0, through=[1])

    invite(team.owner, "ada", renewed := team.folder / "renewed.key")
    team.add(0, through=[1], key=renewed)
    team.until_mixed()
    team.finish()
    assert torch.equal(team.models[0].counts, team.models[2].counts)


def test_a_member_that_ignores_its_revocation_neither_gives_nor_gets_steps(team, monkeypatch):
    monkeypatch.setattr(Keyring, "check_own", lambda self: None)
    for number in range(3):
        team.add(number, through=[0][:number])
    team.until_mixed()
    assert team.revoke("ada", at=2) == 0
    team.until(lambda: team.names_seen_by(1) == team.names_seen_by(2) == ["ben", "cleo"])
    team.models[0].counts.data[10] += 1
    team.models[1].counts.data[11] += 1

    def refusals():
        return sum(row["refusals"] for row in team.peers[2].status()["members"])

    enough = refusals() + 10  # it keeps calling
    team.until(lambda: refusals() > enough and team.models[2].counts[11] > 0)
    assert team.models[2].counts[10] == team.models[0].counts[11] == 0


class Sides:
    """ada reaches the others through cables. cleo dials out to ben, and needs none for that."""

    def __init__(self, team):
        self._team = team
        self._cables = [team.enter_context(Cable(team.addresses[number])) for number in (0, 1)]

    def start(self, number, calls_other_side=False):
        join = [cable.address for cable in self._cables] if calls_other_side else []
        folder = self._team.folder / f"state-{number}"
        self._team.add(number, join=join, advertise=self._cables[number].address, checkpoint=folder)

    def start_cleo(self):
        self._team.add(2, through=[1], listen=None)

    def cut(self, is_cut):
        for cable in self._cables:
            cable.is_cut = is_cut

    def end_all(self):
        for number in sorted(self._team.peers, reverse=True):
            self._team.remove(number)


@pytest.mark.parametrize("all_restart_while_apart", [False, True])
def test_a_revocation_during_a_partition_outlasts_a_restart_of_all(team, all_restart_while_apart):
    sides = Sides(team)
    sides.start(0)
    sides.start(1, calls_other_side=True)
    sides.start_cleo()
    team.until_mixed()
    sides.cut(True)
    team.until(lambda: team.names_seen_by(0) == ["ada"] and "ada" not in team.names_seen_by(1))
    assert team.revoke("cleo", at=0) == 0
    if all_restart_while_apart:
        sides.end_all()
        sides.start(1)
        sides.start_cleo()
        sides.start(0, calls_other_side=True)
    before = team.models[1].counts[2].item()
    team.until(lambda: team.models[1].counts[2] > before + 20)  # ben cannot know yet

    sides.cut(False)
    with is_told("cleo"):
        team.until(lambda: False)
    team.remove(2)
    team.until(lambda: team.names_seen_by(1) == ["ada", "ben"])
    sides.end_all()
    sides.start(1)
    with is_told("cleo"):
        sides.start_cleo()


def test_a_revocation_fails_if_a_slow_clock_leaves_the_member_in(team, monkeypatch, capsys):
    invite(team.owner, "ben", team.folder / "lost.key")
    backup = team.owner.read_bytes()
    team.add(0)
    team.add(1, through=[0])
    team.until(lambda: len(team.peers[0].status()["members"]) == 2)
    team.owner.write_bytes(backup)
    monkeypatch.setattr("healmpi.peer.keys.owner.now_us", lambda: 5)
    assert team.revoke("ben", at=0) == 1
    assert "ben is still in" in capsys.readouterr().err
