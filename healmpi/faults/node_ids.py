"""True churn: a newcomer gets an id that nobody knows (`faults.churn_ids = "new"`).

A run has a fixed number of *places*, numbered from 0. A place has a shard of the data, a link, a
rank and a column in the results. Hosts, transports and fault plans name a node by its place, while
overlays and rules see only ids. The first node in a place has its number as its id, and each
newcomer adds the number of places: of 100, place 7 has the ids 7, 107, 207 and so on.

The fault boundary translates between the two. Nobody is told that a node has left: its id stays in
views until the protocol forgets it, and messages to it are lost. So are those that were under way
to it or from it when it left.

In the results, a place's `incarnation` rises with each newcomer. Messages to a node that has left
count in `messages_dropped` of its place, and recorded views leave out the links to such nodes.
Elevator breaks ties in favour of the smaller id, and so of the nodes that began the run.

Topologies with fixed members reuse the ids. On a fixed graph a newcomer takes over the links, and a
server's newcomer is the server, with an untrained model. On `uniform` it is sampled like every
other id. On `standby` it is a client, and the last of the successors.
"""

import functools
from collections.abc import Iterable, Sequence, Set
from typing import NamedTuple

from healmpi.messages import Message, message_of
from healmpi.node import Action, EnterGroup, GroupReport

ID_LIMIT = 2**20
"""Ids must fit into an entry of Newscast. Beyond this limit, those of a place begin again."""

MOST_PLACES = 2**16
"""With more places, an id would return after fewer than 16 newcomers, and could still be known."""

UNDELIVERABLE = -(2**31)
"""Replaces the cycle of a message to a node that has left.

The message still takes up its sender's link, as one to a crashed node does.
"""


class KnownIds(NamedTuple):
    """The ids that a newcomer may learn when it joins; both ascending.

    - live: those of the live nodes
    - down: those of the nodes that have crashed or are absent
    """

    live: Sequence[int]
    down: Sequence[int]

    def as_numbers(self) -> tuple[int, ...]:
        """Return them as one list for a journal, with -1 - id for a node that is down."""
        return (*self.live, *(~node_id for node_id in self.down))

    @staticmethod
    def of_numbers(numbers: Sequence[int]) -> KnownIds:
        """The inverse of `as_numbers`."""
        live = [number for number in numbers if number >= 0]
        return KnownIds(live, [~number for number in numbers if number < 0])


class NodeIds:
    """The id of the node in each place; the same on all ranks.

    - places: number of nodes in the run
    - renews: whether newcomers get new ids. If not, a node's id is always its place

    - limit: all ids are below it
    - newcomers: for each place whose first node has left, the present id and its first tick
    """

    def __init__(self, places: int, renews: bool = False):
        self._places = places
        self.renews = renews
        self.limit = ID_LIMIT // places * places if renews else places
        self.newcomers: dict[int, tuple[int, int]] = {}

    def replace(self, place: int, tick: int) -> None:
        """Give the place to a newcomer, from this tick on."""
        if self.renews:
            new_id = (self.id_at(place) + self._places) % self.limit
            self.newcomers[place] = new_id, tick

    def id_at(self, place: int) -> int:
        node_id, _ = self.newcomers.get(place, (place, 0))
        return node_id

    def ids_at(self, places: Sequence[int]) -> Sequence[int]:
        """The ids in ascending places, also ascending."""
        return sorted(map(self.id_at, places)) if self.newcomers else places

    def members(self, live: Set[int]) -> KnownIds:
        """The ids of all nodes. live: the places of the live ones."""
        down = [place for place in range(self._places) if place not in live]
        return KnownIds(self.ids_at(sorted(live)), self.ids_at(down))

    def all_ids_at(self, places: frozenset[int]) -> frozenset[int]:
        """The ids that these places can ever have."""
        return _all_ids(places, self._places, self.limit) if self.renews else places

    def place_of(self, node_id: int) -> int:
        return node_id % self._places if self.renews else node_id

    def places_of(self, ids: Iterable[int]) -> tuple[int, ...]:
        return tuple(map(self.place_of, ids))

    def has_left(self, node_id: int) -> bool:
        return self.id_at(self.place_of(node_id)) != node_id

    def present(self, view: tuple[int, ...]) -> tuple[int, ...]:
        """The places of those nodes of a view that have not left."""
        if not self.newcomers:
            return view
        return self.places_of(node_id for node_id in view if not self.has_left(node_id))

    # Between nodes and the transport.

    def by_place(self, action: Action) -> Action:
        """A node's action, as hosts and transports need it."""
        if type(action) is Message:
            kind, source, target, cycle, *rest = action
            if self.has_left(target):
                cycle = UNDELIVERABLE
            return message_of((kind, source % self._places, target % self._places, cycle, *rest))
        if type(action) is EnterGroup:
            # The order stays, since it is that of the weights and of the sum.
            return action._replace(members=self.places_of(action.members))
        if type(action) is GroupReport:
            members = tuple(sorted(self.places_of(action.members)))
            return action._replace(coordinator=self.place_of(action.coordinator), members=members)
        return action

    def is_lost(self, message: Message) -> bool:
        """Whether the sender or the receiver of a message from the transport has left."""
        _, sender_joined = self.newcomers.get(message.source, (0, 0))
        _, receiver_joined = self.newcomers.get(message.target, (0, 0))
        return message.cycle == UNDELIVERABLE or message.tick < max(sender_joined, receiver_joined)

    def by_id(self, messages: Iterable[Message]) -> list[Message]:
        """Messages from the transport, as a node needs them: by ascending id of their senders."""
        translated = [
            message_of((kind, self.id_at(source), self.id_at(target), *rest))
            for kind, source, target, *rest in messages
        ]
        return sorted(translated, key=lambda message: message.source)


@functools.lru_cache(maxsize=1)  # all nodes of a rank share the set
def _all_ids(places: frozenset[int], step: int, limit: int) -> frozenset[int]:
    return frozenset(node_id for place in places for node_id in range(place, limit, step))
