"""The sockets of one process, on which links.py and peer/keys/links.py carry messages.

A process listens on one address, and connects to another process when it first sends to it.
ZeroMQ's own thread writes, reads, reconnects and sends heartbeats, so a process that is busy keeps
its connections, and one that is frozen loses them. What was under way is then lost.

Messages flow one way on a connection, and the heartbeats that count flow the other way: from the
receiver to the sender. So they never wait behind a piece or in a full buffer, however slow the link.
They do wait in the queues of routers, so the sender's patience grows with the round trip.
Only a process that does not listen is answered on its own connections (callers.py). Any byte counts
as a heartbeat there.

The queues have no limit until `limit_queues` sets one. A connection that passes it ends (backlog.py).
"""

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
from collections.abc import Iterator
from typing import Any, ClassVar

import zmq
from zmq.utils import z85

from healmpi.machine.open_files import allow_open_files, count_open_files
from healmpi.settings import UsageError
from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, AccessEvent, Identity
from healmpi.transport.tcp.access_events import AccessEvents
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.backlog import Limits
from healmpi.transport.tcp.borrowed import RESEND_S, has_fallen_silent, resend_within
from healmpi.transport.tcp.callers import Callers
from healmpi.transport.tcp.forks import NOT_INHERITED
from healmpi.transport.tcp.framing import FRAMING_BYTES, PIECE_BYTES, frames_of, skip_message
from healmpi.transport.tcp.gate import Gate
from healmpi.transport.tcp.incoming import Incoming, IncomingTable
from healmpi.transport.tcp.lane import EVENTS, Callee, Lane, place_of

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

AT_A_TIME = 1024
"""After so many notes or dropped messages, `receive` lets its caller do what else is due."""

ZERO_COPY_RECV = 10
"""An option of ZeroMQ since 4.3. Unless it is off, a waiting message of 100 bytes can hold 8 kB."""

HANDSHAKE_S = 60.0
"""A connection that has not proved the key within this time is closed. It takes five round trips."""


class Sockets[Listener: Address | Callee]:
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

    _needs_introduction: ClassVar[bool] = False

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
        with contextlib.suppress(zmq.ZMQError):
            self._context.set(ZERO_COPY_RECV, False)
        self._outgoing: dict[Listener, dict[int, Lane[Listener]]] = {}
        self._polled: dict[zmq.Socket, Lane[Listener]] = {}  # the lanes that `receive` reads
        self._readable = collections.deque[zmq.Socket]()
        self._limits = Limits()
        self._numbers = itertools.count()
        self._woken = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        requests = self._context.socket(zmq.REP)
        requests.bind("inproc://zeromq.zap.01")
        threading.Thread(target=self._admit, args=(requests,), name="keys", daemon=True).start()
        self._inbox = self._socket(zmq.ROUTER)
        self._callers = Callers()
        self._incoming = IncomingTable(self._inbox, self._limits, self._needs_introduction)
        self.sender: Identity | None = None
        self._access_events = AccessEvents()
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
                record = self._access_events.record
                introduced = self._incoming.introduced
                self._incoming.gate = Gate(self._inbox, f"tcp://{listen}", record, introduced)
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
            for serial in itertools.count(1):
                version, number, _, _, _, mechanism, *keys = requests.recv_multipart()
                is_member = mechanism == b"CURVE" and self._admits(keys[0])
                status = b"200" if is_member else b"400"
                user_id = b"%d %s" % (serial, z85.encode(keys[0])) if is_member else b""
                requests.send_multipart([version, number, status, b"", user_id, b""])

    def limit_queues(self, most_bytes: int) -> None:
        """From now on, `changes` ends a connection on which more bytes wait in one direction."""
        self._limits.unsent_bytes = most_bytes
        self._limits.unread_bytes = most_bytes

    # Messages.

    def send(self, target: Listener | str, data: Any, lane: int = 0) -> None:
        """Queue a message. It waits until it can be sent, or until `forget`.

        - data: bytes-like, or a tuple of such parts, which arrive joined. They must not change,
          since the queue refers to them. Only a small first part and pieces below 64 kB are copied
        - lane: each has a connection of its own, so messages keep their order only within it

        Raises UsageError if the hard limit of open files allows no further connection.
        """
        frames = frames_of(data)
        if isinstance(target, str):
            self._callers.send(target, frames, lane)
            return
        lanes = self._outgoing.setdefault(target, {})
        if lane not in lanes:
            lanes[lane] = self._dial(target, lane)
        lanes[lane].send(frames)

    def receive(self) -> memoryview | None:
        """Return the next message, aligned for any number; None if there is none at present."""
        for _ in range(AT_A_TIME):
            source = self._next_readable() if self._polled else self._inbox
            if source is None:
                return None
            try:
                message = self._read(source)
            except zmq.Again:
                return None
            if message is not None:
                return message
        return None

    def _next_readable(self) -> zmq.Socket | None:
        """The sockets take turns, so a flood on one holds up no other."""
        if not self._readable:
            ready = (source for source, _ in self._poller.poll(0))
            self._readable.extend(source for source in ready if isinstance(source, zmq.Socket))
        return self._readable.popleft() if self._readable else None

    def _read(self, source: zmq.Socket) -> memoryview | None:
        """Take one message. None: it is dropped, or a note. Raises zmq.Again."""
        if source is not self._inbox:
            return self._take(self._polled[source], source, source.recv(zmq.NOBLOCK, copy=False))
        route = source.recv(zmq.NOBLOCK)
        first = source.recv(copy=False)
        connection = self._incoming.connection_of(route, first)
        if connection.is_refused:
            skip_message(source, first, connection.backlog)
            return None
        return self._take(connection, source, first)

    # What each kind of key does in its own way.

    def _dial(self, target: Listener, number: int) -> Lane[Listener]:
        """Connect the lane with this number."""
        raise NotImplementedError

    def _take(
        self, connection: Lane[Listener] | Incoming, source: zmq.Socket, first: zmq.Frame
    ) -> memoryview | None:
        """Read the rest of a message from `source`. None: it is not for the user."""
        raise NotImplementedError

    def _discard(self, connection: Lane[Listener] | Incoming) -> None:
        """Forget what is known of a connection that will not be read again."""

    def _admits(self, public_key: bytes) -> bool:
        """Whether a caller that has proved this key may connect. Another thread calls this."""
        raise NotImplementedError

    # Connections to others.

    def _new_lane(self, target: Listener) -> Lane[Listener]:
        """One that is ready to connect. Raises UsageError if no further file may be opened."""
        try:
            return self._open_lane(target)
        except UsageError:
            if self._incoming.gate is None:
                raise
        with self._incoming.gate.without_strangers():
            return self._open_lane(target)

    def _open_lane(self, target: Listener) -> Lane[Listener]:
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
                sender.monitor(name, EVENTS)
                undo.pop_all()
        except zmq.ZMQError as error:
            if error.errno == errno.EMFILE:  # callers or the user's own files have taken the rest
                raise self._lack_of_files() from None
            raise
        monitor.rcvhwm = 0
        monitor.connect(name)
        sender.curve_serverkey = self._public
        sender.ipv6 = place_of(target).ip.version == 6
        return Lane(target, sender, monitor, self._limits)

    def _start_reading(self, lane: Lane[Listener]) -> None:
        self._polled[lane.sender] = lane
        self._poller.register(lane.sender, zmq.POLLIN)

    def _stop_reading(self, lane: Lane[Listener]) -> None:
        if self._polled.pop(lane.sender, None):
            self._poller.unregister(lane.sender)
            self._readable.clear()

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

    def _close_lane(self, lane: Lane[Listener], linger_s: float) -> None:
        self._stop_reading(lane)
        self._discard(lane)
        lane.close(linger_s)

    def changes(self) -> Iterator[tuple[Listener | str, State]]:
        """What has happened to each lane since the last call.

        A process is forgotten if it is silent, or if its backlog has passed the limit.
        """
        now = time.monotonic()
        is_due = now >= self._next_hearing
        patience_s = self._silent_s + self._heartbeat_s
        if is_due:
            self._next_hearing = now + self._heartbeat_s / 8
            self._review_incoming()
            self._callers.drop_silent(patience_s)
        for name, is_up in self._callers.changes():
            yield name, State.UP if is_up else State.LOST
        for target, lanes in [*self._outgoing.items()]:
            for lane in [*lanes.values()]:
                for state in lane.changes():
                    yield target, state
                if is_due and not lane.sender.closed and self._must_end(lane, patience_s):
                    self.forget(target)
                    yield target, State.LOST

    def _review_incoming(self) -> None:
        for connection in self._incoming.review():
            self._record_excess(connection)
            self._callers.drop(connection)
        for connection in self._incoming.remove_ended():
            self._discard(connection)

    def _must_end(self, lane: Lane[Listener], patience_s: float) -> bool:
        lane.backlog.measure()
        if lane.backlog.excess:
            self._record_excess(lane)
            return True
        return lane.is_up and has_fallen_silent(lane.file, patience_s)

    def _record_excess(self, connection: Lane[Listener] | Incoming) -> None:
        who = connection.who
        self._record(Access.REFUSED, who, f"{who} is disconnected: {connection.backlog.excess}")

    def _record(self, kind: Access, who: str, text: str) -> None:
        self._access_events.record(AccessEvent(kind, who, text))

    def access_events(self) -> Iterator[AccessEvent]:
        """The refusals since the last call, and what else a member records of its connections."""
        return iter(self._access_events.take())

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
        if self._incoming.gate is not None:
            self._incoming.gate.close()
        self._inbox.close(round(1000 * linger_s))
        self._context.term()
        NOT_INHERITED.difference_update(self._bound)
        os.close(self._woken)
