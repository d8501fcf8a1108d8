"""What answers at an address that has no member: a peer between two stages, or a new hub."""

from collections.abc import Iterator

from healmpi.peer.protocol import messages
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.endpoint import Endpoint
from healmpi.peer.protocol.membership.failure_detector import FailureDetector
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS
from healmpi.peer.protocol.membership.peer_table import Contact, PeerTable
from healmpi.peer.protocol.messages import NO_SCHEMA, Body, Envelope, Header

STAND_IN_TEAM = 1
"""Newcomers give way only to a team, so one that has none poses as one."""


class Reception:
    """Keeps connections, and answers questions for the address and the status. Times are ticks.

    - header: of its messages. Any thread may replace it
    """

    def __init__(self, environment: Environment):
        transport = environment.transport
        self.header = Header(transport.address, NO_SCHEMA)
        self.peer_table = PeerTable(transport)
        self._detector = FailureDetector(transport, self.peer_table)
        self._endpoint = Endpoint(environment, self.peer_table)
        self._now = 0
        self._next_review = 0

    def receive(self, now: int) -> Iterator[tuple[Envelope, Contact]]:
        """Yield the other messages that have arrived, with their senders."""
        self._now = now
        for envelope in self._endpoint.receive(now):
            header, body = envelope
            if isinstance(body, messages.StatusRequest):
                self._endpoint.send_status(header.sender, self.header, now)
            elif sender := self.peer_table.add(header.sender, now):
                if isinstance(body, messages.AddressRequest):
                    self.send(sender, messages.AddressReply(body.called))
                else:
                    yield envelope, sender

    def review(self, now: int) -> bool:
        """Close the connections that are over, if it is time. Returns whether it was."""
        if is_due := now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._detector.review(now)
            self._endpoint.access_log.review(now)
        return is_due

    def send(self, to: Contact, body: Body, header: Header | None = None) -> None:
        self._endpoint.send(to, Envelope(header or self.header, body), self._now)

    def hang_up(self) -> None:
        for contact in self.peer_table:
            self.peer_table.disconnect(contact)
