"""The key by which the members of a team authenticate each other over TCP.

All members have the same secret, which `healmpi key` writes. ZeroMQ's CURVE handshake proves it on
each connection, and encrypts that (healmpi/transport/tcp/links.py). So the protocol sees only
messages from holders of the key, and trusts the sender that they name. MPI ranks have no key.
"""

from __future__ import annotations

import hashlib
import os
from typing import Any

from healmpi.plugins.finding import path_of
from healmpi.transport.tcp.key import read_key


def secret_of(key: Any) -> bytes:
    """The secret in this key file. Raises UsageError."""
    return read_key(path_of(os.fspath(key)))


def fingerprint_of(key: Any) -> str:
    """What a checkpoint remembers of the key in this file. Raises UsageError."""
    return hashlib.sha256(b"healmpi checkpoint " + secret_of(key)).hexdigest()[:16]
