"""Keeps members apart that differ in model or options, or have unrelated trainings.

The newcomer of the two ends with a UsageError. The other one warns once, and goes on.
"""

import logging
from collections.abc import Mapping

from healmpi.peer.protocol.description import differences, has_protocol, printable
from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.peer_table import Contact, PeerTable
from healmpi.peer.protocol.membership.precedence import is_older
from healmpi.peer.protocol.membership.replica import Replica
from healmpi.peer.protocol.messages import (
    NO_SCHEMA,
    Envelope,
    Goodbye,
    Header,
    Hello,
    Refusal,
    SchemaRejection,
    SchemaReply,
    SchemaRequest,
)
from healmpi.peer.protocol.model_info import frozen_differences
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.protocol.training_history import are_unrelated
from healmpi.peer.protocol.wire_format import LEADING_FIELDS
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


class Refusals:
    """Handles the members that one member cannot work with. `ours` is its own header.

    - never_yields: it does not count as the newcomer, as a hub that keeps a team's model
    """

    def __init__(self, replica: Replica, peer_table: PeerTable, send: Send):
        self._replica = replica
        self._peer_table = peer_table
        self._send = send
        self._warned: set[int] = set()
        self.never_yields = False

    def handle_other_schema(self, envelope: Envelope, sender: Contact, ours: Header) -> None:
        """Answer a member with another model or other options, or a hub that has none yet."""
        theirs, body = envelope
        sender.is_live = False
        schema = self._replica.model.schema
        match body:
            case SchemaRequest() | Refusal() if _is_empty_hub(theirs, body.description):
                self._send(sender, SchemaReply(schema.as_json()))
            case Hello() | SchemaRequest() if ours.team:
                # Earlier releases cannot read a header with these fields.
                plain = ours._replace(**dict.fromkeys(Header._fields[LEADING_FIELDS:], 0))  # type: ignore[arg-type]
                self._send(sender, Refusal(schema.description), plain)
            case SchemaRejection(reason):
                why = f"is a hub that refuses: {printable(reason)}"
                self._refuse(sender, why, is_newcomer=not ours.team)
            case Refusal(description):
                why = _differs_in(differences(schema.description, dict(description)))
                self._refuse(sender, why, is_older(theirs, ours), description)

    def refuses_frozen(self, digests: Mapping[str, str], sender: Contact) -> bool:
        """Whether the model that is being downloaded has other frozen values."""
        differences = frozen_differences(self._replica.model.frozen_digests(), digests)
        if differences:
            self._refuse(sender, _differs_in(differences), is_newcomer=True)
        return bool(differences)

    def refuses_training(self, theirs: Header, sender: Contact, ours: Header) -> bool:
        """Whether the sender has an unrelated training. Both sides then tell their users."""
        if not are_unrelated(theirs, ours):
            return False
        if sender.id not in self._warned:
            self._send(sender, Goodbye({}), ours)
        folder = self._replica.folder
        own = f"the one from {folder}" if folder else "this member's"
        why = (
            f"has a training of {theirs.progress} steps that is unrelated to {own}, which has "
            f"{ours.progress} (to continue either one, restart the members of the other with new "
            "checkpoint folders; `healmpi launch --resume` lets a new member join any training)"
        )
        # A model that is in no folder would end with its loop.
        loses_nothing = folder is not None or not ours.team
        self._refuse(sender, why, is_newcomer=loses_nothing and is_older(theirs, ours))
        return True

    def _refuse(
        self, sender: Contact, why: str, is_newcomer: bool, theirs: Mapping[str, str] | None = None
    ) -> None:
        """Raise in a newcomer that is alone, and otherwise warn. theirs: the other's description."""
        text = f"the peer at {sender.address} {why}"
        if is_newcomer and not (self.never_yields or self._peer_table.live()):
            if theirs is None:
                raise UsageError(text)
            raise SchemaMismatch(text).between(self._replica.model.schema.description, theirs)
        if sender.id not in self._warned:
            self._warned.add(sender.id)
            LOG.warning("%s; it is left out", text)


def _is_empty_hub(header: Header, description: Mapping[str, str]) -> bool:
    """Whether the sender speaks this protocol, and waits for a schema."""
    return header.schema_hash == NO_SCHEMA and has_protocol(description)


def _differs_in(differences: str) -> str:
    return f"has another model or options: {differences}"
