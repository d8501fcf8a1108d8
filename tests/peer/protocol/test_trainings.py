"""Trainings are told apart, and a state that is replaced is kept."""

import os
import re
import shutil
import time
from pathlib import Path

import pytest
from support.launch import wait_until
from support.peer.checkpoint.checkpoint_fuzz import rewrite_head, saved_files
from support.peer.peers import DEADLINE_S, Tally, Team
from support.peer.protocol.peer_network import Network

from healmpi import UsageError
from healmpi.peer.checkpoint.folder import Folder, read_latest
from healmpi.peer.protocol import training_history
from healmpi.peer.protocol.messages import Header
from healmpi.peer.protocol.training_history import are_unrelated
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.key import write_key

NO_ROUNDS = {"learner.local_steps": 10**6}


@pytest.fixture
def team(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Team(tmp_path) as made:
        yield made


def live(team, number, steps, folder, **arguments):
    """A peer adds 1 in each step, and closes. Returns the value with which it has begun."""
    with team.add(number, checkpoint=folder, options=NO_ROUNDS, **arguments) as peer:
        counts = team.models[number].counts.data
        first = counts[-1].item()
        for _ in range(steps):
            counts += 1
            peer.step()
    team.remove(number)
    return first


def kept_in(text):
    (place,) = re.findall(r"is kept in (\S+)", text)
    wait_until(lambda: saved_files(Path(place)), DEADLINE_S, "it is written")
    return read_latest(Path(place), "")


@pytest.mark.parametrize("old_steps", [20, 500])
@pytest.mark.parametrize("version", [1, 2])
def test_the_folder_of_another_training_is_refused_and_both_go_on(team, caplog, old_steps, version):
    live(team, 1, old_steps, "old")
    rewrite_head(saved_files(Path("old"))[-1], version=version)
    live(team, 0, 200, "new")
    team.add(0, checkpoint="new")
    told = rf"200 steps that is unrelated to .*old, which has {old_steps} \(to continue either one"
    with pytest.raises(UsageError, match=told):
        team.add(1, [0], checkpoint="old")
    wait_until(
        lambda: f"{old_steps} steps that is unrelated" in caplog.text, 30, "the team says so"
    )
    team.remove(0)
    assert live(team, 0, 0, "new") == 200
    assert live(team, 1, 0, "old") == old_steps


@pytest.mark.parametrize("sign", ["another key", "its age", "the other's end", "the other's age"])
def test_a_training_that_has_never_restarted_is_protected_by(team, monkeypatch, sign):
    live(team, 1, 5000, "old")
    if sign != "the other's end":
        Path("old/end.json").unlink()  # as after a kill
    if sign == "another key":
        team.key.unlink()
        write_key(team.key)
    elif sign == "the other's age":
        two_hours_ago = time.time() - 7200
        os.utime(saved_files(Path("old"))[-1], (two_hours_ago, two_hours_ago))
    elif sign == "its age":
        monkeypatch.setattr(training_history, "YOUNG_TRAINING_TICKS", 0)
    new = team.add(0)
    team.until(lambda: new.global_model().counts[0] > 0)
    with pytest.raises(UsageError, match="unrelated"):
        team.add(1, [0], checkpoint="old")


def test_an_empty_peer_that_returns_first_yields_and_its_steps_are_kept(team, caplog):
    live(team, 1, 5000, "saved")
    Path("saved/end.json").unlink()  # as after a kill
    empty = team.add(0, checkpoint="empty")
    team.until(lambda: empty.global_model().counts[0] > 0)
    team.add(1, [0], checkpoint="saved")
    team.until(lambda: team.models[0].counts[-1] == 5000)
    kept = kept_in(caplog.text)
    assert kept.progress == kept.fragments[0][0] > 0
    assert kept.fragments[0][-1] == 0


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("own_steps", [0, 30])
def test_a_checkpoint_is_kept_only_if_the_team_lacks_its_steps(team, caplog, own_steps, version):
    live(team, 0, 200, "first")
    rewrite_head(saved_files(Path("first"))[-1], version=version)
    shutil.copytree("first", "second")
    team.key.unlink()
    write_key(team.key)  # a training may change its key
    live(team, 0, 300, "first")
    if own_steps:
        live(team, 1, own_steps, "second")
    team.add(0, checkpoint="first")
    assert team.add(1, [0], checkpoint="second").progress == 500
    if own_steps:
        assert kept_in(caplog.text).fragments[0][0] == 230
    else:
        assert not caplog.text
        assert not Path("second/given-up").exists()


def test_a_folder_that_the_users_model_replaces_is_kept(team, caplog):
    live(team, 0, 20, "state")
    assert live(team, 0, 0, "state", model=Tally(start=9.0), progress=50) == 9
    assert live(team, 0, 0, kept_in(caplog.text).folder) == 20


def test_nothing_is_overwritten_until_the_replaced_state_is_kept(team, monkeypatch, caplog):
    def fail(*_):
        raise OSError(28, "No space left on device")

    live(team, 0, 20, "state")
    monkeypatch.setattr(Folder, "set_aside", fail)
    live(team, 0, 5, "state", progress=50)
    assert read_latest(Path("state"), "").progress == 20
    assert "the last save has failed" in caplog.text


# Other addresses.


@pytest.mark.parametrize("folder", ["state/{peer}", "a[1]/{peer}-x/state"])
def test_a_restart_at_any_address_has_the_furthest_state(team, caplog, folder):
    assert [live(team, number, 10, folder) for number in (0, 1, 2, 0, 0)] == [0, 10, 20, 30, 40]
    assert ["of another address" in message for message in caplog.messages] == [True] * 3


def test_folders_of_other_models_and_trainings_and_damaged_ones_are_left_alone(team, caplog):
    live(team, 0, 10, "state/{peer}")
    live(team, 1, 90, "state/other-training")
    live(team, 2, 90, "state/other-model", model=Tally(7))
    Path("state/damaged").mkdir()
    Path("state/damaged/team-00000001.npz").touch()
    assert live(team, 0, 0, "state/{peer}") == 10
    assert "other-model is not used" in caplog.text
    assert "damaged is not used" in caplog.text


def test_a_new_address_does_not_choose_among_the_results_of_several_trainings(team):
    for number, name in enumerate("ab"):
        live(team, number, 10, f"state/{name}")
        Path(f"state/{name}/stage-1").mkdir()
    with pytest.raises(UsageError, match="several trainings"):
        team.add(2, checkpoint="state/{peer}")


# With a simulated network.


def trained_alone(seconds):
    network = Network()
    network.run(100)  # so its team has another number
    network.add(0, start=7)
    network.run(seconds)
    return network.saved(0)._replace(folder=Path("old"))


def test_steps_that_another_team_overtakes_before_any_round_are_counted(caplog):
    network = Network({"learner": {"local_steps": 10**6}})
    network.add(0)
    network.run(2)
    network.add(1, [0], progress=500)
    network.run(4)
    assert re.search(r"the last [2-5]\d steps are lost", caplog.text)


@pytest.mark.parametrize(("restarted_s_ago", "is_refused"), [(1, True), (100, False)])
def test_an_old_folder_is_refused_only_by_a_new_team_that_was_first(restarted_s_ago, is_refused):
    new = Header("a", "", team=1, training=1, progress=5, age=20 * TICKS_IN_S)
    old = Header("b", "", team=2, training=2, progress=900, age=restarted_s_ago * TICKS_IN_S)
    old = old._replace(source=training_history.DORMANT)
    assert are_unrelated(new, old) == are_unrelated(old, new) == is_refused


def test_a_hub_protects_a_young_training_whose_peers_have_left():
    network = Network()
    network.add_hub(20)
    network.add(0, [20], listens=False)
    network.run(3)
    network.close_all()
    network.run(1)
    network.add(1, [20], listens=False, saved=trained_alone(30))
    with pytest.raises(UsageError, match="unrelated"):
        network.run(1)


def test_a_hub_that_begins_with_an_old_folder_stays_apart(caplog):
    network = Network()
    network.add(0)
    network.run(3)
    saved = network.saved(0)
    network.kill(0)
    network.add(0, [20], saved=saved)
    network.run(3)
    network.add_hub(20, saved=trained_alone(30))
    network.run(8)
    assert (network.models[0][-1], network.saved(20).fragments[0][-1]) == (0, 7)
    assert caplog.text.count("unrelated") == 2


def test_a_model_that_the_user_has_restored_takes_the_training_of_the_hub():
    network = Network()
    saved = trained_alone(3)
    network.add_hub(20, saved=saved)
    network.add(0, [20], start=9, progress=500, step_s=1)
    network.run(4)
    assert network.saved(20).fragments[0][-1] == 9
    assert network.saved(0).training.id == network.saved(20).training.id == saved.training.id


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_steps_that_a_member_has_made_while_cut_off_are_not_given_up_in_silence(caplog, is_cut_off):
    network = Network()
    for number in range(3):
        network.add(number, [0][:number])
    network.run(5)
    network.apart = {2} if is_cut_off else set()
    network.run(12)
    saved = network.saved(2)
    network.kill(2)
    network.apart = set()
    network.run(5)
    network.add(2, [0], saved=saved)
    network.run(3)
    assert ("your trained model was replaced" in caplog.text) == is_cut_off
