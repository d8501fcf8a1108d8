"""Limits the descriptors of *strangers*: connections that have not proved the key.

ZeroMQ accepts all that come, and cannot be told to close one. So a thread watches the listener, and
shuts strangers down when they are too many. A member begins as a stranger too, so those go first
whose host has the most, and of these the oldest.

If members have their own keys, a revoked one still passes CURVE. A connection is then a stranger
until it has introduced itself. incoming.py limits its time and its bytes.
"""

import collections
import contextlib
import logging
import os
import resource
import socket
import struct
import threading
import time
from collections.abc import Callable, Container, Iterator
from typing import NamedTuple

import zmq
from zmq.utils.monitor import recv_monitor_message

from healmpi.machine.open_files import count_open_files
from healmpi.transport.identity import Access, AccessEvent
from healmpi.transport.tcp.borrowed import Descriptor, borrow, cookie_of

LOG = logging.getLogger("healmpi.peer.gate")

MOST_STRANGERS = 2048
SHARE_OF_FILES = 0.25
"""Strangers may have this share of the descriptors that the process does not use otherwise."""

TCP_INFO = struct.Struct("=44xI72xQ")
"""Of Linux's tcp_info: last_data_sent in ms, and bytes_acked."""

UNPROVED_BYTES = 64 + 170 + 16
"""The most that a stranger is sent: the greeting, WELCOME and ERROR (ZeroMQ's RFCs 23 and 26).

READY is longer than ERROR. ZeroMQ itself does not say which connection has passed its handshake.
"""

EVENTS = (
    zmq.EVENT_LISTENING
    | zmq.EVENT_ACCEPTED
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)

BURST = 32
"""If more events wait, nothing is accepted until the thread has caught up."""

UNCOUNTED = 8
"""The open files are counted after so many events."""

CLOSING_S = 2.0
"""Longest wait for ZeroMQ to close what was shut down."""

CLOSING_POLL_S = 0.001

WARNING_S = 60.0
"""Least time between two equal warnings."""

WRONG_KEY = (
    "a caller at port %d has another key, and is refused; if it belongs to this team, "
    "give it a copy of the shared key, or an invitation by the same owner"
)
CROWDED = "many connections at port %d have not proved the key; the oldest are being closed"


class _Stranger(NamedTuple):
    """waited_ms: since it was last sent something; once it gets heartbeats, since it came."""

    file: int
    host: str
    waited_ms: int


class Gate:
    """Binds a socket, and guards it. It must be closed before that socket. Raises zmq.ZMQError.

    - record: its thread calls this for each caller that has another key
    - introduced: the cookies of the connections that are no strangers; None: all that passed CURVE
    """

    def __init__(
        self,
        inbox: zmq.Socket,
        endpoint: str,
        record: Callable[[AccessEvent], None],
        introduced: Container[int] | None,
    ):
        self._record = record
        self._introduced = introduced
        self._accepted_at: dict[int, float] = {}  # by descriptor
        self._arrivals: set[int] = set()
        with contextlib.ExitStack() as undo:
            self._monitor = undo.enter_context(inbox.context.socket(zmq.PAIR))
            inbox.monitor("inproc://gate", EVENTS)
            undo.callback(inbox.monitor, None, 0)
            self._monitor.rcvhwm = 0  # a full queue would stop ZeroMQ's thread
            self._monitor.connect("inproc://gate")
            self._stand_in = undo.enter_context(_listener_without_callers())
            self._pinned = os.dup(self._stand_in.fileno())
            undo.callback(os.close, self._pinned)
            self._stop = os.eventfd(0, os.EFD_CLOEXEC)
            undo.callback(os.close, self._stop)
            inbox.bind(endpoint)
            self._file = self._listening_file()
            self._listener = os.dup(self._file)
            undo.callback(os.close, self._listener)
            self._resources = undo.pop_all()
        with borrow(self._listener) as listener:
            self._family = listener.family
            self._host, self._port = listener.getsockname()[:2]
        self._own_files = 0  # those that were no strangers at the last count
        self._uncounted = 0
        self._next_warnings: dict[str, float] = {}
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._watch, name="gate", daemon=True)
        self._thread.start()

    def _listening_file(self) -> int:
        while True:  # `bind` has queued this event
            report = recv_monitor_message(self._monitor)
            if report["event"] == zmq.EVENT_LISTENING:
                return int(report["value"])

    def close(self) -> None:
        os.eventfd_write(self._stop, 1)
        self._thread.join()  # its other waits have deadlines
        self._resources.close()

    def arrivals(self) -> Iterator[Descriptor]:
        """The open connections that were accepted since the last call."""
        for _ in range(len(self._arrivals)):
            if descriptor := self.descriptor_at(self._arrivals.pop()):
                yield descriptor

    def descriptor_at(self, file: int) -> Descriptor | None:
        """None unless the number is still that of a connection to this port."""
        with contextlib.suppress(OSError), borrow(file) as connection:
            descriptor = Descriptor(file, cookie_of(connection))
            if self._is_at_port(connection):
                return descriptor
        return None

    def _is_at_port(self, connection: socket.socket) -> bool:
        address = connection.getsockname()
        if connection.family != self._family or not isinstance(address, tuple):
            return False
        host, port = address[:2]
        return port == self._port and self._host in (host, "0.0.0.0", "::")

    @contextlib.contextmanager
    def without_strangers(self) -> Iterator[None]:
        """Close all strangers, and accept none until the end of the block."""
        with self._paused():
            self._evict(self._strangers())
            yield

    @contextlib.contextmanager
    def _paused(self) -> Iterator[None]:
        """ZeroMQ finds nothing to accept. Callers wait in the kernel, without a descriptor."""
        with self._lock:
            os.dup2(self._stand_in.fileno(), self._file, inheritable=False)
            try:
                yield
            finally:
                os.dup2(self._listener, self._file, inheritable=False)

    # The thread.

    def _watch(self) -> None:
        poller = zmq.Poller()
        poller.register(self._monitor, zmq.POLLIN)
        poller.register(self._stop, zmq.POLLIN)
        while self._stop not in dict(poller.poll()):  # `close` ends this wait
            is_behind = all(self._take_event() for _ in range(BURST))
            if self._uncounted < UNCOUNTED:
                continue
            self._uncounted = 0
            if is_behind or self._may_be_crowded():
                with self._paused():
                    while self._take_event():  # they end, since nothing is accepted
                        pass
                    self._thin_out()

    def _take_event(self) -> bool:
        """Returns whether there was one."""
        try:
            report = recv_monitor_message(self._monitor, zmq.NOBLOCK)
        except zmq.Again:
            return False
        self._uncounted += 1
        if report["event"] == zmq.EVENT_ACCEPTED:
            file = int(report["value"])
            self._accepted_at[file] = time.monotonic()
            self._arrivals.add(file)
        cannot_be_decrypted = report["value"] == zmq.PROTOCOL_ERROR_ZMTP_CRYPTOGRAPHIC
        if cannot_be_decrypted or report["event"] == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            self._record(AccessEvent(Access.REFUSED, "", "a caller with another key is refused"))
            self._warn(WRONG_KEY)
        return True

    def _warn(self, text: str) -> None:
        now = time.monotonic()
        if now >= self._next_warnings.get(text, now):
            self._next_warnings[text] = now + WARNING_S
            LOG.warning(text, self._port)

    def _room(self) -> int:
        """The number of strangers that are allowed."""
        free = max(0, _most_files() - self._own_files)
        return min(MOST_STRANGERS, int(SHARE_OF_FILES * free))

    def _may_be_crowded(self) -> bool:
        taken = _taken_files()
        self._own_files = min(self._own_files, taken)
        return taken - self._own_files > self._room()

    def _thin_out(self) -> None:
        """It frees half of the room, so that not each new connection causes a search."""
        if not self._may_be_crowded():
            return
        strangers = self._strangers()
        taken = _taken_files()
        self._own_files = max(0, taken - len(strangers))
        if len(strangers) > self._room():
            of_host = collections.Counter(one.host for one in strangers)
            strangers.sort(key=lambda one: (of_host[one.host], one.waited_ms))
            self._evict(strangers[self._room() // 2 :])
            self._warn(CROWDED)

    # Strangers. All this works without a free descriptor.

    def _strangers(self) -> list[_Stranger]:
        try:
            files = [*map(int, os.listdir("/proc/self/fd"))]
        except OSError:
            files = [*range(_most_files())]
        return [*filter(None, map(self._stranger_at, files))]

    def _stranger_at(self, file: int) -> _Stranger | None:
        # The error says that it is no TCP connection, or no longer.
        with contextlib.suppress(OSError), borrow(file) as connection:
            if not self._is_at_port(connection):
                return None
            facts = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO.size)
            if len(facts) < TCP_INFO.size:  # before Linux 4.1
                return None
            waited_ms, bytes_sent = TCP_INFO.unpack(facts)
            if bytes_sent <= UNPROVED_BYTES:
                return _Stranger(file, connection.getpeername()[0], waited_ms)
            if self._introduced is not None and cookie_of(connection) not in self._introduced:
                now = time.monotonic()
                age_s = now - self._accepted_at.get(file, now)
                return _Stranger(file, connection.getpeername()[0], round(1000 * age_s))
        return None

    def _evict(self, strangers: list[_Stranger]) -> None:
        for stranger in strangers:
            self._shut_down(stranger.file)
        deadline = time.monotonic() + CLOSING_S
        for stranger in strangers:
            while self._stranger_at(stranger.file) and time.monotonic() < deadline:
                time.sleep(CLOSING_POLL_S)

    def _shut_down(self, file: int) -> None:
        """It judges a duplicate, since the number may pass to another socket at any time."""
        with contextlib.suppress(OSError):  # it has ended by itself
            os.dup2(file, self._pinned, inheritable=False)
            if self._stranger_at(self._pinned):
                with borrow(self._pinned) as connection:
                    connection.shutdown(socket.SHUT_RDWR)
        os.dup2(self._stand_in.fileno(), self._pinned, inheritable=False)


def _most_files() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def _taken_files() -> int:
    taken = count_open_files()
    return _most_files() if taken is None else taken


def _listener_without_callers() -> socket.socket:
    """`accept` always fails on it with EAGAIN. Most other errors make ZeroMQ end the process."""
    listener = socket.socket(socket.AF_UNIX)
    listener.setblocking(False)
    listener.shutdown(socket.SHUT_RD)
    listener.bind("")
    listener.listen()
    return listener
