"""A bad link costs only its owner. The team is the manual's example, in simulated time."""

import numpy as np
import pytest
from support import checkout  # noqa: F401
from support.peer.protocol.peer_network import Network
from testbed.shrunk import EXAMPLE, STEP_CHANGE, STRIPES, ShrunkTeam

from healmpi.peer.round.fragment import Fragment


def closed(team):
    """The number of different last models, and the warnings of `close`."""
    for number in [*team.members]:
        team.close(number, linger_s=10)
    team.run_until(lambda: not team.members, 1000)
    return len({model.tobytes() for model in team.models.values()}), {*team.ended.values()} - {""}


def counting_team(count, waits=False):
    team = Network({"rule": {"step": "mean"}}, fragments=4)
    team.learn = lambda number: np.add.at(team.models[number], slice(number, None, count), 1)
    for number in range(count):
        team.add(number, [*team.members], step_s=0.5, waits=waits)
    team.run(6)
    return team


@pytest.mark.parametrize("victim", [0, 3], ids=["leader", "other"])
def test_after_a_short_outage_the_others_fetch_nothing(monkeypatch, victim):
    team = ShrunkTeam().settled()
    fetched = []
    install = Fragment.install
    monkeypatch.setattr(
        Fragment, "install", lambda *pair: (fetched.append(pair[0]), install(*pair))
    )
    team.cut_off(victim, 5)
    team.run(20)
    assert max(team.intervals(30)) < 3.6
    assert {*fetched} <= {*team.node(victim)._fragments}
    assert len(fetched) <= 8
    assert closed(team) == (1, set())


def test_a_slow_link_gets_rounded_averages_and_at_the_end_the_exact_model(caplog):
    team = ShrunkTeam().settled()
    team.limit_link(3, 0.2)
    team.run(65)
    *others, own = team.intervals(45)
    assert max(others) < 4.5
    assert own < 25
    steps_apart = abs(team.models[3] - team.models[0]).max() / STEP_CHANGE
    assert steps_apart < 40
    assert "link is too slow" in caplog.text
    assert closed(team) == (1, set())


def test_a_member_serves_again_once_its_link_has_recovered():
    team = ShrunkTeam().settled()
    team.limit_link(3, 0.2)
    team.run_until(lambda: team.node(0).view.is_behind(3), 90)
    team.limit_link(3)
    team.run_until(lambda: team.node(0).view.part_of(3) == 1 / 4, 120)


def test_a_calm_team_makes_no_new_views():
    team = ShrunkTeam().settled(steps=75)
    view = team.node(0).view
    team.run(60)
    assert team.node(0).view is view


@pytest.mark.parametrize("pair", [{2, 3}, {0, 1}], ids=["others", "leader"])
def test_members_that_cannot_reach_each_other_get_common_hubs(pair):
    team = ShrunkTeam().settled(steps=8)
    team.cuts = [pair]
    team.run(45)
    first, second = pair
    before = team.models[first][second::STRIPES].copy()
    team.run(20 * EXAMPLE.step_s)
    arrived = team.models[first][second::STRIPES] - before
    assert arrived.min() > 10 * STEP_CHANGE / EXAMPLE.peers
    assert closed(team) == (1, set())


def test_the_status_shows_a_fragment_that_is_stuck():
    team = counting_team(3)
    team.cuts = [{1, 2}]
    team.run(5)
    assert team.members[1].shared.freshness.interval >= 6


def test_without_a_common_hub_a_warning_names_the_pair_and_close_warns(caplog):
    team = counting_team(4)
    team.cuts = [{0, 2}, {1, 3}]
    team.run(30)
    assert "members 0 and 2 cannot reach each other" in caplog.text
    team.run(45)
    sizes = [len(member.runner.node.view.members) for member in team.members.values()]
    assert sorted(sizes) == [1, 3, 3, 3]
    team.close_all(linger_s=5)
    silent = {team.models[number].tobytes() for number, lack in team.ended.items() if not lack}
    assert len(silent) <= 1


@pytest.mark.parametrize("seconds", [0, 100])
def test_peers_that_are_left_alone_say_so_once_and_end_with_their_own_model(seconds, caplog):
    team = counting_team(2)
    team.apart = {1}
    team.run(seconds)
    team.close_all()
    assert team.ended == {0: "", 1: ""}
    for other in "01":
        assert caplog.text.count(f"alone now, since {other} has died or cannot be reached") == 1


@pytest.mark.parametrize("waits", [False, True])
def test_a_peer_that_is_alone_trains_on_saves_its_steps_and_gives_them_to_a_newcomer(waits):
    team = counting_team(2, waits)
    team.kill(1)
    team.run(6)
    before = np.concatenate(team.saved(0).fragments)[::2]
    team.run(20)
    saved = np.concatenate(team.saved(0).fragments)[::2]
    assert (saved - before).min() > 30
    team.add(1, [0], step_s=None)
    team.until(lambda: team.loops[1].is_in_team, "it has joined")
    with_half_share = 3.5 / 0.5  # the steps until it has noticed the death
    assert (team.models[1][::2] >= saved - with_half_share / 2).all()
