"""A peer takes the role that Elevator gives it only once that role has lasted."""

import random

from healmpi.overlay.topology import Start
from healmpi.peer.options import plan_of
from healmpi.peer.protocol.averaging.hub_election import HubElection, pace_for

PEERS = range(4)
CYCLE_TICKS = 30


def test_the_hub_is_elected_four_cycles_after_elevator_has_settled_on_it():
    options = {"run": {"algorithm": "heal"}, "elevator": {"hub_count": 1}}
    elevator = plan_of(options, None).streamed.elevator
    sent = []
    elections = []
    for peer in PEERS:
        start = Start(peer, [other for other in PEERS if other != peer], 1, random.Random(peer))
        overlay = elevator.open_overlay(start)
        elections.append(HubElection(peer, overlay, pace_for(hop=2), sent.append))

    hubs = []
    elected = []
    for cycle in range(1, 21):
        for tick in range(CYCLE_TICKS):
            arrived = sent.copy()
            sent.clear()
            assert all(message.source != message.target for message in arrived)
            for peer in PEERS:
                inbox = [message for message in arrived if message.target == peer]
                elections[peer].run(cycle * CYCLE_TICKS + tick, None if tick else cycle, inbox)
        hubs.append({peer for peer in PEERS if elections[peer].node.is_hub})
        elected.append({peer for peer in PEERS if elections[peer].is_elected})

    (hub,) = hubs[-1]
    since = next(index for index in range(20) if all(hub in later for later in hubs[index:]))
    assert since < 15
    assert elected == [set()] * (since + 4) + [{hub}] * (16 - since)
