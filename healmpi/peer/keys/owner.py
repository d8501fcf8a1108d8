"""What the owner of a team does. All functions raise UsageError.

The owner's file gets a line for each invitation and revocation. So a misspelt name is noticed, and
their order holds even if the clock was set back.
"""

import errno
import os
import secrets
from pathlib import Path

from healmpi.peer.keys.certificates import (
    MICROSECONDS_IN_DAY,
    MOST_REVOKED,
    NEVER,
    Certificate,
    Team,
    new_private_key,
    now_us,
    public_key_of,
)
from healmpi.peer.keys.key_file import LARGEST_FILE, MemberKey, read_member_key
from healmpi.settings import UsageError
from healmpi.transport.identity import MEMBER_NAME, Role
from healmpi.transport.tcp.key import KEY_BYTES, write_private

OWNER = "owner"
"""The name under which the owner asks for the status, and tells revocations."""

ARGUMENT = "OWNER_KEY"

MOST_DAYS = 36_500

MOST_INVITATIONS = 3000
"""With these, and a revocation of each, the owner's file stays within its limit."""

MOST_NAMED = 20


def create_team(path: Path) -> None:
    private_key = new_private_key()
    team = Team(public_key_of(private_key), secrets.token_hex(KEY_BYTES))
    line = team.signed(f"member {OWNER} {Role.STATUS} {now_us()} {NEVER} {team.owner}", private_key)
    owner = MemberKey(team, private_key, Certificate.parse(line, team))
    write_private(path, owner.as_text(), ARGUMENT)


def invite(
    owner_path: Path, name: str, path: Path, role: Role = Role.TRAIN, days: float | None = None
) -> Certificate:
    """Write the key file of a member. Earlier files of that name stay valid."""
    _check_name(name)
    if days is not None and not 0 < days <= MOST_DAYS:
        raise UsageError("--days", days, f"expected more than 0, up to {MOST_DAYS}")
    owner = read_owner(owner_path)
    if len(owner.invited) >= MOST_INVITATIONS:
        why = f"it has made {MOST_INVITATIONS} invitations, which is the limit; create a new team"
        raise UsageError(ARGUMENT, str(owner_path), why)

    private_key = new_private_key()
    issued_us = max(now_us(), _last_revoked_us(owner, name) + 1)
    expires_us = NEVER if days is None else now_us() + round(days * MICROSECONDS_IN_DAY)
    statement = f"member {name} {role} {issued_us} {expires_us} {public_key_of(private_key)}"
    certificate = Certificate.parse(owner.team.signed(statement, owner.private_key), owner.team)
    member = MemberKey(owner.team, private_key, certificate, owner.revocations)
    write_private(path, member.as_text(), "-o")
    try:
        _append(owner_path, certificate.line)
    except UsageError:
        path.unlink()
        raise
    return certificate


def revoke(owner_path: Path, name: str, force: bool = False) -> int:
    """Add a revocation to the owner's file. Returns the time until which it voids invitations.

    It is always a new one, since a copy of the file may have invited the name again.

    - force: also for a name that the file does not list, as when it is from a backup
    """
    _check_name(name)
    owner = read_owner(owner_path)
    issued_us = [other.issued_us for other in owner.invited if other.name == name]
    if not (force or issued_us):
        why = f"expected a name that this file has invited ({_names_in(owner)})"
        raise UsageError("NAME", name, f"{why}; if a copy of the file has, add --force")
    if len({name, *(revocation.name for revocation in owner.revocations)}) > MOST_REVOKED:
        why = f"it has revoked {MOST_REVOKED} names, which is the limit; create a new team"
        raise UsageError(ARGUMENT, str(owner_path), why)
    until_us = max(now_us(), _last_revoked_us(owner, name) + 1, *issued_us)
    _append(owner_path, owner.team.signed(f"revoked {name} {until_us}", owner.private_key))
    return until_us


def _check_name(name: str) -> None:
    if name == OWNER:
        raise UsageError("NAME", name, "expected another name than that of the team's owner")
    if not MEMBER_NAME.fullmatch(name):
        why = "expected 1 to 32 of A-Z, a-z, 0-9, '.', '_' and '-', with a letter or digit first"
        raise UsageError("NAME", name, why)


def read_owner(path: Path) -> MemberKey:
    key = read_member_key(path, ARGUMENT)
    if not key.is_owner:
        why = "expected the file that `healmpi team create` has written"
        raise UsageError(
            ARGUMENT, str(path), f"{why}, but this is the key of {key.certificate.name}"
        )
    return key


def _last_revoked_us(owner: MemberKey, name: str) -> int:
    times = (revocation.until_us for revocation in owner.revocations if revocation.name == name)
    return max(times, default=0)


def _names_in(owner: MemberKey) -> str:
    names = sorted({certificate.name for certificate in owner.invited})
    more = f" and {len(names) - MOST_NAMED} more" if len(names) > MOST_NAMED else ""
    return ", ".join(names[:MOST_NAMED]) + more or "none so far"


def _append(path: Path, line: str) -> None:
    """One write, so that several commands may run at once. A full disk leaves no half line."""
    data = f"\n{line}\n".encode()  # an editor may have removed the last end of a line
    try:
        with path.open("ab", buffering=0) as file:
            if file.tell() + len(data) > LARGEST_FILE:
                why = f"it has reached its limit of {LARGEST_FILE:,} bytes; create a new team"
                raise UsageError(ARGUMENT, str(path), why)
            written = file.write(data)
            if written < len(data):
                file.truncate(file.tell() - written)
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            os.fsync(file.fileno())
    except OSError as error:
        why = f"expected a file that can be written, since it lists the members ({error.strerror})"
        raise UsageError(ARGUMENT, str(path), why) from None
