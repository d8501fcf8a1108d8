"""Elevator: its options, one node, and its random choices. topology.py has an overview.

Once in a cycle a node asks the peers in its view for their views. The h ids that occur most often
become its hubs, and it fills its view with nodes that have asked these hubs. In ticks after the
start of the cycle:

    0  ask all peers in the view for their views               (CACHE_REQUEST)
    1  answer with the view of the previous cycle, and remember who has asked
    2  ignore peers without an answer, count ids, select hubs, contact them (BACKWARD_REQUEST)
    3  answer with random nodes that have asked
    4  compute the new view

A node never sends a message to itself. If its view contains its own id, its own view counts as an
answer. With `counts_itself`, its own view also counts in its first cycle and when peers are silent.

This is the published protocol. By default a node also has the steps of healing.py. In heal+ its
messages carry more numbers, for succession.py and guidance.py.

Simpler variants do not agree on hubs. With 1000 nodes and one hub, that is so if ties between ids
are broken at random, or if `backward_age` is below 3. If nodes forget silent peers after one cycle,
and half of all nodes crash, every second run lacks a hub for ever.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, fields
from itertools import batched, chain
from typing import ClassVar

import numpy as np

from healmpi import streams
from healmpi.messages import ASKERS, VIEW, Kind, Message, kind, message_of, to_each
from healmpi.node import Overlay
from healmpi.node.hubs import KnownHub
from healmpi.overlay.elevator.guidance import Guidance
from healmpi.overlay.elevator.healing import HEALING_KINDS, HUBS_REPLY, HUBS_REQUEST, Healing
from healmpi.overlay.elevator.lift import GENERATORS, JAVA, successors
from healmpi.overlay.elevator.succession import NOBODY, Succession
from healmpi.overlay.sampling import key_of, random_numbers, sample, sample_numbers
from healmpi.overlay.topology import view_size_option
from healmpi.settings import Section, option
from healmpi.state import Configured

CACHE_REQUEST = kind("cache_request")
"""Request for the view of a peer. number: the sender's score, see succession.py."""

CACHE_REPLY = kind("cache_reply", ids_mean=VIEW)
"""Answer: the view (ids). number: the sender's score."""

BACKWARD_REQUEST = kind("backward_request")
"""Request for the nodes that have recently asked a peer for its view. number: see guidance.py."""

BACKWARD_REPLY = kind("backward_reply", ids_mean=ASKERS)
"""Answer to BACKWARD_REQUEST.

- payload: some of the nodes that have asked (ids)
- number: its lowest bit is 1 if the sender considers itself a hub and `confirms_hubs` is set. For
  the other bits see guidance.py. A hub that gives its seat away sends -1 - successor instead
"""

KINDS = (CACHE_REQUEST, CACHE_REPLY, BACKWARD_REQUEST, BACKWARD_REPLY)

ASK_HUBS = "hubs"
ASK_VIEW = "view"
ASK_NEIGHBOURS = "neighbours"
"""Which nodes are asked for the nodes that have contacted them (`elevator.backward_contacts`)."""

NO_SCORE = "none"
BY_LINK = "link"
"""What makes a node a good hub (`elevator.hub_score`)."""


@dataclass(frozen=True, slots=True)
class ElevatorSettings(Section):
    """The Elevator overlay."""

    title: ClassVar[str] = "elevator"
    view_size: int = view_size_option()
    hub_count: int = option(
        0,
        "h: intended number of hubs. 0 selects 5, but at most a quarter of the nodes.",
        low=0,
        high=1_000_000,
    )
    backward_limit: int = option(
        100, "Largest number of ids in an answer to a backward request.", low=1, high=1_000_000
    )
    backward_age: int = option(
        5,
        "Number of cycles after which a node that has not sent a request is removed "
        "from the backward list.",
        low=1,
        high=1_000_000,
    )
    backward_contacts: str = option(
        ASK_HUBS,
        "Which nodes are asked for their backward lists: 'hubs', the h most frequent "
        "ids; 'view', the c most frequent; 'neighbours', all in the view.",
        choices=(ASK_HUBS, ASK_VIEW, ASK_NEIGHBOURS),
    )
    counts_itself: bool = option(
        False,
        "Whether a node also counts its own view when it chooses hubs in its first cycle, or "
        "when neighbours do not answer. If false (as published), all nodes of a small run consider "
        "themselves hubs in the first cycle and after a hub crashes.",
    )
    confirms_hubs: bool = option(
        False,
        "Whether hubs confirm that they consider themselves hubs, so that clients send their "
        "models only to confirmed hubs. If false (as published), clients choose among all hubs "
        "in their view, even while the views disagree.",
    )
    hub_score: str = option(
        NO_SCORE,
        "What makes a node a good hub. 'none': nothing, as published. 'link': the slower direction "
        "of its link, and that it accepts connections. A hub then gives its seat to a better node.",
        choices=(NO_SCORE, BY_LINK),
    )
    hub_margin: float = option(
        0.25,
        "By which share a node's score must be higher than a hub's to get its seat. Each change of "
        "hubs delays a round.",
        low=0.0,
        high=1000.0,
    )
    lift_cycle: int = option(
        0,
        "Lift: cycle in which all nodes replace their hubs by pseudo-randomly chosen "
        "ones. 0: never.",
        low=0,
    )
    lift_every: int = option(0, "Lift: cycles between repetitions. 0: only once.", low=0)
    lift_generator: str = option(
        JAVA,
        "Lift: 'java', java.util.Random as published; 'sha256', a cryptographic generator.",
        choices=tuple(GENERATORS),
    )
    misses: int = option(
        1,
        "Number of consecutive cycles without an answer after which a node counts as dead.",
        low=1,
        high=1000,
    )

    def lifts(self, cycle: int) -> bool:
        """Whether all nodes replace their hubs in this cycle (Lift)."""
        if not 0 < self.lift_cycle <= cycle:
            return False
        if self.lift_every > 0:
            return (cycle - self.lift_cycle) % self.lift_every == 0
        return cycle == self.lift_cycle


class ElevatorNode(Overlay):
    """One node of Elevator.

    Arguments:

    - node: id of the node
    - view: first view, distinct ids without the node itself
    - keys: random keys of the run
    - nodes: number of nodes in the run
    - healing: keeps its hubs and finds other groups; None: the node is as published
    - succession: passes its seat on to a node with a better score; None: nodes have no scores
    - guidance: helps clients to choose their hubs; None: they choose at random

    Attributes:

    - backward: for each node that has asked this one, the last cycle in which it did
    - answers: views received in this cycle, by sender
    - pool: lists of nodes that have contacted the hubs, by hub
    - confirmed: hubs that have confirmed that they consider themselves hubs
    - lifts: whether the node takes part in Lift

    If the node would have to ask itself, `answers` and `pool` contain its own answer.
    """

    offsets: ClassVar[Sequence[int]] = (0, 2, 4)
    ticks: ClassVar[int] = 4
    kinds: ClassVar[frozenset[Kind]] = frozenset((*KINDS, *HEALING_KINDS))

    __slots__ = (
        "_answered_before",
        "_asked",
        "_contacted_at",
        "_counted",
        "_cycle",
        "_expected",
        "_is_new",
        "_keys",
        "_preferred",
        "_shuffled_askers",
        "_silent",
        "_unanswered",
        "answers",
        "backward",
        "confirmed",
        "guidance",
        "healing",
        "lifts",
        "node",
        "nodes",
        "pool",
        "settings",
        "succession",
        "view",
    )

    unsaved: ClassVar[frozenset[str]] = frozenset(
        (
            "answers",
            "_asked",
            "confirmed",
            "_contacted_at",
            "_counted",
            "_expected",
            "pool",
            "_preferred",
            "_shuffled_askers",
            "_silent",
        )
    )

    def __init__(
        self,
        node: int,
        settings: ElevatorSettings,
        view: Sequence[int],
        keys: RandomKeys,
        nodes: int = 0,
        healing: Healing | None = None,
        succession: Succession | None = None,
        guidance: Guidance | None = None,
    ):
        if node in view or len(set(view)) != len(view):
            raise ValueError(
                f"view of node {node} must not contain duplicates or the node itself: {view}"
            )
        self.node = node
        self.settings = settings
        self._keys = keys
        self.nodes = nodes
        self.healing = healing
        self.succession = succession
        self.guidance = guidance
        self.lifts = True
        self.view: tuple[int, ...] = tuple(view)
        self.backward: dict[int, int] = {}
        # Peers that answered in the previous cycle.
        self._answered_before: tuple[int, ...] = ()
        # For each silent peer: consecutive unanswered requests, and the cycle of the last one.
        self._unanswered: dict[int, tuple[int, int]] = {}
        self._cycle = 0
        self._is_new = True  # it has not sent a request yet
        self._asked: tuple[int, ...] = ()
        self.answers: dict[int, tuple[int, ...]] = {}
        self._silent: frozenset[int] = frozenset()
        self._preferred: tuple[int, ...] = ()
        self._counted = False  # whether the views of this cycle have been counted
        self._contacted_at = 0  # the tick of this cycle's BACKWARD_REQUESTs
        self._expected = 0  # number of answers that have not arrived yet
        self.pool: dict[int, tuple[int, ...]] = {}
        self._shuffled_askers: tuple[int, ...] = ()
        self.confirmed: set[int] = set()

    # Interface for the learning rule and the host.

    def set_byzantine(self, byzantine: bool) -> None:
        self.lifts = not byzantine
        super().set_byzantine(byzantine)

    def restart(self) -> None:
        if self.succession is not None:
            self.succession.restart()

    def set_view(self, view: Sequence[int]) -> None:
        """Keep the order of the ids that remain, and the node's own place among the hubs."""
        kept = [peer for peer in self.view if peer == self.node or peer in view]
        distinct = tuple(dict.fromkeys((*kept, *view)))
        self.view = distinct[: self.settings.view_size]

    def hubs(self) -> tuple[int, ...]:
        """Return the ids that the node considers hubs, the most frequent first.

        Its own id may be among them.
        """
        return self.view[: self.settings.hub_count]

    def confirmed_hubs(self) -> tuple[int, ...]:
        """Return the hubs that have confirmed their role, or all hubs if none has."""
        hubs = self.hubs()
        if self.healing is not None and self.node in hubs:
            hubs = tuple(hub for hub in hubs if hub != self.node)
        return tuple(hub for hub in hubs if hub in self.confirmed) or hubs

    def known_hubs(self) -> list[KnownHub]:
        return super().known_hubs() if self.guidance is None else self.guidance.known_hubs()

    def place(self) -> float:
        return super().place() if self.guidance is None else self.guidance.place

    def note_chosen(self, hubs: Sequence[int]) -> None:
        if self.guidance is not None:
            self.guidance.chosen = tuple(hubs)

    def clients(self) -> Set[int] | None:
        return None if self.guidance is None else self.guidance.clients

    def is_hub(self) -> bool:
        """Whether the node considers itself a hub."""
        return self.node in self.hubs()

    def considers_itself_hub(self) -> bool:
        """Like `is_hub`, but during the overlay step it uses the newly selected hubs."""
        return self.node in (self._preferred or self.hubs())

    def peers(self) -> tuple[int, ...]:
        """Return the ids in the view, without the node itself."""
        return tuple(peer for peer in self.view if peer != self.node)

    # The step of a cycle.

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Perform the step of the tick that is `offset` ticks after the start of the cycle."""
        if offset == 0:
            peers = self.ask(cycle)
            requests = to_each(peers, CACHE_REQUEST, self.node, cycle, tick, None, self.score)
            if self.healing is not None:
                targets = self.healing.ask(cycle, self.view)
                requests += to_each(targets, HUBS_REQUEST, self.node, cycle, tick, self.hubs())
            return requests
        if offset == 2:
            self._contacted_at = tick
            return [self._backward_request(hub, tick) for hub in self.select_hubs()]
        self.renew()
        return []

    @property
    def score(self) -> int:
        """The node's score as the `number` of a message; 0 if nodes have none."""
        return 0 if self.succession is None else self.succession.number

    def is_client_of(self, hub: int) -> int:
        """Return the `number` of a BACKWARD_REQUEST."""
        return int(self.guidance is not None and hub in self.guidance.chosen)

    def _backward_request(self, hub: int, tick: int) -> Message:
        number = self.is_client_of(hub)
        return message_of((BACKWARD_REQUEST, self.node, hub, self._cycle, tick, None, number))

    def has_all(self) -> bool:
        """Whether all requests of this step have been answered."""
        return not self._expected

    def ask(self, cycle: int) -> tuple[int, ...]:
        """Begin a cycle. Returns the peers to ask for their views."""
        self._cycle = cycle
        self._counted = False
        self.answers = {}
        self.pool = {}
        self._shuffled_askers = ()
        self.confirmed = set()
        if self.succession is not None:
            self.succession.begin_cycle(cycle)
        self._asked = self.view
        counts_itself = self.settings.counts_itself and self._is_new
        self._is_new = False
        if counts_itself or self.node in self.view:
            self._asked = self.peers()
            self.answers[self.node] = self.view
        self._expected = len(self._asked)
        return self._asked

    def select_hubs(self) -> list[int]:
        """Ignore silent peers, count ids and select the hubs.

        Returns the nodes to send a BACKWARD_REQUEST to.
        """
        self._silent = self._silent_peers()
        for peer in self._silent:
            self.backward.pop(peer, None)
        if self._silent and self.settings.counts_itself:
            self.answers[self.node] = self.view
        hub_count = self.settings.hub_count
        asks = self.settings.backward_contacts
        targets = self._best_ids(self.settings.view_size if asks == ASK_VIEW else hub_count)
        self._preferred = tuple(targets[:hub_count])
        if self.succession is not None:
            self.succession.choose_successor(self._preferred)
        if self.guidance is not None:
            self.guidance.line_up(self._preferred, self.node in self._preferred)
        if asks == ASK_NEIGHBOURS:
            targets = [peer for peer in self.view if peer in self.answers]
        if self.node in targets:
            self.pool[self.node] = self.some_askers(self._random_start(self.node, self._cycle))
            targets.remove(self.node)
        self._counted = True
        self._expected = len(targets)
        return targets

    def _best_ids(self, count: int) -> list[int]:
        """Return the `count` ids with the best claim to be hubs, the best first."""
        best: list[int] = []
        if self.healing is not None:
            best = self.healing.leading_hubs(
                self.answers, self.hubs(), self.backward, self._cycle, self._silent
            )
        elif count == self.settings.hub_count:
            best = self._common_hubs()
        if len(best) == count:
            return best
        frequent = most_frequent(self._frequency(), count)
        return [*dict.fromkeys((*best, *frequent))][:count]

    def _silent_peers(self) -> frozenset[int]:
        """Return the peers to ignore in this cycle.

        These are peers without an answer. A peer that has not answered three times in a row, or has
        never answered, is ignored for some further cycles. Otherwise nodes would alternate between
        two dead hubs for ever: a node that ignores one of them finds the other in the views of
        nodes that have just ignored that one.
        """
        silent = [peer for peer in self._asked if peer not in self.answers]
        if not silent and not self._unanswered:
            return frozenset()
        cycle = self._cycle
        settings = self.settings
        # Forget peers that have answered or asked since, and entries that are too old.
        unanswered = {
            peer: (times, last)
            for peer, (times, last) in self._unanswered.items()
            if peer not in self.answers
            and self.backward.get(peer, last) <= last
            and cycle - last <= settings.backward_age
        }
        for peer in silent:
            first = 0 if peer in self._answered_before else UNKNOWN_PEER
            times, _ = unanswered.get(peer, (first, 0))
            unanswered[peer] = times + 1, cycle
        self._unanswered = unanswered
        return frozenset(
            peer
            for peer, (times, last) in unanswered.items()
            if times >= settings.misses and cycle - last <= max(0, times - settings.misses - 1)
        )

    def _frequency(self) -> Counter[int]:
        """Return how often each id occurs in the received views, without ignored peers."""
        frequency = count_ids([*self.answers.values()])
        for peer in self._silent:
            frequency.pop(peer, None)
        return frequency

    def _common_hubs(self) -> list[int]:
        """Return the hubs if all received views have the same ones and no other id in common.

        Otherwise return an empty list. This is the usual case once hubs exist, and saves counting.
        """
        if self.settings.view_size == self.nodes - 1:
            return []  # full views have most ids in common
        views = list(self.answers.values())
        hub_count = self.settings.hub_count
        preferred = {view[:hub_count] for view in views}
        if len(preferred) != 1 or self._silent:
            return []
        others = set(views[0][hub_count:])
        for view in views:
            others.intersection_update(view)
            if not others:
                (hubs,) = preferred
                return sorted(hubs) if len(hubs) == hub_count else []
        return []

    def renew(self, numbers: Iterable[int] | None = None) -> None:
        """Compute the new view: the hubs, then random ids from SOURCES until it is full.

        numbers: random numbers for the first source, if the caller has computed them for many
        nodes.
        """
        self._answered_before = tuple(sorted(self.answers))
        view = self._new_hubs()
        excluded = {*view, self.node, *self._silent}
        if not self._cycle % self.settings.backward_age:
            self._recent_askers()  # most nodes are never asked for this list, so clean it up here
        # If a node's whole view has crashed, the last source supplies nodes that have asked it.
        for source, lists in SOURCES:
            missing = self.settings.view_size - len(view)
            if missing <= 0:
                break
            if numbers is None:
                key = key_of(self._keys.picks, self._cycle, self.node, source)
                numbers = random_numbers(key, sample_numbers(self.settings.view_size))
            sampled = sample(numbers, lists(self), excluded, missing)
            numbers = None
            view += sampled
            excluded.update(sampled)
        if self.lifts and self.settings.lifts(self._cycle):
            hubs = successors(
                view[: self.settings.hub_count], self.nodes, self.settings.lift_generator
            )
            view = [*hubs, *(peer for peer in view[len(hubs) :] if peer not in hubs)]
        # A node that has heard of nobody asks the same peers again, or it would be alone for good.
        if any(peer != self.node for peer in view):
            self.view = tuple(view)
        self._preferred = ()
        if self.healing is not None:
            views = (self.answers[peer] for peer in self._asked if peer in self.answers)
            self.healing.find_rivals(views, self.hubs(), self._silent)
        if self.guidance is not None:
            self.guidance.end_cycle(self.hubs(), self.confirmed_hubs())

    def _new_hubs(self) -> list[int]:
        """Return the selected hubs, or the successors that they have named."""
        if self.succession is None or not self.succession.handovers:
            return list(self._preferred)
        hubs = self.succession.after_handovers(self._preferred, self._silent)
        if self.settings.confirms_hubs:
            # A successor learns of its seat in this very step, and a refused one leaves a hub.
            self.confirmed.update(self.succession.handovers, self.succession.handovers.values())
        return sorted(hubs)

    def _pooled_ids(self) -> list[Sequence[int]]:
        """Return the hubs' answers: lists of nodes that have contacted them."""
        return [self.pool[peer] for peer in sorted(self.pool)]

    def _counted_ids(self) -> list[Sequence[int]]:
        """Return all ids in the received views."""
        return [sorted(self._frequency())]

    def _own_askers(self) -> list[Sequence[int]]:
        return [sorted(self._recent_askers())]

    # Answers.

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        """Answer requests, and store answers of this cycle. Answers of other cycles are ignored."""
        replies = []
        node = self.node
        view = self.view
        cycle = self._cycle
        score = self.score
        has_numbers = self.succession is not None or self.guidance is not None
        if self.guidance is not None:
            # All that come together enter the line before any is told its place.
            for message in messages:
                if message.kind == BACKWARD_REQUEST:
                    self.guidance.take_request(message.source, message.number)
        for message_kind, source, _, asked_in, _, payload, number in messages:
            if message_kind == CACHE_REQUEST:
                self.backward[source] = asked_in
                if has_numbers:
                    self.note_askers({source: number})
                replies.append(message_of((CACHE_REPLY, node, source, asked_in, tick, view, score)))
            elif message_kind == CACHE_REPLY:
                if asked_in == cycle:
                    self.answers[source] = payload
                    if self.guidance is not None:
                        self.guidance.scores[source] = number
                    if not self._counted:  # an answer after the count is too late
                        self._expected -= 1
            elif message_kind == BACKWARD_REQUEST:
                askers = self.some_askers(self._random_start(source, asked_in))
                report = self.report_to(source)
                replies.append(
                    message_of((BACKWARD_REPLY, node, source, asked_in, tick, askers, report))
                )
            elif message_kind == BACKWARD_REPLY:
                if asked_in == cycle:
                    self.pool[source] = payload
                    self._expected -= 1
                    self.take_report(source, number, tick - self._contacted_at)
            elif message_kind == HUBS_REQUEST:
                hubs = self.compare_hubs(source, asked_in, payload)
                replies.append(message_of((HUBS_REPLY, node, source, asked_in, tick, hubs, 0)))
            elif self.healing is not None:
                self.healing.take_reply(source, payload)
        return replies

    def note_askers(self, scores: Mapping[int, int]) -> None:
        """Note the senders of CACHE_REQUESTs, with the `number` of each."""
        if self.succession is not None:
            self.succession.heard.update(scores)
        if self.guidance is not None:
            self.guidance.askers.update(scores)

    def report_to(self, source: int) -> int:
        """Return the `number` of a BACKWARD_REPLY."""
        if self.succession is not None and self.succession.successor != NOBODY:
            return -1 - self.succession.successor
        confirms = int(self.settings.confirms_hubs and self.considers_itself_hub())
        return confirms if self.guidance is None else confirms + self.guidance.report_to(source)

    def take_report(self, hub: int, number: int, ticks: int) -> None:
        """Note the `number` of a BACKWARD_REPLY. ticks: how long the answer has taken."""
        if number < 0:
            if self.succession is not None:
                self.succession.handovers[hub] = -1 - number
            return
        if number % 2:
            self.confirmed.add(hub)
        if self.guidance is not None:
            self.guidance.take_reply(hub, number, ticks)

    def compare_hubs(self, source: int, cycle: int, hubs: Sequence[int]) -> tuple[int, ...]:
        """Handle a HUBS_REQUEST that was sent in this cycle. Returns the answer."""
        self.backward[source] = cycle
        if self.healing is not None:
            self.healing.take_request(source, hubs)
        return self.hubs()

    def _recent_askers(self) -> list[int]:
        """Return the nodes that have asked recently; forget the others."""
        oldest = self._cycle - self.settings.backward_age
        if any(asked_in < oldest for asked_in in self.backward.values()):
            self.backward = {
                peer: asked_in for peer, asked_in in self.backward.items() if asked_in >= oldest
            }
        return list(self.backward)

    def _random_start(self, asker: int, cycle: int) -> int:
        """Return the random number that selects the answer to a node in a cycle."""
        return key_of(self._keys.windows, cycle, self.node, asker) >> 32

    def some_askers(self, number: int) -> tuple[int, ...]:
        """Return up to `backward_limit` random nodes that have asked this one.

        They are a window, at a random position, of a list that is shuffled once a cycle. For each
        receiver this is as uniform as a new sample. A hub answers all nodes, so a new sample for
        each would need n * limit random numbers.

        number: a random number of 32 bits.
        """
        if not self._shuffled_askers:
            self._shuffled_askers = shuffled(
                key_of(self._keys.rings, self._cycle), self._recent_askers()
            )
        askers = self._shuffled_askers
        limit = self.settings.backward_limit
        if len(askers) <= limit:
            return askers
        start = number * len(askers) >> 32
        window = askers[start : start + limit]
        return window + askers[: limit - len(window)]


UNKNOWN_PEER = 3
"""Initial count of unanswered requests for a peer that is known only from other nodes' views."""


MANY_VIEWS = 128
"""From this many views on, numpy counts their ids faster. It takes so many at a time."""


def count_ids(views: Sequence[Sequence[int]]) -> Counter[int]:
    """Return how often each id occurs in some views."""
    if len(views) < MANY_VIEWS:
        return Counter(chain.from_iterable(views))
    frequency = Counter[int]()
    for some in batched(views, MANY_VIEWS, strict=False):
        packed = b"".join([struct.pack(f"{len(view)}i", *view) for view in some])
        ids, times = np.unique(np.frombuffer(packed, np.int32), return_counts=True)
        frequency.update(dict(zip(ids.tolist(), times.tolist(), strict=True)))
    return frequency


def most_frequent(frequency: Counter[int], count: int) -> list[int]:
    """Return the `count` most frequent ids.

    Ties go to the smaller id, so that all nodes can agree on the same hubs.
    """
    if count < len(frequency):
        # Sort only ids that are frequent enough.
        least = sorted(frequency.values())[-count]
        ranked = sorted([(-times, peer) for peer, times in frequency.items() if times >= least])
    else:
        ranked = sorted([(-times, peer) for peer, times in frequency.items()])
    return [peer for _, peer in ranked[:count]]


# Random choices. Each is computed from the seed, the cycle and the node that makes it.


LIVE, POOL, RECEIVED, ASKERS_OF_NODE = range(4)
"""Where a node takes random ids from in a cycle.

- LIVE: the live nodes, when it joins
- POOL: the answers of the hubs
- RECEIVED: all ids in the views that it has received
- ASKERS_OF_NODE: the nodes that have asked it for its view
"""

SOURCES = (
    (POOL, ElevatorNode._pooled_ids),
    (RECEIVED, ElevatorNode._counted_ids),
    (ASKERS_OF_NODE, ElevatorNode._own_askers),
)
"""Sources of random ids, in the order in which a view is filled from them."""


@dataclass(frozen=True, slots=True)
class RandomKeys(Configured):
    """Random keys of a run, one for each use.

    - picks: which ids nodes take into their views
    - rings: the order of the nodes that have contacted a hub
    - windows: where in that order an answer begins
    """

    picks: int
    rings: int
    windows: int

    @classmethod
    def of(cls, seed: int) -> RandomKeys:
        return cls(*(streams.whole(seed, f"elevator {use.name}") for use in fields(cls)))


LOWER_HALF = np.uint64(2**32 - 1)


def shuffled(key: int, ids: Iterable[int]) -> tuple[int, ...]:
    """Return ids in a random order, which depends only on the key."""
    return tuple(shuffled_ids(key, np.fromiter(ids, np.int64)).tolist())


def shuffled_ids(key: int, ids: np.ndarray) -> np.ndarray:
    """Return an array of ids in the order that `shuffled` gives them: uint64."""
    # The lower half of each number is the id, and the upper half is random.
    numbers = streams.words(np.uint64(key), ids) & ~LOWER_HALF | ids.astype(np.uint64)
    numbers.sort()
    return numbers & LOWER_HALF
