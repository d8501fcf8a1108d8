"""A dedicated hub before it knows what its team trains: it asks for the schema.

It asks its seeds with a `SchemaRequest`. A peer that calls gets a `Refusal`, which all releases can
read: one with the same protocol sends its schema, and any other tells its user why it cannot join.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from healmpi.peer.options import Plan
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.description import OTHER_PROTOCOL, printable, protocol
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.endpoint import Endpoint
from healmpi.peer.protocol.membership.failure_detector import FailureDetector
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS
from healmpi.peer.protocol.membership.peer_table import Contact, PeerTable
from healmpi.peer.protocol.messages import NO_SCHEMA, Body, Envelope, Header
from healmpi.peer.protocol.schema import Schema

LOG = logging.getLogger("healmpi.peer")

STAND_IN_TEAM = 1
"""Newcomers give way only to a team, so a hub that refuses poses as one."""


class HubBootstrap:
    """Waits for the first schema that a hub can serve. Times are ticks.

    - accept: returns the plan for a schema, or raises a ValueError that says why there is none
    """

    def __init__(self, environment: Environment, accept: Callable[[Schema], Plan]):
        transport = environment.transport
        self._accept = accept
        self._peer_table = PeerTable(transport)
        self._detector = FailureDetector(transport, self._peer_table)
        self._endpoint = Endpoint(environment, self._peer_table)
        self._header = Header(transport.address, NO_SCHEMA)
        self._now = 0
        self._next_review = 0
        self._last_warning = ""

    def tick(self, now: int) -> tuple[Schema, Plan] | None:
        """Handle messages, and call the seeds. Returns a schema once it has accepted one."""
        self._now = now
        for envelope in self._endpoint.receive(now):
            if accepted := self._handle(envelope):
                for contact in self._peer_table:
                    self._peer_table.disconnect(contact)
                return accepted
        if now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._detector.review(now)
            self._endpoint.access_log.review(now)
            for seed in self._peer_table.seeds:
                self._send(seed, messages.SchemaRequest(protocol()))
        return None

    def _handle(self, envelope: Envelope) -> tuple[Schema, Plan] | None:
        header, body = envelope
        if isinstance(body, messages.StatusRequest):
            self._endpoint.send_status(header.sender, self._header, self._now)
            return None
        if (sender := self._peer_table.add(header.sender, self._now)) is None:
            return None
        match body:
            case messages.SchemaReply(text):
                return self._judge(text, sender)
            case messages.AddressRequest(called):
                self._send(sender, messages.AddressReply(called))
            case messages.Hello():
                self._send(sender, messages.Refusal(protocol()), STAND_IN_TEAM)
            case messages.Refusal() | messages.SchemaRejection():
                self._warn(sender, OTHER_PROTOCOL)
        return None

    def _judge(self, text: str, sender: Contact) -> tuple[Schema, Plan] | None:
        try:
            schema = Schema.from_json(text)
            return schema, self._accept(schema)
        except ValueError as error:
            why = printable(str(error))
            self._warn(sender, why)
            self._send(sender, messages.SchemaRejection(why), STAND_IN_TEAM)
            return None

    def _warn(self, sender: Contact, why: str) -> None:
        warning = f"the peer at {sender.address} is left out: {why}"
        if warning != self._last_warning:
            self._last_warning = warning
            LOG.warning("%s", warning)

    def _send(self, to: Contact, body: Body, team: int = 0) -> None:
        self._endpoint.send(to, Envelope(self._header._replace(team=team), body), self._now)
