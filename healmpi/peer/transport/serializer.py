"""Turns envelopes into the bytes of the transport and back, and counts these."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from healmpi.peer.event_log import EventLog
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.messages import ASK, Envelope
from healmpi.peer.transport.tcp import LARGE, SMALL, Transport, is_reachable
from healmpi.transport.wire import WireError

AT_A_TIME = 256
"""After so many envelopes the member does what else is due, however many are waiting."""


class Serializer:
    """Whoever asks for the status is no contact, and no part of the traffic."""

    def __init__(
        self, transport: Transport, peer_table: PeerTable, event_log: EventLog | None = None
    ):
        self._transport = transport
        self._peer_table = peer_table
        self._event_log = event_log
        self.bytes_sent = 0
        self.bytes_received = 0

    def letters(self) -> Iterator[Envelope]:
        """Some of those that have arrived."""
        for _ in range(AT_A_TIME):
            if (data := self._transport.receive()) is None:
                return
            try:
                letter = messages.decode(data)
            except WireError:  # such as the empty message that opens a lane
                continue
            length = 0 if letter.says == ASK else memoryview(data).nbytes
            self.bytes_received += length
            if self._event_log:
                self._event_log.bytes_received += length
            yield letter

    def send(
        self, to: Contact, letter: Envelope, now: int, needed_for: int = CONNECT_TIMEOUT_TICKS
    ) -> None:
        """needed_for: the ticks for which the connection is kept."""
        is_large = letter.message is not None and type(letter.message.payload) is np.ndarray
        data = messages.buffers_of(letter.within_limits())
        length = sum(memoryview(buffer).nbytes for buffer in data)
        self.bytes_sent += length
        if self._event_log:
            self._event_log.bytes_sent += length
        self._peer_table.send(to, data, LARGE if is_large else SMALL, now, needed_for)

    def answer(self, asker: str, status: Envelope) -> None:
        node = self._transport.id_of(asker)
        if node is not None and not is_reachable(asker) and not self._peer_table.get(node):
            self._transport.send(asker, messages.encode(status.within_limits()), SMALL)
            self._transport.forget(asker)
