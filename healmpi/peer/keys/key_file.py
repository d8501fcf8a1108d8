"""The key file of a member or of the owner. Signatures cover all its values.

    healmpi member key 1
    member NAME ROLE ISSUED EXPIRES PUBLIC_KEY SIGNATURE    EXPIRES is 0 for never
    team OWNER_PUBLIC_KEY SECRET
    private PRIVATE_KEY
    revoked NAME UNTIL SIGNATURE                            voids what was ISSUED up to UNTIL

A signature covers `healmpi`, the line `team`, and the words before it, joined by spaces. The owner's
file is that of the member `owner`, and has a further line `member` for each invitation.
"""

import codecs
import errno
import re
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.peer.keys.certificates import (
    KEY,
    Certificate,
    Revocation,
    Team,
    fields_of,
    public_key_of,
)
from healmpi.settings import UsageError
from healmpi.transport.tcp.key import check_private, is_member_key

VERSION = 1
TITLE = re.compile("healmpi member key ([0-9]{1,9})")
TEAM = re.compile(f"team {KEY} {KEY}")
PRIVATE_KEY = re.compile(f"private {KEY}")

LARGEST_FILE = 2**21


class MemberKey(NamedTuple):
    """The contents of a key file.

    - revocations: those that the owner had made when the file was written
    - invited: the certificates of all others; only the owner's file has them
    """

    team: Team
    private_key: str
    certificate: Certificate
    revocations: Sequence[Revocation] = ()
    invited: Sequence[Certificate] = ()

    @property
    def is_owner(self) -> bool:
        return self.certificate.public_key == self.team.owner

    def __repr__(self) -> str:
        return f"<the key of {self.certificate.name}>"  # tracebacks must show no secret

    def as_text(self) -> str:
        lines = [
            f"healmpi member key {VERSION}",
            self.certificate.line,
            f"team {self.team.owner} {self.team.secret}",
            f"private {self.private_key}",
            *(revocation.line for revocation in self.revocations),
            *(certificate.line for certificate in self.invited),
        ]
        return "\n".join(lines) + "\n"


def read_member_key(path: Path, argument: str) -> MemberKey:
    """Raises UsageError."""
    expected = "expected a file that `healmpi team` has written"
    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode):
            raise OSError(errno.EINVAL, "this is not a regular file")
        key = parse_member_key(read_lines(path))
    except OSError as error:
        raise UsageError(argument, str(path), f"{expected} ({error.strerror})") from None
    except ValueError as error:
        if is_member_key(path):
            expected += f", but this one is damaged ({error}); copy it again"
        raise UsageError(argument, str(path), expected) from None
    # A container gets a mounted secret through its group. No container needs the owner's key.
    forbidden = stat.S_IRWXG | stat.S_IRWXO if key.is_owner else stat.S_IRWXO
    check_private(path, mode, forbidden, argument)
    return key


def read_lines(path: Path) -> list[str]:
    """The lines of a file, without what editors may add. Raises OSError and ValueError."""
    with path.open("rb") as file:
        data = file.read(LARGEST_FILE + 1)
    if len(data) > LARGEST_FILE:
        raise ValueError(f"it has more than {LARGEST_FILE:,} bytes")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ValueError("it was saved as UTF-16")
    lines = data.decode("utf-8-sig", "replace").splitlines()
    return [*filter(None, map(str.strip, lines))]


def parse_member_key(lines: Sequence[str]) -> MemberKey:
    """Raises ValueError."""
    unread = iter(lines)
    (version,) = fields_of(TITLE, next(unread, ""))
    if int(version) != VERSION:
        raise ValueError(f"or its format {version} is that of a later healmpi")
    own_line = next(unread, "")
    team = Team(*fields_of(TEAM, next(unread, "")))
    (private_key,) = fields_of(PRIVATE_KEY, next(unread, ""))
    certificate = Certificate.parse(own_line, team)
    if public_key_of(private_key) != certificate.public_key:
        raise ValueError("its private key is not that of its certificate")
    revocations = []
    invited = []
    for line in unread:
        if line.startswith("member"):
            invited.append(Certificate.parse(line, team))
        else:
            revocations.append(Revocation.parse(line, team))
    return MemberKey(team, private_key, certificate, revocations, invited)
