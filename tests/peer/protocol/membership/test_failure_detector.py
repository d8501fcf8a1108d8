"""Who counts as live, which connections stay open, and whom a member calls."""

import collections
import logging
import random

import pytest
from support.peer.protocol.scripted_peers import S

from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.protocol.membership.alerts import Alerts
from healmpi.peer.protocol.membership.discovery import Discovery
from healmpi.peer.protocol.membership.failure_detector import FailureDetector
from healmpi.peer.protocol.membership.peer_table import PeerTable
from healmpi.peer.protocol.messages import (
    Envelope,
    Goodbye,
    Header,
    Hello,
    HelloReply,
)
from healmpi.peer.simulation.network import SimulatedLink, SimulatedNetwork
from healmpi.transport.connection_state import State

HELLO = Hello(0, [], {"": "digest"})


class Observer:
    """Member 0, whose seed is 9, on a network on which 1 exists too."""

    def __init__(self):
        self.network = SimulatedNetwork()
        self.transport = SimulatedLink(self.network, 0, [9])
        SimulatedLink(self.network, 1)
        self.table = PeerTable(self.transport)
        self.detector = FailureDetector(self.transport, self.table)
        self.discovery = Discovery(self.table, random.Random(0))

    def hear(self, address, body=HELLO):
        sender = self.table.add(address, self.network.now)
        self.detector.hear(Envelope(Header(address, "", work=7), body), sender, self.network.now)
        self.detector.announce_arrivals()
        return sender

    def connect(self, address, needed_s=60):
        other = self.hear(address)
        self.table.send(other, (b"x",), SMALL, self.network.now, needed_s * S)
        self.wait(0)
        return other

    def call_seed(self, *states):
        """Call the seed, and let the transport report these states of the connection."""
        [seed] = self.table.seeds
        self.table.send(seed, (b"x",), SMALL, self.network.now, 60 * S)
        self.transport.changes = lambda: [(seed.address, state) for state in states]
        self.wait(0.5)
        return seed

    def wait(self, seconds):
        self.network.run(seconds)
        self.detector.review(self.network.now)


@pytest.fixture
def own(caplog):
    caplog.set_level(logging.INFO, "healmpi")
    observer = Observer()
    observer.wait(10)
    return observer


@pytest.mark.parametrize("has_finished", [False, True])
def test_a_frozen_member_is_lost_after_three_seconds_and_may_return(own, caplog, has_finished):
    other = own.connect("1")
    other.has_finished = has_finished
    own.network.frozen = {1}
    own.wait(3)
    assert own.table.live() == [other]
    own.wait(0.5)
    assert own.table.live() == [] and other.is_sought
    assert own.detector.lost == ({} if has_finished else {"1": 13.5 * S})
    own.hear("1")
    assert own.detector.lost == {}
    arrival = "the peer at 1 has arrived; this one knows 1"
    assert caplog.messages == [arrival, "the peer at 1 is lost", arrival]


def test_a_goodbye_after_a_broken_connection_takes_the_loss_back(own):
    other = own.connect("1")
    own.network.break_connection(0, 1)
    own.wait(0)
    assert own.detector.lost == {"1": 10 * S}
    own.hear("1", Goodbye({}))
    assert own.detector.lost == {}
    assert other.has_left and not other.is_live


def test_a_connection_that_does_not_come_up_in_five_seconds_is_a_loss(own):
    other = own.connect("2")
    own.wait(5)
    assert other.is_live
    own.wait(0.5)
    assert [*own.detector.lost] == ["2"]


def test_a_connection_that_is_not_needed_is_closed_without_a_loss(own):
    other = own.connect("1", needed_s=8)
    own.connect("1", needed_s=1)
    own.wait(8)
    assert [*own.transport.connections] == [1]
    own.wait(0.5)
    assert own.transport.connections == own.detector.lost == {}
    assert other.state is State.LOST
    assert not (other.is_live or other.is_sought)


def test_without_a_connection_a_member_lives_five_seconds_and_only_an_address_is_kept(own):
    both = [own.hear("1"), own.hear("2~")]
    own.wait(4.9)
    assert own.table.live() == both
    assert own.table.addresses([2, 1, 1, 5]) == ["1"]
    own.wait(0.1)
    assert own.table.live() == []
    assert [contact.address for contact in own.table] == ["9", "1"]


def test_messages_tell_the_round_trip_and_the_figures_of_their_sender(own):
    sent_s = (9, 9.75, 11, 0)
    trips = [own.hear("1", HelloReply(round(moment * S))).round_trip / S for moment in sent_s]
    assert trips == [0, 0.25, 0, 5]
    other = own.hear("1")
    assert (other.work, other.final_digests) == (7, {"": "digest"})


def test_a_table_keeps_its_seeds_and_the_latest_4096_others(own):
    for number in range(10, 5000):
        own.table.add(str(number), now=number)
    own.wait(0)
    assert [contact.id for contact in own.table] == [9, *range(5000 - 4096, 5000)]
    assert [own.table.add(address, 0) for address in ("0", "x", "9~")] == [None] * 3


def test_a_seed_is_replaced_by_the_address_that_it_advertises(own):
    def rename(seed, address):
        own.transport.seeds[own.transport.seeds.index(seed)] = address

    own.transport.rename = rename
    for called, answering in (("9", "9"), ("8", "1"), ("9", "2~")):
        assert not own.table.rename(called, own.table.add(answering, 0), 0)
    assert own.table.rename("9", own.table.get(1), 0)
    assert own.table.seeds == [own.table.get(1)]
    assert own.table.get(9) is None


def test_a_view_replaces_silent_members_and_prefers_reachable_ones(own):
    renewed = own.discovery.renewed_view
    own.table.add("5", 10 * S)
    assert renewed([5], 3, 20 * S) == [5]
    own.hear("2~")
    assert renewed([5], 3, 15 * S - 1) == [5, 2]
    assert renewed([5], 3, 15 * S) == [2]
    for address in "134":
        own.hear(address)
    assert renewed([2, 4], 2, 0) in ([4, 1], [4, 3])
    assert renewed([1, 4], 2, 0) == [1, 4]
    own.table.get(3).is_sought = True
    assert renewed([1, 4], 2, 0) in ([1, 3], [4, 3])
    assert renewed([1, 4], 2, 0) == [1, 4]


def test_gossip_goes_to_preferred_members_unless_they_are_too_few(own):
    for address in "12345678":
        own.hear(address)
    assert {contact.id for contact in own.discovery.some_live(2, {3, 6})} == {3, 6}
    assert len(own.discovery.some_live(2, {3})) == 2


@pytest.mark.parametrize(("view_has_room", "recent_calls"), [(True, 4), (False, 0)])
def test_a_member_probes_its_seed_always_and_old_contacts_rarely(own, view_has_room, recent_calls):
    others = [own.table.add(str(number), now=number) for number in range(100, 200)]
    calls = collections.Counter()
    for _ in range(500):
        called = own.discovery.to_probe(view_has_room)
        assert own.table.get(9) in called
        assert all(contact.is_sought for contact in called)
        calls.update(contact.id for contact in called)
        for contact in others:
            contact.is_sought = False
    assert sum(calls[number] for number in range(184, 200)) / 500 == pytest.approx(
        recent_calls, abs=0.05
    )
    assert sum(calls[number] for number in range(100, 184)) / 500 == pytest.approx(0.083, abs=0.04)


@pytest.mark.parametrize(("has_finished", "kept"), [(True, {"the value of x": "3"}), (False, {})])
def test_the_proposals_of_a_finished_peer_outlast_its_digest(own, has_finished, kept):
    other = own.hear("1", Hello(0, [], {"": "digest", "the value of x": "3"}))
    header = Header("1", "", has_finished=has_finished)
    own.detector.hear(Envelope(header, Hello(0, [], {})), other, 0)
    assert other.final_digests == kept


def test_a_seed_is_reported_when_it_has_refused_three_calls_in_a_row(own, caplog):
    alerts = Alerts(own.transport, own.table)
    refusal = [State.REFUSED, State.LOST] * 2  # on both lanes
    counts = []
    for states in [refusal] * 2 + [[State.UP]] + [refusal] * 4:
        own.call_seed(*states)
        alerts.review([])
        counts.append(caplog.text.count("9 in `join` refuses this member: it has another key"))
    assert counts == [0] * 5 + [1, 1]


def test_a_seed_that_dies_in_the_handshake_is_not_taken_for_one_with_another_key(own, caplog):
    alerts = Alerts(own.transport, own.table)
    seed = own.call_seed(State.REFUSED)
    for _ in range(12):
        own.call_seed()
        alerts.review([])
    assert seed.state is State.LOST
    assert not caplog.text
