"""The steps of healing.py for all nodes of a run, as arrays. They compute the same bits.

Every rank keeps the contacts and rivals of all nodes, since they follow from the views. Tables have
a dummy row for the id -1, as in arrays.py.
"""

from collections.abc import Callable
from typing import Any

import numpy as np

from healmpi.overlay.contacts import CONTACTS, contacts_key
from healmpi.overlay.elevator.healing import FEWEST_CHALLENGERS, elected, least_votes
from healmpi.overlay.elevator.rows import distinct_ids, is_among, pushed_left, sample_rows, table
from healmpi.overlay.sampling import keys_of, sample_numbers
from healmpi.overlay.topology import Exchange

RecentAskers = Callable[[np.ndarray], list[np.ndarray]]
"""Returns for each of some nodes those that have asked it in this cycle or the one before."""


class VectorizedHealing:
    """The `Healing` of all nodes.

    - contacts: int32 [nodes + 1, CONTACTS]
    - rivals: int32 [nodes + 1, hub_count]
    - asked: whom each node has sent a HUBS_REQUEST in this cycle, int32 [nodes + 1, 1 + hub_count]
    """

    def __init__(self, nodes: int, hub_count: int, seed: int):
        self._nodes = nodes
        self._hub_count = hub_count
        self._key = contacts_key(seed)
        self._contact_count = min(CONTACTS, nodes - 1)
        self.contacts = np.full((nodes + 1, CONTACTS), -1, np.int32)
        self.rivals = np.full((nodes + 1, hub_count), -1, np.int32)
        self.asked = np.full((nodes + 1, 1 + hub_count), -1, np.int32)

    def state(self) -> dict[str, Any]:
        return {"contacts": self.contacts, "rivals": self.rivals}

    def restore(self, state: dict[str, Any]) -> None:
        self.contacts = state["contacts"]
        self.rivals = state["rivals"]

    def introduce(self, newcomers: np.ndarray, cycle: int, members: np.ndarray) -> None:
        """Give new nodes their contacts. members: the live ids, then the others, int32 [nodes]."""
        self.rivals[newcomers] = -1
        self.contacts[newcomers] = sample_rows(
            keys_of(self._key, cycle, newcomers, 0),
            sample_numbers(CONTACTS),
            np.full(len(newcomers), len(members)),
            lambda _, places: members[places],
            newcomers[:, None],
            np.full(len(newcomers), CONTACTS),
        )

    def ask(self, cycle: int, views: np.ndarray, alive: np.ndarray) -> np.ndarray:
        """Begin a cycle. Returns the HUBS_REQUESTs as sender << 32 | receiver, ascending."""
        contact = self.contacts[:, cycle % self._contact_count, None]
        is_asked_anyway = (views == contact).any(axis=1) | (self.rivals == contact).any(axis=1)
        self.asked = np.hstack((np.where(is_asked_anyway[:, None], -1, contact), self.rivals))
        self.asked[~alive] = -1
        senders, slots = np.nonzero(self.asked >= 0)
        return np.sort(senders << 32 | self.asked[senders, slots])

    def deposed_hubs(
        self,
        requests: np.ndarray,
        views: np.ndarray,
        recent_askers: RecentAskers,
        silent_of: Callable[[int], list[int]],
    ) -> dict[int, list[int]]:
        """Return the hubs that are outnumbered in this cycle, each with its new hubs.

        - requests: as returned by `ask`
        - views: those of the live nodes, int32 [nodes + 1, view_size]
        - silent_of: returns the ids that a node ignores
        """
        hubs = views[:, : self._hub_count]
        is_hub = (hubs == np.arange(len(hubs))[:, None]).any(axis=1)
        to_hubs = requests[is_hub[requests & 0xFFFFFFFF]]
        senders = to_hubs >> 32
        receivers = to_hubs & 0xFFFFFFFF
        is_challenge = ~(hubs[senders] == receivers[:, None]).any(axis=1)
        order = np.argsort(receivers[is_challenge], kind="stable")
        challengers = senders[is_challenge][order]
        nodes, begins, counts = np.unique(
            receivers[is_challenge][order], return_index=True, return_counts=True
        )
        enough = counts >= FEWEST_CHALLENGERS
        if not enough.any():
            return {}

        deposed = {}
        challenged = zip(nodes[enough].tolist(), begins[enough], counts[enough], strict=True)
        for (hub, begin, count), askers in zip(
            challenged, recent_askers(nodes[enough]), strict=True
        ):
            against = challengers[begin : begin + count]
            followers = len(np.setdiff1d(askers, against, assume_unique=True))
            if count > followers:
                voters = np.concatenate((against, np.full(followers + 1, hub)))
                ballots = [*map(tuple, hubs[voters].tolist())]
                deposed[hub] = elected(ballots, 1, self._hub_count, [-1, *silent_of(hub)])
        return deposed

    def backed_hubs(
        self, nodes: np.ndarray, answers: np.ndarray, views: np.ndarray, silent: np.ndarray
    ) -> np.ndarray:
        """Return the ids that enough answers name as hubs, ascending: int32 [nodes, hub_count].

        - answers: whose views each node has, int32 [nodes, any]
        - silent: the ids that each ignores, int32 [nodes, any]
        """
        own = nodes[:, None].astype(np.int32)
        voters = np.hstack((np.where(answers == own, -1, answers), own))
        by_ballots = [least_votes(count, self._hub_count) for count in range(voters.shape[1] + 1)]
        least = np.array(by_ballots)[(voters >= 0).sum(axis=1)]
        named = views[voters, : self._hub_count].reshape(
            len(nodes), voters.shape[1] * self._hub_count
        )
        rows, ids, votes = distinct_ids(np.sort(named, axis=1))
        backed = np.flatnonzero(votes >= least[rows])
        backed = backed[~(silent[rows[backed]] == ids[backed, None]).any(axis=1)]
        ranked = backed[np.lexsort((ids[backed], -votes[backed], rows[backed]))]
        best = table(rows[ranked], ids[ranked], len(nodes), -1)[:, : self._hub_count]
        return pushed_left(np.sort(best, axis=1), self._hub_count)

    def find_rivals(
        self, before: np.ndarray, after: np.ndarray, alive: np.ndarray, silent: np.ndarray
    ) -> None:
        """End a cycle: see `Healing.find_rivals`.

        - before, after: the views of the live nodes at its start, and all new views
        - silent: node << 32 | an id that it ignores, ascending
        """
        self.rivals[:] = -1
        hubs = before[:, : self._hub_count]
        own = after[:, : self._hub_count]
        first = own[alive.argmax()]
        if (hubs[alive] == first).all() and (own[alive] == first).all():
            return  # the usual case once hubs exist
        searching = np.flatnonzero(alive)
        for peers in (*self.asked.T, *before.T):
            peer = peers[searching]
            named = hubs[np.where(peer == searching, -1, peer)]
            is_rival = (named >= 0) & (named != searching[:, None])
            for hub in own[searching].T:
                is_rival &= named != hub[:, None]
            rows, slots = np.nonzero(is_rival)
            is_rival[rows, slots] = ~is_among(silent, searching[rows] << 32 | named[rows, slots])
            has_found = is_rival.any(axis=1)
            rivals = np.where(is_rival, named, -1)[has_found]
            self.rivals[searching[has_found]] = pushed_left(rivals, self._hub_count)
            searching = searching[~has_found]

    def traffic(self, requests: np.ndarray, views: np.ndarray, alive: np.ndarray) -> Exchange:
        """Count the HUBS_REQUESTs of this cycle and their answers."""
        senders = requests >> 32
        receivers = requests & 0xFFFFFFFF
        sizes = (views[:, : self._hub_count] >= 0).sum(axis=1)
        arrives = alive[receivers]

        def sums(nodes: np.ndarray, amounts: np.ndarray | None = None) -> np.ndarray:
            return np.bincount(nodes, amounts, self._nodes).astype(np.int64)

        return Exchange(
            out=sums(senders),
            came=sums(receivers[arrives]),
            lost=sums(receivers[~arrives]),
            answer_size=sizes[:-1],
            answers=sums(senders[arrives]),
            ids=sums(senders[arrives], sizes[receivers[arrives]]),
            request_ids_out=sums(senders, sizes[senders]),
            request_ids_in=sums(receivers[arrives], sizes[senders[arrives]]),
        )
