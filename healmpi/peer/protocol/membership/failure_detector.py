"""Decides which other members are live, and logs each arrival, departure and loss.

A member is live from its first message until it says goodbye or the connection to it ends. Over TCP
that is after about 3 s plus three round trips without heartbeats. The transport's own thread sends
these, so a busy loop keeps its connections, and a frozen process loses them.

Connections that are not used are closed, which is no failure. So a member watches only its view,
its hubs and its clients. One that only dials out is forgotten once it is not connected.
"""

import logging
from collections.abc import Callable

from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.protocol.environment import MemberTransport
from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable
from healmpi.peer.protocol.membership.proposals import greatest
from healmpi.peer.protocol.messages import Envelope, Goodbye, Hello, HelloReply
from healmpi.transport.connection_state import State

LOG = logging.getLogger("healmpi.peer")


class FailureDetector:
    """Keeps `is_live` and the other signs of life in a peer table up to date. Times are ticks.

    - lost: address -> when a peer was lost that had not finished
    - last_lost: the address of the member that has departed last, if it was lost; otherwise ''
    """

    def __init__(self, transport: MemberTransport, peer_table: PeerTable):
        self._transport = transport
        self._peer_table = peer_table
        self._announced: set[str] = set()  # the addresses whose arrival is in the log
        self.lost: dict[str, int] = {}
        self.last_lost = ""

    def hear(self, envelope: Envelope, sender: Contact, now: int) -> None:
        """Take a message from a member of the same team as a sign of life."""
        header, body = envelope
        was_live = sender.is_live
        sender.is_live = True
        sender.has_left = isinstance(body, Goodbye)
        sender.seen_at = now
        sender.work = header.work
        match body:
            case Hello():
                proposed = greatest([sender.final_digests]) if header.has_finished else {}
                sender.final_digests = body.final_digests or proposed
            case HelloReply() if was_live:  # the first one has waited for the connection
                sender.round_trip = max(0, min(CONNECT_TIMEOUT_TICKS, now - body.sent_at))
            case Goodbye():
                self._peer_table.disconnect(sender)
                self.lost.pop(sender.address, None)  # it can come after the connection's end
                self.last_lost = ""
                self._announce_departure(sender, "has left")

    def review(self, now: int) -> None:
        """Close the connections that have ended, have not come up, or are not needed."""
        self.note_changes(now)
        for contact in self._peer_table:
            self._check_deadlines(contact, now)
        self._peer_table.remove_oldest()

    def note_changes(self, now: int) -> None:
        """Close the connections that have ended."""
        table = self._peer_table
        for address, state in [*self._transport.changes()]:
            contact = table.add(address, now)
            if contact is not None and contact.opened_at is not None:
                self._note_state(contact, state, now)
        table.renew_seeds(now)

    def forget_cuts(self, has_member: Callable[[int], bool], now: int) -> None:
        """A peer that the team still has some time later is not lost, but only out of reach."""
        for address, moment in [*self.lost.items()]:
            member = self._transport.id_of(address)
            if member is not None and now > moment + 3 * SUSPICION_TICKS and has_member(member):
                del self.lost[address]

    def announce_arrivals(self) -> None:
        live = [contact.address for contact in self._peer_table.live()]
        for address in sorted({*live} - self._announced):
            self._announced.add(address)
            self.last_lost = ""
            self.lost.pop(address, None)
            LOG.info("the peer at %s has arrived; this one knows %d", address, len(live))

    def _note_state(self, contact: Contact, state: State, now: int) -> None:
        contact.state = state
        if state is State.UP:
            contact.refusals = 0
            return
        if state is State.REFUSED:
            contact.refusals += 1
        self._close(contact, now)

    def _check_deadlines(self, contact: Contact, now: int) -> None:
        if contact.opened_at is not None:
            is_overdue = now > contact.opened_at + CONNECT_TIMEOUT_TICKS
            if is_overdue and contact.state is State.REFUSED:
                contact.state = State.LOST  # it has refused an earlier call, and is gone now
            if now > contact.needed_until or (is_overdue and contact.state is not State.UP):
                self._close(contact, now)
        elif now >= contact.seen_at + CONNECT_TIMEOUT_TICKS:
            contact.is_live = False
            if not contact.is_reachable:
                self._peer_table.remove(contact)

    def _close(self, contact: Contact, now: int) -> None:
        has_failed = contact.is_live and contact.state is not State.UP
        self._peer_table.disconnect(contact)
        if has_failed and contact.address in self._announced:
            self._announce_departure(contact, "is lost")
            self.last_lost = contact.address
            if not contact.has_finished:
                self.lost[contact.address] = now

    def _announce_departure(self, contact: Contact, how: str) -> None:
        if contact.address in self._announced:
            self._announced.remove(contact.address)
            LOG.info("the peer at %s %s", contact.address, how)
