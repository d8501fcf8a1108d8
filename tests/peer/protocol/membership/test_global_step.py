"""The global step and the wait for peers, in simulated teams. Steps vary by 20 % there."""

import pytest
from support.peer.protocol.peer_network import Network

from healmpi.peer.simulation import team as simulation


def team_of(*step_s, seed=0):
    team = Network(seed=seed)
    for number in range(len(step_s)):
        team.add(number, [0][:number], step_s=None)
        team.run(1)
    team.step_s.update(enumerate(step_s))
    return team


def run_to(team, end):
    """Each loop stops when its global step has reached the end."""
    learn = team.learn

    def learn_until_end(number):
        assert team.loops[number].global_step < end
        return learn(number)

    team.learn = learn_until_end
    while any(team.step_s[number] for number in team.loops):
        team.run(0.005)
        for number, loop in team.loops.items():
            if loop.global_step >= end:
                team.step_s[number] = None
                loop.flush()


def own_steps(team):
    return [member.shared.steps for member in team.members.values()]


@pytest.mark.parametrize("seed", range(3))
def test_three_equal_peers_each_make_about_all_steps(seed):
    team = team_of(0.1, 0.1, 0.1, seed=seed)
    run_to(team, 300)
    team.run(3)
    assert all(294 <= steps <= 300 for steps in own_steps(team))
    assert [loop.global_step for loop in team.loops.values()] == [300] * 3
    assert team.loops[0].progress == sum(own_steps(team))


def test_slow_peers_follow_the_fastest_and_end_at_its_number():
    team = team_of(0.4, 0.05, 1.0)
    run_to(team, 400)
    slow, fastest, slowest = own_steps(team)
    assert fastest == 400
    assert (slow, slowest) == pytest.approx((50, 20), abs=4)
    assert [loop.global_step for loop in team.loops.values()] == [400] * 3


def test_after_the_death_of_the_fastest_the_count_goes_on_at_the_next_ones_pace():
    team = team_of(0.5, 0.05)
    team.run(20)
    team.kill(1)
    team.run(2)
    before, steps = team.loops[0].global_step, team.members[0].shared.steps
    assert before > 350
    team.run(10)
    assert team.loops[0].global_step - before == team.members[0].shared.steps - steps > 15


@pytest.mark.parametrize("has_hub", [False, True])
def test_a_newcomer_begins_at_the_count_also_after_the_death_of_all(has_hub):
    team = team_of(0.1, 0.1)
    if has_hub:
        team.add_hub(5, [0])
    run_to(team, 100)
    team.run(5)
    saved = team.saved(5 if has_hub else 1)
    for number in [*team.members]:
        team.kill(number)
    if has_hub:
        team.add_hub(2, saved=saved)
    else:
        team.add(2, saved=saved, step_s=None)
    team.add(3, [2], step_s=None)
    team.until(lambda: team.loops[3].is_in_team, "it has joined")
    assert team.loops[3].global_step == 100
    assert team.loops[3].progress > 190


def test_a_loop_that_never_learns_moves_nobodys_count():
    team = team_of(0.1, 0.001)
    team.evaluators.add(1)
    team.run(10)
    assert team.loops[0].global_step == team.members[0].shared.steps


@pytest.fixture
def gathering(monkeypatch):
    """A team whose peers wait up to 200 s until they are three."""
    info_of = simulation.model_info_of
    waiting = {"min_peers": 3, "gather_ticks": simulation.ticks(200)}
    monkeypatch.setattr(
        simulation, "model_info_of", lambda *given: info_of(*given)._replace(**waiting)
    )
    return Network()


@pytest.mark.parametrize("listens", [True, False])
def test_peers_that_have_waited_long_begin_together_with_a_rank_each(gathering, listens):
    team = gathering
    team.add_hub(5)
    team.add(0, [5], listens=listens)
    team.add(1, [5], listens=listens)
    team.run(100)
    assert [team.members[number].shared.steps for number in (0, 1)] == [0, 0]
    places = {}
    learn = team.learn

    def note_first_place(number):
        places.setdefault(number, team.members[number].shared.place)
        return learn(number)

    team.learn = note_first_place
    team.add(2, [5], listens=listens)
    team.run(10)
    assert sorted(places.values()) == [(0, 3), (1, 3), (2, 3)]
    steps = [team.members[number].shared.steps for number in range(3)]
    assert max(steps) - min(steps) <= 8 < min(steps)


def test_the_wait_ends_with_a_warning_and_a_latecomer_does_not_wait(gathering, caplog):
    team = gathering
    team.add(0)
    team.run(199)
    assert not team.members[0].shared.steps and not caplog.records
    team.run(5)
    assert "begins with 1 of the 3 peers" in caplog.text
    team.add(1, [0])
    team.until(lambda: team.members[1].shared.steps, "it trains", seconds=3)


def test_nobody_waits_for_a_peer_that_has_come_and_has_finished_at_once(gathering):
    team = gathering
    team.add(0)
    team.add(1, [0])
    team.until(lambda: team.members[1].replica.runner, "it has the model")
    team.close(1, linger_s=100)
    team.run(10)
    assert not team.members[0].shared.steps
    team.add(2, [0])
    team.until(lambda: all(team.members[n].shared.steps for n in (0, 2)), "they train", seconds=5)
