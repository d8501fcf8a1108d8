"""Chooses whom a member stays in touch with, and whom else it calls.

The *view* is the bounded set of members that the overlay works with. A member also calls earlier
addresses now and then, and takes those that answer into its view. This is what ends a partition.
"""

from collections.abc import Container, Sequence
from typing import TYPE_CHECKING

from healmpi.peer.protocol.membership.peer_table import CONNECT_TIMEOUT_TICKS, Contact, PeerTable

if TYPE_CHECKING:
    from random import Random

RECENT_CONTACTS = 16
PROBED_CONTACTS = 4
"""A member whose view has room calls so many of the contacts that it has heard of last."""

EXPLORATION_RATE = 0.1
"""The share of its calls in which a member also tries one that it has no reason to miss."""


class Discovery:
    """Draws contacts from a peer table."""

    def __init__(self, peer_table: PeerTable, rng: Random):
        self._peer_table = peer_table
        self._rng = rng

    def renewed_view(self, view: Sequence[int], size: int, now: int) -> list[int]:
        """The view with live members in its free places, and in those of members that are silent.

        Sought members that have answered enter even a full view. A view is never emptied. It has
        members that only dial out only if no others live.
        """
        live = self._peer_table.live()
        reachable = [contact for contact in live if contact.is_reachable]
        candidates = reachable or live
        kept = [
            contact.id
            for contact in filter(None, map(self._peer_table.get, view))
            if contact.is_live or _may_answer(contact, now)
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
        """Draw live members: only the preferred ones, unless these are too few."""
        live = self._peer_table.live()
        among = [contact for contact in live if contact.id in preferred]
        pool = among if len(among) >= count else live
        return self._draw(pool, count)

    def to_probe(self, view_has_room: bool) -> list[Contact]:
        """Draw some members that are not known to live."""
        absent = self._peer_table.absent()
        sought = [contact for contact in absent if contact.is_sought]
        seeds = [seed for seed in self._peer_table.seeds if seed.is_sought and not seed.is_live]
        explores = self._rng.random() < EXPLORATION_RATE
        recent = absent if view_has_room else sought
        count = PROBED_CONTACTS if view_has_room else 1
        called = self._draw(recent[:RECENT_CONTACTS], count)
        called += self._draw(sought, 1)
        called += self._draw(seeds, 1)
        if explores:
            called += self._draw(absent, 1)
        for contact in called:
            contact.is_sought = True
        return called

    def _draw[Drawn](self, pool: list[Drawn], count: int) -> list[Drawn]:
        """So many at random, or all if the pool has fewer."""
        return self._rng.sample(pool, min(count, len(pool)))


def _may_answer(contact: Contact, now: int) -> bool:
    """Whether a contact is so new that its first connection may still come up."""
    return contact.state is None and now < contact.seen_at + CONNECT_TIMEOUT_TICKS
