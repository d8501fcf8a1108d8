"""The sockets of one process, on which links.py and members/links.py carry messages.

A process listens on one address, and connects to another process when it first sends to it.
ZeroMQ's own thread writes, reads, reconnects and sends heartbeats, so a process that is busy keeps
its connections, and one that is frozen loses them. What was under way is then lost.

Messages flow one way on a connection, and the heartbeats that count flow the other way: from the
receiver to the sender. So they never wait behind a piece or in a full buffer, however slow the link.
They do wait in the queues of routers, so the sender's patience grows with the round trip.
Only a process that does not listen is answered on its own connections (callers.py). Any byte counts
as a heartbeat there.
"""

from __future__ import annotations

import collections
import contextlib
import errno
import hashlib
import itertools
import math
import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import zmq
from zmq.utils import z85
from zmq.utils.monitor import recv_monitor_message

from healmpi.machine.open_files import allow_open_files, count_open_files
from healmpi.settings import UsageError
from healmpi.transport.connection_state import State
from healmpi.transport.identity import AccessEvent, Identity
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.borrowed import RESEND_S, has_fallen_silent, resend_within
from healmpi.transport.tcp.callers import Callers
from healmpi.transport.tcp.forks import NOT_INHERITED
from healmpi.transport.tcp.framing import FRAMING_BYTES, PIECE_BYTES
from healmpi.transport.tcp.gate import Gate

STALLED_S = 600.0
"""ZeroMQ's own timeout, which only whole pieces and heartbeats put off.

It clears up after a sender that has vanished. A piece fits in even if a hundred connections share
0.5 Mbit/s.
"""

FILES_OF_CONNECTION = 5
"""Descriptors: the TCP socket, that of the way back, ZeroMQ's socket and both ends of its monitor."""

SPARE_FILES = 64
WANTED_FILES = 2**16
"""The soft limit of open files is raised to this at once, since callers come unasked."""

MOST_ACCESS_EVENTS = 4096

HANDSHAKE_S = 60.0
"""A connection that has not proved the key within this time is closed. It takes five round trips."""

Listener = TypeVar("Listener")
"""What names a process that listens. One that does not has a text as its name."""

EVENTS: dict[int, State] = {
    zmq.EVENT_HANDSHAKE_SUCCEEDED: State.UP,
    zmq.EVENT_DISCONNECTED: State.LOST,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: State.REFUSED,
}


@dataclass(slots=True)
class Lane:
    """A connection to another process.

    - monitor: reports the events of `sender`
    - file: the descriptor of its latest TCP socket
    - must_redial: a call has failed or ended, and the next one has not got through
    """

    sender: zmq.Socket
    monitor: zmq.Socket
    file: int = -1
    is_up: bool = False
    must_redial: bool = False

    def send(self, frames: Sequence[Any]) -> None:
        # There is no queue after the other end has refused this one for good.
        with contextlib.suppress(zmq.Again):
            self.sender.send_multipart(frames, zmq.NOBLOCK, copy=False)

    def changes(self) -> Iterator[State]:
        while not self.monitor.closed and self.monitor.get(zmq.EVENTS) == zmq.POLLIN | zmq.POLLOUT:
            report = recv_monitor_message(self.monitor)
            if report["event"] == zmq.EVENT_CONNECTED:
                self.file = int(report["value"])
                self.must_redial = False
                resend_within(self.file, RESEND_S)
            elif report["event"] == zmq.EVENT_CONNECT_RETRIED:
                self.must_redial = True
            else:
                state = EVENTS[report["event"]]
                self.is_up = state is State.UP
                yield state

    def close(self, linger_s: float) -> None:
        self.is_up = False
        self.sender.monitor(None, 0)
        self.sender.close(round(1000 * linger_s))
        self.monitor.close(0)


class Sockets(Generic[Listener]):
    """The connections of one process. Only `wake` may be called by a second thread.

    - listen: in numbers, as all addresses here. With a name in its place, the process does not listen
    - secret: the CURVE keys of all who listen follow from it
    - silent_s: a connection to a process that sends no heartbeats ends after this time, and a few
      round trips. `changes` sees to that
    - largest: messages with more bytes are dropped when they arrive
    - listener: a socket that listens on that address already, and stays open after `close`.
      Without it, connections that lack the key are limited and logged (gate.py)
    - sender: of the last message that `receive` has returned, if its connection has proved that

    Raises OSError if it cannot listen. It raises the process's soft limit of open files.
    """

    def __init__(
        self,
        listen: Address | str,
        secret: bytes,
        silent_s: float,
        largest: int,
        listener: socket.socket | None = None,
    ):
        self._silent_s = silent_s
        self._heartbeat_s = min(1.0, silent_s / 4)
        self._next_hearing = 0.0
        self._largest = largest
        self._most_files = allow_open_files(WANTED_FILES)
        self._bound: set[Address] = set()
        self._secret = z85.encode(hashlib.sha256(b"healmpi curve" + secret).digest())
        self._public = zmq.curve_public(self._secret)
        self._context = zmq.Context()
        self._context.set(zmq.MAX_SOCKETS, self._context.get(zmq.SOCKET_LIMIT))
        self._outgoing: dict[Listener, dict[int, Lane]] = {}
        self._numbers = itertools.count()
        self._woken = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        requests = self._context.socket(zmq.REP)
        requests.bind("inproc://zeromq.zap.01")
        threading.Thread(target=self._admit, args=(requests,), name="keys", daemon=True).start()
        self._inbox = self._socket(zmq.ROUTER)
        self._callers = Callers(self._inbox)
        self.sender: Identity | None = None
        self._gate: Gate | None = None
        self._access_events = collections.deque[AccessEvent](maxlen=MOST_ACCESS_EVENTS)
        self._poller = zmq.Poller()
        self._poller.register(self._woken, zmq.POLLIN)
        self._name = listen if isinstance(listen, str) else None
        if isinstance(listen, Address):
            self._listen(listen, listener)

    def _listen(self, listen: Address, listener: socket.socket | None) -> None:
        self._inbox.ipv6 = listen.ip.version == 6
        self._inbox.curve_server = True
        self._inbox.zap_domain = b"healmpi"
        self._poller.register(self._inbox, zmq.POLLIN)
        if listener is not None:
            listener.setblocking(False)
            # The connections that it accepts inherit this.
            resend_within(listener.fileno(), RESEND_S)
            self._inbox.set(zmq.USE_FD, os.dup(listener.fileno()))
        try:
            if listener is None:
                self._gate = Gate(self._inbox, f"tcp://{listen}", self._access_events.append)
            else:
                self._inbox.bind(f"tcp://{listen}")
        except (zmq.ZMQError, OSError) as error:
            self.close()
            raise OSError(error.errno, os.strerror(error.errno or 0)) from None
        if listener is None:
            self._bound.add(listen)
            NOT_INHERITED.add(listen)

    def _socket(self, kind: int) -> zmq.Socket:
        made = self._context.socket(kind)
        made.curve_secretkey, made.curve_publickey = self._secret, self._public
        made.linger = 0
        # A full queue would hold up the heartbeats of a process that is only busy.
        made.sndhwm = made.rcvhwm = 0
        made.maxmsgsize = PIECE_BYTES + FRAMING_BYTES
        made.handshake_ivl = round(1000 * HANDSHAKE_S)
        made.connect_timeout = round(1000 * self._silent_s)
        made.heartbeat_ivl = round(1000 * self._heartbeat_s)
        made.heartbeat_timeout = round(1000 * max(STALLED_S, self._silent_s))
        made.tcp_maxrt = made.heartbeat_timeout  # with RESEND_S, TCP would give up after 15 s
        return made

    def _admit(self, requests: zmq.Socket) -> None:
        """Answer ZeroMQ's question whether a caller may connect (its RFC 27), until `close`."""
        with requests, contextlib.suppress(zmq.ContextTerminated):
            while True:
                version, number, _, _, _, mechanism, *keys = requests.recv_multipart()
                is_member = mechanism == b"CURVE" and self._admits(keys[0])
                status = b"200" if is_member else b"400"
                user_id = z85.encode(keys[0]) if is_member else b""
                requests.send_multipart([version, number, status, b"", user_id, b""])

    # What each kind of key does in its own way.

    def send(self, target: Listener | str, data: Any, lane: int = 0) -> None:
        """Queue a message. It waits until it can be sent, or until `forget`.

        - data: bytes-like, or a tuple of such parts, which arrive joined. They must not change,
          since the queue refers to them. Only a small first part and pieces below 64 kB are copied
        - lane: each has a connection of its own, so messages keep their order only within it

        Raises UsageError if the hard limit of open files allows no further connection.
        """
        raise NotImplementedError

    def receive(self) -> memoryview | None:
        """Return the next message, aligned for any number; None if there is none at present."""
        raise NotImplementedError

    def _admits(self, public_key: bytes) -> bool:
        """Whether a caller that has proved this key may connect. Another thread calls this."""
        raise NotImplementedError

    # Connections to others.

    def _new_lane(self, place: Address) -> Lane:
        """One that is ready to connect. Raises UsageError if no further file may be opened."""
        try:
            return self._open_lane(place)
        except UsageError:
            if self._gate is None:
                raise
        with self._gate.without_strangers():
            return self._open_lane(place)

    def _open_lane(self, place: Address) -> Lane:
        connections = 1 + sum(map(len, self._outgoing.values()))
        # ZeroMQ's thread says nothing if it cannot connect or accept, so it must find files left.
        taken = count_open_files()
        needed = max(FILES_OF_CONNECTION * connections, taken or 0) + SPARE_FILES
        if taken is None or needed > self._most_files:
            raise self._lack_of_files()
        name = f"inproc://monitor-{next(self._numbers)}"
        try:
            with contextlib.ExitStack() as undo:
                monitor = undo.enter_context(self._context.socket(zmq.PAIR))
                sender = undo.enter_context(self._socket(zmq.DEALER))
                sender.monitor(name, sum(EVENTS) | zmq.EVENT_CONNECTED | zmq.EVENT_CONNECT_RETRIED)
                undo.pop_all()
        except zmq.ZMQError as error:
            if error.errno == errno.EMFILE:  # callers or the user's own files have taken the rest
                raise self._lack_of_files() from None
            raise
        monitor.rcvhwm = 0
        monitor.connect(name)
        sender.curve_serverkey = self._public
        sender.ipv6 = place.ip.version == 6
        return Lane(sender, monitor)

    def _lack_of_files(self) -> UsageError:
        return UsageError(
            f"this process may open only {self._most_files} files, too few for its connections to "
            f"{len(self._outgoing)} others. Raise the hard limit (`ulimit -Hn`): it needs up to "
            f"{2 * FILES_OF_CONNECTION} files for each other process, beside its own"
        )

    def forget(self, target: Listener | str, linger_s: float = 0.0) -> None:
        """Close the connections to a process. What is not sent within `linger_s` is dropped."""
        if isinstance(target, str):
            self._callers.forget(target)
            return
        for lane in self._outgoing.pop(target, {}).values():
            self._close_lane(lane, linger_s)

    def _close_lane(self, lane: Lane, linger_s: float) -> None:
        if lane.sender in self._poller:
            self._poller.unregister(lane.sender)
        lane.close(linger_s)

    def changes(self) -> Iterator[tuple[Listener | str, State]]:
        """What has happened to each lane since the last call. A silent process is forgotten."""
        now = time.monotonic()
        is_due = now >= self._next_hearing
        patience_s = self._silent_s + self._heartbeat_s
        if is_due:
            self._next_hearing = now + self._heartbeat_s / 8
            self._callers.drop_silent(patience_s)
        for name, is_up in self._callers.changes():
            yield name, State.UP if is_up else State.LOST
        for target, lanes in [*self._outgoing.items()]:
            for lane in [*lanes.values()]:
                for state in lane.changes():
                    yield target, state
                if is_due and lane.is_up and has_fallen_silent(lane.file, patience_s):
                    self.forget(target)
                    yield target, State.LOST

    def access_events(self) -> Iterator[AccessEvent]:
        """The refusals since the last call, and what else a member records of its connections."""
        while self._access_events:
            yield self._access_events.popleft()

    # Waiting and closing.

    def wait(self, seconds: float) -> None:
        """Sleep for at most this time, until something arrives or `wake` is called."""
        if self._woken in dict(self._poller.poll(math.ceil(1000 * max(0.0, seconds)))):
            os.eventfd_read(self._woken)

    def wake(self) -> None:
        """End the current or the next `wait`."""
        os.eventfd_write(self._woken, 1)

    def close(self, linger_s: float = 0.0) -> None:
        """Close everything. It waits at most `linger_s` for messages that are not sent yet."""
        for target in [*self._outgoing]:
            self.forget(target, linger_s)
        if self._gate is not None:
            self._gate.close()
        self._inbox.close(round(1000 * linger_s))
        self._context.term()
        NOT_INHERITED.difference_update(self._bound)
        os.close(self._woken)
