"""The messages with which node 5 finds and keeps a leader. A claim is a cycle and an id."""

import random

import pytest

from healmpi.messages import Message
from healmpi.node import NEVER
from healmpi.node.pace import Pace
from healmpi.overlay.roster.follower import LEADERLESS
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, CONFIRMATION, GOSSIP, INTRODUCTION, PULSE, ROSTER
from healmpi.overlay.roster.topology import Rosters, RosterSettings
from healmpi.overlay.topology import Start

HUBS = Roster(3, 0, 1, 3, (5, 8), (1, 1)).as_ids()
REPORT = (64, 2, 1)


def new_node(known=(7,), **start):
    topology = Rosters(RosterSettings(view_size=4), 10, 1)
    node = topology.overlay(Start(5, known, 4, random.Random(1), **start))
    node.pace = Pace(hop=10)
    node.cost = 64
    return node


def hear(node, kind, source, payload, number=0, tick=100):
    return node.handle(tick, Message(kind, source, 5, 4, tick - 1, payload, number))


def sent(kind, target, payload, number=0, tick=100, cycle=4):
    return Message(kind, 5, target, cycle, tick, payload, number)


def following(**start):
    """Return a node that has the roster of the claim (2, 3)."""
    node = new_node(**start)
    node.begin_cycle(100, 4)
    hear(node, ROSTER, 3, HUBS, 2)
    assert node.wake == 120, "a roster does not show that the leader has heard the node"
    hear(node, ROSTER, 3, CONFIRMATION, 2)
    assert (node.hubs(), node.wake) == ((5, 8, 3), NEVER)
    return node


@pytest.mark.parametrize(
    ("source", "claim", "number", "answers"),
    [
        (9, (2, 3), 0, []),
        (9, (2, 3), GOSSIP, [sent(INTRODUCTION, 9, (7,))]),
        (9, (2, 4), 0, [sent(CLAIM, 9, (2, 3))]),
        (9, (1, 6), 0, [sent(PULSE, 6, (1, *REPORT)), sent(CLAIM, 7, (1, 6))]),
        (9, (1, 5), 0, []),
        (3, (3, 6), 0, [sent(PULSE, 6, (3, *REPORT)), sent(CLAIM, 7, (3, 6))]),
        (3, (1, 5), 0, [sent(CLAIM, 7, (4, 5))]),
    ],
    ids=["same", "gossip", "worse", "better", "own former", "leader's", "own former by leader"],
)
def test_what_a_follower_answers_to_a_claim(source, claim, number, answers):
    assert hear(following(), CLAIM, source, claim, number) == answers


def test_a_follower_names_its_leader_to_a_stray_pulse_and_in_every_fourth_cycle():
    node = following()
    assert hear(node, PULSE, 9, (2, *REPORT)) == [sent(CLAIM, 9, (2, 3))]
    gossip = [message for cycle in range(5, 12) for message in node.begin_cycle(100, cycle)[1:]]
    assert gossip == [sent(CLAIM, 7, (2, 3), GOSSIP, cycle=cycle) for cycle in (7, 11)]


def test_a_silent_leader_gets_six_more_pulses_and_is_followed_again_only_if_it_answers():
    node = following()
    (pulse,) = node.pulse(200)
    assert pulse.number != 0 and node.alarm(219) == []
    assert node.alarm(220) == [pulse._replace(tick=220)] * 6
    assert node.alarm(240) == [sent(CLAIM, 7, (4, 5), tick=240)]
    assert hear(node, CLAIM, 9, (4, 9), tick=250) == [sent(CLAIM, 9, (4, 5), tick=250)]
    assert hear(node, CLAIM, 9, (2, 3), tick=250) == [sent(PULSE, 3, (2, *REPORT), tick=250)]
    assert hear(node, CLAIM, 9, (2, 3), tick=250) == []
    assert node.alarm(280) == []
    alone = [sent(CLAIM, peer, (4, 5), GOSSIP, 300, 5) for peer in (7, 8)]
    assert node.begin_cycle(300, 5) == alone
    hear(node, ROSTER, 3, CONFIRMATION, 2, tick=310)
    assert (node.claim, node.wake) == ((2, 3), NEVER)


def test_a_leader_sends_its_roster_twice_to_hubs_and_again_to_who_lacks_it():
    node = new_node()
    assert node.begin_cycle(100, 4) == [sent(CLAIM, 7, (4, 5))]
    assert hear(node, CLAIM, 9, (4, 9)) == []
    assert hear(node, CLAIM, 9, (4, 9), GOSSIP) == [sent(CLAIM, 9, (4, 5))]
    for follower in (7, 9):
        assert hear(node, PULSE, follower, (4, *REPORT)) == [
            sent(ROSTER, follower, CONFIRMATION, 4)
        ]
    roster = Roster(3, 96, 1, 3, (5, 7), (2**19, 2**19)).as_ids()
    assert node.alarm(140) == [sent(ROSTER, target, roster, 4, 140) for target in (7, 9, 7)]
    answers = hear(node, PULSE, 9, (4, *REPORT), tick=150)
    assert answers == [sent(ROSTER, 9, payload, 4, 150) for payload in (roster, CONFIRMATION)]


def test_a_node_that_has_restarted_is_silent_until_its_next_cycle():
    node = following()
    node.restart()
    assert node.pulse(100) == hear(node, CLAIM, 9, (1, 9)) == []
    assert node.hubs() == ()


def test_a_node_that_accepts_no_connections_asks_instead_of_leading():
    node = new_node(known=(6, 7), unreachable=frozenset([5, 6]))
    assert node.begin_cycle(100, 4) == [
        sent(CLAIM, 7, LEADERLESS, number) for number in (GOSSIP, 0)
    ]
    assert hear(node, CLAIM, 7, (8, 9))[0] == sent(PULSE, 9, (8, 64, 6, 1))
    assert node.alarm(120) == [sent(PULSE, 9, (8, 64, 6, 1), tick=120)] * 6


def test_introductions_renew_all_of_a_view_but_its_first_quarter():
    node = following(known=range(4))
    first = node.view[0]
    for peer in [*range(100, 130), 5, first]:
        hear(node, INTRODUCTION, 3, (peer,))
    assert node.view[0] == first and min(node.view[1:]) >= 100 and len(set(node.view)) == 4


def test_if_ids_change_a_view_keeps_the_nodes_that_were_heard_last():
    node = following(ids_change=True, unreachable=frozenset([6]))
    for source, peer, view in [
        (6, 20, (3, 20, 7)),
        (7, 21, (7, 3, 21, 20)),
        (9, 22, (9, 7, 22, 3)),
    ]:
        hear(node, INTRODUCTION, source, (peer,))
        assert node.view == view
