"""The key by which the members of a team authenticate each other over TCP. MPI ranks have none.

- With the shared secret of `healmpi key` or `healmpi launch`, the protocol sees only messages from
  those who have it, and trusts the sender that they name (healmpi/transport/tcp/links.py).
- With the keys of `healmpi team`, each connection proves its member's name and role
  (healmpi/peer/keys).
"""

import hashlib
import os
from typing import Any

from healmpi.peer.keys.key_file import read_member_key
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.launch.team_file import is_team_file, read_team_file
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError
from healmpi.transport.identity import Role
from healmpi.transport.tcp.key import is_member_key, read_key

Key = bytes | Keyring
"""A shared secret, or the key of one member."""


def open_key(file: Any, roles: tuple[Role, ...] = tuple(Role)) -> Key:
    """Read a key file of either kind, which must have one of these roles. Raises UsageError."""
    if not isinstance(file, str | os.PathLike):
        why = "expected the file that `healmpi key team.key` or `healmpi team invite` has written"
        raise UsageError("key", file, why)
    path = path_of(os.fspath(file))
    if is_team_file(path):
        return read_team_file(path, "key").key
    if not is_member_key(path):
        return read_key(path)
    keyring = Keyring(read_member_key(path, "key"))
    own = keyring.key.certificate
    if own.role not in roles:
        expected = f"expected a key from `healmpi team invite` with the role {' or '.join(roles)}"
        raise UsageError("key", str(path), f"{expected}, but {own.name} has the role {own.role}")
    keyring.check_own()
    return keyring


def role_of(key: Key | None) -> Role:
    return key.key.certificate.role if isinstance(key, Keyring) else Role.TRAIN


def fingerprint_of(key: Key) -> str:
    """What a checkpoint remembers of a key. It is the same for all members of a team."""
    if isinstance(key, Keyring):
        return key.key.team.fingerprint
    return hashlib.sha256(b"healmpi checkpoint " + key).hexdigest()[:16]
