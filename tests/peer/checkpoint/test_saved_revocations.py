"""Revocations are on the disk at once, and a list that is damaged lets nobody back in."""

import contextlib

import pytest
from support.launch import wait_until
from support.peer.invited_teams import InvitedTeam
from support.peer.peers import DEADLINE_S

from healmpi import UsageError
from healmpi.peer.checkpoint import revocations
from healmpi.peer.checkpoint.revocations import SavedRevocations
from healmpi.peer.keys.owner import revoke
from healmpi.peer.transport.authentication import open_key


@pytest.fixture
def team(tmp_path):
    with InvitedTeam(tmp_path) as made:
        for name in "ada", "ben", "cleo":
            made.key_of(name)
        for name in "ben", "cleo":
            revoke(made.owner, name)
        yield made


def started(team, folder, neighbours=()):
    keyring = open_key(team.key_of("ada"))
    team.enter_context(contextlib.closing(SavedRevocations(keyring, folder, "folder", neighbours)))
    return keyring


def saved_in(team, folder):
    started(team, folder).learn(open_key(team.owner).lines)
    return wait_until(lambda: [*folder.glob("revoked-*.txt")], DEADLINE_S, "the file")[0]


def test_a_peer_under_a_new_address_takes_the_revocations_beside_its_folder(team, tmp_path):
    (earlier := tmp_path / "state/earlier").mkdir(parents=True)
    saved_in(team, earlier)
    team.add(0, checkpoint=tmp_path / "state/{peer}")
    with pytest.raises(UsageError, match="revoked the key of ben"):
        team.ask(0, team.key_of("ben"))


def test_another_team_in_the_folder_leaves_the_list_alone(team, tmp_path):
    saved_in(team, tmp_path)
    (tmp_path / "other").mkdir()
    with InvitedTeam(tmp_path / "other") as other:
        revoke(other.owner, "dan", force=True)
        assert len(started(other, tmp_path).lines) == 1
    assert [line.split()[1] for line in started(team, tmp_path).lines] == ["ben", "cleo"]


def test_a_list_that_is_cut_off_anywhere_is_refused(team, tmp_path):
    path = saved_in(team, tmp_path)
    whole = path.read_bytes()
    for length in range(len(whole) - 1):
        path.write_bytes(whole[:length])
        with pytest.raises(UsageError, match="list of revoked members"):
            started(team, tmp_path)


def test_a_write_that_fails_is_told_and_repeated(team, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(revocations, "RETRY_INTERVAL_S", 0.01)
    monkeypatch.setattr(revocations, "WRITE_TIMEOUT_S", 0.01)
    folder = tmp_path / "unmounted"
    started(team, folder).learn(open_key(team.owner).lines)
    wait_until(lambda: "a restart forgets" in caplog.text, DEADLINE_S, "the warning")
    folder.mkdir()
    wait_until(lambda: [*folder.glob("revoked-*.txt")], DEADLINE_S, "the file")
    assert len(started(team, folder).lines) == 2
