"""Connects the ranks of `--hosts` to each other (job.py).

All are started with the same list of addresses. Each takes the first one on which it can listen, and
the position in the list is its rank. It connects to the lower ranks, then waits for the higher ones.

Ranks send each other pickles, which can run code, so only ranks of this job may connect. Rank 0
writes a random key into the results folder, readable only by its owner, and removes it when all
have connected. A key that another user could have written or read is refused. Both ends of each
connection prove that they know the key:

    caller      GREETING: MAGIC, its rank, a digest of the list, random bytes
    listener    random bytes, and its proof
    caller      its proof

A proof is the HMAC of the greeting and the listener's random bytes. Nothing is encrypted.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import ipaddress
import os
import re
import secrets
import socket
import stat
import struct
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.settings import UsageError
from healmpi.transport.interface import FOLDER_S
from healmpi.transport.tcp.job import Connections, Place, TcpJob

PORT = 7460
"""The port of a host's first rank, unless the list names one. Its next ranks take the next ports."""

MAGIC = b"healmpi1"
GREETING = struct.Struct("<8sI8s16s")
RANDOM_BYTES, PROOF_BYTES = 16, 32

ANSWER_S = 10.0
"""Maximum wait for the other end during the greeting."""

REJOIN_S = 600.0
"""Maximum wait of a rank that was started again, once the running ranks have noticed it."""

RETRY_S = 0.05

TCP_RTO_MAX_MS = 44
"""Linux's option for the longest wait before a packet is sent again. It exists since Linux 6.15."""


class Address(NamedTuple):
    """An entry of the list. name: as the user has written it."""

    name: str
    port: int


def addresses(text: str) -> list[Address]:
    """Parse the list: HOST or HOST:PORT, separated by commas. Raises UsageError."""
    found, seen = list[Address](), Counter[str]()
    for entry in text.split(","):
        parts = re.fullmatch(r"(?:([\w.-]+)|\[([\w:.%]+)\])(?::(\d{1,9}))?", entry.strip(), re.A)
        if parts is None:
            allowed = "expected HOST or HOST:PORT for each rank, separated by commas"
            raise UsageError("--hosts", text, f"{allowed}, but one entry is {entry!r}")
        name = parts[1] or parts[2]
        found.append(Address(name, int(parts[3] or PORT + seen[name])))
        seen[name] += 1
        if not 1024 <= found[-1].port < 2**16:
            allowed = "the number after a colon is a port, from 1024 to 65535"
            raise UsageError("--hosts", text, f"{allowed}; for several ranks, repeat the host")
    if len(set(found)) < len(found):
        raise UsageError("--hosts", text, "each rank needs a port of its own")
    return found


def connect(text: str, key_file: Path, silent_s: float) -> TcpJob:
    """Connect this process with all other ranks. Raises UsageError.

    - text: the value of `--hosts`
    - silent_s: maximum wait for the others now, and maximum silence of a connection later
    """
    start = _Start(text, key_file, silent_s)
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(start.listen())
        with start.key(), start.waiting():
            for rank in range(start.rank):
                start.connected[rank] = undo.enter_context(start.call(rank))
            while len(start.connected) + 1 < len(start.hosts):
                if (connection := start.accept(listener)) is not None:
                    undo.enter_context(connection)
        undo.pop_all()
    for connection in start.connected.values():
        _set_options(connection, silent_s)
    return TcpJob(
        Connections(start.rank, start.connected, silent_s), listener, start.places, start.marker
    )


class _Start:
    """The state of this rank until all are connected. Its methods raise UsageError."""

    def __init__(self, text: str, key_file: Path, wait_s: float):
        self._text, self._key_file, self._wait_s = text, key_file, wait_s
        self.hosts = addresses(text)
        self.places = self._resolved()
        self._digest = hashlib.sha256(repr(self.hosts).encode()).digest()[:8]
        self._deadline = time.monotonic() + wait_s
        self.rank, self._key, self._has_marker = 0, b"", False
        self.connected: dict[int, socket.socket] = {}

    def _refusal(self, why: str) -> UsageError:
        return UsageError("--hosts", self._text, why)

    def _named(self, ranks: Sequence[int]) -> str:
        return ", ".join(f"rank {rank} on {self.hosts[rank].name}" for rank in ranks)

    def _resolved(self) -> list[Place]:
        found: list[Place] = []
        for name, port in self.hosts:
            try:
                choices = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError):
                here = socket.gethostname()
                raise self._refusal(f"the host {name} is not known on {here}") from None
            # IPv4 first, so that all hosts choose the same address.
            family, *_, place = min(choices, key=lambda one: one[0] != socket.AF_INET)
            found.append((family, place))
        local = [ipaddress.ip_address(place[0]).is_loopback for _, place in found]
        if any(local) and not all(local):
            rank = local.index(True)
            what = f"{self.hosts[rank].name} means {found[rank][1][0]} on {socket.gethostname()}"
            raise self._refusal(f"{what}, which other hosts cannot reach; use its network address")
        return found

    def listen(self) -> socket.socket:
        """Listen on the first address that belongs to this host and is free."""
        for rank, (family, place) in enumerate(self.places):
            with contextlib.suppress(OSError):
                listener = socket.create_server(place, family=family, backlog=socket.SOMAXCONN)
                self.rank = rank
                return listener
        raise self._refusal(
            f"none of these addresses belongs to {socket.gethostname()}, or their ports are in "
            "use; start the command once for each entry, on the host of that entry"
        )

    # The deadline.

    def marker(self, rank: int) -> Path:
        """The file that shows running ranks that this dead rank was started again."""
        return self._key_file.with_name(f"{self._key_file.name}-{rank}")

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Context manager: keep the marker of this rank in the folder, if that exists."""
        with contextlib.suppress(OSError):
            self.marker(self.rank).touch()
            self._has_marker = True
        try:
            yield
        finally:
            with contextlib.suppress(OSError):
                self.marker(self.rank).unlink()

    def _left_s(self) -> float:
        """Seconds until the deadline. It is extended if running ranks have removed the marker."""
        if self._has_marker and not self.marker(self.rank).exists():
            self._has_marker, self._deadline = False, self._deadline + REJOIN_S
        return self._deadline - time.monotonic()

    # The key.

    @contextlib.contextmanager
    def key(self) -> Iterator[None]:
        """Context manager: on rank 0, write a new key, and remove it afterwards."""
        if self.rank:
            yield
            return
        self._key, path = secrets.token_bytes(PROOF_BYTES), self._key_file
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(self._key)
        except OSError as error:
            with contextlib.suppress(OSError):
                _check_private(path, path.lstat())
            allowed = f"expected a folder that can be written ({error.strerror})"
            raise UsageError("-o", str(path.parent), allowed) from None
        try:
            _read_key(path)  # some file systems ignore the mode, or change the owner
            yield
        finally:
            path.unlink(missing_ok=True)

    def _proof(self, role: bytes, exchanged: bytes) -> bytes:
        return hmac.digest(self._key, role + exchanged, "sha256")

    def _knows_key(self, exchanged: bytes, proof: bytes) -> bool:
        """Whether the listener's proof fits the key in the folder."""
        deadline = time.monotonic() + FOLDER_S
        while not (self._key and hmac.compare_digest(proof, self._proof(b"listener", exchanged))):
            if self.connected or time.monotonic() > deadline:
                return False
            time.sleep(RETRY_S if self._key else RETRY_S / 10)
            with contextlib.suppress(OSError):
                os.listdir(self._key_file.parent)  # renews NFS's cache of the folder
                self._key = _read_key(self._key_file)
        return True

    def _not_shared(self, rank: int) -> UsageError:
        return UsageError(
            "-o",
            str(self._key_file.parent),
            f"{self._named([rank])} does not see the files of {self._named([0])} in this folder; "
            "all ranks need one shared folder, with the same path and the same user",
        )

    # The two ends of a connection.

    def call(self, rank: int) -> socket.socket:
        """Connect to a lower rank, and retry until the deadline."""
        family, place = self.places[rank]
        while True:
            with contextlib.ExitStack() as undo:
                connection = undo.enter_context(socket.socket(family))
                try:
                    # The listener answers when it has itself reached all lower ranks.
                    connection.settimeout(max(RETRY_S, self._left_s()))
                    connection.connect(place)
                    self._greet(connection)
                    undo.pop_all()
                    return connection
                except OSError as error:
                    why = error.strerror or "no answer"
            if self._left_s() < RETRY_S:
                raise self._refusal(
                    f"{self._named([rank])}, port {self.hosts[rank].port}, cannot be reached from "
                    f"{socket.gethostname()} within {self._wait_s:g} s ({why}); check that it was "
                    "started and that no firewall blocks the port, or raise --host-timeout"
                )
            time.sleep(RETRY_S)

    def _greet(self, connection: socket.socket) -> None:
        random = secrets.token_bytes(RANDOM_BYTES)
        exchanged = GREETING.pack(MAGIC, self.rank, self._digest, random)
        connection.sendall(exchanged)
        exchanged += _read(connection, RANDOM_BYTES)
        try:
            if not self._knows_key(exchanged, _read(connection, PROOF_BYTES)):
                raise self._not_shared(self.rank)
        except UsageError:
            with contextlib.suppress(OSError):
                connection.sendall(bytes(PROOF_BYTES))  # so that the listener can name this host
            raise
        connection.sendall(self._proof(b"caller", exchanged))

    def accept(self, listener: socket.socket) -> socket.socket | None:
        """Accept a higher rank. Returns None if none has called, or something else has."""
        missing = [
            rank for rank in range(self.rank + 1, len(self.hosts)) if rank not in self.connected
        ]
        if (left_s := self._left_s()) <= 0:
            raise self._refusal(
                f"{self._named(missing)} did not connect within {self._wait_s:g} s; start the "
                "same command on every host, or raise --host-timeout"
            )
        try:
            listener.settimeout(left_s)
            connection, (caller, *_) = listener.accept()
        except TimeoutError:
            return None
        with contextlib.ExitStack() as undo, contextlib.suppress(OSError):
            undo.enter_context(connection).settimeout(ANSWER_S)
            exchanged = _read(connection, GREETING.size)
            magic, rank, digest, _ = GREETING.unpack(exchanged)
            if magic == MAGIC and digest != self._digest:
                raise self._refusal(
                    f"expected the same on all hosts, but {caller} has another list"
                )
            if magic != MAGIC or rank not in missing:
                return None
            random = secrets.token_bytes(RANDOM_BYTES)
            exchanged += random
            connection.sendall(random + self._proof(b"listener", exchanged))
            proof = _read(connection, PROOF_BYTES)
            if not hmac.compare_digest(proof, self._proof(b"caller", exchanged)):
                raise self._not_shared(rank)
            undo.pop_all()
            self.connected[rank] = connection
            return connection
        return None


def _read_key(path: Path) -> bytes:
    """Read the key. Raises OSError, and UsageError if the file is not private."""
    try:
        # A pipe in its place must not block.
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        _check_private(path, path.lstat())
        raise
    try:
        # The open file is checked, since its name can be given to another one at any time.
        _check_private(path, os.fstat(file))
        return os.read(file, PROOF_BYTES)
    finally:
        os.close(file)


def _check_private(path: Path, found: os.stat_result) -> None:
    """Raise UsageError unless the key is a plain file that only this user can read and write."""
    if stat.S_ISLNK(found.st_mode) or (stat.S_ISREG(found.st_mode) and found.st_nlink > 1):
        why = "is a link"
    elif not stat.S_ISREG(found.st_mode):
        why = "is not a regular file"
    elif found.st_uid != os.geteuid():
        why = f"belongs to user {found.st_uid}, and this rank runs as user {os.geteuid()}"
    elif found.st_mode & 0o077:
        why = f"has the mode {stat.S_IMODE(found.st_mode):03o} instead of 600"
    else:
        return
    raise UsageError(
        "-o",
        str(path.parent),
        f"expected a folder in which the key of --hosts is private, but {path} {why}; remove it, "
        "start all ranks as the same user, and choose a folder that only you can write, on a file "
        "system that keeps owners and modes",
    )


def _read(connection: socket.socket, count: int) -> bytes:
    """Read exactly this number of bytes. Raises OSError."""
    found = b""
    while len(found) < count:
        if not (more := connection.recv(count - len(found))):
            raise ConnectionResetError(0, "it has closed the connection")
        found += more
    return found


def _set_options(connection: socket.socket, silent_s: float) -> None:
    """Send small messages at once, and let the kernel end the connection after this silence.

    The kernel probes an idle connection, and answers probes even while the process is busy.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        (socket.TCP_NODELAY, 1),
        (socket.TCP_KEEPIDLE, 1),
        (socket.TCP_KEEPINTVL, 1),
        (socket.TCP_USER_TIMEOUT, round(1000 * silent_s)),
    ):
        connection.setsockopt(socket.IPPROTO_TCP, name, value)
    # Otherwise a connection can stay silent after an outage for as long as the outage lasted.
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, 1000)
