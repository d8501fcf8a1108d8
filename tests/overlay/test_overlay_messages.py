"""The messages of single nodes of Newscast and of the standby topology."""

import random

import pytest

from healmpi.messages import Message
from healmpi.overlay.newscast import NEWS_REPLY, NEWS_REQUEST, Newscast, NewscastSettings
from healmpi.overlay.standby import (
    AHEAD,
    BEAT,
    CHOOSE,
    CLAIM,
    FOLLOWING,
    HEARTBEAT,
    PROBE,
    SUSPECT,
    Standby,
)
from healmpi.overlay.topology import Start

NEWSCAST = Newscast(NewscastSettings(view_size=3), 10, 1)


def test_among_large_ids_newscast_sends_ids_and_ages_and_keeps_the_latest():
    own, partner, old, new = range(2**30, 2**30 + 4)
    node = NEWSCAST.open_overlay(Start(own, [partner], 1, random.Random(1)))
    news = (own, partner, ~0, ~1)
    assert node.advance(0, 10, 1) == [Message(NEWS_REQUEST, own, partner, 1, 10, news)]
    answers = node.receive(11, [Message(NEWS_REQUEST, 0, own, 2, 10, (0, own, old, ~2, ~0, ~4))])
    assert answers == [Message(NEWS_REPLY, own, 0, 2, 11, news)] and not node.has_all()
    assert (
        node.receive(12, [Message(NEWS_REPLY, partner, own, 1, 11, (new, 7, -1, ~3, 0, ~0))]) == []
    )
    assert node.has_all() and node.advance(2, 12, 1) == []
    assert node.view == (partner, 0, new)
    node.set_view((new, 8))
    assert node.view == (new, 8)
    assert node.advance(0, 20, 2)[0].payload == (own, 8, new, ~0, ~1, ~4)


def test_a_node_of_newscast_that_accepts_no_connections_keeps_no_others_like_it():
    node = NEWSCAST.overlay(Start(5, [1], 1, random.Random(1), unreachable=frozenset([5, 6])))
    assert node.advance(0, 10, 1) == [Message(NEWS_REQUEST, 5, 1, 1, 10, (5, 2**20 + 1))]
    node.receive(12, [Message(NEWS_REPLY, 1, 5, 1, 11, (1, 2**20 + 6, 2**21 + 7))])
    node.advance(2, 12, 1)
    assert node.ages == {1: 0, 7: 2}


def test_a_node_of_newscast_that_knows_nobody_waits_for_nothing():
    node = NEWSCAST.overlay(Start(5, [5], 1, random.Random(1)))
    assert node.advance(0, 10, 1) == [] and node.has_all()


def standby(node, cycle=1, **start):
    return Standby(None, 10, 1).overlay(Start(node, range(10), cycle, None, **start))


@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_client_probes_a_silent_server_and_claims_its_place_if_it_can_be_reached(is_reachable):
    node = standby(5, unreachable=frozenset([] if is_reachable else [5]))
    assert node.advance(BEAT, 10, 1) == [Message(FOLLOWING, 5, 0, 1, 10)]
    probes = [Message(PROBE, 5, target, 1, 11, None, 1) for target in (0, 0, 0, 1, 3, 4, 7)]
    assert node.advance(SUSPECT, 11, 1) == probes
    answers = node.receive(12, [Message(PROBE, source, 5, 1, 11, None, 1) for source in (4, 6)])
    assert answers == ([Message(AHEAD, 5, 6, 1, 12, (0,))] if is_reachable else [])
    claims = [Message(HEARTBEAT, 5, target, 1, 13, (0, 1)) for target in range(10) if target != 5]
    assert node.advance(CLAIM, 13, 1) == (claims if is_reachable else [])
    node.advance(CHOOSE, 14, 1)
    assert (node.has_replaced([0]), node.followers()) == ((True, 9) if is_reachable else (False, 0))


def test_a_newcomer_follows_the_server_that_others_name_but_claims_in_its_third_silent_cycle():
    node = standby(5, cycle=4)
    for cycle, named, hubs in (4, [5], ()), (5, [8, 7], (7,)), (6, [7], (5,)):
        node.advance(BEAT, 10, cycle)
        node.advance(SUSPECT, 11, cycle)
        node.receive(
            13,
            [
                Message(AHEAD, source, 5, cycle, 12, (server,))
                for source, server in enumerate(named)
            ],
        )
        node.advance(CLAIM, 13, cycle)
        node.advance(CHOOSE, 14, cycle)
        assert node.hubs() == hubs


@pytest.mark.parametrize(("rivals_clients", "server"), [(1, 0), (2, 7)])
def test_a_server_yields_only_to_a_rival_with_more_clients(rivals_clients, server):
    node = standby(0)
    node.receive(5, [Message(FOLLOWING, 3, 0, 1, 4)])
    node.advance(BEAT, 10, 1)
    assert node.receive(12, [Message(PROBE, 3, 0, 1, 11)]) == [
        Message(HEARTBEAT, 0, 3, 1, 12, (1, 1))
    ]
    node.advance(CHOOSE, 14, 1)
    node.receive(15, [Message(HEARTBEAT, 7, 0, 1, 10, (rivals_clients, 1))])
    node.advance(BEAT, 20, 2)
    assert node.hubs() == (server,)
