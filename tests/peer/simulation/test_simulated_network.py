"""The simulated network has the limits and faults that it states, and a team lives through them."""

import random

import numpy as np
import pytest
from support.peer.protocol.peer_network import Network, backlog_s

from healmpi.peer.protocol.environment import LARGE, SMALL
from healmpi.peer.protocol.membership.states import MemberState
from healmpi.peer.simulation.network import SimulatedLink, SimulatedNetwork
from healmpi.transport.connection_state import State


@pytest.fixture
def network():
    """Three processes that listen and one that only dials out, without latency."""
    made = SimulatedNetwork()
    for number in range(4):
        SimulatedLink(made, number, listens=number < 3).delay_s = 0
    return made


def arrivals_at(network, *numbers):
    """A list that gets the time of each arrival in seconds."""
    seconds = []
    for number in numbers:
        network.transports[number].wake = lambda: seconds.append(network.now / 1e6)
    return seconds


def test_receivers_share_the_uplink_and_small_messages_overtake(network):
    seconds = arrivals_at(network, 1, 2)
    sender = network.transports[0]
    sender.bytes_in_s = 500
    for address, lane in (("1", LARGE), ("2", LARGE), ("1", SMALL)):
        sender.send(address, bytes(1000), lane)
    network.run(10)
    assert seconds == [0, 3.98, 4]  # the first has begun two slices ahead


def test_a_download_leaves_another_connection_half_of_the_uplink():
    network = SimulatedNetwork()
    sender, newcomer, member = (SimulatedLink(network, number) for number in range(3))
    sender.bytes_in_s = 1000
    sender.send(newcomer.address, bytes(5000), LARGE)
    sender.send(member.address, bytes(500), LARGE)
    network.run(0.95)
    assert backlog_s(sender) == pytest.approx(5.5 - 0.95, abs=0.02)
    assert member.receive() is None
    network.run(0.1)
    assert member.receive() == bytes(500)
    network.run(4.4)
    assert newcomer.receive() is None
    network.run(0.1)
    assert newcomer.receive() == bytes(5000)


@pytest.mark.parametrize(
    ("downlink", "expected"),
    [(250, [11.92, 11.96, 12]), (1000, [2.98, 2.99, 3]), (3000, [1, 1, 1])],
)
def test_senders_share_the_downlink(network, downlink, expected):
    """Their slices of 10 bytes alternate, so all end within two slices of the last."""
    seconds = arrivals_at(network, 0)
    network.transports[0].download_bytes_in_s = downlink
    for number in (1, 2, 3):
        network.transports[number].bytes_in_s = 1000
        network.transports[number].send("0", bytes(1000), LARGE)
    network.run(20)
    assert seconds == pytest.approx(expected, abs=1e-5)


def test_a_broken_connection_loses_what_is_under_way_in_both_directions(network):
    ends = {"1": network.transports[0], "0": network.transports[1]}
    for other, end in ends.items():
        end.send(other, b"lost", SMALL)
    network.break_connection(0, 1)
    for other, end in ends.items():
        assert [*end.changes()] == [(other, State.LOST), (other, State.UP)]
        end.send(other, b"later", SMALL)
    network.run(1)
    assert [[*iter(end.receive, None)] for end in ends.values()] == [[b"later"]] * 2


@pytest.mark.parametrize("fault", ["frozen", "apart"])
def test_bytes_wait_for_a_process_that_is_away(network, fault):
    seconds = arrivals_at(network, 1)
    sender = network.transports[0]
    getattr(network, fault).add(1)
    sender.send("1", b"x", SMALL)
    network.run(2)
    assert [*sender.changes()] == []
    getattr(network, fault).clear()
    assert [*sender.changes()] == [("1", State.UP)]
    network.run(1)
    assert seconds == [2]


def test_a_process_that_only_dials_out_is_reached_by_those_that_it_has_called(network):
    caller = network.transports[3]
    caller.send("0", b"", SMALL)
    for number in (0, 1):
        network.transports[number].send("3~", bytes([number]), SMALL)
    network.run(1)
    assert [*iter(caller.receive, None)] == [b"\0"]


def pair(seed=0):
    team = Network(seed=seed)
    team.add(0)
    team.add(1, [0])
    return team


def test_the_seed_alone_decides_every_byte():
    def traffic(seed):
        sent = []
        team = pair(seed)
        team.alter = lambda data: sent.append((team.now, data)) or data
        team.run(1.5)
        return sent

    assert traffic(1) == traffic(1) != traffic(2)


def test_a_watcher_gets_the_model_and_adds_no_step():
    team = pair()
    team.evaluators = {1}
    team.run(2)
    trainer, watcher = team.members.values()
    team.close_all()
    assert watcher.shared.steps > 10
    assert watcher.progress.total == trainer.shared.steps
    assert team.models[1][:2] == pytest.approx([1 - 0.8**trainer.shared.steps, 0], abs=0.01)


def test_members_average_less_often_if_bytes_cost_processor_time():
    cheap = pair()
    dear = pair()
    dear.cpu_s_for_byte = 1e-4
    for team in (cheap, dear):
        team.run(4)
    assert 0 < dear.members[0].runner.round < cheap.members[0].runner.round / 2


@pytest.mark.parametrize("seed", range(4))
def test_after_random_faults_all_are_one_team_that_ends_with_the_same_bits(seed):
    rng = random.Random(seed)
    team = Network(seed=seed, fragments=rng.choice((1, 4)))
    team.evaluators = {2}
    for number in range(4):
        team.add(number, [0][:number], step_s=0.3, listens=number < 3)
        team.transports[number].bytes_in_s = rng.choice((1e4, 1e6))
        team.transports[number].download_bytes_in_s = rng.choice((1e4, 1e6))
    for _ in range(6):
        team.break_connection(*rng.sample(range(4), 2))
        away = rng.choice((team.frozen, team.apart, set()))
        away.add(rng.randrange(4))
        team.run(rng.uniform(0, 6))
        away.clear()
    team.until_mixed([0, 1, 3])
    team.until(lambda: len(team.members[2].members) == 4, "the watcher is back")
    team.until(lambda: team.members[2].state is MemberState.ACTIVE, "its loop has begun")
    team.close_all()
    assert all(np.array_equal(team.models[0], model) for model in team.models.values())
