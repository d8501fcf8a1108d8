"""Whole teams in which each member has its own key: joining, watching, the status and the logs."""

import logging
import subprocess
import sys

import pytest
import torch
from support.peer.invited_teams import InvitedTeam
from support.peer.peers import DEADLINE_S, Tally

from healmpi import UsageError
from healmpi.cli.dispatch import main
from healmpi.peer.event_log import path_for
from healmpi.peer.keys import keyring
from healmpi.peer.keys.certificates import MICROSECONDS_IN_DAY, now_us
from healmpi.results import peer_log


@pytest.fixture
def team(tmp_path):
    with InvitedTeam(tmp_path) as made:
        yield made


def entries(status, kind):
    return {entry["who"]: entry for entry in status["access_log"] if entry["kind"] == kind}


def test_later_members_join_and_processes_share_a_key_without_the_owners_file(team):
    early = team.key_of("spot")
    team.add(0)
    team.add(1, through=[0])
    team.owner.unlink()
    team.add(2, through=[1], key=early)  # its key is older than that of the member that it calls
    team.add(3, through=[1], key=early, listen=None)
    team.until_mixed()
    team.until(lambda: team.names_seen_by(0) == ["ada", "ben", "spot", "spot"])
    team.finish()
    assert all(torch.equal(model.counts, team.models[0].counts) for model in team.models.values())


def test_members_that_name_each_other_meet_also_when_a_place_passes_to_another(team):
    team.add(0, through=[0, 1])
    team.add(1, through=[0, 1])
    team.until_mixed()
    team.remove(1)
    team.add(1, key=team.key_of("heir"))  # it calls nobody, so ada must find it
    team.until(lambda: team.names_seen_by(0) == ["ada", "heir"])


def test_with_a_name_in_join_only_that_member_is_accepted_there(team, caplog):
    place = team.addresses[0]
    team.add(0, model=Tally(start=3.0), advertise="localhost")
    refused = Tally()
    with pytest.raises(UsageError, match=f"hub@{place} in `join` refuses"):
        team.add(1, model=refused, join=[f"hub@{place}"])
    assert f"ada answers at {place}" in caplog.text
    team.add(2, join=[f"ada@{place}"], listen=None)
    assert (refused.counts[0], team.models[2].counts[0]) == (0, 3)
    with pytest.raises(UsageError, match="a shared key proves no name"):
        team.add(3, join=[f"ada@{place}"], key=team.key)


def test_status_and_logs_name_members_downloads_and_refusals(team, tmp_path, caplog, capsys):
    caplog.set_level(logging.INFO, "healmpi.peer")
    log = tmp_path / "ada.h5"
    lost = team.key_of("lost")
    team.add(0, log=log)
    team.add(1, through=[0])
    assert team.revoke("lost", at=0) == 0
    with pytest.raises(UsageError, match="revoked the key of lost"):
        team.ask(0, lost)

    def counts():
        members = team.ask(1)["members"]
        return {row["name"]: (row["downloads"] > 0, row["refusals"] > 0) for row in members}

    team.until(lambda: counts().get("ada") == (True, True) and "ben" in counts())
    download = f"ben@{team.addresses[1]} downloads the model"
    status = team.ask(0)
    assert entries(status, "download")["ben"]["text"] == download
    assert [*entries(status, "refused")] == [*entries(status, "revoked")] == ["lost"]
    assert download in str(status) and download in caplog.messages
    assert f"ada@{team.addresses[0]} has recorded " in str(team.ask(1))
    assert "ben" in entries(team.peers[0].status(), "download")

    team.finish()
    written = peer_log.read(log)
    assert download in written.details(b"download")
    assert written.details(b"refused")[0].startswith("lost@")
    assert f"ben@{team.addresses[1]}" in written.details(b"came")
    assert main(["info", str(log)]) == 0
    assert download in capsys.readouterr().out


def test_a_download_with_the_shared_key_is_recorded_too(team):
    team.add(0, key=team.key)
    team.add(1, through=[0], key=team.key)
    assert [*entries(team.ask(0, team.key), "download")] == [team.addresses[1]]


def test_a_training_with_the_shared_key_goes_on_with_a_key_for_each_member(team, tmp_path):
    before = team.add(0, key=team.key, checkpoint=tmp_path / "{peer}")
    team.until(lambda: before.progress == 5)
    before.close()
    team.add(0, checkpoint=tmp_path / "{peer}")
    assert team.add(1, through=[0]).progress == team.models[1].counts[0] == 5


def test_files_keep_their_names_when_a_team_leaves_the_shared_key(tmp_path):
    for address, name in ("ada@alpha:7460", "alpha-7460"), ("ada@alpha~0123abcd", "alpha"):
        assert path_for(tmp_path / "{peer}.spent", address, False).name == f"{name}.spent"


# Watchers.


def counting():
    model = Tally(2**20)  # two fragments
    model.register_buffer("epoch", torch.tensor(0))
    return model


def test_a_watcher_follows_the_model_outlives_its_source_and_changes_nothing(team, caplog):
    team.add(0, model=counting())
    team.add(1, through=[0], model=counting())
    team.until_mixed()
    watcher = team.add(2, through=[0], model=counting(), role="watch")
    seen = team.models[2]

    def roles():
        return {row["name"]: row["role"] for row in team.peers[1].status()["members"]}

    team.until(lambda: roles() == {"ada": "train", "ben": "train", "cleo": "watch"})
    assert " watches " in str(team.peers[1].status())
    team.remove(0)
    team.models[1].epoch += 7
    goal = team.models[1].counts[1].item() + 50
    team.until(lambda: seen.counts[1] > goal and seen.epoch == 7)
    assert team.models[1].counts[2] == 0
    assert team.names_seen_by(1) == ["ben"] and not watcher.is_hub
    assert 0 < watcher.progress <= team.peers[1].progress
    assert caplog.text.count("has the role watch") == 1
    assert "refused" not in caplog.text


def test_a_watcher_ends_with_the_model_that_a_hub_keeps_and_a_revoked_hub_ends(team, caplog):
    command = [sys.executable, "-m", "healmpi", "hub", "--listen", team.addresses[0]]
    command += ["--key", team.key_of("hub"), "--checkpoint", team.folder / "state"]
    hub = team.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
    team.callback(hub.kill)
    trainer = team.add(1, through=[0], listen=None)
    watcher = team.add(2, through=[0], role="watch")
    del team.peers[2]  # its loop does not train
    with watcher:
        team.rounds(3)
        trainer.close()
    assert team.models[1].counts[1] > 0
    assert torch.equal(team.models[2].counts, team.models[1].counts)
    assert watcher.progress == trainer.progress
    assert not caplog.messages

    assert team.revoke("hub", at=0) == 1  # it cannot be trusted to tell others
    assert hub.wait(DEADLINE_S) == 2
    assert "revoked the key of hub" in hub.stderr.read().splitlines()[-1]
    again = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert again.returncode == 2 and "revoked the key of hub" in again.stderr


def test_a_watcher_is_told_when_its_team_is_gone(tmp_path, caplog):
    with InvitedTeam(tmp_path, {"run.algorithm": "gossip"}) as team:
        team.add(0, model=Tally(start=3.0))
        watcher = team.add(1, through=[0], role="watch")
        assert team.names_seen_by(1) == ["ada", "ben"]
        team.remove(0)
        team.until(lambda: len(watcher.members) == 1, learns=False)
        watcher.close()
    assert (team.models[1].counts == 3).all()
    assert "no member answers" in caplog.text
    assert "may not be the team's last one" in caplog.text


# Keys that do not fit.


@pytest.mark.parametrize(
    ("role", "arguments", "why"),
    [
        ("status", {}, "role train or watch, but ada has the role status"),
        ("watch", {"listen": "127.0.0.1:7460"}, "listen = .* only downloads"),
        ("watch", {"checkpoint": "state"}, "checkpoint = .* only downloads"),
    ],
)
def test_a_peer_refuses_what_its_role_cannot_do(team, role, arguments, why):
    with pytest.raises(UsageError, match=why):
        team.add(0, through=[1], role=role, **arguments)


def test_a_hub_needs_the_role_train(team, capsys):
    for key in team.key_of("ada", "watch"), team.key_of("ben", "status"), team.owner:
        assert main(["hub", "--listen", team.addresses[0], "--key", str(key)]) == 2
        assert "with the role train, but" in capsys.readouterr().err


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_key_of_another_team_gets_nothing(team, tmp_path, is_shared):
    (tmp_path / "other").mkdir()
    other = InvitedTeam(tmp_path / "other")
    team.add(0, model=Tally(start=3.0))
    model = Tally()
    with pytest.raises(UsageError, match="refuses this peer: it has another key"):
        team.add(1, through=[0], model=model, key=other.key if is_shared else other.key_of("ada"))
    assert not model.counts.any()
    assert [entry["text"] for entry in team.ask(0)["access_log"]] == [
        "a caller with another key is refused"
    ]


def test_the_status_has_a_keys_end_and_its_member_warns_in_the_last_week(team, monkeypatch, caplog):
    team.key_of("ada", days=30)
    team.key_of("ben", "watch", days=60)
    team.add(0)
    team.add(1, through=[0], role="watch")
    team.until(lambda: len(team.peers[0].status()["members"]) == 2, learns=False)
    status = team.ask(0)
    days = [(row["key_expires_us"] - now_us()) / MICROSECONDS_IN_DAY for row in status["members"]]
    assert days == pytest.approx([30, 60], abs=0.1)
    assert "the key of ada expires on" in str(status)
    assert "expires on" not in caplog.text
    monkeypatch.setattr(keyring, "now_us", lambda: now_us() + 24 * MICROSECONDS_IN_DAY)
    team.until(lambda: caplog.text.count("the key of ada expires on") == 1, learns=False)


def test_a_key_warns_before_it_expires_and_then_ends_its_member(team, monkeypatch, caplog):
    key = team.key_of("ben", days=0.5)
    team.add(0)
    team.add(1, through=[0])
    assert "the key of ben expires on" in caplog.text
    team.until_mixed()
    monkeypatch.setattr(keyring, "now_us", lambda: now_us() + MICROSECONDS_IN_DAY)
    with pytest.raises(UsageError, match="the key of ben expired on"):
        team.until(lambda: False)
    team.remove(1)
    team.until(lambda: team.names_seen_by(0) == ["ada"])
    with pytest.raises(UsageError, match="the key of ben expired on"):
        team.add(2, through=[0], key=key)
