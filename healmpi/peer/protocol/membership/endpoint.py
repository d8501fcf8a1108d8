"""Sends and receives the messages of one member, and counts their bytes."""

from collections.abc import Iterator
from typing import Protocol

import numpy as np

from healmpi.peer.protocol import description
from healmpi.peer.protocol.environment import LARGE, SMALL, Environment
from healmpi.peer.protocol.membership.access_log import AccessLog
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.membership.roles import Forbidden, permitted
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
from healmpi.peer.round.messages import Control, Replay, State
from healmpi.transport.identity import Access, AccessEvent, Role, is_reachable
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
        self.access_log = AccessLog(environment)
        self.bytes_sent = 0
        self.bytes_received = 0

    def receive(self, now: int) -> Iterator[Envelope]:
        """Yield a batch of the messages that have arrived, and that their senders may send."""
        for _ in range(BATCH_MESSAGES):
            if (data := self._transport.receive()) is None:
                return
            try:
                envelope = self._checked(deserialize(data), now)
            except WireError:  # such as the empty message that opens a lane
                continue
            if envelope is None:
                continue
            length = 0 if isinstance(envelope.body, StatusRequest) else memoryview(data).nbytes
            self.bytes_received += length
            if self._event_log:
                self._event_log.bytes_received += length
            yield envelope

    def _checked(self, envelope: Envelope, now: int) -> Envelope | None:
        """Hold a message against what its connection has proved. None: it is refused."""
        if (sender := self._transport.sender) is None:
            return envelope
        try:
            envelope = permitted(envelope, sender)
        except Forbidden as why:
            text = f"a message of {sender.address} is refused: {why}"
            self.access_log.record(AccessEvent(Access.REFUSED, sender.address, text), now)
            return None
        if sender.role is Role.WATCH and not isinstance(envelope.body, StatusRequest):
            self._peer_table.add_watcher(sender.address, now)
        return envelope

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
        if _begins_download(envelope.body, to):
            to.has_downloaded = True
            text = f"{to.address} downloads the model"
            self.access_log.record(AccessEvent(Access.DOWNLOAD, to.address, text), now)
        lane = LARGE if _is_data(envelope.body) else SMALL
        self._peer_table.send(to, data, lane, now, CONNECT_TIMEOUT_TICKS + answer_ticks)

    def send_status(
        self, asker: str, header: Header, now: int, progress_table: str = EMPTY_TABLE
    ) -> None:
        """Answer `healmpi status` on its own connection, without making it a contact."""
        node = self._transport.id_of(asker)
        if node is not None and not is_reachable(asker) and not self._peer_table.get(node):
            self.access_log.review(now)
            reply = StatusReply(progress_table, description.PROTOCOL, self.access_log.as_json())
            self._transport.send(asker, serialize(Envelope(header, reply)), SMALL)
            self._transport.forget(asker)


def _begins_download(body: Body, to: Contact) -> bool:
    """Trainers fetch parts all the time. That counts once for each connection."""
    if isinstance(body, Piece):
        return not to.has_downloaded or (body.index == 0 and to.only_watches)
    if isinstance(body, Batch) and not to.has_downloaded:
        return any(isinstance(message, State | Replay) for message in body.messages)
    return False


def _is_data(body: Body) -> bool:
    if isinstance(body, Batch):
        return not isinstance(body.messages[0], Control)
    if isinstance(body, RoundMessage):
        return type(body.message.payload) is np.ndarray
    return isinstance(body, Piece)
