"""This machine's addresses, and whether a peer can listen there."""

import contextlib
import errno
import fcntl
import socket
import struct
import time
from pathlib import Path

from healmpi.peer.transport.tcp import PORT_POLL_S, PORT_TIMEOUT_S
from healmpi.settings import UsageError
from healmpi.transport.tcp.address import Address

LOOPBACK = "127.0.0.1"

SIOCGIFADDR = 0x8915
"""Asks Linux for the IPv4 address of an interface."""


def own_ip() -> str:
    """That of the interface with the default route, or else of the first with a route."""
    try:
        _, *routes = map(str.split, Path("/proc/net/route").read_text().splitlines())
    except OSError, ValueError:
        return LOOPBACK
    routes.sort(key=lambda route: int(route[1], 16) != 0)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asker:
        for interface, *_ in routes:
            with contextlib.suppress(OSError):  # it has no address
                answer = fcntl.ioctl(asker, SIOCGIFADDR, struct.pack("256s", interface.encode()))
                return socket.inet_ntoa(answer[20:24])
    return LOOPBACK


def ip_towards(other: Address) -> str | None:
    """The one from which this machine would call another. Nothing is sent."""
    if (place := other.resolved()) is None:
        return None
    with contextlib.suppress(OSError), _socket_for(place, socket.SOCK_DGRAM) as caller:
        caller.connect(place)
        return caller.getsockname()[0]
    return None


def is_own(address: Address) -> bool:
    """Whether this machine could listen there, if the port were free."""
    place = address.resolved()
    return place is not None and _bind_error(place._replace(port=0)) is None


def check_free(address: Address, cure: str) -> None:
    """Raises UsageError unless a peer can listen there. cure: for a port that is in use."""
    if (place := address.resolved()) is None:
        raise UsageError("--listen", str(address), "this host is not known")
    deadline = time.monotonic() + PORT_TIMEOUT_S
    while (error := _bind_error(place)) is not None:
        if error.errno != errno.EADDRINUSE:
            why = f"expected an address of {socket.gethostname()} ({error.strerror})"
            raise UsageError("--listen", str(address), why)
        if time.monotonic() > deadline:
            raise UsageError(f"port {address.port} at {address.name} is in use. {cure}")
        time.sleep(PORT_POLL_S)


def _bind_error(place: Address) -> OSError | None:
    try:
        with _socket_for(place, socket.SOCK_STREAM) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(place)
    except OSError as error:
        return error
    return None


def _socket_for(place: Address, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if place.ip.version == 6 else socket.AF_INET, kind)
