"""Peers that accept no connections, and hubs without a loop. The network is simulated."""

import random

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.peer_network import Network

HUBS = 20, 21
EXACTLY = {"abs": 1e-5}


def team_of(count, options=None, hubs=HUBS, seed=0, fragments=1):
    """The peers are told only of the first hub. All train from second 8 on."""
    team = MarkedTeam(options, seed, fragments)
    for hub in hubs:
        team.add_hub(hub, [other for other in hubs if other < hub])
    for number in range(count):
        team.lives[number] = 1
        team.add(number, hubs[:1], step_s=0.1 + 0.05 * number, listens=False)
    team.run(8)
    return team


def serving(team):
    return {number for number, member in team.members.items() if member.runner.is_hub}


@pytest.mark.parametrize(
    ("options", "fragments"),
    [
        (None, 1),
        (None, 4),
        ({"learner": {"local_steps": 10}}, 1),
        ({"run": {"algorithm": "heal"}}, 1),
        ({"run": {"algorithm": "allreduce"}}, 1),
    ],
)
def test_each_step_counts_once_and_all_end_with_the_same_model(options, fragments, caplog):
    team = team_of(4, options, fragments=fragments)
    team.run(6)
    assert serving(team) == {*team.members[0].runner.hubs} == {*HUBS}
    team.close_all()
    team.assert_same_models()
    assert team.ended == dict.fromkeys(range(4), "")
    assert team.weights(8) == pytest.approx(1 / 4, **EXACTLY)
    team.run(10)
    for hub in HUBS:
        saved = team.saved(hub)
        assert np.array_equal(np.concatenate(saved.fragments), team.models[0])
        assert saved.progress == len(team.steps)
    assert not caplog.text


@pytest.mark.parametrize("dead", HUBS)
def test_peers_move_to_the_hub_that_is_left_and_lose_no_step(dead):
    team = team_of(3)
    team.kill(dead)
    for _ in range(50):
        team.run(0.2)
        assert serving(team) <= {*HUBS}
    team.close_all()
    team.assert_same_models()
    assert team.weights(6) == pytest.approx(1 / 3, **EXACTLY)


@pytest.mark.parametrize("remembers", [False, True])
@pytest.mark.parametrize("outage_s", [0.3, 4, 15])
def test_the_only_hub_returns_and_takes_back_no_step(outage_s, remembers):
    team = team_of(3, hubs=HUBS[:1])
    saved = team.saved(20) if remembers else None
    team.run(4)
    team.kill(20)
    team.run(outage_s)
    assert not serving(team)
    team.add_hub(20, saved=saved)
    team.run(10)
    team.close_all()
    team.assert_same_models()
    assert team.weights(6, 11) == pytest.approx(1 / 3, **EXACTLY)
    assert team.weights(11).min() > 0.15, "each has trained alone meanwhile"
    assert team.weights(19 + outage_s) == pytest.approx(1 / 3, **EXACTLY)


@pytest.mark.parametrize("fault", ["apart", "frozen"])
def test_hubs_that_were_away_do_not_pull_the_team_back_to_their_old_model(fault):
    team = team_of(1)
    getattr(team, fault).update(HUBS)
    team.run(20)
    getattr(team, fault).clear()
    team.run(10)
    assert serving(team) == {*HUBS}
    team.close_all()
    assert team.weights(6) == pytest.approx(1, **EXACTLY)


@pytest.mark.parametrize("seed", range(4))
def test_after_random_deaths_of_hubs_and_peers_the_team_is_exact_again(seed):
    rng = random.Random(seed)
    team = team_of(3, seed=seed, fragments=rng.choice((1, 4)))
    team.run(2)
    saved = {}
    for _ in range(8):
        number = rng.choice((*HUBS, *HUBS, 1, 2))
        if number in team.transports:
            if number in team.members and team.members[number].runner:
                saved[number] = rng.choice((None, team.saved(number)))
            team.kill(number)
        elif number in HUBS:
            team.add_hub(number, {*HUBS} - {number}, saved.get(number))
        else:
            team.add(number, HUBS, 0.2, listens=False, saved=saved.get(number))
        team.run(rng.choice((0, 0.3, 2, 9)))
    if 20 not in team.transports:
        team.add_hub(20, [21], saved.get(20))
    team.run(15)
    calm_s = team.now / 1e6
    team.run(3)
    count = len(team.loops)
    team.close_all()
    team.assert_same_models()
    assert team.weights(6, 8) == pytest.approx(1 / 3, **EXACTLY)
    assert team.weights(calm_s) == pytest.approx(1 / count, **EXACTLY)


def test_reachable_peers_are_hubs_beside_a_hub_and_carry_on_without_it():
    team = team_of(2, hubs=HUBS[:1])
    team.lives[5] = 1
    team.add(5, [20])
    team.run(5)
    assert {*team.members[0].runner.hubs} == {5, 20}
    team.kill(20)
    team.run(8)
    assert serving(team) == {5}
    team.close_all()
    team.assert_same_models()
    assert team.weights(11) == pytest.approx(1 / 3, **EXACTLY)


def test_a_peer_that_finishes_first_waits_for_one_that_it_cannot_see():
    team = team_of(3)
    team.close(0, linger_s=1)
    team.close(1, linger_s=60)
    team.run(5)
    assert "it lacks the further steps of 2~" in team.ended.pop(0)
    assert not team.ended
    team.close_all()
    assert team.ended == {1: "", 2: ""}
    team.assert_same_models()


def test_a_fast_peer_calls_a_slow_one_through_the_hub():
    team = team_of(2, {"learner": {"local_steps": 10}})
    team.step_s[1] = 0.5
    before = team.loops[1]._serial
    team.run(20)
    assert team.loops[1]._serial - before > 12, "on its own it would hand over 4 times"


@pytest.mark.parametrize("rule", [{"codec": "int8"}, {"outer": "nesterov", "outer_momentum": 0.5}])
def test_a_hub_learns_the_options_from_the_first_peer(rule):
    team = Network({"rule": rule})
    team.add_hub(20)
    for number in range(2):
        team.add(number, [20], listens=False)
    team.until_mixed()
    team.close_all()
    assert np.array_equal(team.models[0], team.models[1])
