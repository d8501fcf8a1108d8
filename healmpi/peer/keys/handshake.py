"""The *notes* with which both ends of a connection prove who they are, and pass on revocations.

CURVE needs the listener's public key in advance, which a caller cannot know of a member that was
invited later. So all listeners of a team have one CURVE key, and that proves nothing about them.
Instead, a caller makes a new CURVE key for each TCP connection, and ZAP shows it to the listener.
Both ends sign this *channel key* with their own keys, and send their certificates. A signature is
worthless on any other connection, so nobody can stand between the two. That is *channel binding*.
"""

import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from healmpi.peer.keys.certificates import (
    KEY,
    MOST_REVOKED,
    SIGNATURE,
    Certificate,
    Team,
    fields_of,
)
from healmpi.peer.keys.keyring import Keyring
from healmpi.transport.identity import Identity, Role, is_reachable, name_in

NOTE_MARK = b"\xff" * 8
"""Begins the only frame of a note. No message has this length (framing.py)."""

Side = Literal["caller", "listener"]

PROOF = re.compile(f"(caller|listener) ([!-~]{{40}}) ([!-~]{{1,300}}) ([0-9]) {KEY} {SIGNATURE}")
REASON = re.compile("([ -~]{0,200})")


class Note(NamedTuple):
    """Each field is a line, and may be empty. The first note of each end has the first two.

    - refusal: why the sender ends the connection
    """

    certificate: str = ""
    proof: str = ""
    refusal: str = ""
    revocations: Sequence[str] = ()

    @property
    def frames(self) -> list[bytes]:
        lines = self.certificate, self.proof, self.refusal, *self.revocations
        return [NOTE_MARK + "\n".join(lines).encode()]

    @staticmethod
    def parse(frame: bytes) -> Note:
        """Raises ValueError. It checks no signature."""
        lines = frame[len(NOTE_MARK) :].decode("ascii", "replace").split("\n")
        if not (frame.startswith(NOTE_MARK) and 3 <= len(lines) <= 3 + MOST_REVOKED):
            raise ValueError("it has not shown a member's key")
        certificate, proof, refusal, *revocations = lines
        fields_of(REASON, refusal)
        return Note(certificate, proof, refusal, revocations)


class Introduction(NamedTuple):
    """What the other end has proved. digest: of the revocations that it knows of."""

    certificate: Certificate
    identity: Identity
    lane: int
    digest: str


def first_note(keyring: Keyring, side: Side, channel_key: str, address: str, lane: int) -> Note:
    """The note with which a member introduces itself."""
    key = keyring.key
    statement = f"{side} {channel_key} {address} {lane} {keyring.digest}"
    return Note(key.certificate.line, key.team.signed(statement, key.private_key))


def introduction_in(note: Note, team: Team, side: Side, channel_key: str) -> Introduction:
    """Check the first note from that side, apart from expiry and revocation. Raises ValueError."""
    certificate = Certificate.parse(note.certificate, team)
    signed_side, signed_key, address, lane, digest, _ = fields_of(PROOF, note.proof)
    team.verify(note.proof, certificate.public_key)
    name = certificate.name
    if (signed_side, signed_key) != (side, channel_key):
        raise ValueError(f"it shows what {name} has signed for another connection")
    if name_in(address) != name:
        raise ValueError(f"it has the key of {name}, and claims another name")
    if certificate.role is not Role.TRAIN and (side == "listener" or is_reachable(address)):
        raise ValueError(f"{name} has the role {certificate.role}, which may only dial out")
    return Introduction(certificate, Identity(address, certificate.role), int(lane), digest)
