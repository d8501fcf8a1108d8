"""How often a team averages. The network is simulated, and a step takes 0.1 s."""

import pytest
from support.peer.protocol.peer_network import Network, backlog_s, ticks

from healmpi.peer.options import plan_of
from healmpi.peer.protocol.description import described


def settled(options=None, count=3):
    team = Network(options)
    for number in range(count):
        team.add(number, [0][:number])
        team.run(0.7)
    team.run(6)
    return team


def steps_in_round(team, seconds=20):
    member = team.members[0]
    steps, rounds = member.shared.steps, member.runner.round
    team.run(seconds)
    return (member.shared.steps - steps) / (member.runner.round - rounds)


def test_by_default_a_team_averages_every_step_or_two():
    assert 1 <= steps_in_round(settled(), seconds=5) <= 2


@pytest.mark.parametrize(
    ("options", "steps"),
    [
        ({"learner": {"local_steps": 10}}, 10),
        ({"clock": {"period_s": 1.5}}, 15),
        ({"rule": {"outer": "nesterov"}}, 20),
    ],
)
def test_peers_that_began_apart_keep_the_rounds_that_the_user_has_set(options, steps):
    assert steps_in_round(settled(options)) == pytest.approx(steps, rel=0.12)


def test_a_slow_link_lengthens_the_rounds_and_no_queue_grows():
    team = settled()
    for transport in team.transports.values():
        transport.bytes_in_s = 2000  # a model takes 0.6 s, and a round at least 0.8 s
    team.run(5)
    assert 6 < steps_in_round(team) < 30
    assert all(backlog_s(transport) < 3 for transport in team.transports.values())


@pytest.mark.parametrize("options", [{"learner": {"local_steps": 5}}, {"clock": {"period_s": 0.5}}])
def test_rounds_that_the_user_has_set_are_kept_whatever_they_cost(options):
    team = settled(options, count=2)
    team.cpu_s_for_byte = 1e-3
    assert steps_in_round(team, seconds=6) == pytest.approx(5, rel=0.12)


def test_a_private_peer_keeps_the_rounds_of_its_budget():
    pytest.importorskip("opacus")
    private = {"privacy": {"unit": "node", "noise": 1.0}}
    assert plan_of(private, None).cadence == (20, ticks(0.25), True, False)
    team = settled(private | {"learner": {"local_steps": 10}})
    team.step_s[1] = 0.3
    loop = team.loops[1]
    steps, updates = team.members[1].shared.steps, loop._serial
    team.run(30)
    assert 10 <= (team.members[1].shared.steps - steps) / (loop._serial - updates - 1) < 14


def test_peers_that_set_the_former_default_differ_from_those_that_set_nothing():
    twenty = described(plan_of({"learner": {"local_steps": 20}}, None))
    default = described(plan_of({}, None))
    assert twenty == default | {"learner.local_steps": "20"} != default
