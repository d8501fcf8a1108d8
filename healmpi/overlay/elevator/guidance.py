"""What Elevator's hubs and clients tell each other, so that clients can choose well.

It travels in the `number` of the messages that they exchange anyway, once in a cycle:

    client -> hub   BACKWARD_REQUEST   1 if the client has last sent its model to this hub
    hub -> client   BACKWARD_REPLY     the client's *place*, and the number of the hub's clients

A hub is in all views, so it hears from all of its followers. It puts them into a fixed random order,
the *line*. A place is a position in that line, between 0 and 1. Hubs hear from the same nodes, and so
tell a client the same place, without any agreement. Clients that divide the range from 0 to 1 among
the hubs thus spread evenly. When a node joins or leaves, only those at the borders change their hub.

A client takes the median of the places that it is told, so a minority of hubs cannot steer it.
"""

import statistics
from bisect import bisect_left
from collections.abc import Container, Iterable, Sequence

from healmpi.node import TICKS_IN_S
from healmpi.node.hubs import KnownHub
from healmpi.overlay.elevator.succession import score_of
from healmpi.state import Stateful

PLACES = 2**31
"""A place travels as a whole number below this. 0 means that the sender names none."""

GOLDEN = 1327217885
"""PLACES over the golden ratio, made odd. Its multiples spread consecutive ids evenly."""


def order_of(node: int) -> int:
    """Return the number by which a line is sorted. No two ids have the same."""
    return node * GOLDEN % PLACES


class Guidance(Stateful):
    """The part of an Elevator node that tells clients their places, and learns about its own hubs.

    - askers: the nodes that have asked for its view since the last choice of hubs
    - clients: the nodes that have last sent their models to it, and still answer
    - chosen: the hubs to which it has last sent its own model
    - place: its own place; until a hub names one, a random guess
    - scores: the scores in this cycle's answers, as numbers, by sender
    """

    def __init__(self, node: int):
        self.askers: set[int] = set()
        self.clients: set[int] = set()
        self.chosen: tuple[int, ...] = ()
        self.place = order_of(node) / PLACES
        self.scores: dict[int, int] = {}
        self._line: list[int] | None = None  # `order_of` its followers, ascending; None: no hub
        self._hubs: Sequence[int] = ()
        self._replies: dict[int, tuple[int, int]] = {}  # of this cycle: number, and ticks it took
        self._known: list[tuple[int, float, int, float]] = []  # the first fields of KnownHub

    # As a hub.

    def line_up(self, hubs: Sequence[int], is_hub: bool) -> None:
        """Put the followers into their line. hubs: those that the node has just selected."""
        followers = self.askers.difference(hubs)
        self.askers = set()
        self.clients &= followers
        self._hubs = hubs
        self._line = sorted(map(order_of, followers)) if is_hub else None
        self._replies = {}

    def take_request(self, source: int, number: int) -> None:
        """Note a BACKWARD_REQUEST. A newcomer enters the line here: its first view lacks the hubs."""
        if source in self._hubs:
            return
        if number:
            self.clients.add(source)
        else:
            self.clients.discard(source)
        if self._line is not None:
            order = order_of(source)
            rank = bisect_left(self._line, order)
            if self._line[rank : rank + 1] != [order]:
                self._line.insert(rank, order)

    def report_to(self, source: int) -> int:
        """Return the `number` for the answer to a request. Its lowest bit is free."""
        if not self._line:
            return 0
        rank = min(bisect_left(self._line, order_of(source)), len(self._line) - 1)
        place = (2 * rank + 1) * PLACES // (2 * len(self._line))
        return 2 * (place + PLACES * len(self.clients))

    # As a client.

    def take_reply(self, source: int, number: int, ticks: int) -> None:
        """Note a BACKWARD_REPLY. ticks: how long ago the node sent its request."""
        self._replies[source] = number, ticks

    def end_cycle(self, hubs: Iterable[int], confirmed: Container[int]) -> None:
        """Keep what the hubs have reported in this cycle, until the next one ends.

        A hub whose answer is lost stays as it was, since its clients would all go to others.

        - hubs: the hubs in the new view
        - confirmed: those that a client may send to, by this cycle's answers
        """
        before = {known[0]: known for known in self._known}
        places = []
        self._known = []
        for hub in hubs:
            if hub in before and hub not in self._replies:
                self._known.append(before[hub])
                continue
            if hub not in confirmed:
                continue
            number, ticks = self._replies.get(hub, (0, 0))
            clients, place = divmod(number // 2, PLACES)
            score = score_of(self.scores.get(hub, 0))
            self._known.append((hub, score, clients, ticks / TICKS_IN_S))
            if place:
                places.append(place)
        if places:
            self.place = statistics.median_low(places) / PLACES
        self.scores = {}

    def known_hubs(self) -> list[KnownHub]:
        """Return the hubs as the last cycle has shown them."""
        return [KnownHub(*known, is_mine=known[0] in self.chosen) for known in self._known]
