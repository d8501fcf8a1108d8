"""Links outlast a slow network, notice a frozen process, and serve 500 clients."""

import contextlib
import resource
import select
import signal
import socket
import subprocess
import sys
import threading
import time

import pytest
from support.launch import SUPPORT, wait_until
from support.peer.peers import DEADLINE_S, free_address
from testbed.hosts import Hosts

from healmpi.peer.transport.tcp import HEARTBEAT_TIMEOUT_S
from healmpi.transport.connection_state import State
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.framing import PIECE_BYTES
from healmpi.transport.tcp.links import Links

MBIT_PER_S = 0.5
EXCHANGE_DEADLINE_S = 280
HARD_LIMIT = resource.getrlimit(resource.RLIMIT_NOFILE)[1]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def play(stack, *arguments, on=()):
    """Start a part of link_ends.py."""
    command = [*on, sys.executable, SUPPORT / "transport/link_ends.py", *map(str, arguments)]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = stack.enter_context(subprocess.Popen(command, text=True, **pipes))
    stack.callback(process.kill)
    return process


def opened(stack, silent_s=HEARTBEAT_TIMEOUT_S):
    address = Address.parse(free_address())
    links = Links(address, b"secret", silent_s, 2**24)
    stack.callback(links.close)
    return links, address


def states(links):
    return [state for _, state in links.changes()]


def pass_on(source, target, bytes_per_s):
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            target.sendall(data)
            time.sleep(len(data) / bytes_per_s)


def test_a_piece_may_take_longer_than_the_timeout_and_wait_in_large_buffers(stack):
    sender, _ = opened(stack)
    receiver, address = opened(stack)
    message = bytes(2 * PIECE_BYTES)
    relay = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    sender.send(Address(*relay.getsockname()), message)
    near = stack.enter_context(relay.accept()[0])
    far = stack.enter_context(socket.create_connection(tuple(address)))
    for ends in ((near, far), (far, near)):
        threading.Thread(target=pass_on, args=(*ends, MBIT_PER_S * 125e3), daemon=True).start()

    def arrived():
        assert State.LOST not in states(sender)
        return receiver.receive()

    assert wait_until(arrived, DEADLINE_S, "the message has arrived") == message


@pytest.mark.parametrize("queue", ["32kb", "100mb"])
def test_both_lanes_of_several_processes_share_a_slow_link_both_ways(stack, queue):
    """A short queue loses packets. A long one delays heartbeats by more than their timeout."""
    hosts = stack.enter_context(Hosts(2))
    for link in hosts.names:
        shaper = f"tc qdisc add dev {link} root tbf rate {MBIT_PER_S}mbit burst 16kb limit {queue}"
        subprocess.run([*hosts.on("switch"), *shaper.split()], check=True)
    hub = f"{hosts.address('h1')}:7000"
    clients = [f"{hosts.address('h2')}:{port}" for port in (7001, 7002, 7003)]
    size = 400_000
    processes = [play(stack, "exchange", size, hub, *clients, on=hosts.on("h1"))]
    processes += [play(stack, "exchange", size, own, hub, on=hosts.on("h2")) for own in clients]
    for process in processes:
        assert process.stdout.readline() == "ready\n"
    for process in processes:
        print(file=process.stdin, flush=True)
    senders = {process.stdout: 1 for process in processes} | {processes[0].stdout: len(clients)}
    # Only its sender reports a lost connection. The receiver would wait for ever.
    while senders:
        ready, _, _ = select.select([*senders], [], [], EXCHANGE_DEADLINE_S)
        assert ready, f"{len(senders)} processes still wait for their messages"
        assert ready[0].readline().strip() == str(senders.pop(ready[0]) * (size + 50))


@pytest.mark.parametrize("waiting_bytes", [0, 2**26])
def test_a_frozen_process_is_lost_and_a_busy_one_is_not(stack, waiting_bytes):
    """No heartbeat of the sender could pass the bytes that wait."""
    address = Address.parse(free_address())
    receiver = play(stack, "idle", address)
    assert receiver.stdout.readline() == "ready\n"
    sender, _ = opened(stack)
    sender.send(address, b"never read")
    assert wait_until(lambda: states(sender), DEADLINE_S, "it is connected") == [State.UP]
    time.sleep(2 * HEARTBEAT_TIMEOUT_S)
    assert states(sender) == []
    receiver.send_signal(signal.SIGSTOP)
    sender.send(address, bytes(waiting_bytes))
    assert wait_until(lambda: states(sender), 5 * HEARTBEAT_TIMEOUT_S, "it is missed") == [
        State.LOST
    ]


@pytest.mark.skipif(HARD_LIMIT < 16_000, reason="one process plays all clients")
def test_a_hub_answers_500_clients_under_the_usual_limit_of_open_files(stack):
    address = free_address()
    hub = play(stack, "hub", address, 500, HARD_LIMIT)
    assert hub.stdout.readline() == "ready\n"
    clients = play(stack, "clients", address, 500)
    assert hub.stdout.readline() == "1000\n"
    assert clients.communicate(timeout=DEADLINE_S) == ("500\n", "")


@pytest.mark.skipif(HARD_LIMIT < 4096, reason="one process plays all clients")
@pytest.mark.parametrize("own_files", [0, 600])
def test_a_hub_says_that_the_hard_limit_is_too_low(stack, own_files):
    address = free_address()
    hub = play(stack, "hub", address, 120, 1024, own_files)
    assert hub.stdout.readline() == "ready\n"
    play(stack, "clients", address, 120)
    assert hub.wait(DEADLINE_S) == 1
    sentence = hub.stderr.read()
    assert sentence.startswith("this process may open only 1024 files"), sentence
    assert sentence.count("\n") == 1, sentence
    assert "ulimit -Hn" in sentence
