"""healmpi.Peer with the other algorithms whose nodes can come and go."""

import random

import pytest
import torch
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team

import healmpi
from healmpi.overlay.elevator.node import ElevatorNode, ElevatorSettings, RandomKeys
from healmpi.overlay.newscast import OpenNewscastNode

BRISK = QUICK | {"clock.period_s": 0.04, "clock.slack_ms": 40}


@pytest.mark.parametrize(
    ("algorithm", "options"),
    [
        ("heal", {}),
        ("heal+", {"elevator.hub_count": 2}),
        ("heal", {"rule.hub_exchange": "group"}),
        ("heal", {"rule.codec": "int8"}),
        ("allreduce", {"rule.codec": "bf16"}),
        ("gossip", {}),
        ("epidemic", {"topology.view_size": 2}),
    ],
)
def test_peers_mix_their_steps_outlive_a_hub_and_end_together(algorithm, options, tmp_path):
    with Team(tmp_path, BRISK | {"run.algorithm": algorithm} | options) as team:
        for number in range(4):
            team.add(number, [0] if number else [], linger=DEADLINE_S)
        team.until_mixed()
        if algorithm.startswith("heal"):
            team.until(lambda: any(peer.is_hub for peer in team.peers.values()))
        team.remove(max(team.peers, key=lambda number: team.peers[number].is_hub))
        team.until_mixed()
        team.finish()
        counts = torch.stack([team.models[number].counts.detach()[:4] for number in team.peers])
    assert counts.min() > 0
    assert (counts - counts[0]).abs().max() < 0.05 * counts.max()


@pytest.mark.parametrize("algorithm", ["fedavg", "ring", "adpsgd", "elevator"])
def test_an_algorithm_for_fixed_nodes_is_refused_with_those_that_work(algorithm):
    with pytest.raises(healmpi.UsageError, match=r"come and go: .*heal\+, gossip, epidemic"):
        healmpi.Peer(Tally(), options={"run.algorithm": algorithm})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("rule.codec", "topk"),
        ("rule.participation", 0.5),
        ("rule.hubs_train", False),
        ("rule.merge", "age"),
        ("elevator.lift_cycle", 5),
    ],
)
def test_an_option_that_a_peer_would_ignore_is_refused(name, value):
    with pytest.raises(healmpi.UsageError, match=rf"{name} = .* in a Peer"):
        healmpi.Peer(Tally(), options={"run.algorithm": "heal", name: value})


def test_newscast_passes_on_ids_of_31_bits_with_their_ages():
    first, second, third = 2**31 - 1, 2**30, 2**30 + 2**20
    one = OpenNewscastNode(first, 2, [second], random.Random(1))
    other = OpenNewscastNode(second, 2, [third], random.Random(1))
    other.advance(0, 0, 1)
    one.receive(2, other.receive(1, one.advance(0, 0, 1)))
    one.advance(2, 2, 1)
    other.advance(2, 2, 1)
    assert (one.view, other.view) == ((second, third), (first, third))


def test_a_hub_of_elevator_remains_one_when_its_view_is_renewed():
    node = ElevatorNode(7, ElevatorSettings(view_size=4, hub_count=2), (), RandomKeys.of(1))
    node.view = (3, 7, 5, 9)
    node.set_view([5, 9, 1, 2])
    assert node.view == (7, 5, 9, 1)
