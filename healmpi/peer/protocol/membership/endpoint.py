"""Sends and receives the messages of one member, and counts their bytes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

import numpy as np

from healmpi.algorithms.numbered_round.messages import Control
from healmpi.peer import options
from healmpi.peer.protocol.environment import LARGE, SMALL, Environment, is_reachable
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.messages import (
    Batch,
    Body,
    Envelope,
    Header,
    Piece,
    RoundMessage,
    StatusReply,
    StatusRequest,
)
from healmpi.peer.protocol.serializer import deserialize, serialize
from healmpi.transport.wire import WireError

BATCH_MESSAGES = 256
"""After so many messages the member does what else is due, however many are waiting."""

EMPTY_TABLE = "[0]"
"""The progress table of a member without a team."""


class Send(Protocol):
    """Sends a message now. header: replaces the one that describes the member."""

    def __call__(self, to: Contact, body: Body, header: Header | None = None) -> None: ...


class Endpoint:
    """A member's end of its transport. The counts leave out the traffic of `healmpi status`."""

    def __init__(self, environment: Environment, peer_table: PeerTable):
        self._transport = environment.transport
        self._event_log = environment.event_log
        self._peer_table = peer_table
        self.bytes_sent = 0
        self.bytes_received = 0

    def receive(self) -> Iterator[Envelope]:
        """Yield a batch of the messages that have arrived."""
        for _ in range(BATCH_MESSAGES):
            if (data := self._transport.receive()) is None:
                return
            try:
                envelope = deserialize(data)
            except WireError:  # such as the empty message that opens a lane
                continue
            length = 0 if isinstance(envelope.body, StatusRequest) else memoryview(data).nbytes
            self.bytes_received += length
            if self._event_log:
                self._event_log.bytes_received += length
            yield envelope

    def discard_arrivals(self) -> None:
        while self._transport.receive() is not None:
            pass

    def send(self, to: Contact, envelope: Envelope, now: int, answer_ticks: int = 0) -> None:
        """Send a message, and keep its connection for the time that the answer may take."""
        data = serialize(envelope)
        length = sum(memoryview(buffer).nbytes for buffer in data)
        self.bytes_sent += length
        if self._event_log:
            self._event_log.bytes_sent += length
        lane = LARGE if _is_data(envelope.body) else SMALL
        self._peer_table.send(to, data, lane, now, CONNECT_TIMEOUT_TICKS + answer_ticks)

    def send_status(self, asker: str, header: Header, progress_table: str = EMPTY_TABLE) -> None:
        """Answer `healmpi status` on its own connection, without making it a contact."""
        node = self._transport.id_of(asker)
        if node is not None and not is_reachable(asker) and not self._peer_table.get(node):
            reply = Envelope(header, StatusReply(progress_table, options.PROTOCOL))
            self._transport.send(asker, serialize(reply), SMALL)
            self._transport.forget(asker)


def _is_data(body: Body) -> bool:
    if isinstance(body, Batch):
        return not isinstance(body.messages[0], Control)
    if isinstance(body, RoundMessage):
        return type(body.message.payload) is np.ndarray
    return isinstance(body, Piece)
