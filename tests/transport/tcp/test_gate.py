"""Connections without the key take few descriptors, and keep no member out."""

import collections
import contextlib
import os
import resource
import select
import socket
import subprocess
import sys
import threading

import pytest
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Team, free_address

from healmpi.transport.connection_state import State
from healmpi.transport.tcp import gate
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.links import Links
from healmpi.transport.tcp.sockets import SPARE_FILES

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"CURVE".ljust(52, b"\0")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def opened(stack, secret=b"secret"):
    address = Address.parse(free_address())
    links = Links(address, secret, DEADLINE_S, 100)
    stack.callback(links.close)
    return links, address


def call(stack, address, says=b"", source="127.0.0.1"):
    """A connection without the key, once it is accepted."""
    connection = stack.enter_context(socket.create_connection(address, DEADLINE_S, (source, 0)))
    with contextlib.suppress(ConnectionError):
        connection.sendall(says)
        connection.recv(1)
    return connection


def is_open(connection):
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return not poller.poll(0)


def deliver(sender, receiver, address):
    sender.send(address, b"hello")
    assert wait_until(receiver.receive, DEADLINE_S, "it has arrived") == b"hello"


@pytest.mark.parametrize("says", [b"", GREETING], ids=["silent", "greeting"])
def test_a_crowd_is_closed_but_no_member_and_no_other_host(stack, monkeypatch, caplog, says):
    monkeypatch.setattr(gate, "MOST_STRANGERS", 8)
    receiver, address = opened(stack)
    member, _ = opened(stack)
    deliver(member, receiver, address)
    slow = call(stack, address, source="127.0.0.2")
    crowd = [call(stack, address, says) for _ in range(100)]
    wait_until(lambda: sum(map(is_open, crowd)) < 20, DEADLINE_S, "most are closed")
    assert is_open(slow)
    deliver(member, receiver, address)
    assert [*member.changes()] == [(address, State.UP)]
    assert wait_until(lambda: caplog.messages, DEADLINE_S, "it warns") == [
        gate.CROWDED % address.port
    ]


def test_strangers_give_way_to_a_call_that_needs_their_descriptors(stack):
    sender, own = opened(stack)
    receiver, address = opened(stack)
    crowd = [call(stack, own) for _ in range(40)]
    sender._most_files = len(os.listdir("/proc/self/fd")) + SPARE_FILES - 20
    deliver(sender, receiver, address)
    assert not any(map(is_open, crowd))
    deliver(receiver, sender, own)


def test_callers_with_another_key_cause_one_warning(stack, monkeypatch, caplog):
    monkeypatch.setattr(gate, "WARNING_S", 10 * DEADLINE_S)
    _, address = opened(stack)
    for secret in (b"one", b"two", b"three"):
        caller, _ = opened(stack, secret)
        caller.send(address, b"hello")
        wait_until(lambda caller=caller: [*caller.changes()], DEADLINE_S, "it is refused")
    assert wait_until(lambda: caplog.messages, DEADLINE_S, "it warns") == [
        gate.WRONG_KEY % address.port
    ]


def keep_calling(address, must_stop):
    held = collections.deque()
    while not must_stop.wait(0.001):
        with contextlib.suppress(OSError):
            held.append(socket.create_connection(address, 1))
        if len(held) > 600:
            held.popleft().close()
    for connection in held:
        connection.close()


def test_a_hub_admits_members_and_saves_while_strangers_keep_coming(stack, tmp_path):
    team = stack.enter_context(Team(tmp_path))
    folder = tmp_path / "state"
    command = [sys.executable, "-m", "healmpi", "hub", "--listen", team.addresses[9]]
    command += ["--key", team.key, "--checkpoint", folder]
    hub = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
    stack.callback(hub.kill)
    resource.prlimit(hub.pid, resource.RLIMIT_NOFILE, (512, 512))
    assert "waits for its first peer" in hub.stderr.readline()
    must_stop = threading.Event()
    caller = threading.Thread(
        target=keep_calling, args=(Address.parse(team.addresses[9]), must_stop)
    )
    caller.start()
    stack.callback(caller.join, DEADLINE_S)
    stack.callback(must_stop.set)
    team.add(0, [9], listen=None)
    team.add(1, [9])
    team.until_mixed()
    team.rounds(20)
    hub.terminate()
    assert hub.wait(DEADLINE_S) == 0
    assert [*folder.glob("*.npz")]
