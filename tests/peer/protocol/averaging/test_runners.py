"""Cycles, rounds and timeouts of both ways of averaging, in tiny simulated teams."""

from types import SimpleNamespace

import numpy as np
import pytest
from support.peer.protocol.peer_network import Network, ticks

from healmpi.peer.round.views import Speed, View

STEP_S = 0.25

TWO_STEPS = {"learner": {"local_steps": 2}}
GOSSIP = TWO_STEPS | {"run": {"algorithm": "gossip"}}
ELECTED = {"run": {"algorithm": "heal"}, "elevator": {"hub_count": 2}}
PUBLISHED = TWO_STEPS | {"run": {"algorithm": "heal"}, "rule": {"hub_exchange": "group"}}
ALL_HUBS = {"run": {"algorithm": "allreduce"}}

both_ways = pytest.mark.parametrize("options", [{}, GOSSIP], ids=["streamed", "by rule"])


def team_of(count, options=None, seconds=3, step_s=STEP_S, fragments=1):
    """No loop changes the last value of the model, so a test can."""
    team = Network(options, fragments=fragments)
    for number in range(count):
        team.add(number, [0][:number], step_s)
    team.run(seconds)
    return team


def runners(team):
    return [member.runner for member in team.members.values()]


def last_values(team):
    return [team.models[number][-1] for number in sorted(team.models)]


# Alone.


@both_ways
def test_the_model_of_a_lone_peer_is_the_common_one_without_any_round(options):
    team = team_of(1, options, seconds=1)
    team.models[0][-1] = 7
    team.run(2)
    (runner,) = runners(team)
    assert runner.common[0][-1] == runner.last_values()[0][-1] == 7
    assert (runner.round, runner.averaged_at, runner.heard_at) == (0, None, 0)
    assert not (runner.has_company or runner.is_hub or runner.leads)
    assert [*runner.view, *runner.hubs] == []
    assert runner.is_ready


@pytest.mark.parametrize(
    ("late_s", "cycles", "next_s"),
    [(-1e-6, 0, 0), (0, 1, 0.25), (0.12, 1, 0.25), (0.125, 1, 0.375), (2, 1, 2.25), (2.1, 9, 2.35)],
)
def test_a_small_delay_is_made_up_for_and_a_frozen_peer_counts_missed_cycles(
    late_s, cycles, next_s
):
    (runner,) = runners(team_of(1, seconds=1.1, step_s=None))
    due = runner._next_cycle
    before = runner.cycle
    runner.run(due + ticks(late_s), ())
    assert (runner.cycle - before, runner._next_cycle - due) == (cycles, ticks(next_s))
    assert runner.wake <= runner._next_cycle


def test_a_peer_without_averages_warns_after_a_minute_and_then_half_as_often(caplog):
    (runner,) = runners(team_of(1, seconds=1, step_s=0.1))
    for second in range(1, 200):
        runner.warn_of_silence(ticks(second + 0.5), others=0 if second < 100 else 2)
    assert caplog.messages == [
        "no average for 60 s, since this peer has no other; it trains alone",
        "no average for 121 s, although this peer is connected to 2 others; check the links and firewalls",
    ]


@both_ways
def test_a_newcomer_gets_what_the_founder_has_learnt_alone_and_goes_on_without_it(options):
    team = team_of(1, options, seconds=1)
    team.models[0][-1] = 7
    team.run(2)
    team.add(1, [0], STEP_S)
    team.run(3)
    assert last_values(team) == pytest.approx([7, 7])
    team.close(0, linger_s=0)
    (_, runner) = runners(team)
    team.until(lambda: not runner.has_company, "it is alone")
    rounds = runner.round
    team.models[1][-1] += 1
    team.run(2)
    assert runner.model[0][-1] == pytest.approx(8)
    assert runner.round == rounds > 0
    assert runner.is_ready and not (runner.is_hub or runner.leads or runner.view)


@both_ways
def test_a_team_that_does_nothing_sleeps_and_counts_no_rounds(options):
    team = team_of(2, options)
    team.step_s.update({0: None, 1: None})
    team.run(2)
    before = [runner.round for runner in runners(team)]
    team.run(1.1)
    assert [runner.round for runner in runners(team)] == before
    assert all(0 < runner.wake - team.now <= ticks(0.25) for runner in runners(team))


# Streamed rounds.


def test_peers_agree_on_their_leader_hubs_and_versions():
    team = team_of(3, ALL_HUBS, fragments=3)
    assert sum(runner.leads for runner in runners(team)) == 1
    for number, runner in enumerate(runners(team)):
        assert runner.is_hub and runner.is_ready
        assert set(runner.hubs) == set(runner.view) == {0, 1, 2} - {number}
        assert runner.work(team.now) == pytest.approx(ticks(STEP_S), rel=0.2)
        assert team.now - ticks(1) < runner.averaged_at <= runner.heard_at <= team.now
        assert runner.versions == pytest.approx([runner.round + 1] * 3, abs=2)


def test_elevator_names_as_many_hubs_as_it_is_told():
    team = team_of(3, ELECTED, seconds=5, step_s=1)
    hubs = {number for number, runner in enumerate(runners(team)) if runner.is_hub}
    assert len(hubs) == 2
    assert [set(runner.hubs) for runner in runners(team)] == [hubs - {own} for own in range(3)]


def test_on_a_fast_link_a_team_averages_at_about_every_step():
    team = team_of(2, seconds=2, step_s=0.05)
    runner, _ = runners(team)
    before = runner.round
    team.run(20 * 0.05)
    assert 15 <= runner.round - before <= 22


def test_the_share_of_a_peer_grows_when_another_has_finished():
    team = team_of(2)
    team.close(1, linger_s=60)
    team.run(2)
    team.models[0][-1] = 8
    team.close_all()
    assert last_values(team) == pytest.approx([8, 8])


def test_without_answers_a_loop_submits_only_a_window_of_fragments():
    team = team_of(1, {"rule": {"codec": "none"}}, seconds=0, fragments=8)
    team.add(1, [0], STEP_S, listens=False)  # a hub would answer itself
    team.run(3)
    team.loss = 1
    team.step_s[1] = 0.05
    shared = team.members[1].shared
    before = shared.sync_request.serial
    team.run(0.7)
    assert shared.sync_request.serial - before <= 2


@pytest.mark.parametrize(("steps", "training_s"), [(2, 1), (8, 8 * STEP_S)])
def test_a_private_peer_cannot_be_called_so_it_is_awaited_for_half_a_training(steps, training_s):
    pytest.importorskip("opacus")
    length = {"learner": {"local_steps": steps}, "clock": {"period_s": 1.0}}
    team = team_of(2, length | {"privacy": {"unit": "node", "noise": 1.0}}, seconds=2)
    runner, _ = runners(team)
    usual_s = 2 * STEP_S + 0.1  # two steps and the slack
    # A view may keep its pace from a first, rough measurement, so plan anew with the true speed.
    speed = Speed(step_time=ticks(STEP_S))
    members = [member._replace(speed=speed) for member in runner.node.view.members]
    planned = runner.node._planner.plan(members, View())
    assert planned.pace.gathering == ticks(usual_s + training_s / 2)


def test_a_dedicated_hub_does_not_shorten_the_trainings_of_a_private_peer():
    pytest.importorskip("opacus")
    team = Network({"learner": {"local_steps": 10}, "privacy": {"unit": "node", "noise": 1.0}})
    team.add_hub(9)
    team.add(0, [9], step_s=0.1, listens=False)
    team.add(1, [9], step_s=0.4, listens=False)
    team.run(12)
    shared = team.members[1].shared
    assert 1 <= shared.sync_request.serial <= shared.steps / 10


def test_a_fast_peer_calls_a_slow_one_into_its_rounds():
    team = team_of(2, {"learner": {"local_steps": 20}}, step_s=0.05)
    team.step_s[1] = 0.4  # its own 20 steps take 8 s
    team.run(2)
    team.models[1][-1] = 8
    team.run(2.5)
    assert last_values(team) == pytest.approx(2 * [8 / (1 + 0.05 / 0.4)], rel=0.06)


def test_the_hub_passes_calls_on_between_peers_that_only_dial_out():
    team = Network({"learner": {"local_steps": 20}, "rule": {"step": "mean"}})
    team.add_hub(9)
    team.add(0, [9], step_s=0.05, listens=False)
    team.add(1, [9], step_s=0.5, listens=False)
    team.run(4)
    team.models[1][-1] = 8
    team.run(2.5)
    assert last_values(team) == pytest.approx([4, 4])


@pytest.mark.parametrize("fragments", [1, 4])
def test_a_peer_whose_loop_stands_still_follows_the_team(fragments):
    team = team_of(1, seconds=1, fragments=fragments)
    team.add(1, [0], step_s=None, listens=False)
    team.run(2)
    team.models[0][1:] = 5
    team.run(3)
    _, watcher = runners(team)
    assert np.concatenate(watcher.common)[1:] == pytest.approx(5)
    assert watcher.work(team.now) == 0


def test_a_loop_whose_steps_change_nothing_has_no_share():
    team = team_of(2, seconds=0)
    pull = team.learn
    team.learn = lambda number: None if number else pull(number)
    team.run(3)
    team.models[0][-1] = 8
    team.run(2)
    assert last_values(team) == pytest.approx([8, 8])


@pytest.mark.parametrize("fragments", [1, 4])
def test_changes_whose_messages_were_lost_are_repeated_and_count_once(fragments):
    without_boost = ALL_HUBS | {"rule": {"step": "mean"}}
    team = team_of(2, without_boost, fragments=fragments)
    team.models[1][2:] = 0.5
    team.loss = 1
    team.run(0.4)
    team.loss = 0
    team.close_all()
    assert team.ended == {0: "", 1: ""}
    assert team.models[0][2:] == pytest.approx(0.25)
    assert team.models[0].tolist() == team.models[1].tolist()


def test_a_slow_link_lengthens_the_timeouts_and_holds_back_the_end():
    team = team_of(2, ALL_HUBS)
    _, runner = runners(team)
    assert runner.patience < ticks(1.5)
    for transport in team.transports.values():
        transport.bytes_in_s = 600  # a model takes 2 s
    team.run(8)
    assert runner.patience > ticks(4)
    team.until(lambda: not runner.has_delivered, "a change is under way")
    assert runner.conclude(team.now) == ""


@pytest.mark.parametrize("count", [1, 2])
def test_peers_conclude_with_the_same_text_only_for_the_same_model(count):
    team = team_of(count, seconds=0)
    texts = []
    for _ in range(2):
        for step_s in (STEP_S, None):
            team.step_s.update(dict.fromkeys(team.step_s, step_s))
            team.run(2)
        (text,) = {runner.conclude(team.now) for runner in runners(team)}
        texts.append(text)
    assert len({"", *texts}) == 3


# The rounds of other rules.


def test_a_rule_counts_rounds_and_delivers_changes_only_while_models_arrive():
    team = team_of(2, GOSSIP)
    runner, _ = runners(team)
    assert runner.node.id == 0
    team.loss = 1
    team.run(1)
    rounds = runner.round
    team.models[0][-1] = 7
    team.run(1)
    assert runner.round == rounds >= 2
    assert not runner.has_delivered
    assert runner.last_values()[0][-1] == 7


def test_a_last_change_counts_although_the_rule_has_not_asked_for_a_training():
    team = team_of(2, PUBLISHED)
    runner, _ = runners(team)
    team.step_s[1] = None
    team.until(lambda: not runner.node.training, "it waits for the other")
    team.models[0][-1] = 7
    team.close(0, linger_s=60)
    team.run(0.001)
    assert runner.last_values()[0][-1] == 7


def test_a_rule_waits_for_four_trainings_of_a_typical_peer():
    team = team_of(1, GOSSIP)
    (runner,) = runners(team)
    contacts = [SimpleNamespace(round_trip=0, work=ticks(seconds)) for seconds in (0, 0, 2, 3, 99)]
    runner.adapt(team.now, contacts)
    assert runner.patience == 4 * ticks(3)


@pytest.mark.parametrize(
    ("options", "transfer"), [(GOSSIP, 0), (PUBLISHED, 48)], ids=["gossip", "groups"]
)
def test_a_node_allows_for_the_slowest_link_and_a_hub_also_for_models(options, transfer):
    """Two models of 1200 bytes take 48 microseconds at 400 Mbit/s. The slack is 100 ms."""
    team = team_of(2, options, seconds=0.5)
    runner, _ = runners(team)
    contacts = [SimpleNamespace(round_trip=trip, work=ticks(2)) for trip in (40, 4000)]
    runner.adapt(team.now, contacts)
    pace = runner.node.rule.pace
    assert (pace.hop, pace.model_hop) == (103_000, 103_000 + transfer)
    assert (pace.work, pace.lag, pace.asynchronous) == (ticks(2), ticks(4.206), True)


@pytest.mark.parametrize(
    "length",
    [{"learner": {"local_steps": 10}}, {"clock": {"period_s": 0.95}}],
    ids=["steps", "period"],
)
def test_a_training_lasts_for_its_steps_and_its_period(length):
    team = team_of(2, GOSSIP | length, step_s=0.1)
    runner, _ = runners(team)
    assert runner.work(team.now) == pytest.approx(ticks(1), rel=0.2)
    team.until(lambda: runner.node.training, "a training is under way")
    assert ticks(9) <= runner.work(team.now + ticks(9)) < ticks(10.2)
    team.close(0, linger_s=5)
    team.run(0.1)
    assert runner.work(team.now) == 0


@pytest.mark.parametrize("options", [GOSSIP, PUBLISHED], ids=["gossip", "groups"])
def test_the_last_rounds_bring_a_last_change_to_all(options):
    team = team_of(3, options)
    assert any(runner.is_hub for runner in runners(team)) == (options is PUBLISHED)
    team.models[0][-1] = 1
    team.close_all()
    first, *others = last_values(team)
    assert 0 < first < 1  # these rules do not keep the mean
    assert others == pytest.approx([first, first], rel=0.03)
    assert team.ended == {0: "", 1: "", 2: ""}
