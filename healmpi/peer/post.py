"""Carries the bytes of peers. Addresses are texts here, whatever carries them."""

from __future__ import annotations

import errno
import socket
import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol

from healmpi.settings import UsageError
from healmpi.transport.tcp.address import PORTS, Address
from healmpi.transport.tcp.key import read_key
from healmpi.transport.tcp.links import Links, State

SMALL, LARGE = 0, 1
"""The lanes of the post. Small messages must not wait behind models."""

SILENT_S = 3.0
"""A connection without heartbeats ends after this time."""

PORT_S = 8.0
"""Longest wait for the port. A process that was just killed keeps it until its memory is freed."""

FAREWELL_S = 1.0


class Post(Protocol):
    """See transport/tcp/links.py:Links for most methods.

    - address: that of this peer
    - seeds: the peers to ask first, without this one
    - may_found: whether this peer founds a team if none of them answers
    """

    address: str
    seeds: list[str]

    @property
    def may_found(self) -> bool: ...

    def finish(self) -> bool:
        """Note that the loop has ended. Returns whether no peer is known to be still training."""

    def id_of(self, address: str) -> int | None:
        """The id of the node at an address; None if the text is no address."""

    def send(self, address: str, data: Any, lane: int) -> None:
        """Queue bytes, or a tuple of bytes-like parts that arrive joined. They must not change."""

    def receive(self) -> Any | None: ...
    def changes(self) -> Iterable[tuple[str, State]]: ...
    def forget(self, address: str) -> None: ...
    def wait(self, seconds: float) -> None: ...
    def wake(self) -> None: ...
    def close(self) -> None: ...


class TcpPost:
    """The post over ZeroMQ. The arguments are those of Peer. Raises UsageError.

    largest: the bytes of the largest envelope
    """

    def __init__(self, listen: str, join: Sequence[str], key: Path, largest: int):
        own, written = _resolved("listen", listen), [_written("join", one) for one in join]
        # The name of a host that is down may be unknown.
        seeds = [*dict.fromkeys(filter(None, (one.resolved() for one in written)))]
        if join and not seeds:
            _resolved("join", join[0])
        if own.ip.is_unspecified:
            why = "expected the name or address under which the other peers reach this host"
            raise UsageError("listen", listen, why)
        if own.ip.is_loopback and not all(one.ip.is_loopback for one in seeds):
            why = f"it means {own.name} here, which other hosts cannot reach"
            raise UsageError("listen", listen, f"{why}; use this host's network address")
        self.address, self.may_found = str(own), not seeds or own in seeds
        self.seeds = [str(one) for one in seeds if one != own]
        secret, deadline = read_key(key), time.monotonic() + PORT_S
        while True:
            try:
                self._links = Links(own, secret, SILENT_S, largest)
                return
            except OSError as error:
                if error.errno != errno.EADDRINUSE or time.monotonic() > deadline:
                    why = f"expected a free port at an address of {socket.gethostname()}"
                    raise UsageError("listen", listen, f"{why} ({error.strerror})") from None
            time.sleep(0.2)

    def id_of(self, address: str) -> int | None:
        """A peer that restarts at its address has its id again, like a node of a run."""
        found = Address.parse(address)
        try:
            if found is None or found.port not in PORTS or found.ip.is_unspecified:
                return None
        except ValueError:
            return None
        return zlib.crc32(address.encode()) >> 1 if str(found) == address else None

    def send(self, address: str, data: Any, lane: int) -> None:
        self._links.send(_written("address", address), data, lane)

    def receive(self) -> Any | None:
        return self._links.receive()

    def changes(self) -> Iterator[tuple[str, State]]:
        return ((str(target), state) for target, state in self._links.changes())

    def forget(self, address: str) -> None:
        self._links.forget(_written("address", address))

    def wait(self, seconds: float) -> None:
        self._links.wait(seconds)

    def wake(self) -> None:
        self._links.wake()

    def finish(self) -> bool:
        return True

    def close(self) -> None:
        self._links.close(FAREWELL_S)


def _written(name: str, text: Any) -> Address:
    found = Address.parse(text) if isinstance(text, str) else None
    if found is None or found.port not in PORTS:
        raise UsageError(name, text, "expected HOST or HOST:PORT, with a port from 1024 to 65535")
    return found


def _resolved(name: str, text: str) -> Address:
    found = _written(name, text).resolved()
    if found is None:
        raise UsageError(name, text, f"this host is not known on {socket.gethostname()}")
    return found
