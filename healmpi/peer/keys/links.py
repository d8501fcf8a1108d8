"""Carries messages between members that each have their own key.

No message is sent or accepted on a connection until the other end has proved who it is
(handshake.py). A new revocation goes out on all connections, and ends those of its member.
"""

import collections
import secrets
import time
from collections.abc import Iterator, Sequence
from typing import Any

import zmq

from healmpi.peer.keys.certificates import Certificate, Revocation
from healmpi.peer.keys.handshake import (
    NOTE_MARK,
    Introduction,
    Note,
    first_note,
    introduction_in,
)
from healmpi.peer.keys.keyring import Keyring
from healmpi.transport.connection_state import State
from healmpi.transport.identity import Access, Role, is_reachable
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.backlog import Limits
from healmpi.transport.tcp.framing import has_message, read_message, skip_message, write_message
from healmpi.transport.tcp.incoming import INTRODUCTION_S, Incoming
from healmpi.transport.tcp.lane import Callee, Lane
from healmpi.transport.tcp.sockets import Sockets

NO_REDIAL_MS = 10**9
"""ZeroMQ must not use a channel key twice. With -1 it would also drop the last messages."""

FAREWELL_S = 1.0
"""A connection that is refused stays open so long, so that the reason arrives."""

ROUTE_BYTES = 16

NOTES_AT_A_TIME = 64
"""`changes` reads so many of one lane."""

MOST_CONNECTIONS = 64
LARGEST_QUESTION = 2**12
OF_ASKER = Limits(unsent_bytes=2**25, unread_bytes=2**20)
"""Limits for a member whose role is not `train`: its connections, a message, and each backlog.

A download has 4 MB of values under way, and the longest note has 0.2 MB.
"""

REMEMBERED_MOVES = 4096

_Connection = Lane[Callee] | Incoming


class MemberLinks(Sockets[Callee]):
    """See Sockets. address: that of this member, with its name. listen: None if it only dials out."""

    _needs_introduction = True

    def __init__(
        self, listen: Address | None, address: str, keyring: Keyring, silent_s: float, largest: int
    ):
        self._address = address
        self._keyring = keyring
        self._channel_keys: dict[Lane[Callee], str] = {}  # of the lanes that wait for a proof
        self._proved: dict[_Connection, Introduction] = {}
        self._news: dict[Callee, list[State]] = {}
        self._moves = collections.deque[str](maxlen=REMEMBERED_MOVES)  # as they were recorded
        secret = bytes.fromhex(keyring.key.team.secret)
        super().__init__(listen or address, secret, silent_s, largest)

    def _admits(self, public_key: bytes) -> bool:
        """A channel key is new each time. Its signature follows."""
        return True

    def certificate_of(self, address: str) -> Certificate | None:
        """That of this member, or of one that is connected."""
        if address == self._address:
            return self._keyring.key.certificate
        known = {other.identity.address: other.certificate for other in self._proved.values()}
        return known.get(address)

    # Calling.

    def send(self, target: Callee | str, data: Any, lane: int = 0) -> None:
        """Where nobody has listened, each further message causes another call."""
        if self._channel_keys and isinstance(target, Callee):
            self._redial(target)
        super().send(target, data, lane)

    def _redial(self, callee: Callee) -> None:
        lanes = self._outgoing.get(callee, {})
        for number, lane in [*lanes.items()]:
            if lane.must_redial and lane.held is not None and not lane.backlog.excess:
                self._close_lane(lanes.pop(number), 0)
                lanes[number] = self._dial(callee, number)
                lanes[number].opened_at = lane.opened_at
                for frames in lane.held:
                    lanes[number].send(frames)

    def _dial(self, target: Callee, number: int) -> Lane[Callee]:
        lane = self._new_lane(target)
        channel_key, lane.sender.curve_secretkey = zmq.curve_keypair()
        lane.sender.curve_publickey = channel_key
        lane.sender.reconnect_ivl = NO_REDIAL_MS
        # Whoever could guess the route could take over the connection.
        lane.sender.routing_id = secrets.token_hex(ROUTE_BYTES).encode()
        lane.sender.connect(f"tcp://{target.place}")
        note = first_note(self._keyring, "caller", channel_key.decode(), self._address, number)
        lane.send(note.frames)
        lane.held = []
        self._channel_keys[lane] = channel_key.decode()
        self._start_reading(lane)
        return lane

    def rename(self, unnamed: Callee, named: Callee) -> bool:
        """Keep the connections to a place under the name that has answered. Returns if it can."""
        lanes = self._outgoing.get(unnamed, {}).values()
        names = {self._proved[lane].certificate.name for lane in lanes if lane in self._proved}
        if named in self._outgoing or names != {named.name}:
            return False
        for lane in lanes:
            lane.target = named
        self._outgoing[named] = self._outgoing.pop(unnamed)
        self._news.pop(unnamed, None)
        self._news[named] = [State.UP]
        return True

    def forget(self, target: Callee | str, linger_s: float = 0.0) -> None:
        super().forget(target, linger_s)
        if isinstance(target, Callee):
            self._news.pop(target, None)

    def _discard(self, connection: _Connection) -> None:
        self._proved.pop(connection, None)
        if isinstance(connection, Lane):
            self._channel_keys.pop(connection, None)

    # Receiving.

    def _take(
        self, connection: _Connection, source: zmq.Socket, first: zmq.Frame
    ) -> memoryview | None:
        other = self._proved.get(connection)
        if other is None or first.bytes.startswith(NOTE_MARK):
            skip_message(source, first, connection.backlog)
            self._take_note(connection, first.bytes)
            return None
        self.sender = other.identity
        address, role = other.identity
        if isinstance(connection, Incoming) and not is_reachable(address):
            self._callers.hear(address, other.lane, connection)
        largest = self._largest if role is Role.TRAIN else LARGEST_QUESTION
        return read_message(source, first, largest, connection.backlog)

    def _take_note(self, connection: _Connection, frame: bytes) -> None:
        revocations = []
        try:
            note = Note.parse(frame)
            if note.revocations:
                revocations = self._keyring.learn(note.revocations)
            if note.refusal:
                self._take_refusal(connection, note.refusal)
            elif connection not in self._proved:
                self._take_introduction(connection, note)
        except ValueError as error:
            self._refuse(connection, str(error), self._proved.get(connection))
        if revocations:
            self._spread(revocations)

    def _take_introduction(self, connection: _Connection, note: Note) -> None:
        team = self._keyring.key.team
        if isinstance(connection, Incoming):
            other = introduction_in(note, team, "caller", connection.public_key)
        else:
            other = introduction_in(note, team, "listener", self._channel_keys[connection])
        if why := self._keyring.why_void(other.certificate):
            self._refuse(connection, why, other)
        elif isinstance(connection, Incoming):
            self._admit_caller(connection, other)
        else:
            self._admit_listener(connection, other)

    def _admit_caller(self, connection: Incoming, other: Introduction) -> None:
        trains = other.identity.role is Role.TRAIN
        if not trains and self._count_of(other) >= MOST_CONNECTIONS:
            why = f"its key has more than {MOST_CONNECTIONS} connections here"
            self._refuse(connection, why, other)
            return
        own = first_note(
            self._keyring, "listener", connection.public_key, self._address, other.lane
        )
        own = own._replace(revocations=self._revocations_for(other))
        self._inbox.get(zmq.EVENTS)  # ZeroMQ so takes note of the connections that have ended
        if not connection.send(own.frames):  # its descriptor may be a stranger's by now
            connection.is_refused = True
            return
        connection.who = other.identity.address
        self._proved[connection] = other
        self._incoming.admit(connection, self._limits if trains else OF_ASKER)

    def _count_of(self, caller: Introduction) -> int:
        """The open connections that were accepted with its certificate."""
        return sum(
            isinstance(connection, Incoming) and connection.is_open
            for connection, other in self._proved.items()
            if other.certificate == caller.certificate
        )

    def _admit_listener(self, lane: Lane[Callee], other: Introduction) -> None:
        if lane.target.name not in ("", other.certificate.name):
            self._record_move(lane.target, other.certificate.name)
            self._hang_up(lane)
            return
        del self._channel_keys[lane]
        self._proved[lane] = other
        if revocations := self._revocations_for(other):
            _tell(lane, Note(revocations=revocations))
        lane.release()
        news = self._news.setdefault(lane.target, [])
        if State.UP not in news:
            news.append(State.UP)
        if is_reachable(self._address):  # only notes come back, and `changes` looks for those
            self._stop_reading(lane)

    def _record_move(self, callee: Callee, name: str) -> None:
        """A place has passed to another member. The old one is called there again and again."""
        text = f"{name} answers at {callee.place}, and is not sent what is meant for {callee.name}"
        if text not in self._moves:
            self._moves.append(text)
            self._record(Access.REFUSED, str(Callee(callee.place, name)), text)

    # Revocations and refusals.

    def _revocations_for(self, other: Introduction) -> list[str]:
        return [] if other.digest == self._keyring.digest else self._keyring.lines

    def _each_proved(self) -> Iterator[tuple[_Connection, Introduction]]:
        for connection, other in [*self._proved.items()]:
            if connection in self._proved:  # the lanes to one member end together
                yield connection, other

    def _spread(self, revocations: Sequence[Revocation]) -> None:
        for revocation in revocations:
            self._record(Access.REVOKED, revocation.name, str(revocation))
        note = Note(revocations=[revocation.line for revocation in revocations])
        for connection, other in self._each_proved():
            _tell(connection, note)
            if self._keyring.revocation_of(other.certificate):
                self._hang_up(connection)

    def _refuse(self, connection: _Connection, why: str, other: Introduction | None) -> None:
        who = other.identity.address if other else _unproved(connection)
        self._record(Access.REFUSED, who, f"{who} is refused: {why}")
        revocation = other and self._keyring.revocation_of(other.certificate)
        _tell(connection, Note(refusal=why, revocations=[revocation.line] if revocation else []))
        self._hang_up(connection)

    def _take_refusal(self, connection: _Connection, why: str) -> None:
        other = self._proved.get(connection)
        if isinstance(connection, Incoming) and other is None:
            raise ValueError("it has not shown a member's key")
        # Other roles may not write into the log, where they could cover their own refusals.
        has_say = other is None or other.identity.role is Role.TRAIN
        is_shut_out = self._keyring.why_void(self._keyring.key.certificate)  # `changes` raises that
        if has_say and not is_shut_out:
            who = other.identity.address if other else _unproved(connection)
            self._record(Access.REFUSED, who, f"{who} refuses this member: {why}")
        self._hang_up(connection)

    def _hang_up(self, connection: _Connection) -> None:
        if isinstance(connection, Lane):
            self._end_lanes(connection.target, State.REFUSED, FAREWELL_S)
            return
        self._callers.drop(connection)
        self._discard(connection)
        connection.is_refused = True
        connection.close_at = time.monotonic() + FAREWELL_S

    def _end_lanes(self, callee: Callee, state: State, linger_s: float = 0.0) -> None:
        self.forget(callee, linger_s)
        self._news[callee] = [state]

    # The state of the connections.

    def changes(self) -> Iterator[tuple[Callee | str, State]]:
        """As in Sockets. Raises UsageError once this member's key is revoked or has expired."""
        for connection, _ in self._each_proved():
            if isinstance(connection, Lane) and connection.sender not in self._polled:
                self._read_notes(connection)
        self._keyring.check_own()
        for connection, other in self._each_proved():
            if why := self._keyring.why_void(other.certificate):
                self._refuse(connection, why, other)
        for target, state in super().changes():
            if isinstance(target, str):
                yield target, state
            elif state is not State.UP:  # a connection is up only once it is proved
                self._end_lanes(target, state)
        self._end_unproved()
        for lane in self._channel_keys:
            if lane.must_redial:
                self._stop_reading(lane)
        while self._news:
            callee, states = self._news.popitem()
            for state in states:
                yield callee, state

    def _read_notes(self, lane: Lane[Callee]) -> None:
        for _ in range(NOTES_AT_A_TIME):
            if not has_message(lane.sender):
                return
            first = lane.sender.recv(copy=False)
            skip_message(lane.sender, first, lane.backlog)
            if first.bytes.startswith(NOTE_MARK):
                self._take_note(lane, first.bytes)

    def _end_unproved(self) -> None:
        """A member is up once one lane is proved, so nobody else would give up on the other."""
        overdue_at = time.monotonic() - INTRODUCTION_S
        for callee in {lane.target for lane in self._channel_keys if lane.opened_at < overdue_at}:
            self._end_lanes(callee, State.LOST)


def _tell(connection: _Connection, note: Note) -> None:
    if isinstance(connection, Lane):
        write_message(connection.sender, note.frames)  # it passes the messages that are held
    else:
        connection.send(note.frames)


def _unproved(connection: _Connection) -> str:
    """What to call an end that has proved no name."""
    return str(connection.target.place) if isinstance(connection, Lane) else connection.who
