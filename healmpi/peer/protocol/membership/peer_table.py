"""The other members that one member has heard of, with their addresses and connections.

Addresses are kept long after their connections, so that discovery.py can call them again.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from healmpi.peer.failure_times import HEARTBEAT_TICKS
from healmpi.peer.protocol.environment import LARGE, SMALL, MemberTransport
from healmpi.peer.protocol.membership.download import Upload
from healmpi.peer.protocol.wire_format import MOST_ADDRESSES
from healmpi.transport.connection_state import State
from healmpi.transport.identity import is_reachable

CONNECT_TIMEOUT_TICKS = 10 * HEARTBEAT_TICKS
"""After this time a connection that has not come up is closed, with what waits for it."""

MOST_CONTACTS = 4096


@dataclass(slots=True)
class Contact:
    """Another member, as this one knows it. Times are ticks of this one.

    - seen_at: when it was last heard, or first named by others
    - is_live: it is in this member's team, and has neither left nor failed
    - opened_at: when the connection to it was opened; None: there is none
    - needed_until: until when that connection is kept
    - state: of the last connection; None: it has not come up
    - refusals: the calls that it has refused since it last accepted one
    - is_sought: it was lost or called, and has not entered the view since
    - is_served: it was sent the model over this connection, and so takes this member for live
    - upload: what it is downloading from this member
    - work, has_finished, final_digests: from its last messages (messages.py)
    - has_left: it has said goodbye, and not greeted since
    - has_downloaded: the access log has a download over this connection
    - only_watches: its key has the role `watch`
    """

    id: int
    address: str
    seen_at: int
    is_live: bool = False
    opened_at: int | None = None
    needed_until: int = 0
    state: State | None = None
    refusals: int = 0
    is_sought: bool = False
    is_served: bool = False
    upload: Upload | None = None
    round_trip: int = 0
    work: int = 0
    has_finished: bool = False
    has_left: bool = False
    final_digests: Mapping[str, str] = field(default_factory=dict)
    has_downloaded: bool = False
    only_watches: bool = False

    @property
    def is_reachable(self) -> bool:
        return is_reachable(self.address)


class PeerTable:
    """The contacts of one member.

    - id: that of the member itself
    - seeds: the contacts that the user has named in `join`. They are never forgotten
    """

    def __init__(self, transport: MemberTransport):
        own = transport.id_of(transport.address)
        assert own is not None
        self._transport = transport
        self.id = own
        self._contacts: dict[int, Contact] = {}
        self.seeds: list[Contact] = []
        self.renew_seeds(0)

    def __iter__(self) -> Iterator[Contact]:
        return iter([*self._contacts.values()])

    def get(self, node: int) -> Contact | None:
        return self._contacts.get(node)

    def name_of(self, node: int) -> str:
        """The address of any member, for a message to the user."""
        if node == self.id:
            return self._transport.address
        contact = self.get(node)
        return contact.address if contact else "an unknown member"

    def add(self, address: str, now: int) -> Contact | None:
        """Return the contact at an address. None: it is this member, or its id is taken."""
        node = self._transport.id_of(address)
        if node is None or node == self.id:
            return None
        known = self._contacts.get(node)
        if known and known.only_watches and known.address != address:  # it may keep out nobody
            self.disconnect(known)
            self.remove(known)
        if node not in self._contacts:
            self._contacts[node] = Contact(node, address, now)
        contact = self._contacts[node]
        return contact if contact.address == address else None

    def add_watcher(self, address: str, now: int) -> None:
        if contact := self.add(address, now):
            contact.only_watches = True

    def remove(self, contact: Contact) -> None:
        del self._contacts[contact.id]

    def remove_oldest(self) -> None:
        """Keep the table within its limit."""
        for contact in self.absent()[MOST_CONTACTS:]:
            if contact.opened_at is None and contact not in self.seeds:
                self.remove(contact)

    def addresses(self, ids: Iterable[int]) -> list[str]:
        """The addresses of those numbers that are ids of contacts that can be called."""
        contacts = filter(None, map(self.get, dict.fromkeys(ids)))
        return [contact.address for contact in contacts if contact.is_reachable][:MOST_ADDRESSES]

    def live(self) -> list[Contact]:
        return [contact for contact in self._contacts.values() if contact.is_live]

    def live_or_served(self) -> list[Contact]:
        """The live members, and newcomers that have the model but have not spoken yet."""
        return [contact for contact in self if contact.is_live or contact.is_served]

    def watchers(self) -> list[str]:
        """The addresses of the watchers that are connected."""
        watchers = (contact for contact in self if contact.only_watches)
        return [contact.address for contact in watchers if contact.opened_at is not None]

    def absent(self) -> list[Contact]:
        """The contacts that can be called and are not live, the most recent first."""
        absent = [contact for contact in self if contact.is_reachable and not contact.is_live]
        return sorted(absent, key=lambda contact: -contact.seen_at)

    # Seeds.

    def renew_seeds(self, now: int) -> None:
        """Take the transport's seeds, which change when a host name gets another address."""
        before = {seed.id for seed in self.seeds}
        self.seeds = [*filter(None, (self.add(address, now) for address in self._transport.seeds))]
        for seed in self.seeds:
            seed.is_sought |= seed.id not in before

    def rename(self, called: str, answering: Contact, now: int) -> bool:
        """Note who has answered a call of a seed. Returns whether it has another address."""
        seed = next((seed for seed in self.seeds if seed.address == called), None)
        if seed is None or seed is answering or not answering.is_reachable:
            return False
        if not answering.is_live:
            self.disconnect(answering)
        self._transport.rename(called, answering.address)
        self.disconnect(seed)
        self.remove(seed)
        self.renew_seeds(now)
        return True

    # Connections.

    def send(
        self, to: Contact, data: tuple[Any, ...], lane: int, now: int, needed_for: int
    ) -> None:
        """Send a row of buffers, and keep the connection for at least this many ticks."""
        if to.opened_at is None:
            to.opened_at = now
            # Both lanes connect now, since a member that dials out is answered on them.
            self._transport.send(to.address, b"", SMALL + LARGE - lane)
        to.needed_until = max(to.needed_until, now + needed_for)
        self._transport.send(to.address, data, lane)

    def disconnect(self, contact: Contact) -> None:
        """Close the connection to a member, which then does not count as live."""
        self._transport.forget(contact.address)
        contact.is_live = False
        contact.is_served = False
        contact.has_downloaded = False
        contact.upload = None
        contact.opened_at = None
        if contact.state is State.UP:
            contact.state = State.LOST
        else:
            contact.is_sought = True
