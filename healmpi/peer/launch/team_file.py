"""The file with a team's key and addresses (docs/formats.md). No message shows its contents."""

import contextlib
import hashlib
import json
import os
import re
import secrets
import stat
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_toml
from healmpi.settings import UsageError, as_text
from healmpi.transport.tcp.address import PORTS, Address
from healmpi.transport.tcp.key import KEY_BYTES, check_private, write_private

FORMAT = "healmpi-launch"
VERSION = 1

LARGEST_FILE = 2**16

EXPECTED = "expected a file that `healmpi launch` has written"

TEXT = """\
# Copy this file to each machine of the team, and keep it private:
# whoever has it can read and change the team's model.
format = "{format}"
version = {version}
id = "{id}"
key = "{key}"
addresses = {addresses}
"""


class TeamFile(NamedTuple):
    """addresses: at which a newcomer looks for the team."""

    key: bytes
    addresses: tuple[Address, ...]

    @property
    def id(self) -> str:
        """Names the team in its folders, and shows a damaged key."""
        return hashlib.sha256(b"healmpi launch " + self.key).hexdigest()[:8]

    def __repr__(self) -> str:
        return f"<the file of team {self.id}>"  # tracebacks must show no secret


def create_team_file(path: Path, address: Address, argument: str) -> bool:
    """Write a new team's file. Returns False if another launcher was first. Raises UsageError."""
    team = TeamFile(secrets.token_bytes(KEY_BYTES), (address,))
    text = TEXT.format(
        format=FORMAT,
        version=VERSION,
        id=team.id,
        key=team.key.hex(),
        addresses=json.dumps([str(address)]),
    )
    # Launchers on a shared disk may start together, and none must read half a file.
    draft = path.with_name(f".{path.name}.{team.id}")
    try:
        write_private(draft, text, argument)
    except UsageError as error:
        raise UsageError(argument, str(path), error.args[-1]) from None
    try:
        os.link(draft, path)
    except FileExistsError:
        return False
    except OSError:  # the disk has no links
        write_private(path, text, argument)
    finally:
        draft.unlink()
    return True


def is_team_file(path: Path) -> bool:
    """Whether a file seems to be one, even if it is damaged."""
    with contextlib.suppress(OSError):
        return path.is_file() and _has_format(_first_bytes(path))
    return False


def read_team_file(path: Path, argument: str) -> TeamFile:
    """Raises UsageError."""

    def refusal(why: str) -> UsageError:
        return UsageError(argument, str(path), f"{EXPECTED}, but {why}")

    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode):
            raise refusal("this is not a regular file")
        data = _first_bytes(path)
    except OSError as error:
        raise refusal(f"it cannot be read ({error.strerror})") from None
    if not _has_format(data):
        raise refusal(
            "this is another kind of file, or a damaged one; for a new team, name a new file"
        )
    try:
        team = parse_team_file(data)
    except ValueError as error:
        raise refusal(str(error)) from None
    check_private(path, mode, stat.S_IRWXO, argument)
    return team


def parse_team_file(data: bytes) -> TeamFile:
    """Raises ValueError."""
    if len(data) > LARGEST_FILE:
        raise ValueError(f"it has more than {LARGEST_FILE:,} bytes")
    text = _decoded(data)
    try:
        fields = parse_toml(text)
    except ValueError:
        raise _damage("it is not valid TOML") from None
    version = fields.get("version")
    if type(version) is int and version > VERSION:
        raise ValueError(f"its version {version} is that of a later healmpi; install that")
    if fields.keys() != {"format", "version", "id", "key", "addresses"} or version != VERSION:
        raise _damage("it does not have the expected lines")
    key = fields["key"]
    if type(key) is not str or not re.fullmatch(f"[0-9a-fA-F]{{{2 * KEY_BYTES}}}", key):
        raise _damage(f"its key does not have {2 * KEY_BYTES} hexadecimal digits")
    team = TeamFile(bytes.fromhex(key), _addresses_in(fields["addresses"]))
    if team.id != fields["id"]:
        raise _damage("its key does not fit its id")
    return team


def _decoded(data: bytes) -> str:
    try:
        return as_text(data)
    except UnicodeError:
        raise _damage("it is not text") from None


def _addresses_in(texts: Any) -> tuple[Address, ...]:
    listed = texts if type(texts) is list else []
    parsed = [Address.parse(text) if type(text) is str else None for text in listed]
    addresses = [address for address in parsed if address and address.port in PORTS]
    if not addresses or len(addresses) < len(parsed):
        raise ValueError('its addresses are not a list such as ["alpha:7460"]')
    return tuple(addresses)


def _damage(what: str) -> ValueError:
    return ValueError(f"this one is damaged ({what}); copy it again")


def _first_bytes(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(LARGEST_FILE + 1)


def _has_format(data: bytes) -> bool:
    letters = data.replace(b"\0", b"")  # UTF-16 has zeros between
    return re.search(f"[\"']{FORMAT}[\"']".encode(), letters) is not None
