"""Peers end with the same model, or say what is missing. And a team shows that it lives."""

import logging

import pytest
from support.peer.peers import Team
from support.peer.protocol.marked_teams import MarkedTeam

import healmpi


def team_of(count, options=None):
    team = MarkedTeam(options)
    for number in range(count):
        team.start(number)
    team.run(5)
    return team


@pytest.mark.parametrize("view_size", [0, 2])
def test_on_a_slow_link_peers_that_finish_within_linger_get_the_steps_of_all(view_size):
    team = team_of(5, {"topology": {"view_size": view_size}})
    for transport in team.transports.values():
        transport.bytes_in_s = 2000  # a model takes 8 s
    team.run(10)
    for number in range(5):
        team.close(number, linger_s=2)
        team.run(0.1)
    team.close_all()
    assert team.ended == dict.fromkeys(range(5), "")
    team.assert_same_models()
    assert team.weights(3, 15) == pytest.approx(1 / 5, abs=0.02)
    assert team.weights(15).min() > 1 / 5 - 1e-5


def test_the_end_survives_lost_messages_and_the_death_of_a_hub():
    team = team_of(5)
    team.loss = 0.05
    for number in range(1, 5):
        team.close(number, linger_s=30)
    team.run(0.05)
    team.kill(0)
    team.close_all()
    team.assert_same_models()
    for number in range(1, 5):
        assert team.weights(3, peer=number) == pytest.approx(1 / 5, abs=1e-5)
    assert "it lacks the last steps of 0, lost before finishing" in team.ended[1]


def test_a_peer_that_leaves_early_has_delivered_its_steps_and_names_who_trains_on():
    team = team_of(3)
    team.close(0, linger_s=1)
    team.run(5)
    assert "further steps of 1, 2, which had not finished within linger = 1 s" in team.ended[0]
    assert "this peer" not in team.ended.pop(0)
    team.close_all()
    assert team.ended == {1: "", 2: ""}
    assert team.weights(3, peer=0) == pytest.approx(1 / 3, abs=1e-5)


def test_without_linger_a_peer_says_that_its_last_steps_may_be_lost():
    team = team_of(2)
    team.models[0][-1] += 1
    team.close(0, linger_s=0)
    team.run(0.01)
    assert "the last steps of this peer may not have reached" in team.ended[0]


@pytest.mark.parametrize("survivor", [0, 1])  # one of them is the hub
def test_rounds_count_only_with_an_average_and_a_long_silence_is_reported(caplog, survivor):
    team = team_of(2)
    team.kill(1 - survivor)
    team.run(2)
    rounds = team.members[survivor].runner.round
    team.run(50)
    assert "no average" not in caplog.text
    team.run(60)
    assert team.members[survivor].runner.round == rounds > 10
    assert caplog.text.count("no average for 6") == caplog.text.count("it trains alone") == 1


def test_the_log_has_the_founding_joins_arrivals_and_losses(caplog):
    caplog.set_level(logging.INFO, "healmpi")
    team = team_of(3)
    team.kill(1)
    team.run(6)
    team.close(2, linger_s=0)
    team.run(1)
    said = [record.getMessage().partition(";")[0] for record in caplog.records]
    assert said[0] == "the peer at 0 has founded a team"
    assert "the peer at 1 has joined a team through 0, and taken its model of round 0" in said
    assert said.count("the peer at 1 has arrived") == said.count("the peer at 1 is lost") == 2
    assert said.count("the peer at 2 has left") == 1
    assert {record.levelname for record in caplog.records} == {"INFO"}


def test_a_peer_that_leaves_right_after_a_welcome_does_not_count_as_lost(caplog):
    caplog.set_level(logging.INFO, "healmpi")
    team = team_of(1)
    team.add(1, [0], step_s=None)
    while team.members[1].runner is None:
        team.run(0.0001)
    assert not team.members[0].peer_table.live()
    team.stop(0)
    team.run(8)
    assert "the peer at 0 has left" in caplog.text and "is lost" not in caplog.text


def test_a_peer_whose_trained_model_is_replaced_warns(caplog):
    team = team_of(1)
    team.run(6)
    team.add(1)
    team.lives[1] = 1
    team.run(3)
    assert not caplog.text
    team.members[1].peer_table.add("0", 0).is_sought = True
    team.run(5)
    assert caplog.text.count("your trained model was replaced") == 1


# With threads and sockets.


def test_close_warns_if_another_peer_trains_on(tmp_path, caplog):
    with Team(tmp_path) as team:
        early = team.add(0, linger=0.2)
        team.add(1, [0])
        team.until_mixed()
        early.close()
    assert f"it lacks the further steps of {team.addresses[1]}" in caplog.text


@pytest.mark.parametrize("samples", [None, -1, 1.5, True, "8", 2**23])
def test_weighting_by_samples_needs_their_number(samples, tmp_path):
    with Team(tmp_path, {"rule.weighting": "samples"}) as team:
        peer = team.add(0)
        with pytest.raises(healmpi.UsageError, match=r"samples = .*peer.step\(samples=len\(x\)\)"):
            peer.step(samples)
