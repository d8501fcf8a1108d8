"""The other peers that one peer has heard of: their addresses, its connections, and who lives.

A peer is live from its first envelope until it leaves or the connection to it ends. Connections
that are not used are closed, so a peer keeps those to its view, its hubs and its clients. Addresses
are kept much longer. A peer calls them now and then, and takes those that answer into its view. This
is what ends a partition. A peer that only dials out is a contact only while it is connected.

A connection ends after about 3 s plus three round trips without heartbeats. A busy loop keeps it.
"""

from __future__ import annotations

import random
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from healmpi.peer.protocol.messages import MOST_ADDRESSES
from healmpi.peer.transport.tcp import LARGE, SMALL, Transport, is_reachable
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

CONNECT_TIMEOUT_TICKS = 5 * TICKS_IN_S
"""After this time a connection that has not come up is closed, with what waits for it."""

MOST_CONTACTS = 4096

RECENT_CONTACTS = 16
PROBED_CONTACTS = 4
"""A peer whose view has room calls PROBED_CONTACTS of the RECENT_CONTACTS peers that it has heard of last."""

EXPLORATION_RATE = 0.1
"""The share of its calls in which a peer also tries one that it has no reason to miss."""

Drawn = TypeVar("Drawn")


@dataclass(slots=True)
class Contact:
    """Another peer. Times are ticks of this one.

    - seen: when it was last heard, or first named by others
    - opened: when the connection to it was opened; None: there is none
    - needed: until when the connection is kept
    - state: of the last connection; None: it has not come up
    - is_sought: it was lost or called, and has not entered the view since
    - is_welcomed: it was sent the model over this connection, and so takes this peer for live
    - carried: while it fetches the model, what it gets beside that; see BorrowedModel.carried
    - round_trip, work, lag, has_finished: see Envelope
    - has_left: it has said goodbye, and not greeted since
    - shown: see final_agreement.py
    """

    id: int
    address: str
    seen: int
    is_live: bool = False
    opened: int | None = None
    needed: int = 0
    state: State | None = None
    is_sought: bool = False
    is_welcomed: bool = False
    carried: bytes | None = None
    round_trip: int = 0
    work: int = 0
    lag: int = 0
    has_finished: bool = False
    has_left: bool = False
    shown: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_reachable(self) -> bool:
        return is_reachable(self.address)


class PeerTable:
    """The contacts of one peer.

    - id: that of its own node
    - seeds: the contacts that the user has named. They are never forgotten
    """

    def __init__(self, transport: Transport):
        own = transport.id_of(transport.address)
        assert own is not None
        self._transport = transport
        self.id = own
        self._rng = random.Random()
        self._contacts: dict[int, Contact] = {}
        self.seeds: list[Contact] = []
        self._renew_seeds(0)

    def _renew_seeds(self, now: int) -> None:
        before = {seed.id for seed in self.seeds}
        self.seeds = [*filter(None, (self.add(address, now) for address in self._transport.seeds))]
        for seed in self.seeds:
            seed.is_sought |= seed.id not in before

    def rename(self, called: str, answering: Contact, now: int) -> bool:
        """Note who has answered a call of a seed. Returns whether it has another address."""
        seed = next((seed for seed in self.seeds if seed.address == called), None)
        if seed is None or seed is answering or not answering.is_reachable:
            return False
        self.drop(seed)
        del self._contacts[seed.id]
        if not answering.is_live:
            self.drop(answering)
        self._transport.rename(called, answering.address)
        self._renew_seeds(now)
        return True

    def get(self, node: int) -> Contact | None:
        return self._contacts.get(node)

    def add(self, address: str, now: int) -> Contact | None:
        """Return the contact at an address. None: it is this peer, or its id is taken."""
        node = self._transport.id_of(address)
        if node is None or node == self.id:
            return None
        contact = self._contacts.setdefault(node, Contact(node, address, now))
        return contact if contact.address == address else None

    def addresses(self, ids: Iterable[int]) -> list[str]:
        """The addresses of those numbers that are ids of contacts that can be called."""
        contacts = filter(None, map(self.get, dict.fromkeys(ids)))
        return [contact.address for contact in contacts if contact.is_reachable][:MOST_ADDRESSES]

    def live(self) -> list[Contact]:
        return [contact for contact in self._contacts.values() if contact.is_live]

    def acquainted(self) -> list[Contact]:
        """The live peers, and newcomers that have not spoken yet."""
        contacts = self._contacts.values()
        return [contact for contact in contacts if contact.is_live or contact.is_welcomed]

    # Connections.

    def send(
        self, to: Contact, data: tuple[Any, ...], lane: int, now: int, needed_for: int
    ) -> None:
        """Send a row of buffers, and keep the connection for at least this many ticks."""
        if to.opened is None:
            to.opened = now
            # Both lanes connect now. Nodes measure their links by the delay between the two.
            self._transport.send(to.address, b"", SMALL + LARGE - lane)
        to.needed = max(to.needed, now + needed_for)
        self._transport.send(to.address, data, lane)

    def drop(self, contact: Contact) -> None:
        """Close the connection to a peer, which then does not count as live."""
        self._transport.forget(contact.address)
        contact.is_live = False
        contact.is_welcomed = False
        contact.carried = None
        contact.opened = None
        if contact.state is State.UP:
            contact.state = State.LOST
        else:
            contact.is_sought = True

    def drop_all(self) -> None:
        for contact in self._contacts.values():
            self.drop(contact)

    def review(self, now: int) -> list[Contact]:
        """Close the connections that have ended, have not come up, or are not needed.

        Returns the live peers that are lost, which leaves out those that are just not needed.
        """
        lost = []
        for address, state in [*self._transport.changes()]:
            contact = self.add(address, now)
            if contact is not None and contact.opened is not None:
                contact.state = state
                if state is not State.UP:
                    if contact.is_live:
                        lost.append(contact)
                    self.drop(contact)
        self._renew_seeds(now)
        for contact in [*self._contacts.values()]:
            if contact.opened is None:
                contact.is_live &= now < contact.seen + CONNECT_TIMEOUT_TICKS
                if not contact.is_reachable and now >= contact.seen + CONNECT_TIMEOUT_TICKS:
                    del self._contacts[contact.id]
                continue
            is_up = contact.state is State.UP
            if now > contact.needed or (not is_up and now > contact.opened + CONNECT_TIMEOUT_TICKS):
                if contact.is_live and not is_up:
                    lost.append(contact)
                self.drop(contact)
        for contact in self._absent()[MOST_CONTACTS:]:
            if contact.opened is None and contact not in self.seeds:
                del self._contacts[contact.id]
        return lost

    def _absent(self) -> list[Contact]:
        """The contacts that can be called and are not live, the most recent first."""
        absent = [
            contact
            for contact in self._contacts.values()
            if contact.is_reachable and not contact.is_live
        ]
        return sorted(absent, key=lambda contact: -contact.seen)

    # Whom to call.

    def renewed(self, view: Sequence[int], size: int, now: int) -> list[int]:
        """The view with live peers in place of those that have failed to answer, and in free places.

        Sought peers that have answered enter even a full view. A view is never emptied. It has
        peers that only dial out only if no others live.
        """
        live = self.live()
        reachable = [contact for contact in live if contact.is_reachable]
        candidates = reachable or live
        kept = [
            contact.id
            for contact in filter(None, map(self.get, view))
            if contact.is_live
            or (contact.state is None and now < contact.seen + CONNECT_TIMEOUT_TICKS)
            if contact.is_reachable or not reachable
        ]
        for contact in candidates:
            if contact.is_sought and contact.id not in kept:
                if len(kept) >= size:
                    del kept[self._rng.randrange(len(kept))]
                kept.append(contact.id)
            contact.is_sought = False
        spare = [contact.id for contact in candidates if contact.id not in kept]
        free_places = max(0, size - len(kept))
        kept += self._draw(spare, free_places)
        return kept or [*view]

    def some_live(self, count: int, preferred: Container[int]) -> list[Contact]:
        """Others than the preferred ones are drawn only if those are too few."""
        live = self.live()
        among = [contact for contact in live if contact.id in preferred]
        pool = among if len(among) >= count else live
        return self._draw(pool, count)

    def to_call(self, has_room: bool) -> list[Contact]:
        """Some peers that are not known to live. has_room: whether the view has."""
        absent = self._absent()
        sought = [contact for contact in absent if contact.is_sought]
        seeds = [seed for seed in self.seeds if seed.is_sought and not seed.is_live]
        explores = self._rng.random() < EXPLORATION_RATE
        called = (
            self._draw(absent[:RECENT_CONTACTS], PROBED_CONTACTS)
            if has_room
            else self._draw(sought[:RECENT_CONTACTS], 1)
        )
        called += self._draw(sought, 1)
        called += self._draw(seeds, 1)
        if explores:
            called += self._draw(absent, 1)
        for contact in called:
            contact.is_sought = True
        return called

    def _draw(self, pool: list[Drawn], count: int) -> list[Drawn]:
        """So many at random, or all if the pool has fewer."""
        return self._rng.sample(pool, min(count, len(pool)))
