"""Carries messages between members that each have their own key.

No message is sent or accepted on a connection until the other end has proved who it is
(handshake.py). A new revocation goes out on all connections, and ends those of its member.
"""

from __future__ import annotations

import collections
import contextlib
import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import zmq

from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, AccessEvent, Role, is_reachable
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.borrowed import Descriptor
from healmpi.transport.tcp.framing import frames_of, read_message, skip_message
from healmpi.transport.tcp.members.certificates import Revocation
from healmpi.transport.tcp.members.handshake import (
    NOTE_MARK,
    Introduction,
    Note,
    first_note,
    introduction_in,
)
from healmpi.transport.tcp.members.keyring import Keyring
from healmpi.transport.tcp.sockets import Lane, Sockets

NO_REDIAL_MS = 10**9
"""ZeroMQ must not use a channel key twice. With -1 it would also drop the last messages."""

FAREWELL_S = 1.0
"""A connection that is refused stays open so long, so that the reason arrives."""

ROUTE_BYTES = 16

AT_A_TIME = 64
"""After so many notes or dropped messages, `receive` lets its caller do what else is due."""

MOST_CONNECTIONS = 64
LARGEST_QUESTION = 2**12
"""Limits for a member whose role is not `train`: its connections, and the bytes of a message."""

UNKNOWN_CALLER = "a caller"


class Callee(NamedTuple):
    """Where a member listens. name: who must answer there; '' for any with the role `train`."""

    place: Address
    name: str = ""


@dataclass(slots=True)
class _Outgoing:
    """A connection that this member has opened. held: messages that wait for the other's proof."""

    callee: Callee
    lane: Lane
    channel_key: str
    held: list[Sequence[Any]] = field(default_factory=list)
    other: Introduction | None = None


@dataclass(slots=True)
class _Incoming:
    """A connection that it has accepted.

    - descriptor: None once it has ended. Its messages may still wait
    - refused_at: None unless it is about to be closed
    """

    route: bytes
    channel_key: str
    descriptor: Descriptor | None
    other: Introduction | None = None
    refused_at: float | None = None


_Connection = _Outgoing | _Incoming


class MemberLinks(Sockets[Callee]):
    """See Sockets. address: that of this member, with its name. listen: None if it only dials out."""

    def __init__(
        self, listen: Address | None, address: str, keyring: Keyring, silent_s: float, largest: int
    ):
        self._address = address
        self._keyring = keyring
        self._dialled: dict[zmq.Socket, _Outgoing] = {}
        self._accepted: dict[bytes, _Incoming] = {}  # by route
        self._readable = collections.deque[zmq.Socket]()
        self._news: dict[Callee, State] = {}
        secret = bytes.fromhex(keyring.key.team.secret)
        super().__init__(listen or address, secret, silent_s, largest)

    def _admits(self, public_key: bytes) -> bool:
        """A channel key is new each time. Its signature follows."""
        return True

    # Sending.

    def send(self, target: Callee | str, data: Any, lane: int = 0) -> None:
        frames = frames_of(data)
        if isinstance(target, str):
            self._callers.send(target, frames, lane)
            return
        opened = self._outgoing.get(target, {}).get(lane)
        connection = self._dialled[opened.sender] if opened else self._dial(target, lane)
        if connection.other is None:
            connection.held.append(frames)
        else:
            connection.lane.send(frames)

    def _dial(self, callee: Callee, number: int) -> _Outgoing:
        lane = self._new_lane(callee.place)
        channel_key, lane.sender.curve_secretkey = zmq.curve_keypair()
        lane.sender.curve_publickey = channel_key
        lane.sender.reconnect_ivl = NO_REDIAL_MS
        # Whoever could guess the route could take over the connection.
        lane.sender.routing_id = secrets.token_hex(ROUTE_BYTES).encode()
        lane.sender.connect(f"tcp://{callee.place}")
        connection = _Outgoing(callee, lane, channel_key.decode())
        note = first_note(self._keyring, "caller", connection.channel_key, self._address, number)
        lane.send(note.frames)
        self._poller.register(lane.sender, zmq.POLLIN)
        self._outgoing.setdefault(callee, {})[number] = lane
        self._dialled[lane.sender] = connection
        return connection

    def _tell(self, connection: _Connection, note: Note) -> None:
        if isinstance(connection, _Outgoing):
            connection.lane.send(note.frames)
            return
        self._inbox.get(zmq.EVENTS)  # ZeroMQ so takes note of the connections that have ended
        if not self._callers.has_sent(connection.route, note.frames):
            connection.descriptor = None  # its number may have passed to another socket before

    def rename(self, unnamed: Callee, named: Callee) -> bool:
        """Keep the connections to a place under the name that has answered. Returns if it can."""
        lanes = self._outgoing.get(unnamed, {})
        connections = [self._dialled[lane.sender] for lane in lanes.values()]
        proved = filter(None, (connection.other for connection in connections))
        if named in self._outgoing or {other.certificate.name for other in proved} != {named.name}:
            return False
        for connection in connections:
            connection.callee = named
        self._outgoing[named] = self._outgoing.pop(unnamed)
        self._news.pop(unnamed, None)
        self._news[named] = State.UP
        return True

    def forget(self, target: Callee | str, linger_s: float = 0.0) -> None:
        super().forget(target, linger_s)
        if isinstance(target, Callee):
            self._news.pop(target, None)

    def _close_lane(self, lane: Lane, linger_s: float) -> None:
        del self._dialled[lane.sender]
        super()._close_lane(lane, linger_s)

    # Receiving.

    def receive(self) -> memoryview | None:
        for _ in range(AT_A_TIME):
            if not self._readable:
                ready = (source for source, _ in self._poller.poll(0))
                self._readable.extend(source for source in ready if isinstance(source, zmq.Socket))
            if not self._readable:
                return None
            with contextlib.suppress(zmq.Again):
                if (message := self._read(self._readable.popleft())) is not None:
                    return message
        return None

    def _read(self, source: zmq.Socket) -> memoryview | None:
        """Take one message or note. Raises zmq.Again."""
        if source.closed:
            return None
        connection, first = self._first_frame(source)
        if connection.other and not first.startswith(NOTE_MARK):
            self.sender = connection.other.identity
            largest = self._largest if self.sender.role is Role.TRAIN else LARGEST_QUESTION
            return read_message(source, first, largest)
        skip_message(source)
        if isinstance(connection, _Outgoing) or connection.refused_at is None:
            self._take_note(connection, first)
        return None

    def _first_frame(self, source: zmq.Socket) -> tuple[_Connection, bytes]:
        if source is not self._inbox:
            return self._dialled[source], source.recv(zmq.NOBLOCK)
        route = source.recv(zmq.NOBLOCK)
        frame = source.recv(copy=False)
        file = int(frame.get(zmq.SRCFD))
        if route not in self._accepted:
            self._accepted[route] = _Incoming(route, str(frame.get("User-Id")), Descriptor.of(file))
        connection = self._accepted[route]
        if (other := connection.other) and not is_reachable(other.identity.address):
            self._callers.hear(other.identity.address, other.lane, route, file)
        return connection, frame.bytes

    def _take_note(self, connection: _Connection, frame: bytes) -> None:
        revocations = []
        try:
            note = Note.parse(frame)
            revocations = self._keyring.learn(note.revocations)
            if note.refusal:
                self._take_refusal(connection, note.refusal)
            elif connection.other is None and isinstance(connection, _Incoming):
                self._admit_caller(connection, note)
            elif connection.other is None and isinstance(connection, _Outgoing):
                self._admit_listener(connection, note)
        except ValueError as error:
            self._refuse(connection, str(error))
        if revocations:
            self._spread(revocations)

    def _admit_caller(self, connection: _Incoming, note: Note) -> None:
        other = introduction_in(note, self._keyring.key.team, "caller", connection.channel_key)
        connection.other = other
        if why := self._keyring.why_void(other.certificate):
            raise ValueError(why)
        if other.identity.role is not Role.TRAIN and self._count_of(other) > MOST_CONNECTIONS:
            raise ValueError(f"its key has more than {MOST_CONNECTIONS} connections here")
        own = first_note(
            self._keyring, "listener", connection.channel_key, self._address, other.lane
        )
        self._tell(connection, own._replace(revocations=self._revocations_for(other)))

    def _count_of(self, caller: Introduction) -> int:
        """The open connections that were accepted with its certificate."""
        return sum(
            connection.other.certificate == caller.certificate and connection.descriptor.is_open
            for connection in self._accepted.values()
            if connection.other and connection.descriptor
        )

    def _admit_listener(self, connection: _Outgoing, note: Note) -> None:
        other = introduction_in(note, self._keyring.key.team, "listener", connection.channel_key)
        connection.other = other
        if why := self._keyring.why_void(other.certificate):
            raise ValueError(why)
        if connection.callee.name not in ("", other.certificate.name):
            self._hang_up(connection)  # the place has passed to another member
            return
        if revocations := self._revocations_for(other):
            self._tell(connection, Note(revocations=revocations))
        for frames in connection.held:
            connection.lane.send(frames)
        connection.held = []
        self._news[connection.callee] = State.UP
        if is_reachable(self._address):  # only notes come back, and `changes` looks for those
            self._poller.unregister(connection.lane.sender)

    # Revocations and refusals.

    def _revocations_for(self, other: Introduction) -> list[str]:
        return [] if other.digest == self._keyring.digest else self._keyring.lines

    def _proved(self) -> Iterator[tuple[_Connection, Introduction]]:
        connections: list[_Connection] = [*self._dialled.values(), *self._accepted.values()]
        for connection in connections:
            is_closed = isinstance(connection, _Outgoing) and connection.lane.sender.closed
            if connection.other and not is_closed:
                yield connection, connection.other

    def _spread(self, revocations: Sequence[Revocation]) -> None:
        for revocation in revocations:
            self._record(Access.REVOKED, revocation.name, str(revocation))
        note = Note(revocations=[revocation.line for revocation in revocations])
        for connection, other in self._proved():
            self._tell(connection, note)
            if self._keyring.revocation_of(other.certificate):
                self._hang_up(connection)

    def _refuse_expired(self) -> None:
        for connection, other in self._proved():
            if why := self._keyring.why_void(other.certificate):
                self._refuse(connection, why)

    def _refuse(self, connection: _Connection, why: str) -> None:
        who = _who_is(connection)
        self._record(Access.REFUSED, who, f"{who} is refused: {why}")
        revocation = connection.other and self._keyring.revocation_of(connection.other.certificate)
        self._tell(
            connection, Note(refusal=why, revocations=[revocation.line] if revocation else [])
        )
        self._hang_up(connection)

    def _take_refusal(self, connection: _Connection, why: str) -> None:
        if isinstance(connection, _Incoming) and connection.other is None:
            raise ValueError("it has not shown a member's key")
        if not self._keyring.why_void(self._keyring.key.certificate):  # `changes` raises that
            who = _who_is(connection)
            self._record(Access.REFUSED, who, f"{who} refuses this member: {why}")
        self._hang_up(connection)

    def _hang_up(self, connection: _Connection) -> None:
        if isinstance(connection, _Outgoing):
            self.forget(connection.callee, FAREWELL_S)
            self._news[connection.callee] = State.REFUSED
            return
        self._drop_route(connection)
        connection.other = None
        connection.refused_at = time.monotonic()

    def _drop_route(self, connection: _Incoming) -> None:
        if connection.other:
            self._callers.drop_route(connection.other.identity.address, connection.route)

    def _record(self, kind: Access, who: str, text: str) -> None:
        self._access_events.append(AccessEvent(kind, who, text))

    # The state of the connections.

    def changes(self) -> Iterator[tuple[Callee | str, State]]:
        """As in Sockets. Raises UsageError once this member's key is revoked or has expired."""
        for source in [*self._dialled]:
            if source not in self._poller:
                with contextlib.suppress(zmq.Again):
                    self._read(source)
        self._keyring.check_own()
        self._refuse_expired()
        self._close_refused()
        for target, state in super().changes():
            if isinstance(target, str):
                yield target, state
            elif state is not State.UP:  # a connection is up only once it is proved
                self.forget(target)
                self._news[target] = state
        self._redial()
        while self._news:
            yield self._news.popitem()

    def _close_refused(self) -> None:
        """Also forget the callers whose connections have ended, once their messages are read."""
        overdue_at = time.monotonic() - FAREWELL_S
        ended = []
        for route, connection in self._accepted.items():
            if connection.descriptor is None or not connection.descriptor.is_open:
                ended.append(route)
            elif connection.refused_at is not None and connection.refused_at < overdue_at:
                connection.descriptor.shut_down()
        is_drained = not self._inbox.poll(0)
        for route in ended:
            if is_drained or self._accepted[route].other is None:
                self._drop_route(self._accepted.pop(route))

    def _redial(self) -> None:
        """Call again where nobody has listened."""
        for callee, lanes in self._outgoing.items():
            for number, lane in [*lanes.items()]:
                if lane.must_redial:
                    held = self._dialled[lane.sender].held
                    self._close_lane(lanes.pop(number), 0)
                    self._dial(callee, number).held = held


def _who_is(connection: _Connection) -> str:
    if connection.other:
        return connection.other.identity.address
    return str(connection.callee.place) if isinstance(connection, _Outgoing) else UNKNOWN_CALLER
