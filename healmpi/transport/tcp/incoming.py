"""The connections that a process has accepted. One socket of ZeroMQ has the messages of all.

Neither a route nor a descriptor's number tells for sure which connection a message is from: a caller
chooses its route, and a number passes to the next connection while old messages still wait. So each
connection gets a serial number in its handshake, which ZeroMQ attaches to its messages as "User-Id".
"""

import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import zmq

from healmpi.transport.tcp.backlog import Backlog, Limits
from healmpi.transport.tcp.borrowed import Descriptor
from healmpi.transport.tcp.framing import has_message, wire_bytes_of, write_message
from healmpi.transport.tcp.gate import Gate

INTRODUCTION_S = 90.0
"""If members have their own keys, a connection ends unless its other end proves one in this time."""

OF_STRANGER = Limits(unsent_bytes=2**20, unread_bytes=2**16)
"""The limits until then. An introduction has 1 kB, and its answer may have all revocations."""

UNKNOWN_CALLER = "a caller"

LONGEST_TURN = 2**17
"""Connections are read in turn, so one has no message left once so many of others have passed."""


@dataclass(slots=True, eq=False)
class Incoming:
    """One accepted connection.

    - who: its other end, for the access log
    - close_at: when it is shut down
    - serial, public_key, route: known from its first message on
    - is_refused: its messages are dropped
    - has_ended: its messages may still wait
    - quiet_since: the count of all messages at its end or its last message, whichever is later
    """

    inbox: zmq.Socket
    backlog: Backlog
    who: str = UNKNOWN_CALLER
    close_at: float = math.inf
    serial: int = 0
    public_key: str = ""
    route: bytes = b""
    is_refused: bool = False
    has_ended: bool = False
    quiet_since: int = 0

    @property
    def is_open(self) -> bool:
        descriptor = self.backlog.descriptor
        return descriptor is not None and descriptor.is_open

    def send(self, frames: Sequence[Any]) -> bool:
        """Queue a message, unless the backlog has passed its limit. False: the route is gone."""
        if self.has_ended:
            return False
        if self.backlog.add_unsent(wire_bytes_of(frames)):
            self.backlog.measure()
        return bool(self.backlog.excess) or write_message(self.inbox, [self.route, *frames])


class IncomingTable:
    """All connections of `inbox`.

    - limits: those of a member
    - gate: tells of the connections that have not sent a whole message yet
    - introduced: the cookies of those that were admitted; None if CURVE is proof enough
    """

    def __init__(self, inbox: zmq.Socket, limits: Limits, needs_introduction: bool):
        self._inbox = inbox
        inbox.router_mandatory = True
        inbox.router_handover = True  # a new connection replaces one whose end has gone unnoticed
        self._limits = limits
        self.gate: Gate | None = None
        self.introduced: set[int] | None = set() if needs_introduction else None
        self._open: dict[Descriptor, Incoming] = {}
        self._heard: dict[str, Incoming] = {}  # by "User-Id"
        self._messages = 0

    def connection_of(self, route: bytes, frame: zmq.Frame) -> Incoming:
        """The one over which a frame has come."""
        user_id = str(frame.get("User-Id"))
        connection = self._heard.get(user_id)
        if connection is None:
            serial, public_key = user_id.split()
            connection = self._claim(int(frame.get(zmq.SRCFD)), int(serial))
            connection.serial = int(serial)
            connection.public_key = public_key
            self._heard[user_id] = connection
        connection.route = route
        self._messages += 1
        connection.quiet_since = self._messages
        return connection

    def _claim(self, file: int, serial: int) -> Incoming:
        """Of two connections that name one descriptor, the earlier one has ended."""
        descriptor = self.gate.descriptor_at(file) if self.gate else Descriptor.of(file)
        known = self._open.get(descriptor) if descriptor else None
        if descriptor is None or (known and known.serial > serial):
            return Incoming(self._inbox, Backlog(self._limits), has_ended=True)
        if known and not known.serial:
            return known
        if known:
            known.backlog.descriptor = None
            self._end(descriptor)
        return self._add(descriptor)

    def _add(self, descriptor: Descriptor) -> Incoming:
        connection = Incoming(self._inbox, Backlog(self._limits, descriptor))
        if self.introduced is None:
            connection.who = f"a member on {descriptor.other_host()}"
        else:
            connection.backlog.limits = OF_STRANGER
            connection.close_at = time.monotonic() + INTRODUCTION_S
        self._open[descriptor] = connection
        return connection

    def _end(self, descriptor: Descriptor) -> None:
        connection = self._open.pop(descriptor)
        connection.has_ended = True
        connection.quiet_since = self._messages
        if self.introduced is not None:
            self.introduced.discard(descriptor.cookie)

    def admit(self, connection: Incoming, limits: Limits) -> None:
        """Note that an open connection is no stranger any more."""
        assert self.introduced is not None
        assert connection.backlog.descriptor is not None
        self.introduced.add(connection.backlog.descriptor.cookie)
        connection.backlog.limits = limits
        connection.close_at = math.inf

    def review(self) -> Iterator[Incoming]:
        """Shut down the connections that are overdue or beyond a limit, and yield the latter."""
        for descriptor in self.gate.arrivals() if self.gate else ():
            if descriptor not in self._open:
                self._add(descriptor)
        now = time.monotonic()
        for descriptor, connection in [*self._open.items()]:
            is_measured = connection.backlog.measure()
            if connection.backlog.excess or now >= connection.close_at:
                connection.is_refused = True
                descriptor.shut_down()
                self._end(descriptor)
            elif not (is_measured or descriptor.is_open):
                self._end(descriptor)
            if connection.backlog.excess:
                yield connection

    def remove_ended(self) -> Iterator[Incoming]:
        """Forget and yield the connections that have ended, and whose messages are read."""
        closed = [
            user_id
            for user_id, connection in self._heard.items()
            if connection.has_ended and not connection.is_open
        ]
        is_drained = not has_message(self._inbox)
        for user_id in closed:
            if is_drained or self._messages > self._heard[user_id].quiet_since + LONGEST_TURN:
                yield self._heard.pop(user_id)
