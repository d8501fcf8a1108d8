"""Peers whose loops pause, are slow or diverge, and peers that go one after another."""

import pytest
import torch
from support.peer.peer_processes import Processes
from support.peer.peers import Team


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        for number in range(4):
            made.add(number, [0][:number])
        made.until_mixed()
        yield made


def one_that(team, is_hub):
    found = []

    def look():
        found.extend(number for number, peer in team.peers.items() if peer.is_hub == is_hub)
        return found

    team.until(look)
    return found[0]


@pytest.mark.parametrize("is_hub", [False, True])
def test_a_peer_that_pauses_or_is_ten_times_slower_holds_up_nobody_and_counts(team, is_hub):
    number = one_that(team, is_hub)
    slow = team.peers.pop(number)
    team.callback(slow.__exit__, Exception, None, None)
    others = [team.models[one].counts for one in team.peers]
    for _ in range(3):  # a change of hubs may cost any peer a round
        team.models[number].counts.data[100] += 10
        slow.step()
        team.rounds(10)
        slow.step()
        slow.step()
        team.rounds(2)
    team.until(lambda: slow.step() or all(one[100] > 0.1 for one in others))


def test_a_peer_whose_model_is_not_finite_harms_nobody_and_recovers(team, caplog):
    number = one_that(team, is_hub=True)
    others = [team.models[one].counts for one in team.peers if one != number]
    team.models[number].counts.data[:2] = torch.tensor([torch.nan, torch.inf])

    def has_recovered():
        assert all(one.isfinite().all() for one in others)
        return team.models[number].counts.isfinite().all()

    team.until(has_recovered)
    team.until_mixed()
    assert "not finite" in caplog.text


def test_peers_die_hang_and_leave_down_to_the_last_which_can_be_joined(tmp_path):
    with Processes(tmp_path) as team:
        for place in range(4):
            team.start(place, [0][:place])
        team.until_mixed()
        for fault in (team.kill, team.freeze, team.leave):
            fault(max(team.awake, key=lambda place: team.board["is_hub"][place]))
            team.until_mixed()
        (last,) = team.awake
        goal = team.board["steps"][last] + 20
        team.until(lambda: team.board["steps"][last] >= goal, "the last peer trains on")
        team.start(4, [last])
        team.until_mixed()
