"""A dedicated hub before it knows what its team trains: it asks for the schema.

It asks its seeds with a `SchemaRequest`. A peer that calls gets a `Refusal`, which all releases can
read: one with the same protocol sends its schema, and any other tells its user why it cannot join.
"""

import logging
from collections.abc import Callable

from healmpi.peer.options import Plan
from healmpi.peer.protocol import messages
from healmpi.peer.protocol.description import OTHER_PROTOCOL, printable, protocol
from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership.following import goes_with
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.reception import STAND_IN_TEAM, Reception
from healmpi.peer.protocol.messages import Body, Header
from healmpi.peer.protocol.schema import Schema

LOG = logging.getLogger("healmpi.peer")


class HubBootstrap:
    """Waits for the first schema that a hub can serve. Times are ticks.

    - accept: returns the plan for a schema, or raises a ValueError that says why there is none
    - leader: the member that the hub follows to another stage (following.py)
    - heard_at: when a member that it listens to has last spoken
    """

    def __init__(
        self,
        environment: Environment,
        accept: Callable[[Schema], Plan],
        leader: Header | None = None,
    ):
        self._accept = accept
        self._leader = leader
        self._reception = Reception(environment)
        self._reception.header = self._reception.header._replace(has_finished=True)
        self._last_warning = ""
        self.heard_at = 0

    def tick(self, now: int) -> tuple[Schema, Plan] | None:
        """Handle messages, and call the seeds. Returns a schema once it has accepted one."""
        reception = self._reception
        for (header, body), sender in reception.receive(now):
            if not goes_with(header, self._leader):
                continue
            self.heard_at = now
            if accepted := self._handle(body, sender):
                reception.hang_up()
                return accepted
        if reception.review(now):
            for seed in reception.peer_table.seeds:
                reception.send(seed, messages.SchemaRequest(protocol()))
        return None

    def _handle(self, body: Body, sender: Contact) -> tuple[Schema, Plan] | None:
        match body:
            case messages.SchemaReply(text):
                return self._judge(text, sender)
            case messages.Hello():
                self._refuse(sender, messages.Refusal(protocol()))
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
            self._refuse(sender, messages.SchemaRejection(why))
            return None

    def _warn(self, sender: Contact, why: str) -> None:
        warning = f"the peer at {sender.address} is left out: {why}"
        if warning != self._last_warning:
            self._last_warning = warning
            LOG.warning("%s", warning)

    def _refuse(self, to: Contact, body: Body) -> None:
        self._reception.send(to, body, self._reception.header._replace(team=STAND_IN_TEAM))
