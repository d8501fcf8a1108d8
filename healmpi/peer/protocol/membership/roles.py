"""What a member accepts from a sender whose connection has proved its name and role."""

from healmpi.peer.protocol.messages import (
    AddressRequest,
    Envelope,
    Header,
    Hello,
    PieceRequest,
    StatusRequest,
)
from healmpi.transport.identity import Identity, Role

QUESTIONS: dict[Role, tuple[type, ...]] = {
    Role.STATUS: (StatusRequest,),
    Role.WATCH: (StatusRequest, AddressRequest, Hello, PieceRequest),
}
"""All that these roles may send. The role `train` may send any message."""


class Forbidden(Exception):
    """Its text says why a message is refused."""


def permitted(envelope: Envelope, sender: Identity) -> Envelope:
    """The envelope without what its sender has no say in. Raises Forbidden."""
    header, body = envelope
    if header.sender != sender.address:
        raise Forbidden(f"it claims to be {header.sender}")
    if sender.role is Role.TRAIN:
        return envelope
    if not isinstance(body, QUESTIONS[sender.role]):
        raise Forbidden(f"the role {sender.role} may send no {type(body).__name__}")
    # A sender without a team and a loop is answered, but is never live, awaited or invited.
    plain = Header(header.sender, header.schema_hash, has_finished=True)
    return Envelope(plain._replace(trial=header.trial, stage=header.stage), body)
