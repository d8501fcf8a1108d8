"""Teams on a simulated network, on which minutes pass in seconds."""

import statistics

import pytest
from support.peer.protocol.peer_network import Network


def team_of(count, view_size=0):
    network = Network({"topology": {"view_size": view_size}})
    for number in range(count):
        network.add(number, [0][:number], step_s=0.5)
        network.run(0.2)
    network.until_mixed()
    return network


@pytest.mark.parametrize(("count", "view_size", "seconds"), [(2, 0, 200), (5, 0, 5), (8, 2, 30)])
def test_both_sides_of_a_cut_go_on_averaging_and_become_one_again(count, view_size, seconds):
    network, sides = team_of(count, view_size), (range(0, count, 2), range(1, count, 2))
    network.apart = {*sides[0]}
    network.run(seconds)
    network.until_mixed(*sides)
    network.apart = set()
    network.until_mixed()


def test_with_a_view_of_4_most_of_16_peers_connect_only_to_some():
    network = team_of(16, view_size=4)
    network.run(12)
    clients = [one for one, member in network.members.items() if not member.runner.is_hub]
    connections = [len(network.transports[one].connections) for one in clients]
    assert len(clients) >= 8 and statistics.mean(connections) < 12
