"""What the manual promises of a team, each in its smallest case. The network is simulated."""

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.peer_network import Network

HUB, OTHER_HUB = 20, 21

STEP_S = 0.25

SETTLED_S = 3
"""By then all peers have joined, and know their shares."""


def exactly(value):
    return pytest.approx(value, abs=1e-5)


def marked(count, options=None, fragments=1):
    team = MarkedTeam(options, fragments=fragments)
    for number in range(count):
        team.start(number, STEP_S)
    team.run(SETTLED_S)
    return team


def plain(count, options=None, **arguments):
    """No loop changes the last values of the model, so a test can."""
    team = Network(options, **arguments)
    for number in range(count):
        team.add(number, [0][:number], STEP_S)
    team.run(SETTLED_S)
    return team


def last_values(team):
    return [model[-1] for model in team.models.values()]


def dial_out(team, number):
    team.lives[number] = 1
    team.add(number, [HUB], STEP_S, listens=False)


# What a team learns: docs/teams.md.


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("algorithm", "fragments"), [("heal-fast", 1), ("heal-fast", 3), ("allreduce", 1), ("heal", 1)]
)
def test_each_step_counts_once_with_its_share_however_late(algorithm, fragments):
    team = marked(3, {"run": {"algorithm": algorithm}}, fragments)
    team.run(2)
    team.step_s[1] = 4 * STEP_S
    team.transports[2].delay_s = STEP_S
    team.run(3)
    team.close_all()
    assert team.weights(SETTLED_S + 2) == exactly(1 / 3)
    assert team.ended == {0: "", 1: "", 2: ""}
    team.assert_same_models()


def test_a_peer_that_only_watches_has_no_share():
    team = marked(2)
    team.start(2, step_s=None)
    team.run(3)
    team.close_all()
    assert team.weights(SETTLED_S) == exactly(1 / 2)
    team.assert_same_models()


def test_shares_can_follow_the_samples():
    team = MarkedTeam({"rule": {"weighting": "samples"}})
    team.samples = {0: 8, 1: 24}
    for number in team.samples:
        team.start(number, STEP_S)
    team.run(6)
    team.close_all()
    assert team.weights(4, peer=0) == exactly(8 / 32)
    assert team.weights(4, peer=1) == exactly(24 / 32)


@pytest.mark.parametrize(
    ("options", "steps"),
    [
        ({"learner": {"local_steps": 10}}, 10),
        ({"clock": {"period_s": 0.75}}, 15),
        ({"rule": {"outer": "nesterov"}}, 20),
    ],
)
def test_options_set_the_steps_between_rounds(options, steps):
    team = plain(2, options)
    team.step_s.update({0: 0.05, 1: 0.05})
    before = team.saved(0).round
    team.run(120 * 0.05)
    assert team.saved(0).round - before == pytest.approx(120 / steps, abs=1)


def test_a_loop_goes_on_with_its_whole_change_until_a_late_answer():
    team = plain(2)
    for transport in team.transports.values():
        transport.bytes_in_s = 500  # a model takes 2.4 s
    team.run(1)
    shared = team.members[1].shared
    before = shared.steps
    team.models[1][-1] += 1
    team.until(lambda: team.models[1][-1] != 1, "the answer has come")
    assert team.models[1][-1] == exactly(1 / 2)
    assert shared.steps - before > 2 / STEP_S
    team.close_all()
    assert last_values(team) == exactly([1 / 2] * 2)


@pytest.mark.parametrize(
    ("codec", "value_bytes"),
    [
        ("none", 4),
        ("bf16", 2),
        ("int8", 1),
        ("int4", 4.125 / 8),
        ("int2", 2.125 / 8),
    ],
)
def test_a_round_of_two_peers_sends_two_packed_models(codec, value_bytes):
    """The scales of a block add an eighth of a bit to each value."""
    size = 20_000 if value_bytes >= 1 else 100_000
    team = plain(2, {"rule": {"codec": codec}}, size=size)

    def bytes_and_round():
        sent = sum(transport.bytes_sent for transport in team.transports.values())
        return np.array([sent, team.saved(0).round])

    before = bytes_and_round()
    team.run(5)
    sent, rounds = bytes_and_round() - before
    assert sent / rounds == pytest.approx(2 * size * value_bytes, rel=0.15)


@pytest.mark.parametrize("algorithm", ["gossip", "epidemic"])
def test_peers_without_hubs_meet_between_their_models(algorithm):
    team = plain(2, {"run": {"algorithm": algorithm}, "learner": {"local_steps": 2}})
    team.models[0][-1] = 1
    team.run(10)
    first, second = last_values(team)
    assert 0.2 < first < 0.8
    assert second == pytest.approx(first, abs=0.02)


# Failures and partitions: docs/restarts.md.


@pytest.mark.parametrize("victim", range(3))
def test_any_peer_may_die_and_the_others_lose_no_step(victim):
    team = marked(3)
    team.kill(victim)
    team.run(7)
    team.close_all()
    team.assert_same_models()
    weights = team.weights(SETTLED_S)
    assert 1 / 3 - 1e-5 < weights.min() <= weights.max() < 1 / 2 + 1e-5
    assert team.weights(SETTLED_S + 5.5) == exactly(1 / 2)


def test_a_frozen_peer_is_dropped_after_about_3_s_and_the_last_trains_alone(caplog):
    caplog.set_level("INFO", "healmpi")
    team = marked(2)
    team.frozen.add(0)
    team.run(2)
    assert "is lost" not in caplog.text
    team.run(2)
    assert "the peer at 0 is lost" in caplog.text
    team.run(8)  # a leader keeps its share for some further seconds
    team.kill(0)
    team.close_all()
    assert team.weights(SETTLED_S + 10) == exactly(1)


def test_the_sides_of_a_partition_are_weighted_by_their_sizes():
    team = plain(3)
    team.apart = {2}
    team.run(68)
    for number, value in enumerate([3, 3, 9]):
        team.models[number][-1] = value
    team.run(8)
    assert last_values(team) == exactly([3, 3, 9])
    team.apart = set()
    team.run(8)
    assert last_values(team) == exactly([(2 * 3 + 9) / 3] * 3)


def test_a_model_that_is_not_finite_is_reset_to_the_last_average():
    team = plain(2)
    team.models[0][-1] = 8
    team.run(2)
    team.models[1][-1] = np.nan
    team.run(2)
    assert last_values(team) == exactly([4, 4])


def test_a_peer_that_closes_first_waits_for_linger_and_says_what_it_lacks():
    team = marked(2)
    team.run(1)
    team.close(0, linger_s=2)
    team.run(1.9)
    assert not team.ended
    team.run(2)
    assert "it lacks the further steps of 1" in team.ended.pop(0)
    team.close_all()
    assert team.weights(SETTLED_S, peer=0) == exactly(1 / 2)


# Restarts: docs/restarts.md.


def test_progress_counts_the_steps_of_all_peers_over_the_death_of_all():
    team = marked(2)
    for number, loop in team.loops.items():
        team.step_s[number] = None
        loop.flush()
    team.run(2)
    saved = team.saved(1)
    team.kill(0)
    team.kill(1)
    team.add(1, saved=saved)
    team.run(1)
    assert team.loops[1].progress == len(team.steps) > saved.progress


@pytest.mark.parametrize(
    ("older", "newer", "winner"), [(3000, 5000, 5000), (5000, 3000, 5000), (5000, 5040, 5000)]
)
def test_the_state_with_most_steps_wins_unless_the_older_is_about_level(older, newer, winner):
    """The older team has made 30 further steps when the other comes."""
    team = Network()
    team.add(0, step_s=0.1, start=older, progress=older)
    team.run(3)
    team.add(1, [0], STEP_S, start=newer, progress=newer)
    team.run(3)
    assert last_values(team) == [winner, winner]


def test_the_outer_momentum_outlives_all_members():
    """Heavy-ball momentum moves a model by 1 + 0.8 + 0.8² + ... = 5 times a single change."""
    rule = {"outer": "momentum", "outer_momentum": 0.8, "outer_rate": 1.0}
    team = plain(2, {"rule": rule, "learner": {"local_steps": 2}})
    for model in team.models.values():
        model[-1] = 1
    team.run(1.5)
    saved = team.saved(0)
    assert 1 < saved.fragments[0][-1] < 3
    team.kill(0)
    team.kill(1)
    team.add(0, saved=saved)
    team.add(1, [0])
    team.run(6)
    assert last_values(team) == pytest.approx([5, 5], rel=0.02)


# Hubs: docs/firewalls.md.


def test_peers_that_dial_out_move_to_a_hub_that_they_were_not_told_of():
    team = MarkedTeam()
    team.add_hub(HUB)
    team.add_hub(OTHER_HUB, [HUB])
    for number in range(2):
        dial_out(team, number)
    team.run(7)
    team.kill(HUB)
    team.run(7)
    team.close_all()
    team.assert_same_models()
    assert team.weights(6) == exactly(1 / 2)


def test_peers_without_a_hub_train_alone_and_are_merged_when_it_returns():
    team = Network()
    team.add_hub(HUB)
    for number in range(2):
        team.add(number, [HUB], STEP_S, listens=False)
    team.run(5)
    saved = team.saved(HUB)
    team.kill(HUB)
    team.run(8)
    team.models[0][-1] = 6
    team.run(8)
    assert last_values(team) == exactly([6, 0])
    team.add_hub(HUB, saved=saved)
    team.run(8)
    assert last_values(team) == exactly([3, 3])
