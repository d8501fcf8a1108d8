"""A hub before it knows what its team trains: it asks whoever calls or answers for the terms.

Its question is a REFUSAL with the mark BLANK that names the protocol. A member with that protocol
sends its terms, and one of another release tells its user why it cannot join.
"""

from __future__ import annotations

import logging
from typing import Any

from healmpi.config.protocol.catalogue import ALGORITHMS, AVERAGES, RULES, TOPOLOGIES
from healmpi.peer import algorithms, options
from healmpi.peer.hub_limits import check_memory
from healmpi.peer.options import Plan
from healmpi.peer.protocol.layout import LARGEST_FRAGMENT
from healmpi.peer.protocol.membership.member import REVIEW_INTERVAL_TICKS
from healmpi.peer.protocol.membership.peer_table import Contact, PeerTable
from healmpi.peer.protocol.messages import (
    ASK,
    BLANK,
    HELLO,
    HERE,
    REFUSAL,
    TERMS,
    TEXT,
    WHO,
    Envelope,
)
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.status import answer_to_question
from healmpi.peer.transport.serializer import Serializer
from healmpi.peer.transport.tcp import Transport
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

OF_LOOPS = ("privacy", "model")
"""Sections that do not concern a hub."""

BUILT_IN: dict[str, Any] = {
    "run.algorithm": ALGORITHMS,
    "rule.name": RULES,
    "rule.factory": (),
    "topology.name": TOPOLOGIES,
    "topology.factory": (),
    **{f"rule.{name}": AVERAGES for name in algorithms.AVERAGES},
}
"""The options that can name code, and the values that do not."""


def plan_for(schema: Schema, most_values: int) -> Plan:
    """What a hub does under these terms. It imports nothing that they name. Raises UsageError."""
    if schema.size > most_values:
        raise UsageError(
            f"the model has {schema.size:,} values that are not frozen, and the hub's --max-values is "
            f"{most_values:,}"
        )
    if schema.layout().longest > LARGEST_FRAGMENT:
        raise UsageError(f"a fragment of the model has more than {LARGEST_FRAGMENT:,} values")
    table = {title: section for title, section in schema.options.items() if title not in OF_LOOPS}
    for title, section in table.items():
        for name, value in section.items():
            _check_option(title, name, value)
    plan = options.plan_of(table, None)
    options.require_exact(plan, "with `healmpi hub`")
    return plan


def _check_option(title: str, name: str, value: Any) -> None:
    option = f"{title}.{name}"
    if not options.has_effect(title, name):
        raise UsageError(option, value, "expected an option of a Peer")
    if option in BUILT_IN and value not in ("", *BUILT_IN[option]):
        raise UsageError(option, value, "expected a built-in one, since a hub runs no other code")


class HubBootstrap:
    """Times are ticks."""

    def __init__(self, transport: Transport, most_values: int):
        self._most_values = most_values
        self._peer_table = PeerTable(transport)
        self._serializer = Serializer(transport, self._peer_table)
        self._head = Envelope(HELLO, transport.address, BLANK)
        self._now = 0
        self._next_review = 0
        self._usual = options.described(options.plan_of({}, None))  # 0.2.0 names what differs
        self._warning = ""

    def turn(self, now: int) -> tuple[Schema, Plan] | None:
        """Do all that is due. Returns the first terms that it accepts."""
        self._now = now
        for letter in self._serializer.letters():
            if accepted := self._open(letter):
                self._peer_table.drop_all()
                return accepted
        if now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL_TICKS
            self._peer_table.review(now)
            for seed in self._peer_table.seeds:
                self._send(seed, self._head._replace(description=options.protocol()))
        return None

    def _open(self, letter: Envelope) -> tuple[Schema, Plan] | None:
        if letter.says == ASK:
            self._serializer.answer(letter.sender, answer_to_question(self._head))
            return None
        sender = self._peer_table.add(letter.sender, self._now)
        if sender is None:
            return None
        if letter.says == TERMS:
            return self._judge(letter, sender)
        if letter.says == WHO:
            self._send(sender, self._head._replace(says=HERE, addresses=letter.addresses[:1]))
        elif letter.says == HELLO and letter.mark != BLANK:
            self._refuse(sender, self._usual)
        elif letter.says == REFUSAL:
            self._warn(sender, options.OTHER_PROTOCOL)
        return None

    def _judge(self, letter: Envelope, sender: Contact) -> tuple[Schema, Plan] | None:
        try:
            schema = Schema.from_json(letter.description.get(TEXT, ""))
            plan = plan_for(schema, self._most_values)
            check_memory(schema, plan)
            return schema, plan
        except ValueError as error:
            why = options.printable(str(error))
            self._warn(sender, why)
            self._refuse(sender, {TEXT: why})
            return None

    def _warn(self, sender: Contact, why: str) -> None:
        warning = f"the peer at {sender.address} is left out: {why}"
        if warning != self._warning:
            self._warning = warning
            LOG.warning("%s", warning)

    def _refuse(self, receiver: Contact, description: options.Description) -> None:
        """Newcomers give way only to a team, so it poses as one."""
        self._send(receiver, self._head._replace(says=REFUSAL, team=1, description=description))

    def _send(self, receiver: Contact, letter: Envelope) -> None:
        self._serializer.send(receiver, letter, self._now)
