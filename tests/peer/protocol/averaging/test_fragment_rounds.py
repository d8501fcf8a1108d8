"""One fragment at a client and at its hub, whose messages the test delivers or loses."""

import random
import zlib

import numpy as np
import pytest

from healmpi.algorithms.averaging import Counts
from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.hub import Waits
from healmpi.algorithms.heal_fast.notes import LACKING, NOTE
from healmpi.node import NEVER, Setup
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import RosterNode
from healmpi.overlay.topology import Start
from healmpi.peer.options import PING, PONG, plan_of
from healmpi.peer.protocol.averaging.fragment import Fragment

HUB, CLIENT, OTHER = range(3)
SECOND = 10**6
WAITS = Waits(hop=1, grace=30, patience=100)
PLAN = plan_of({}, None)


def fragment_of(node, hubs=(HUB,), joins=False):
    """Two peers train, and the model is four zeros."""
    rng = random.Random(node)
    overlay = RosterNode(Start(node, [], 1, rng), PLAN.exact.rosters.settings)
    overlay.roster = Roster(2, 0, 1, 2, hubs, (1,) * len(hubs)).as_ids()
    average = PLAN.config.chosen.average.at(node, Counts())
    model = np.zeros(4, np.float32)
    setup = Setup(node, 3, PLAN.exact.settings, overlay, model, rng, average, joins=joins)
    exchange = Exchange(setup, is_strict=True)
    exchange.waits = WAITS
    exchange.keeps_own = False
    fragment = Fragment(0, node, exchange, joins, now=0)
    fragment.take_roster(0)
    return fragment


def taken(fragment):
    messages = fragment.exchange.outgoing
    fragment.exchange.outgoing = []
    return messages


def deliver(now, messages, receiver, position=0):
    """Returns the answers."""
    for message in messages:
        receiver.receive(now, message, position)
    receiver.settle(now)
    receiver.review(now)
    return taken(receiver)


def send(now, fragment, change):
    fragment.exchange.add(np.full(4, change, np.float32))
    fragment.exchange.send(now, share=1 / 2)
    fragment.opened_at = now
    fragment.review(now)
    return taken(fragment)


@pytest.fixture
def pair():
    """A hub and a client that have the first version of the model."""
    hub = fragment_of(HUB)
    client = fragment_of(CLIENT)
    hub.follow(0)
    client.follow(0)
    answers = deliver(0, taken(client), hub) + deliver(500, [], hub)
    deliver(500, answers, client)
    return hub, client


def test_a_round_brings_the_mean_of_the_changes(pair):
    hub, client = pair
    assert not (client.has_average or client.has_undelivered or client.is_answered)
    assert client.digest == zlib.crc32(bytes(16))
    client.is_offered = True
    slices = send(1000, client, 6)
    assert client.is_busy and client.has_undelivered
    assert not (client.is_answered or client.has_unsent or client.owes)
    send(1000, hub, 2)
    deliver(1002, deliver(1001, slices, hub), client)
    assert client.common.tolist() == [4] * 4
    assert client.digest == zlib.crc32(np.full(4, 4, np.float32))
    assert client.has_average and client.is_answered
    assert not (client.is_busy or client.has_undelivered or client.is_offered)
    assert (client.heard_at, client.wake) == (1002, NEVER)


def test_an_unsent_change_needs_a_share(pair):
    _, client = pair
    client.exchange.add(np.ones(4, np.float32))
    client.review(1000)
    assert client.owes and client.has_undelivered


def test_a_hub_stops_waiting_for_others_once_the_position_has_passed(pair):
    hub, client = pair
    assert deliver(1001, send(1000, client, 6), hub, position=8) == []
    hub.hurry(1002, passed=7)
    assert hub.wake > 1003
    hub.hurry(1003, passed=8)
    assert hub.wake == 1003
    deliver(1004, deliver(1003, [], hub), client)
    assert client.common.tolist() == [3] * 4


def test_the_first_model_of_a_newcomer_is_no_average(pair):
    hub, client = pair
    send(1000, hub, 2)
    deliver(1001, send(1000, client, 6), hub)
    newcomer = fragment_of(OTHER, joins=True)
    requests = taken(newcomer)
    assert newcomer.is_outdated
    assert [message.kind for message in requests] == [NOTE, PING]
    deliver(2001, deliver(2000, requests, hub), newcomer)
    assert newcomer.common.tolist() == [4] * 4
    assert not (newcomer.is_outdated or newcomer.has_average)


def test_a_watcher_takes_the_slice_of_one_hub_if_the_other_stays_silent():
    hub = fragment_of(HUB, hubs=(HUB, OTHER))
    watcher = fragment_of(CLIENT, hubs=(HUB, OTHER))
    hub.follow(0)
    for now in (0, 200, 300):
        deliver(now, [], hub)
    send(300, hub, 6)
    deliver(500, [], hub)
    watcher.follow(1000)
    requests = [message for message in taken(watcher) if message.target == HUB]
    deliver(1000, deliver(1000, requests, hub), watcher)
    deliver(1029, [], watcher)
    assert watcher.wake == 1030 and not watcher.common.any()
    deliver(1030, [], watcher)
    assert watcher.common.tolist() == [3, 3, 0, 0]


def test_an_unanswered_request_is_repeated_after_2_4_and_then_8_seconds():
    client = fragment_of(CLIENT)
    asked_s = []
    for second in range(25):
        client.follow(second * SECOND)
        assert client.asked_at == client.wake == second * SECOND
        if taken(client):
            asked_s.append(second)
    assert asked_s == [0, 2, 6, 14, 22]


def test_an_answered_request_may_be_repeated_at_once_and_insists_only_once(pair):
    hub, client = pair
    client.insists = True
    for now, version in ((1000, LACKING), (1001, 1)):
        client.follow(now)
        request, ping = taken(client)
        assert request.payload[:3] == (0, 4, version)
        deliver(now, deliver(now, [ping], hub), client)


def test_nothing_is_requested_of_a_hub_whose_answer_is_awaited(pair):
    _, client = pair
    send(1000, client, 6)
    client.follow(1001)
    assert taken(client) == []


def test_a_slice_on_a_slow_link_is_followed_by_pings_and_not_repeated(pair):
    _, client = pair
    send(1000, client, 6)
    assert client.wake == 1200
    pings = [ping for now in (1199, 1200, 1399, 1400) for ping in deliver(now, [], client)]
    assert [(ping.kind, ping.number) for ping in pings] == [(PING, 1200), (PING, 1400)]
    assert not any(len(ping.payload) for ping in pings)
    assert not client.exchange.must_repeat


@pytest.mark.parametrize(("pinged_at", "is_lost"), [(1200, True), (1000, True), (999, False)])
def test_a_slice_is_lost_a_while_after_a_later_ping_has_come_back(pair, pinged_at, is_lost):
    hub, client = pair
    send(1000, client, 6)
    (ping,) = deliver(1200, [], client)
    (pong,) = deliver(1205, [ping._replace(number=pinged_at)], hub)
    assert pong[:3] == (PONG, HUB, CLIENT)
    deliver(1210, [pong], client)
    deliver(1309, [pong], client)
    assert client.wake == (1310 if is_lost else 1400)
    assert not client.exchange.must_repeat
    deliver(1310, [], client)
    assert client.exchange.must_repeat == is_lost
    assert client.wake > 1310
