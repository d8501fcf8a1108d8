"""The team's count of steps, and which state wins when members return. The network is simulated."""

import itertools
import random

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.peer_network import Network


def progress_of(team, number):
    return team.loops[number].progress


def rest(team):
    """The loops hand over what they have, and pause."""
    for number, loop in team.loops.items():
        team.step_s[number] = None
        loop.flush()
    team.run(5)


@pytest.mark.parametrize("seed", range(3))
def test_progress_is_the_number_of_all_steps_through_losses_restarts_and_a_partition(seed):
    rng = random.Random(seed)
    team = MarkedTeam(seed=seed)
    team.loss = 0.02
    for number in range(4):
        team.start(number, rng.choice((0.2, 0.3, 1.0)))
    team.run(8)
    team.apart = {0, 1}
    team.run(rng.uniform(2, 40))
    team.apart = set()
    last = 0
    for _ in range(20):
        team.run(0.5)
        assert last <= progress_of(team, 2) <= len(team.steps)
        last = progress_of(team, 2)
    rest(team)
    team.kill(0)
    team.start(0)
    team.run(8)
    rest(team)
    assert {progress_of(team, number) for number in range(4)} == {len(team.steps)}


@pytest.mark.parametrize("pause_s", [0, 8])
@pytest.mark.parametrize("steps", [*itertools.permutations((0, 3000, 5000))])
def test_the_furthest_model_wins_in_any_order(steps, pause_s):
    team = Network()
    for number, count in enumerate(steps):
        team.add(number, [0][:number], start=count, progress=count)
        team.run(pause_s)
    team.run(8)
    for number in range(3):
        assert team.models[number][-1] == pytest.approx(5000)
        assert 5000 < progress_of(team, number) < 6000


def test_progress_belongs_to_the_model_that_the_loop_has():
    team = Network()
    team.add(0, step_s=None)
    team.add(1, [0], step_s=None, start=7, progress=500)
    team.run(8)
    assert (team.models[0][-1], progress_of(team, 0)) == (0, 0)
    team.loops[0].step(0)
    assert (team.models[0][-1], progress_of(team, 0)) == (7, 501)


def test_a_newcomer_follows_a_hub_that_begins_a_new_team_during_its_download(caplog):
    team = Network()
    team.add_hub(20)
    team.add(0, [20], listens=False)
    team.run(4)
    saved = team.saved(0)
    team.run(2)
    team.close_all()
    team.run(4.7)
    team.add(0, [20], listens=False, saved=saved)
    team.transports[0].delay_s = 0.15
    team.run(6)
    assert team.members[0].shared.steps and not caplog.text


def test_a_peer_that_only_watches_gains_no_lead():
    team = Network()
    team.learn = lambda number: None
    team.add(0, step_s=0.002)
    team.run(4)
    team.add(1, [0], start=7, progress=500)
    team.run(4)
    assert team.models[0][-1] == 7


def test_a_member_that_restarts_at_once_leaves_the_team_as_it_is():
    team = Network()
    for number in range(3):
        team.add(number, [0][:number])
    team.run(10)
    runner = team.members[0].runner
    saved = team.saved(2)
    team.kill(2)
    team.add(2, [0], saved=saved)
    team.until_mixed()
    assert team.members[0].runner is runner


def test_peers_that_never_meet_continue_each_other_through_a_hub():
    team = MarkedTeam()
    team.add_hub(20)
    saved = {}
    for number in (0, 1, 0, 1):
        team.lives[number] = 1
        team.add(number, [20], listens=False, saved=saved.get(number))
        team.run(6)
        saved[number] = team.saved(number)
        team.ended.clear()
        team.close_all()
        team.run(10 * number)
    assert team.weights() == pytest.approx(1, abs=1e-5)
    assert team.saved(20).progress == len(team.steps)


def test_the_outer_momentum_outlives_all_members_and_reaches_a_new_hub():
    """With a constant change d, heavy-ball momentum moves by rate * d / (1 - mu) from the start."""
    rule = {"outer": "momentum", "outer_momentum": 0.9, "outer_rate": 1.0}
    team = Network({"rule": rule, "learner": {"local_steps": 2}})
    team.learn = lambda number: team.models[number].__iadd__(0.5) is None
    team.add_hub(20)
    team.add(0, [20], listens=False)
    team.run(25)
    saved = team.saved(0)
    assert np.concatenate(saved.momentum) == pytest.approx(9, rel=0.01)
    team.kill(0)
    team.kill(20)
    team.add_hub(20)
    team.add(0, [20], listens=False, saved=saved)
    team.until(lambda: team.members[0].shared.steps >= 10, "it trains")
    before = team.saved(0)
    team.run(0.6)
    after = team.saved(0)
    move = (after.fragments[0] - before.fragments[0]) / (after.round - before.round)
    assert move == pytest.approx(10, rel=0.15)
