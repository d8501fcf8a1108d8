"""A connection ends if too many bytes wait on it, and only then."""

import contextlib
import socket
import types
import weakref

import numpy as np
import pytest
import zmq
from support.peer.peers import DEADLINE_S, free_address
from support.transport.bare_ends import BareEnd, Driven, drive, framed

from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, AccessEvent
from healmpi.transport.tcp import backlog
from healmpi.transport.tcp.access_events import AccessEvents
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.borrowed import Descriptor
from healmpi.transport.tcp.links import Links

SECRET = b"secret"
LIMIT = 1_000_000
UNSENT = "is disconnected: more than 1,000,000 bytes wait to be sent to it"
UNREAD = "is disconnected: more than 1,000,000 bytes from it wait to be read"
CALLER = "laptop~0123abcd"
TENTH = bytes(LIMIT // 10)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def opened(stack, name=None, limit=LIMIT):
    place = name or Address.parse(free_address())
    links = Links(place, SECRET, DEADLINE_S, LIMIT)
    stack.callback(links.close)
    if limit:
        links.limit_queues(limit)
    return Driven(links, place)


def deliver(sender, receiver, *messages):
    receiver.messages.clear()
    for message in messages:
        sender.links.send(receiver.place, message)
    drive(sender, receiver, until=lambda: receiver.messages == [*messages])


def test_a_caller_that_never_reads_is_disconnected_and_its_queue_is_freed(stack):
    hub = opened(stack)
    caller = BareEnd(zmq.DEALER, SECRET, rcvhwm=1, rcvbuf=4096, routing_id=f"{CALLER}\0".encode())
    stack.enter_context(caller).call(hub.place).socket.send(framed(b"question"))
    drive(hub, until=lambda: hub.messages)
    queued = []
    for _ in range(200):
        piece = np.zeros(len(TENTH), np.uint8)
        queued.append(weakref.finalize(piece, lambda: None))
        hub.links.send(CALLER, (b"head", piece))
    del piece
    assert sum(piece.alive for piece in queued) < 20
    drive(hub, until=lambda: hub.events and not any(piece.alive for piece in queued))
    assert hub.events == [(Access.REFUSED, CALLER, f"{CALLER} {UNSENT}")]
    assert hub.changes == [(CALLER, State.LOST)]


@pytest.mark.parametrize("listens", [False, True])
def test_a_callee_that_never_reads_is_lost(stack, listens):
    sender = opened(stack)
    place = Address.parse(free_address())
    if listens:
        stack.enter_context(BareEnd(zmq.ROUTER, SECRET, rcvhwm=1, rcvbuf=4096)).listen(place)
        sender.links.send(place, b"")
        drive(sender, until=lambda: sender.changes)
    for _ in range(200):
        sender.links.send(place, TENTH)
    sender.tick()
    assert sender.texts == [f"{place} {UNSENT}"]
    assert sender.changes[-1] == (place, State.LOST)


def test_a_flood_is_dropped_while_the_messages_of_others_wait(stack):
    hub = opened(stack)
    honest = opened(stack)
    flooder = stack.enter_context(BareEnd(zmq.DEALER, SECRET, routing_id=f"{CALLER}\0".encode()))
    flooder.call(hub.place).socket.send(framed(b"first"))
    drive(hub, until=lambda: hub.messages)
    hub.reads = False
    for _ in range(9):
        honest.links.send(hub.place, TENTH)
    for _ in range(11):
        flooder.socket.send(framed(TENTH + b"flood"))
    drive(hub, until=flooder.is_disconnected)
    hub.reads = True
    drive(hub, until=lambda: len(hub.messages) >= 10)
    assert hub.messages == [b"first", *[TENTH] * 9]
    assert hub.texts == [f"{CALLER} {UNREAD}"]


def test_a_message_without_an_end_is_cut_off(stack):
    """ZeroMQ sends only whole messages, so a relay keeps back the end of this one."""
    hub = opened(stack)
    sender = opened(stack, limit=None)
    relay = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    relay.settimeout(DEADLINE_S)
    sender.links.send(Address(*relay.getsockname()), bytes(3 * LIMIT))
    near = stack.enter_context(relay.accept()[0])
    far = stack.enter_context(socket.create_connection(hub.place))
    passed = bytearray()

    def is_cut_off():
        try:
            with contextlib.suppress(BlockingIOError):
                if len(passed) < 2 * LIMIT:
                    data = near.recv(2**16, socket.MSG_DONTWAIT)
                    passed.extend(data)
                    far.sendall(data)
            answer = far.recv(2**16, socket.MSG_DONTWAIT)
        except (BlockingIOError, ConnectionError) as error:
            return isinstance(error, ConnectionError)
        near.sendall(answer)
        return not answer

    drive(hub, until=is_cut_off)
    assert hub.texts == [f"a member on 127.0.0.1 {UNREAD}"]


def test_a_listener_that_floods_its_caller_is_lost(stack):
    client = opened(stack, CALLER)
    hub = opened(stack, limit=None)
    deliver(client, hub, b"question")
    client.reads = False
    for _ in range(11):
        hub.links.send(CALLER, TENTH)
    drive(client, until=lambda: (hub.place, State.LOST) in client.changes)
    assert client.texts == [f"{hub.place} {UNREAD}"]


@pytest.mark.parametrize("name", [None, CALLER])
@pytest.mark.parametrize("size", [0, 206, 207, 600_000])
def test_members_that_read_never_reach_the_limit(stack, name, size):
    """An error of 7 bytes a message would reach it. Frames get a longer prefix from 207 on."""
    batch = [bytes(size)] * (1 if size > 1000 else 20)
    limit = 2 * len(batch) * (size + 60) + 3000
    client = opened(stack, name, limit)
    hub = opened(stack, limit=limit)
    for _ in range(10 if size > 1000 else 120):
        deliver(client, hub, *batch)
        deliver(hub, client, *batch)
    assert client.events + hub.events == []


def test_links_without_a_limit_keep_all_messages(stack):
    sender = opened(stack, limit=None)
    place = Address.parse(free_address())
    vector = np.zeros(2**26, np.uint8)
    for _ in range(64):
        sender.links.send(place, vector)
    sender.tick()
    assert sender.events + sender.changes == []


def test_a_week_of_heartbeats_is_neither_a_backlog_nor_a_credit(stack, monkeypatch):
    clock = types.SimpleNamespace(hours=0, monotonic=lambda: 3600 * clock.hours)
    monkeypatch.setattr(backlog, "time", clock)
    server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    far = stack.enter_context(socket.create_connection(server.getsockname()))
    near = stack.enter_context(server.accept()[0])
    counted = backlog.Backlog(backlog.Limits(LIMIT, LIMIT), Descriptor.of(near.fileno()))

    def arrive(length):
        for _ in range(length // 9600):
            far.sendall(bytes(9600))
            near.recv(9600, socket.MSG_WAITALL)
        counted.measure()

    for clock.hours in range(1, 7 * 24):
        arrive(4800 * (42 + 40))  # a PING and a PONG every 0.75 s (ZeroMQ's RFC 37)
    assert not counted.excess
    arrive(LIMIT + 9600)
    assert counted.excess


def test_a_flood_of_events_hides_no_other_member():
    events = AccessEvents()
    before, after = (AccessEvent(Access.REFUSED, name, "") for name in ("ann", "bob"))
    events.record(before)
    for number in range(10_000):
        events.record(AccessEvent(Access.REFUSED, f"eve@host~{number}", ""))
    events.record(after)
    taken = events.take()
    assert {before, after} < {*taken}
    assert len(taken) < 2000
    assert events.take() == []
