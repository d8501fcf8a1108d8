"""A connection that this process has opened to one that listens."""

import collections
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import zmq
from zmq.utils.monitor import recv_monitor_message

from healmpi.transport.connection_state import State
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.backlog import Backlog, Limits
from healmpi.transport.tcp.borrowed import RESEND_S, Descriptor, resend_within
from healmpi.transport.tcp.framing import has_message, wire_bytes_of, write_message

STATES: dict[int, State] = {
    zmq.EVENT_HANDSHAKE_SUCCEEDED: State.UP,
    zmq.EVENT_DISCONNECTED: State.LOST,
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL: State.REFUSED,
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: State.REFUSED,
}

EVENTS = sum(STATES) | zmq.EVENT_CONNECTED | zmq.EVENT_CONNECT_RETRIED


class Callee(NamedTuple):
    """Where a member listens. Each name has connections of its own.

    - name: if members have their own keys, who must answer there; '' for any with the role `train`
    """

    place: Address
    name: str = ""

    def __str__(self) -> str:
        return f"{self.name}@{self.place}" if self.name else str(self.place)


def place_of(target: Address | Callee) -> Address:
    return target.place if isinstance(target, Callee) else target


class Lane[Listener: Address | Callee]:
    """One of the connections to `target`.

    - monitor: reports the EVENTS of `sender`
    - file: the descriptor of its latest TCP socket
    - must_redial: a call has failed or ended, and the next one has not got through
    - held: unless it is None, messages wait there until `release`
    """

    def __init__(self, target: Listener, sender: zmq.Socket, monitor: zmq.Socket, limits: Limits):
        self.target = target
        self.sender = sender
        self.backlog = Backlog(limits)
        self.opened_at = time.monotonic()
        self.file = -1
        self.is_up = False
        self.must_redial = False
        self.held: list[Sequence[Any]] | None = None
        self._monitor = monitor
        self._states = collections.deque[State]()

    @property
    def who(self) -> str:
        return str(self.target)

    def send(self, frames: Sequence[Any]) -> None:
        """Queue a message, unless the backlog has passed its limit."""
        if self.backlog.add_unsent(wire_bytes_of(frames)):
            self._read_monitor()
            self.backlog.measure()
        if self.backlog.excess:
            return
        if self.held is None:
            write_message(self.sender, frames)
        else:
            self.held.append(frames)

    def release(self) -> None:
        for frames in self.held or ():
            write_message(self.sender, frames)
        self.held = None

    def changes(self) -> Iterator[State]:
        self._read_monitor()
        while self._states:
            yield self._states.popleft()

    def _read_monitor(self) -> None:
        while has_message(self._monitor):
            report = recv_monitor_message(self._monitor)
            if report["event"] == zmq.EVENT_CONNECTED:
                self.file = int(report["value"])
                self.backlog.descriptor = Descriptor.of(self.file)
                self.must_redial = False
                resend_within(self.file, RESEND_S)
            elif report["event"] == zmq.EVENT_CONNECT_RETRIED:
                self.must_redial = True
            else:
                state = STATES[report["event"]]
                self.is_up = state is State.UP
                self._states.append(state)
                if not (self.is_up or self.backlog.excess):  # the next TCP socket counts from zero
                    self.backlog = Backlog(self.backlog.limits)

    def close(self, linger_s: float) -> None:
        self.is_up = False
        self._states.clear()
        self.sender.monitor(None, 0)
        self.sender.close(round(1000 * linger_s))
        self._monitor.close(0)
