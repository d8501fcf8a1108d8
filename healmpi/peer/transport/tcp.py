"""Carries the bytes of members over TCP, and resolves `listen`, `advertise` and `join`.

A peer that only dials out has a name in place of an address: that of its host, "~", and random digits.
With a key for each member, NAME@ precedes both kinds, and only that member is sent to or believed.
"""

import errno
import functools
import logging
import re
import secrets
import socket
import time
import zlib
from collections.abc import Iterator
from typing import Any

from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.keys.keyring import Keyring
from healmpi.peer.keys.links import MemberLinks
from healmpi.peer.protocol.environment import KeyTimes
from healmpi.peer.transport.authentication import Key, open_key
from healmpi.peer.transport.names import Names
from healmpi.settings import UsageError
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.connection_state import State
from healmpi.transport.identity import (
    MEMBER_NAME,
    AccessEvent,
    Identity,
    is_reachable,
    name_in,
    place_in,
)
from healmpi.transport.tcp.address import PORT, PORTS, Address
from healmpi.transport.tcp.lane import Callee
from healmpi.transport.tcp.links import Links
from healmpi.transport.tcp.sockets import Sockets

LOG = logging.getLogger("healmpi.peer")

HEARTBEAT_TIMEOUT_S = SUSPICION_TICKS / TICKS_IN_S
"""A connection without heartbeats ends after this time."""

PORT_TIMEOUT_S = 8.0
"""Longest wait for the port. A process that was just killed keeps it until its memory is freed."""

PORT_POLL_S = 0.2

CLOSE_TIMEOUT_S = 1.0

QUEUE_BYTES = 2**28
QUEUE_BYTES_PER_VALUE = 8 * 4
"""What may wait on one connection in each direction: a fixed part, and eight models as float32.

A member that has fallen behind is sent two at once: the weights and their momentum.
What has arrived is counted with each review, twice a second.
"""

REMEMBERED_ADDRESSES = 1024
LONGEST_ADDRESS = 300
"""Each message names its sender, and parsing that would take a tenth of the time for it."""

NAME = re.compile(r"[\w.-]{1,64}~[0-9a-f]{8}", re.ASCII)

LOCALHOST = re.compile(r"\b(localhost|loopback)[46]?\b|^127[\d.]*$", re.IGNORECASE)
"""Whoever writes such a name wants loopback."""

LISTENS_ON_LOOPBACK = (
    "the name %(name)s in `listen` means the loopback address %(ip)s here, which other hosts cannot "
    "reach; use this host's network address, or correct /etc/hosts"
)
ADVERTISES_LOOPBACK = (
    "the name %(name)s in `advertise` means the loopback address %(ip)s here; unless other hosts "
    "know it by this host's network address, advertise that address instead"
)
CALLS_LOOPBACK = (
    "the name %(name)s means the loopback address %(ip)s here, so that member is called on this "
    "host; if it runs on another, correct /etc/hosts, or use its network address in `join` and "
    "`advertise`"
)

Target = Address | Callee | str
"""Where a member listens, or the address of one that does not."""


class TcpTransport:
    """The transport over ZeroMQ. The arguments are those of Peer. Raises UsageError.

    - key: its file, or what `open_key` has returned
    - largest: the bytes of the largest envelope
    """

    def __init__(self, listen: Any, join: Any, key: Any, largest: int, advertise: Any = None):
        key = key if isinstance(key, Key) else open_key(key)
        self._joined = _joined(join)
        if any(self._joined.values()) and not isinstance(key, Keyring):
            raise UsageError("join", join, "expected HOST:PORT, since a shared key proves no name")
        bound = None if listen is None else _resolved("listen", listen)
        shown = bound if advertise is None else _advertised(advertise, bound)
        self._names = Names(filter(None, (*self._joined, shown)))
        self._own = [*filter(None, (bound, shown))]
        if bound is not None and advertise is None:
            _check_reach(listen, bound, [seed.place for seed in self._seed_callees()])
        self.address = _new_name() if shown is None else str(shown)
        if isinstance(key, Keyring):
            self.address = f"{key.key.certificate.name}@{self.address}"
        self._answering: dict[Address, str] = {}  # place of a seed -> the peer there
        self._targets: dict[str, Target] = {}  # of the peers that are being sent to
        self._addresses: dict[Target, str] = {}  # the reverse
        self._up: set[Target] = set()
        self._renew_seeds()
        self.has_join = not all(map(self._is_own, self._joined))
        self.is_rank = False
        self._links = _links(listen, bound, self.address, key, largest)
        self.limit_queues(0)
        self._warned: set[str] = set()  # names that mean loopback
        if bound is not None:
            self._warn_of_loopback(address_in("listen", listen), bound, LISTENS_ON_LOOPBACK)
        if shown is not None:
            self._warn_of_loopback(shown, self._names.place_of(shown), ADVERTISES_LOOPBACK)

    def _warn_of_loopback(self, written: Address, place: Address | None, text: str) -> None:
        """Warn of a name that means loopback. Debian and Ubuntu map the own one to 127.0.1.1."""
        if place is None or written.name in self._warned:
            return
        if place.ip.is_loopback and not (written.is_in_numbers or LOCALHOST.search(written.name)):
            self._warned.add(written.name)
            LOG.warning(text, {"name": written.name, "ip": place.name})

    # Seeds.

    def _is_own(self, written: Address) -> bool:
        places = [*filter(None, map(self._names.place_of, self._own))]
        return written in self._own or self._names.place_of(written) in places

    @property
    def may_found(self) -> bool:
        return not self._joined or any(map(self._is_own, self._joined))

    @property
    def unknown(self) -> list[str]:
        """The entries of `join` whose hosts have not been found so far."""
        return [str(written) for written in self._joined if not self._names.place_of(written)]

    def _seed_callees(self) -> Iterator[Callee]:
        for written, name in self._joined.items():
            if not self._is_own(written) and (place := self._names.place_of(written)):
                yield Callee(place, name)

    def _renew_seeds(self) -> None:
        self._routes = {
            self._answering.get(seed.place, str(seed)): seed.place for seed in self._seed_callees()
        }
        self.seeds = [*self._routes]

    def rename(self, seed: str, address: str) -> None:
        """Note a seed's own address. It is still called as in `join`, which may be a tunnel."""
        if seed in self._routes and name_in(seed) in ("", name_in(address)):
            self._answering[self._routes[seed]] = address
            self._keep_connection(seed, address)
            self._renew_seeds()

    def _keep_connection(self, seed: str, address: str) -> None:
        """Every seed gets a name if members have their own keys. That needs no second handshake."""
        unnamed = self._targets.get(seed)
        if isinstance(self._links, MemberLinks) and isinstance(unnamed, Callee):
            named = Callee(unnamed.place, name_in(address))
            is_free = address not in self._targets and named not in self._addresses
            if is_free and self._links.rename(unnamed, named):
                self._targets[address] = named
                self._addresses[named] = address

    # Connections.

    def limit_queues(self, values: int) -> None:
        self._links.limit_queues(QUEUE_BYTES + QUEUE_BYTES_PER_VALUE * values)

    def id_of(self, address: str) -> int | None:
        """A hash of the address, so a peer that restarts there has its id again."""
        is_proper = len(address) <= LONGEST_ADDRESS and _is_member_address(address)
        return zlib.crc32(address.encode()) >> 1 if is_proper else None

    def send(self, address: str, data: Any, lane: int) -> None:
        if address not in self._targets:
            target = self._target_of(address)
            if target is None or target in self._addresses:
                return
            self._targets[address] = target
            self._addresses[target] = address
        self._links.send(self._targets[address], data, lane)

    def _target_of(self, address: str) -> Target | None:
        if not is_reachable(address):
            return address
        place = self._routes.get(address) or self._place_of(address)
        if place is None:
            return None
        # A seed may speak under another address before it has answered. The reply needs a connection
        # of its own. One that only dials out is never asked, and must have one way back.
        is_alias = address not in self._routes and place in self._routes.values()
        if is_alias and not is_reachable(self.address):
            return None
        if isinstance(self._links, MemberLinks):
            return Callee(place, name_in(address)) if name_in(address) or not is_alias else None
        return Callee(place, address_in("address", address).name) if is_alias else place

    def _place_of(self, address: str) -> Address | None:
        written = address_in("address", address)
        self._names.doubt(written)
        place = self._names.place_of(written)
        self._warn_of_loopback(written, place, CALLS_LOOPBACK)
        return place

    @property
    def sender(self) -> Identity | None:
        return self._links.sender

    def key_times(self, address: str) -> KeyTimes:
        links = self._links
        if isinstance(links, MemberLinks) and (certificate := links.certificate_of(address)):
            return KeyTimes(certificate.issued_us, certificate.expires_us)
        return KeyTimes()

    def access_events(self) -> Iterator[AccessEvent]:
        return self._links.access_events()

    def receive(self) -> Any | None:
        return self._links.receive()

    def changes(self) -> Iterator[tuple[str, State]]:
        for target, state in self._links.changes():
            if state is State.UP:
                self._up.add(target)
            else:
                self._up.discard(target)
            address = self._addresses[target]
            if state is State.REFUSED and name_in(address) and address in self._routes:
                self._answering.pop(self._routes[address], None)  # another member may be there now
            yield address, state
        connected = {target.place if isinstance(target, Callee) else target for target in self._up}
        for written in self._joined:
            place = self._names.place_of(written)
            self._warn_of_loopback(written, place, CALLS_LOOPBACK)
            if not (self._is_own(written) or place in connected):
                self._names.doubt(written)
        self._names.renew()
        self._renew_seeds()

    def forget(self, address: str) -> None:
        if (target := self._targets.pop(address, None)) is not None:
            del self._addresses[target]
            self._up.discard(target)
            self._links.forget(target)

    def wait(self, seconds: float) -> None:
        self._links.wait(seconds)

    def wake(self) -> None:
        self._links.wake()

    def finish(self) -> bool:
        return True

    def close(self) -> None:
        self._links.close(CLOSE_TIMEOUT_S)


def _links(listen: Any, bound: Address | None, address: str, key: Key, largest: int) -> Sockets:
    deadline = time.monotonic() + PORT_TIMEOUT_S
    while True:
        try:
            if isinstance(key, Keyring):
                return MemberLinks(bound, address, key, HEARTBEAT_TIMEOUT_S, largest)
            return Links(bound or address, key, HEARTBEAT_TIMEOUT_S, largest)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or time.monotonic() > deadline:
                why = f"expected a free port at an address of {socket.gethostname()}"
                raise UsageError("listen", listen, f"{why} ({error.strerror})") from None
        time.sleep(PORT_POLL_S)


def _new_name() -> str:
    host = re.sub(r"[^A-Za-z0-9.]+", "-", socket.gethostname())[:64] or "-"
    return f"{host}~{secrets.token_hex(4)}"


@functools.lru_cache(maxsize=REMEMBERED_ADDRESSES)
def _is_member_address(text: str) -> bool:
    place = _without_name(text)
    return bool(NAME.fullmatch(place)) or is_address(place)


def _without_name(text: str) -> str:
    return place_in(text) if MEMBER_NAME.fullmatch(name_in(text)) else text


def is_address(text: str) -> bool:
    """Whether a member that listens may have this address, written just so."""
    address = Address.parse(text)
    if address is None or address.port not in PORTS or str(address) != text:
        return False
    return not (address.is_in_numbers and address.ip.is_unspecified)


def _joined(join: Any) -> dict[Address, str]:
    """The places, each with the name of the member that must answer there, or ''."""
    texts = [*filter(None, join.split(","))] if isinstance(join, str) else join or ()
    if not isinstance(texts, list | tuple):
        raise UsageError("join", join, "expected a list of addresses")
    return {address_in("join", text): name_in(text) for text in texts}


def _advertised(advertise: Any, bound: Address | None) -> Address:
    """The advertised address. A name is not resolved, since callers may resolve it otherwise."""
    if bound is None:
        raise UsageError("advertise", advertise, "expected it only together with `listen`")
    shown = address_in("advertise", advertise, bound.port)
    if not is_address(str(shown)):
        why = "expected the name or address under which the other peers reach this one"
        raise UsageError("advertise", advertise, why)
    return shown


def _check_reach(listen: str, bound: Address, seeds: list[Address]) -> None:
    if bound.ip.is_unspecified:
        why = "expected the name or address under which the other peers reach this host"
        raise UsageError("listen", listen, f"{why}, unless `advertise` gives that")
    if bound.ip.is_loopback and not all(seed.ip.is_loopback for seed in seeds):
        why = f"it means {bound.name} here, which other hosts cannot reach"
        raise UsageError("listen", listen, f"{why}; use this host's network address")


def address_in(name: str, text: Any, port: int = PORT) -> Address:
    """A member's name may precede it, as in the status."""
    address = Address.parse(_without_name(text), port) if isinstance(text, str) else None
    if address is None or address.port not in PORTS:
        raise UsageError(name, text, "expected HOST or HOST:PORT, with a port from 1024 to 65535")
    return address


def _resolved(name: str, text: str) -> Address:
    address = address_in(name, text).resolved()
    if address is None:
        raise UsageError(name, text, f"this host is not known on {socket.gethostname()}")
    return address
