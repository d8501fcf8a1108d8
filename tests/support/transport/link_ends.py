"""Processes with Links. The first argument is the part to play. Each prints what it has found."""

import contextlib
import os
import resource
import select
import sys
import time

from healmpi.peer.protocol.environment import LARGE, SMALL
from healmpi.peer.transport.tcp import HEARTBEAT_TIMEOUT_S
from healmpi.settings import UsageError
from healmpi.transport.connection_state import State
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.links import Links

DEADLINE_S = 150


def opened(address, silent_s=HEARTBEAT_TIMEOUT_S):
    return Links(Address.parse(address), b"secret", silent_s, 2**30)


def exchange(size, own, *others):
    """Send a large message and some small ones to each, and report when theirs have come.

    It also reports each connection that ends. Its input starts and ends it.
    """
    links = opened(own)
    print("ready", flush=True)
    input()
    for other in map(Address.parse, others):
        links.send(other, bytes(int(size)), LARGE)
        for _ in range(10):
            links.send(other, b"small", SMALL)
    sizes = []
    while not select.select([sys.stdin], [], [], 0)[0]:
        links.wait(0.05)
        for message in iter(links.receive, None):
            sizes.append(len(message))
            if len(sizes) == 11 * len(others):
                print(sum(sizes), flush=True)
        for target, state in links.changes():
            if state is not State.UP:
                print(target, state.name, flush=True)


def idle(own):
    with contextlib.closing(opened(own)):
        print("ready", flush=True)
        sys.stdin.read()


def hub(own, clients, hard_limit, own_files=0):
    """Answer each client on both lanes, with the usual soft limit of open files."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, int(hard_limit)))
    for _ in range(int(own_files)):
        os.dup(0)
    links = opened(own, DEADLINE_S)
    print("ready", flush=True)
    answered = 0
    deadline = time.monotonic() + DEADLINE_S
    try:
        while answered < 2 * int(clients) and time.monotonic() < deadline:
            links.wait(0.05)
            for message in iter(links.receive, None):
                links.send(Address.parse(str(message[1:], "ascii")), message, lane=message[0])
                answered += 1
    except UsageError as error:
        links.close()
        sys.exit(str(error))
    print(answered, flush=True)
    sys.stdin.read()


def clients(hub, count):
    """Each client calls the hub on both lanes, and waits for both answers."""
    asked = []
    for number in range(int(count)):
        own = f"127.1.{number // 200}.{number % 200 + 1}:{Address.parse(hub).port}"
        links = opened(own, DEADLINE_S)
        for lane in (SMALL, LARGE):
            links.send(Address.parse(hub), bytes([lane]) + own.encode(), lane)
        asked.append((links, own))
    for links, own in asked:
        answers = set()
        while len(answers) < 2:  # the test has a deadline
            answers.update(map(bytes, iter(links.receive, None)))
            links.wait(0.001)
        assert answers == {bytes([lane]) + own.encode() for lane in (SMALL, LARGE)}
    print(len(asked), flush=True)


globals()[sys.argv[1]](*sys.argv[2:])
os._exit(0)
