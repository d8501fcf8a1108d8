"""Newscast, gossip-based peer sampling: nodes exchange their views and keep the latest entries.

Source: Jelasity et al., "Gossip-based peer sampling", ACM TOCS 2007. A view has c entries (id,
age). Once in a cycle a node exchanges views with a random peer of its view, each with a new entry
for itself, and both keep the c latest entries. In ticks after the start of the cycle:

    0  send the view and a fresh entry for this node to a random peer     (NEWS_REQUEST)
    1  answer with the local view, as it was before the request           (NEWS_REPLY)
    2  merge all received views

No node checks whether a peer is alive: entries of dead nodes are not renewed and grow old. Ties
between equally recent entries are broken at random, because any rule based on ids would put some
ids into more views than others.

So the sides of a partition forget each other. With `topology.heals`, healmpi adds a step: a
newcomer, and a node whose partner has once been silent, also exchanges views with one of its
contacts in each cycle (`Search`). Until the first fault it is the published protocol, bit for bit.

An entry is one number, age << 20 | id, with the age in cycles, so that the latest entries come
first when sorted.
"""

import random
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import ClassVar

import numpy as np

from healmpi.messages import VIEW, Kind, Message, kind, to_each
from healmpi.node import ALONE, NEVER, PEERS, Overlay
from healmpi.overlay.contacts import contacts_key, draw_contacts
from healmpi.overlay.topology import (
    AlterIds,
    Start,
    Tally,
    Topology,
    count_requests,
    first_view,
    resolved_view_size,
    view_size_option,
)
from healmpi.settings import Section
from healmpi.state import Stateful

NEWS_REQUEST = kind("news_request", ids_mean=VIEW)
"""The sender's view, and a request for the receiver's view.

The payload is a list of entries, the latest first, with the sender among them.
"""

NEWS_REPLY = kind("news_reply", ids_mean=VIEW)
"""The answer, with the same kind of payload."""

KINDS = (NEWS_REQUEST, NEWS_REPLY)

ID_BITS = 20
IDS = 2**ID_BITS - 1
"""The bits of an entry that contain the id."""

YEAR = 2**ID_BITS
"""Added to an entry in each cycle. Ids are smaller."""

OLDEST = 2**31 - 2 * YEAR
"""Entries do not age beyond this number, because they are sent as 32 bits."""

RANDOM_BITS = 128
"""Random bits of a node in a cycle: 32 to choose its partner, 96 to choose between entries."""

PRIME = 2**31 - 1

AGE_BITS = 11
NOTHING = 2 ** (ID_BITS + AGE_BITS) - 1
"""Fills short views in `_merge_all`. No entry gets this old."""


@dataclass(frozen=True, slots=True)
class NewscastSettings(Section):
    """Options of Newscast."""

    title: ClassVar[str] = "topology"
    view_size: int = view_size_option()


class Search(Stateful):
    """The part of a Newscast node that looks for the nodes that it may have lost.

    A search never ends: with small views, an overlay that has just come together can split again
    while every partner answers.

    - contacts: see contacts.py
    - has_begun: whether the node asks them from its first cycle on

    - awaited: the partner of this cycle, until it has answered
    """

    __slots__ = ("_contacts", "_has_begun", "awaited")

    def __init__(self, contacts: Sequence[int], has_begun: bool):
        self._contacts = tuple(contacts)  # the next one first
        self._has_begun = has_begun
        self.awaited: int | None = None

    def next_contact(self, partner: int | None) -> int | None:
        """Begin a cycle with this partner. Returns a further node to exchange views with, if any."""
        if self.awaited is not None:
            self._has_begun = True
        self.awaited = partner
        if not (self._has_begun and self._contacts):
            return None
        contact, *others = self._contacts
        self._contacts = (*others, contact)
        return None if contact == partner else contact


class NewscastNode(Overlay):
    """One node of Newscast.

    Arguments:

    - node: id of the node
    - size: c, entries in a view
    - view: first view, distinct ids without the node itself
    - rng: random stream of the node

    Attributes:

    - entries: the view as entries, the latest first
    - news: what the node sends in this cycle
    - received: the entries of each node that has sent some since the last merge
    - search: looks for lost nodes; None: the node is as published
    """

    offsets: ClassVar[Sequence[int]] = (0, 2)
    ticks: ClassVar[int] = 2
    kinds: ClassVar[frozenset[Kind]] = frozenset(KINDS)

    __slots__ = (
        "_answered",
        "_rng",
        "entries",
        "news",
        "node",
        "random_bits",
        "received",
        "search",
        "size",
        "view",
    )

    unsaved: ClassVar[frozenset[str]] = frozenset(("_answered", "random_bits", "news", "received"))

    def __init__(self, node: int, size: int, view: Sequence[int], rng: random.Random):
        if node in view or len(set(view)) != len(view):
            raise ValueError(
                f"view of node {node} must not contain duplicates or the node itself: {view}"
            )
        self.node = node
        self.size = size
        self._rng = rng
        self.view: tuple[int, ...] = tuple(view)
        self.entries = sorted(view)
        self.news: tuple[int, ...] = (node, *self.entries)
        self.received: list[Sequence[int]] = []
        self.random_bits = 0
        self._answered = False
        self.search: Search | None = None

    @property
    def ages(self) -> dict[int, int]:
        """For each id in the view: cycles since that node was last known to be alive."""
        return {entry & IDS: entry >> ID_BITS for entry in self.entries}

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Exchange views with a random peer; two ticks later merge what has arrived."""
        if offset:
            self.merge()
            return []
        self.grow_older()
        return to_each(self.choose_partners(), NEWS_REQUEST, self.node, cycle, tick, self.news)

    def grow_older(self) -> None:
        """Begin a cycle: increase the age of all entries, and prepare the news."""
        entries = [entry + YEAR if entry < OLDEST else entry for entry in self.entries]
        self.entries = entries
        self.news = (self.node, *entries)
        self._answered = not entries

    def choose_partners(self) -> list[int]:
        """Return the nodes to exchange views with in this cycle: a peer, and perhaps a contact."""
        partner = self._random_peer()
        contact = None if self.search is None else self.search.next_contact(partner)
        return [peer for peer in (partner, contact) if peer is not None]

    def _random_peer(self) -> int | None:
        """Return a random id of the view, or None if the view is empty."""
        self.random_bits = self._rng.getrandbits(RANDOM_BITS)
        if not self.entries:
            return None
        draw = self.random_bits >> (RANDOM_BITS - 32)
        place = draw * len(self.entries) >> 32
        return self.entries[place] & IDS

    def has_all(self) -> bool:
        """Whether the partner has answered. Nobody waits for a contact."""
        return self._answered if self.search is None else self.search.awaited is None

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        """Answer all requests."""
        # Merge later, in one step: otherwise nodes with larger ids would receive what nodes with
        # smaller ids have merged, but never the reverse.
        self.received += [message.payload for message in messages]
        for message in messages:
            if message.kind == NEWS_REPLY:
                self.note_answer(message.source)
        return [
            Message(NEWS_REPLY, self.node, message.source, message.cycle, tick, self.news)
            for message in messages
            if message.kind == NEWS_REQUEST
        ]

    def note_answer(self, peer: int) -> None:
        """Note that a node has answered a request of this one."""
        self._answered = True
        if self.search is not None and peer == self.search.awaited:
            self.search.awaited = None

    def merge(self) -> None:
        """Keep the latest entry of each id, and of these the `size` latest."""
        if self.received:
            self.entries = self._latest(sorted(chain(self.entries, *self.received)))
            self.received = []
            self.view = tuple([entry & IDS for entry in self.entries])

    def _latest(self, entries: Sequence[int]) -> list[int]:
        # A hot loop: in small runs it takes a fifth of a cycle.
        size = self.size
        known = {self.node}
        kept = []
        end = NEVER
        for entry in entries:
            if entry >= end:
                break
            peer = entry & IDS
            if peer not in known:
                known.add(peer)
                kept.append(entry)
                if len(kept) == size:
                    end = (entry | IDS) + 1  # include entries as recent as this one
        if len(kept) > size:
            first = bisect_left(kept, kept[-1] & ~IDS)
            kept[first:] = self._break_tie(kept[first:], size - first)
        return kept

    def _break_tie(self, entries: Sequence[int], count: int) -> list[int]:
        """Return a random choice of `count` equally recent entries.

        It takes the ids with the smallest values of a random polynomial over a prime field. All
        orders of any three ids are equally likely (Wegman, Carter 1981).
        """
        bits = self.random_bits
        prime = PRIME
        square = bits >> 64 & prime
        linear = bits >> 32 & prime
        constant = bits & prime
        values = [
            (((square * (peer := entry & IDS) + linear) * peer + constant) % prime, entry)
            for entry in entries
        ]
        values.sort()
        return sorted([entry for _, entry in values[:count]])


class DiallingNewscastNode(NewscastNode):
    """A node that accepts no connections. It keeps no entries of others like it."""

    __slots__ = ("_unreachable",)

    unsaved: ClassVar[frozenset[str]] = frozenset(__slots__)
    not_owned: ClassVar[frozenset[str]] = unsaved

    def __init__(self, start: Start, size: int):
        super().__init__(start.node, size, first_view(start, size), start.rng)
        self._unreachable = start.unreachable

    def _latest(self, entries: Sequence[int]) -> list[int]:
        return super()._latest([entry for entry in entries if entry & IDS not in self._unreachable])


class OpenNewscastNode(NewscastNode):
    """A node among ids that do not fit into an entry. It numbers them as it meets them, itself 0.

    Entries have these numbers. A message has the ids, and then their ages as negative numbers.
    """

    __slots__ = ("_ids", "_numbers")

    def __init__(self, node: int, size: int, view: Sequence[int], rng: random.Random):
        super().__init__(0, size, (), rng)
        self._ids = [node]
        self._numbers = {node: 0}
        self.set_view(view)

    def _number(self, peer: int) -> int:
        if peer not in self._numbers:
            self._numbers[peer] = len(self._ids)
            self._ids.append(peer)
        return self._numbers[peer]

    def set_view(self, view: Sequence[int]) -> None:
        known = {entry & IDS: entry for entry in self.entries}
        self.entries = sorted(known.get(number, number) for number in map(self._number, view))
        self.view = tuple(view)

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        sent = super().advance(offset, tick, cycle)
        self.view = tuple(self._ids[entry & IDS] for entry in self.entries)
        return [self._outgoing(request, self._ids[request.target]) for request in sent]

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        answers = super().receive(tick, [*map(self._incoming, messages)])
        return [self._outgoing(answer, answer.target) for answer in answers]

    def _outgoing(self, message: Message, target: int) -> Message:
        ids = [self._ids[entry & IDS] for entry in message.payload]
        ages = [~(entry >> ID_BITS) for entry in message.payload]
        return message._replace(source=self._ids[0], target=target, payload=(*ids, *ages))

    def _incoming(self, message: Message) -> Message:
        numbers = message.payload or ()
        pairs = zip(numbers, numbers[len(numbers) // 2 :], strict=False)
        entries = (~age << ID_BITS | self._number(peer) for peer, age in pairs if age < 0 <= peer)
        return message._replace(payload=tuple(entries))


class Newscast(Topology):
    """Random views; nodes exchange them and keep the latest entries."""

    name: ClassVar[str] = "newscast"
    Settings: ClassVar[type[Section]] = NewscastSettings
    serves: ClassVar[frozenset[str]] = frozenset((PEERS, ALONE))
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    abundant: ClassVar[bool] = True
    ticks: ClassVar[int] = NewscastNode.ticks
    kinds: ClassVar[tuple[Kind, ...]] = KINDS
    can_heal: ClassVar[bool] = True

    @classmethod
    def resolve(cls, settings: NewscastSettings, nodes: int) -> NewscastSettings:
        return replace(settings, view_size=resolved_view_size(settings, nodes))

    def __init__(self, settings: NewscastSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = settings.view_size
        self._contacts_key = contacts_key(seed)

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return self.view_size, f"expected at most topology.view_size ({self.view_size})"

    def overlay(self, start: Start) -> Overlay:
        overlay: NewscastNode
        if start.node in start.unreachable:
            overlay = DiallingNewscastNode(start, self.view_size)
        else:
            view = first_view(start, self.view_size)
            overlay = NewscastNode(start.node, self.view_size, view, start.rng)
        if self.heals:
            is_newcomer = start.cycle > 1  # it may be the only one to know a node that is down
            overlay.search = Search(draw_contacts(self._contacts_key, start), is_newcomer)
        return overlay

    def open_overlay(self, start: Start) -> Overlay:
        view = first_view(start, self.view_size)
        return OpenNewscastNode(start.node, self.view_size, view, start.rng)

    def advance_all(
        self,
        overlays: Mapping[int, NewscastNode],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> int:
        if altered_answers:
            return 0
        pairs = [
            (node, partner)
            for node, overlay in overlays.items()
            for partner in overlay.choose_partners()
        ]
        met = [(node, partner) for node, partner in pairs if partner in overlays]
        for node, partner in met:
            overlays[node].note_answer(partner)
        source, target = np.array(pairs, np.int64).reshape(-1, 2).T
        sizes = np.full(self.nodes, -1)
        sizes[list(overlays)] = [len(overlay.entries) + 1 for overlay in overlays.values()]
        count_requests(tally, KINDS, source, target, sizes[source], sizes[target])

        _merge_all(overlays, met, self.view_size)
        for node in overlays.keys() - chain.from_iterable(met):
            overlays[node].grow_older()
        return 2 if pairs else 1


def _merge_all(
    overlays: Mapping[int, NewscastNode], met: Sequence[tuple[int, int]], size: int
) -> None:
    """For all nodes in these pairs, in one batch: `grow_older`, exchange news, and `merge`.

    With 100 nodes and a logistic regression, a cycle of gossip takes a fifth less time.
    """
    ends = np.array(met, np.int64)
    own = np.unique(ends)
    merging = [overlays[node] for node in own.tolist()]
    if not merging:
        return
    padded = [overlay.entries + [NOTHING] * (size - len(overlay.entries)) for overlay in merging]
    views = np.fromiter(chain.from_iterable(padded), np.int64).reshape(-1, size)
    news = np.column_stack([own, np.where(views < OLDEST, views + YEAR, views)])
    rows = np.arange(len(own))
    pairs = np.searchsorted(own, ends).T
    node = np.concatenate([rows, *pairs]).repeat(size + 1)
    entry = news[np.concatenate([rows, *pairs[::-1]])].ravel()

    # Keep the latest entry of each id: sort by node, id and age.
    key = np.sort(node << 31 | (entry & IDS) << AGE_BITS | entry >> ID_BITS)
    same = key[1:] >> AGE_BITS == key[:-1] >> AGE_BITS
    key = key[np.concatenate([[True], ~same]) & (key & NOTHING != NOTHING)]
    key = key[key >> AGE_BITS & IDS != own[key >> 31]]
    node = key >> 31
    peer = key >> AGE_BITS & IDS
    age = key & 2**AGE_BITS - 1
    _keep_latest(merging, node, peer, age, size)


def _keep_latest(
    merging: Sequence[NewscastNode], node: np.ndarray, peer: np.ndarray, age: np.ndarray, size: int
) -> None:
    """Give each overlay its `size` latest entries.

    node, peer, age: int64 [entries]. `node` is the place in `merging`, ascending.
    """
    # Sort each node's entries by age, the value of `_break_tie` and id.
    bits = b"".join(
        [overlay.random_bits.to_bytes(RANDOM_BITS // 8, "little") for overlay in merging]
    )
    words = np.frombuffer(bits, "<u4").astype(np.int64).reshape(len(merging), -1) & PRIME
    constant, linear, square = (words[:, place][node] for place in range(3))
    value = ((square * peer % PRIME + linear) * peer + constant) % PRIME
    counts = np.bincount(node, minlength=len(merging))
    table = np.full((len(merging), counts.max()), 2**62)
    column = np.arange(len(node)) - (np.cumsum(counts) - counts)[node]
    table[node, column] = (age << 31 | value) << ID_BITS | peer
    table = np.sort(table, axis=1)[:, :size]
    entries = np.sort(table >> 31 & ~IDS | table & IDS, axis=1)
    ids = (entries & IDS).tolist()
    for overlay, row, view, count in zip(
        merging, entries.tolist(), ids, counts.tolist(), strict=True
    ):
        if count < size:
            del row[count:], view[count:]
        overlay.entries = row
        overlay.view = tuple(view)
