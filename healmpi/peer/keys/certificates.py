"""What the owner of a team signs. Each statement is a line of words, and then its Ed25519 signature.

Keys and signatures are hexadecimal. Times are microseconds since 1970.
"""

import hashlib
import re
import time
from typing import NamedTuple

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from healmpi.transport.identity import MEMBER_NAME, Role

KEY = "([0-9a-f]{64})"
SIGNATURE = "([0-9a-f]{128})"
TIME = "([0-9]{1,17})"
NAME = f"({MEMBER_NAME.pattern})"

CERTIFICATE = re.compile(f"member {NAME} ({'|'.join(Role)}) {TIME} {TIME} {KEY} {SIGNATURE}")
REVOCATION = re.compile(f"revoked {NAME} {TIME} {SIGNATURE}")

NEVER = 0
"""The expiry of a certificate that has none."""

MOST_REVOKED = 1000
"""Limit of the revoked names of a team. All fit into one frame."""

MICROSECONDS_IN_S = 10**6
MICROSECONDS_IN_DAY = 24 * 3600 * MICROSECONDS_IN_S


def now_us() -> int:
    return time.time_ns() // 1000


def date_of(time_us: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(time_us // MICROSECONDS_IN_S))


def new_private_key() -> str:
    return Ed25519PrivateKey.generate().private_bytes_raw().hex()


def public_key_of(private_key: str) -> str:
    return _signer(private_key).public_key().public_bytes_raw().hex()


def _signer(private_key: str) -> Ed25519PrivateKey:
    return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(private_key))


class Team(NamedTuple):
    """What all key files of a team have in common.

    - owner: the public key that checks certificates and revocations
    - secret: keeps strangers from opening a connection. It proves no membership
    """

    owner: str
    secret: str

    @property
    def fingerprint(self) -> str:
        return hashlib.sha256(self._bytes_of("fingerprint")).hexdigest()[:16]

    def signed(self, statement: str, private_key: str) -> str:
        """The line with a statement and its signature, which holds only in this team."""
        signature = _signer(private_key).sign(self._bytes_of(statement))
        return f"{statement} {signature.hex()}"

    def verify(self, line: str, public_key: str) -> None:
        """Raise ValueError unless the line was signed with this key."""
        statement, _, signature = line.rpartition(" ")
        verifier = Ed25519PublicKey.from_public_bytes(bytes.fromhex(public_key))
        try:
            verifier.verify(bytes.fromhex(signature), self._bytes_of(statement))
        except InvalidSignature:
            raise ValueError("a signature is wrong") from None

    def _bytes_of(self, statement: str) -> bytes:
        return f"healmpi team {self.owner} {self.secret} {statement}".encode()


def fields_of(pattern: re.Pattern[str], line: str) -> tuple[str, ...]:
    """Raises ValueError, which does not quote the line: that may have a secret."""
    match = pattern.fullmatch(line)
    if match is None:
        raise ValueError("a line is missing, cut off or changed")
    return match.groups()


class Certificate(NamedTuple):
    """Whoever has the private half of `public_key` is this member."""

    name: str
    role: Role
    issued_us: int
    expires_us: int
    public_key: str
    line: str

    @staticmethod
    def parse(line: str, team: Team) -> Certificate:
        """Raises ValueError unless the team's owner has signed it."""
        name, role, issued, expires, public_key, _ = fields_of(CERTIFICATE, line)
        team.verify(line, team.owner)
        return Certificate(name, Role(role), int(issued), int(expires), public_key, line)


class Revocation(NamedTuple):
    """All certificates of this name that were issued until then are void."""

    name: str
    until_us: int
    line: str

    @staticmethod
    def parse(line: str, team: Team) -> Revocation:
        """Raises ValueError unless the team's owner has signed it."""
        name, until, _ = fields_of(REVOCATION, line)
        team.verify(line, team.owner)
        return Revocation(name, int(until), line)

    def __str__(self) -> str:
        return f"the team's owner revoked the key of {self.name} on {date_of(self.until_us)}"
