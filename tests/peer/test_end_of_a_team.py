"""Who waits at the end, who writes, and what the last lines say."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Team

import healmpi
from healmpi.peer import session
from healmpi.peer.board import Contribution
from healmpi.peer.protocol.membership import final_agreement
from healmpi.peer.protocol.membership.progress_table import HAS_FINISHED, AgedRow, Row
from healmpi.peer.protocol.membership.roster import contributions_in
from healmpi.peer.summary import summary_of


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


def make_steps(team, number, count):
    for _ in range(count):
        team.models[number].counts.data[number] += 1
        team.peers[number].step()


def test_close_waits_for_a_peer_that_still_trains(team, monkeypatch, caplog):
    monkeypatch.setattr(session, "LINGER_S", 0.1)
    monkeypatch.setattr(final_agreement, "TELL_OF_WAIT_TICKS", 2 * 10**6)
    caplog.set_level("INFO")
    fast, slow = team.add(0), team.add(1, [0])
    team.until_mixed()
    team.until(lambda: sum(one["steps"] > 0 for one in fast.status()["members"]) == 2)
    with ThreadPoolExecutor(1) as pool:
        closing = pool.submit(fast.close)
        wait_until(lambda: closing.done() or "waits for" in caplog.text, DEADLINE_S, "a long wait")
        make_steps(team, 1, 5)
        slow.close()
    assert team.models[0].counts.equal(team.models[1].counts)
    assert "may not be the team's last one" not in caplog.text


def test_close_gives_up_on_a_peer_that_has_stopped_making_steps(team, monkeypatch, caplog):
    monkeypatch.setattr(session, "LINGER_S", 0.1)
    monkeypatch.setattr(final_agreement, "LONGEST_PAUSE_TICKS", 10**6)
    fast, _ = team.add(0), team.add(1, [0])
    team.until_mixed()
    fast.close()
    assert f"lacks the further steps of {team.addresses[1]}" in caplog.text
    assert not fast.is_writer


def test_one_peer_writes_and_another_takes_over(team):
    peers = [team.add(number, [0][:number]) for number in range(3)]
    assert healmpi.current_peer() is peers[2]
    team.until(lambda: [peer.is_writer for peer in peers] == [True, False, False])
    team.until_mixed()
    team.remove(0)
    team.until(lambda: sum(peer.is_writer for peer in peers[1:]) == 1)
    team.finish()
    assert sum(peer.is_writer for peer in peers[1:]) == 1


def test_the_status_has_the_mean_of_the_recorded_losses(team):
    one, other = team.add(0), team.add(1, [0])
    assert one.status()["loss"] is None
    one.record(loss=1.0, accuracy=7)
    other.record(loss=2.5)
    team.until(lambda: one.status()["loss"] == 1.75)
    assert ", loss 1.75" in str(one.status())
    assert sorted(member["loss"] for member in one.status()["members"]) == [1, 2.5]


def test_the_last_lines_name_the_steps_of_each_machine_over_its_lives(team, capsys):
    founder = team.add(0)
    for steps in 7, 4:
        team.add(1, [0])
        make_steps(team, 1, steps)
        if steps == 7:
            team.remove(1)
            wait_until(lambda: founder.status()["global_step"] == 7, DEADLINE_S, "they count")
    make_steps(team, 0, 30)
    team.finish()
    text = capsys.readouterr().err
    assert text.count("with 41 steps in all") == 2
    named = re.findall(r"healmpi:   (\S+): (\d+) steps, ", text)
    assert named == [(team.addresses[0], "30"), (team.addresses[1], "11")] * 2


def test_a_lone_peer_without_the_launcher_says_nothing(team, capsys):
    team.add(0)
    make_steps(team, 0, 3)
    team.finish()
    assert not capsys.readouterr().err


def test_time_away_counts_from_the_first_step_of_any_machine():
    """Alpha waits 50 s for the others. Beta is gone from 20 s to 60 s, and gamma comes at 70 s."""
    finished = {"flags": HAS_FINISHED, "interval": 150}
    rows = [
        AgedRow(Row("alpha:1", 1, 150_000, steps=100, began_ms=50_000, **finished), 0),
        AgedRow(Row("beta~aa", 2, 20_000, steps=20), 80_000),
        AgedRow(Row("beta~bb", 3, 40_000, steps=40, **finished), 0),
        AgedRow(Row("gamma:1", 4, 10_000, steps=10), 20_000),
    ]
    assert summary_of(contributions_in(rows), 100, 200, is_divided=False) == [
        "the training has ended at step 100, with 200 steps in all: 2.0 times the batches of one machine",
        "  alpha:1: 100 steps, never away, 1.5 steps between averages",
        "  beta: 60 steps, away for 40 s, 1.5 steps between averages",
        "  gamma:1: 10 steps, away for 90 s",
        "  30 steps were made before these machines began or restarted",
    ]


def test_a_large_team_has_few_lines():
    machines = [Contribution(f"m{number}", 10, 0, 1) for number in range(100)]
    assert summary_of(machines, 10, 1000, is_divided=False)[17:] == [
        "  84 further machines: 840 steps"
    ]
