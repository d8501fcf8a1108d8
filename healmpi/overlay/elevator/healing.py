"""What healmpi adds to Elevator, so that hubs stay and groups reunite (`topology.heals`).

As published, the followers of different hubs stop meeting each other, since each fills its view
with the followers of its own hubs. And in dense views, any id is about as frequent as a hub's.

1. **Hubs stay.** An id that enough answers name as a hub comes before merely frequent ids, and the
   more of them the better: see `least_votes`.
2. **Nodes compare hubs.** In each cycle a node sends its hubs to one of its contacts
   (overlay/contacts.py), which answers with its own. Nobody waits for that answer.
3. **Groups mix.** If an answer names other hubs, the *rivals*, the node also compares hubs with
   these in the next cycle. They remember it as they remember their followers, and pass it on to
   them. So all views soon have nodes of both groups, and the larger group has more votes.
4. **Outnumbered hubs yield.** A hub takes the choice of the nodes that have sent it other hubs, if
   they are more than its followers. Without this, the votes of a node's own hubs can keep two
   groups apart: they are half of a default view on 22 nodes, and all of it if h = c.

An answer of steps 2 and 3 is no vote and enters no view. It only makes the node known to others. So
a liar gains nothing by it, and it takes a majority to depose a hub.

healing_arrays.py has the same steps for all nodes at once.
"""

from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from itertools import chain

from healmpi.messages import VIEW, kind
from healmpi.state import Stateful

HUBS_REQUEST = kind("hubs_request", ids_mean=VIEW)
"""The sender's hubs (ids), and a request for those of the receiver."""

HUBS_REPLY = kind("hubs_reply", ids_mean=VIEW)
"""Answer: the hubs (ids)."""

HEALING_KINDS = (HUBS_REQUEST, HUBS_REPLY)

FEWEST_CHALLENGERS = 2
"""A single node deposes no hub, even one without followers."""

Hubs = tuple[int, ...]


class Healing(Stateful):
    """The part of an Elevator node that keeps its hubs and finds other groups.

    - node: id of the node
    - contacts: ids that it asks in turn
    - hub_count: h. Only so many ids of any message count as hubs

    - rivals: hubs of other nodes that are not its own
    """

    __slots__ = ("_asked", "_challenges", "_replies", "contacts", "hub_count", "node", "rivals")

    def __init__(self, node: int, contacts: Sequence[int], hub_count: int):
        self.node = node
        self.contacts = tuple(contacts)
        self.hub_count = hub_count
        self.rivals: Hubs = ()
        self._asked: tuple[int, ...] = ()
        self._replies: dict[int, Hubs] = {}
        # The hubs of the nodes that have written since the last choice, and do not follow this one.
        self._challenges: dict[int, Hubs] = {}

    def ask(self, cycle: int, view: Container[int]) -> tuple[int, ...]:
        """Begin a cycle. Returns the nodes to send a HUBS_REQUEST to.

        A contact in the view is skipped, since the node asks for its view anyway.
        """
        self._asked = self.rivals
        if self.contacts:
            contact = self.contacts[cycle % len(self.contacts)]
            if contact not in view and contact not in self.rivals:
                self._asked = (contact, *self.rivals)
        return self._asked

    def take_request(self, source: int, ids: Sequence[int]) -> None:
        """Note the hubs in a HUBS_REQUEST."""
        hubs = tuple(ids[: self.hub_count])
        if self.node not in hubs:
            self._challenges[source] = hubs

    def take_reply(self, source: int, ids: Sequence[int]) -> None:
        """Note the hubs in a HUBS_REPLY."""
        self._replies[source] = tuple(ids[: self.hub_count])

    def leading_hubs(
        self,
        views: Mapping[int, Hubs],
        own: Hubs,
        backward: Mapping[int, int],
        cycle: int,
        silent: Collection[int],
    ) -> list[int]:
        """Return up to h ids that become hubs before any frequent id, ascending.

        - views: the answers of this cycle, by sender
        - own: the node's present hubs
        - backward: for each node that has asked this one, the last cycle in which it did
        - silent: ids to ignore
        """
        challenges = self._challenges
        self._challenges = {}
        if self.node in own and len(challenges) >= FEWEST_CHALLENGERS:
            askers = {peer for peer, asked_in in backward.items() if asked_in >= cycle - 1}
            followers = len(askers.difference(challenges))
            if len(challenges) > followers:
                ballots = [*challenges.values(), *[own] * (followers + 1)]
                return elected(ballots, 1, self.hub_count, silent)
        ballots = [view[: self.hub_count] for peer, view in views.items() if peer != self.node]
        ballots.append(own)
        return elected(ballots, least_votes(len(ballots), self.hub_count), self.hub_count, silent)

    def find_rivals(self, views: Iterable[Hubs], own: Hubs, silent: Collection[int]) -> None:
        """End a cycle: take the rivals from the first answer that names any.

        The contact's answer comes first, so that no liar can hide another group for long.

        - views: the answers of this cycle, in the order of the requests
        - own: the node's new hubs
        - silent: ids to ignore
        """
        replies = [self._replies.pop(peer) for peer in self._asked if peer in self._replies]
        replies += self._replies.values()  # from a distant node, after the last step had ended
        self._replies = {}
        known = {self.node, *own, *silent}
        self.rivals = ()
        for ids in chain(replies, views):
            hubs = ids[: self.hub_count]
            if not known.issuperset(hubs):
                self.rivals = tuple(hub for hub in dict.fromkeys(hubs) if hub not in known)
                return


def least_votes(ballots: int, hub_count: int) -> int:
    """Return how many answers must name an id as a hub, the node's own view among them.

    That is more than a quarter of them or more than h, and never a single one. With half, 300 nodes
    can take over 20 cycles to agree on one hub. With a sixth, 5 % of colluding nodes get 3.2 of 5
    hubs, and not 2.4 as in the published protocol.
    """
    return max(2, min(ballots // 4, hub_count) + 1)


def elected(ballots: Sequence[Hubs], least: int, count: int, silent: Collection[int]) -> list[int]:
    """Return the `count` ids that are on most ballots, ascending. Ties go to the smaller id.

    - least: an id needs so many ballots
    - silent: ids that cannot be elected
    """
    votes: Counter[int] = Counter()
    for ballot, times in Counter(ballots).items():  # usually all are the same
        for hub in set(ballot).difference(silent):
            votes[hub] += times
    ranked = sorted((-times, hub) for hub, times in votes.items() if times >= least)
    return sorted(hub for _, hub in ranked[:count])
