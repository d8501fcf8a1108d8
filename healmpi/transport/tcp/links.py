"""Carries messages between processes that share a key, with ZeroMQ.

A process listens on one address, and connects to another process when it first sends to it.
ZeroMQ's own thread writes, reads, reconnects and answers heartbeats, so a process that is busy keeps
its connections, and one that is frozen loses them. What was under way is then lost.

All connections are encrypted with CURVE. Both ends use the pair of keys that follows from the shared
secret, and accept no other. A large message travels in pieces, which are the frames of one message of
ZeroMQ. So it arrives whole or not at all, and only one piece at a time is copied to be encrypted.
"""

from __future__ import annotations

import contextlib
import enum
import hashlib
import hmac
import itertools
import math
import os
import socket
import struct
import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import zmq
from zmq.utils import z85
from zmq.utils.monitor import recv_monitor_message

from healmpi.transport.parts import cut, parts_of
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.forks import NOT_INHERITED

PIECE_BYTES = 2**18

HEADER = struct.Struct("<Q8x")
"""Begins the first frame of a message: its length.

With the padding, versions that cut large messages differently still read each other's small ones.
"""

FRAMING_BYTES = 1024
"""More than CURVE and HEADER add to a piece."""

HANDSHAKE_S = 10.0
"""A connection that has not proved the key within this time is closed."""

RESEND_S = 1.0
"""TCP's longest wait before it sends a packet again.

Otherwise a connection can stay silent after an outage for as long as the outage lasted.
"""

TCP_RTO_MAX_MS = 44
"""Linux's option for that wait. It exists since Linux 6.15."""


class State(enum.Enum):
    """What has last happened to the connection to another process."""

    UP = "it is connected"
    LOST = "the connection has ended"
    REFUSED = "it has another key, or is another program"


EVENTS: dict[int, State] = {
    zmq.EVENT_HANDSHAKE_SUCCEEDED: State.UP,
    zmq.EVENT_DISCONNECTED: State.LOST,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: State.REFUSED,
}


def _resend_soon(file: int) -> None:
    """Apply RESEND_S to the socket with this descriptor, if it is still open."""
    with contextlib.suppress(OSError):
        borrowed = socket.socket(fileno=file)
        try:
            borrowed.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, round(1000 * RESEND_S))
        finally:
            borrowed.detach()


class Links:
    """The connections of one process. Only `wake` may be called by a second thread.

    - listen: in numbers, as all addresses here
    - silent_s: a connection without heartbeats ends after this time
    - largest: messages with more bytes are dropped when they arrive
    - listener: a socket that listens on that address already, and stays open after `close`

    Raises OSError if it cannot listen.
    """

    def __init__(
        self,
        listen: Address,
        secret: bytes,
        silent_s: float,
        largest: int,
        listener: socket.socket | None = None,
    ):
        self._silent_s, self._largest = silent_s, largest
        self._bound: set[Address] = set()
        self._secret = z85.encode(hashlib.sha256(b"healmpi curve" + secret).digest())
        self._public = zmq.curve_public(self._secret)
        self._context = zmq.Context()
        self._context.set(zmq.MAX_SOCKETS, self._context.get(zmq.SOCKET_LIMIT))
        self._outgoing: dict[Address, dict[int, zmq.Socket]] = {}  # by lane
        self._monitors: dict[Address, zmq.Socket] = {}
        self._numbers = itertools.count()
        self._woken = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        requests = self._context.socket(zmq.REP)
        requests.bind("inproc://zeromq.zap.01")
        threading.Thread(target=self._admit, args=(requests,), name="keys", daemon=True).start()
        self._inbox = self._socket(zmq.ROUTER, listen)
        self._inbox.curve_server, self._inbox.zap_domain = True, b"healmpi"
        self._poller = zmq.Poller()
        self._poller.register(self._inbox, zmq.POLLIN)
        self._poller.register(self._woken, zmq.POLLIN)
        if listener is not None:
            listener.setblocking(False)
            _resend_soon(listener.fileno())  # the connections that it accepts inherit this
            self._inbox.set(zmq.USE_FD, os.dup(listener.fileno()))
        try:
            self._inbox.bind(f"tcp://{listen}")
        except zmq.ZMQError as error:
            self.close()
            raise OSError(error.errno, os.strerror(error.errno or 0)) from None
        if listener is None:
            self._bound.add(listen)
            NOT_INHERITED.add(listen)

    def _socket(self, kind: int, address: Address) -> zmq.Socket:
        made = self._context.socket(kind)
        made.curve_secretkey, made.curve_publickey = self._secret, self._public
        made.ipv6, made.linger = address.ip.version == 6, 0
        # A full queue would hold up the heartbeats of a process that is only busy.
        made.sndhwm = made.rcvhwm = 0
        made.maxmsgsize = PIECE_BYTES + FRAMING_BYTES
        made.handshake_ivl = round(1000 * HANDSHAKE_S)
        made.heartbeat_timeout = made.connect_timeout = round(1000 * self._silent_s)
        made.heartbeat_ivl = min(1000, round(250 * self._silent_s))
        return made

    def _admit(self, requests: zmq.Socket) -> None:
        """Answer ZeroMQ's question whether a caller may connect (its RFC 27), until `close`."""
        with requests, contextlib.suppress(zmq.ContextTerminated):
            while True:
                version, number, _, _, _, mechanism, *keys = requests.recv_multipart()
                is_member = mechanism == b"CURVE" and hmac.compare_digest(
                    keys[0], z85.decode(self._public)
                )
                status = b"200" if is_member else b"400"
                requests.send_multipart([version, number, status, b"", b"", b""])

    # Sending.

    def send(self, target: Address, data: Any, lane: int = 0) -> None:
        """Queue a message. It waits until it can be sent, or until `forget`.

        - data: bytes-like, or a tuple of such parts, which arrive joined. They must not change,
          since the queue refers to them. Only a small first part and pieces below 64 kB are copied
        - lane: each has a connection of its own, so messages keep their order only within it
        """
        lanes = self._outgoing.setdefault(target, {})
        if lane not in lanes:
            lanes[lane] = self._connect(target)
        parts = parts_of(data)
        first = HEADER.pack(sum(map(len, parts)))
        if len(parts[0]) <= PIECE_BYTES:
            first += parts.pop(0)
        # There is no queue after the other end has refused this one for good.
        with contextlib.suppress(zmq.Again):
            lanes[lane].send_multipart([first, *cut(parts, PIECE_BYTES)], zmq.NOBLOCK, copy=False)

    def _connect(self, target: Address) -> zmq.Socket:
        made = self._socket(zmq.DEALER, target)
        made.curve_serverkey = self._public
        if target not in self._monitors:
            name = f"inproc://monitor-{next(self._numbers)}"
            made.monitor(name, sum(EVENTS) | zmq.EVENT_CONNECTED)
            monitor = self._monitors[target] = self._context.socket(zmq.PAIR)
            monitor.rcvhwm = 0
            monitor.connect(name)
        made.connect(f"tcp://{target}")
        return made

    def forget(self, target: Address, linger_s: float = 0.0) -> None:
        """Close the connections to a process. What is not sent within `linger_s` is dropped."""
        for one in self._outgoing.pop(target, {}).values():
            one.monitor(None, 0)
            one.close(round(1000 * linger_s))
        if target in self._monitors:
            self._monitors.pop(target).close(0)

    def changes(self) -> Iterator[tuple[Address, State]]:
        """What has happened to the first lane of each target since the last call."""
        for target, monitor in [*self._monitors.items()]:
            while not monitor.closed and monitor.get(zmq.EVENTS) == zmq.POLLIN | zmq.POLLOUT:
                found = recv_monitor_message(monitor)
                if found["event"] == zmq.EVENT_CONNECTED:
                    _resend_soon(found["value"])
                else:
                    yield target, EVENTS[found["event"]]

    # Receiving.

    def receive(self) -> memoryview | None:
        """Return the next message, aligned for any number; None if there is none."""
        while True:
            try:
                self._inbox.recv(zmq.NOBLOCK)  # names the connection
            except zmq.Again:
                return None
            message = self._read()
            if message is not None:
                return message

    def _read(self) -> memoryview | None:
        """Join the frames of a message, which have all arrived. None: it is too large or malformed."""
        first = memoryview(self._inbox.recv())
        length = HEADER.unpack_from(first)[0] if len(first) >= HEADER.size else math.inf
        head = first[HEADER.size :]
        if not len(head) <= length <= self._largest:
            while self._inbox.get(zmq.RCVMORE):
                self._inbox.recv(copy=False)
            return None
        if not self._inbox.get(zmq.RCVMORE):
            return head if len(head) == length else None
        message = np.empty(int(length), np.uint8).data
        filled = len(head)
        message[:filled] = head
        while self._inbox.get(zmq.RCVMORE):
            filled += self._inbox.recv_into(message[filled:])  # counts what does not fit, too
        return message if filled == length else None

    def wait(self, seconds: float) -> None:
        """Sleep for at most this time, until something arrives or `wake` is called."""
        if self._woken in dict(self._poller.poll(math.ceil(1000 * max(0.0, seconds)))):
            os.eventfd_read(self._woken)

    def wake(self) -> None:
        """End the current or the next `wait`."""
        os.eventfd_write(self._woken, 1)

    def close(self, linger_s: float = 0.0) -> None:
        """Close everything. It waits at most `linger_s` for messages that are not sent yet."""
        for target in {*self._outgoing, *self._monitors}:
            self.forget(target, linger_s)
        self._inbox.close()
        self._context.term()
        NOT_INHERITED.difference_update(self._bound)
        os.close(self._woken)
