"""The rounds of one node with its hubs. All nodes are clients, and some are hubs too.

    add         the node has trained
    send        each hub gets its slice of the changes, and a round is open
    answered    by all hubs, or a short while after half of them: the round has ended

The rule decides when to train and to send.
"""

import itertools
from collections.abc import Iterable
from typing import ClassVar, cast

import numpy as np

from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.algorithms.heal_fast import notes, probes
from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.hub import Answer, Hub, Waits
from healmpi.algorithms.heal_fast.moves import moved
from healmpi.algorithms.heal_fast.notes import (
    FETCH,
    GLOBAL_SLICE,
    LACKING,
    NOTE,
    QUEUED,
    REQUEST,
    SLICE,
    UNPACK,
    Receipt,
    Stamp,
    State,
)
from healmpi.algorithms.heal_fast.outbox import Outbox
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.algorithms.heal_fast.probes import Probes
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, slice_codec
from healmpi.messages import Message, message_of, values_in
from healmpi.node import NEVER, Setup
from healmpi.overlay.roster.leader import UNKNOWN, Roster
from healmpi.overlay.roster.node import RosterNode
from healmpi.state import Stateful

KINDS = (*notes.KINDS, *probes.KINDS)

MOST_UNCOUNTED = 6
"""While so many changes are under way, the node seals no further one.

This bounds its memory and its queues.
"""

ANSWERS = 2
"""Versions that a client gets for one message. A second one covers a lost slice."""

REPEATED_REQUESTS = 3
"""Copies of a newcomer's later requests, to outlast a burst of losses. A hub answers only one."""

MOST_QUEUED = 8
"""A newcomer allows time for so many announced slices of a hub, before it asks again."""


class Exchange(Stateful):
    """Methods that take a tick put what is to be sent into `outgoing`.

    - roster: the one that it follows, as ids
    - spans: hub -> its slice
    - awaited: the hubs that have not answered in the open round
    - must_repeat: hubs lack changes that are not under way, and the rule should `send`
    - news: the last answer, without its values, if `copy` has changed. The rule clears it
    - shared_at: when the latest change in `copy` was sealed. The rule clears it
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(("_overlay",))
    not_owned: ClassVar[frozenset[str]] = unsaved
    _codec: SliceCodec | None = None  # without one, a checkpoint has nothing about codecs

    def __init__(self, setup: Setup):
        self._node = setup.node
        self._overlay = cast(RosterNode, setup.overlay)
        self._rng = setup.rng
        self._settings = setup.settings
        self.copy = GlobalCopy(setup)
        if codec := slice_codec(setup.settings.codec, self.copy.trained):
            self._codec = codec
        self.outbox = self._new_outbox(origin=0)
        self.probes = Probes(setup.node, len(setup.model), setup.settings.probe_share)
        self._hub = Hub(setup.node, setup.nodes, setup.settings, setup.average, self._codec)
        self._waits = tuple(Waits(hop=1, grace=1, patience=1))
        self._cycle = 0
        self.outgoing: list[Message] = []
        self.news: Message | None = None
        self.shared_at: int | None = None
        self._arrived: list[tuple[tuple[int, ...], np.ndarray]] = []  # receipts and slices
        self._answer: Message | None = None  # the last of them
        self.spans: dict[int, Span] = {}
        self.restart()

    def _new_outbox(self, origin: int) -> Outbox:
        return Outbox(len(self.copy.dealt), self.copy.trained, origin, self._codec)

    def restart(self) -> None:
        """Forget the roster and the round."""
        for hub in self.spans:
            self.outbox.go_back(hub)
        self.roster = Roster().as_ids()
        self.spans = {}
        self._hub.resign()
        self.awaited: set[int] = set()
        self.must_repeat = True
        self._asked = 0
        self._deadline = NEVER
        self._early: dict[tuple[int, int], Message] = {}  # they may be meant for the next roster
        self._newcomers: set[int] = set()  # the clients that lack this hub's slice
        self._queued: dict[int, tuple[int, int]] = {}  # hub -> count and last tick of its QUEUED
        self._latest: dict[int, int] = {}  # hub -> the version of its last answer

    def lose(self, instead: np.ndarray | None = None) -> None:
        """Drop the node's changes, and fetch the global model. See `GlobalCopy.lose`."""
        self.copy.lose(instead)
        self.outbox = self._new_outbox(origin=self.outbox.last)
        self._arrived = []
        self._latest = {}

    # For the rule.

    @property
    def waits(self) -> Waits:
        return Waits(*self._waits)

    @waits.setter
    def waits(self, waits: Waits) -> None:
        self._waits = tuple(waits)

    @property
    def wake(self) -> int:
        """When `settle` must be called."""
        return min(self._overlay.wake, self._hub.wake, self._deadline)

    def expected(self) -> np.ndarray:
        """The model from which the node trains on."""
        return self.copy.gather(self.outbox.added_to(self.copy))

    def add(self, change: np.ndarray) -> None:
        """Take the difference that a training has made. Its buffers are the trained values."""
        self.outbox.add(self.copy.deal(change))

    def send(self, tick: int, share: float, deadline: int) -> bool:
        """Begin a round with all that hubs lack. Returns whether they lacked anything.

        share: of the unsent changes; 0: they stay unsent
        """
        if share and self.outbox.unsent is not None:
            if self.outbox.uncounted < MOST_UNCOUNTED:
                self.outbox.seal(share, tick)
            else:
                for hub in self.spans:
                    self.outbox.go_back(hub)
        self.must_repeat = False
        hubs = [*self.spans]
        first = self._rng.randrange(len(hubs))
        asked = set()
        for hub in hubs[first:] + hubs[:first]:
            if part := self.outbox.part_for(hub, self.spans[hub], self.copy, hub != self._node):
                asked.add(hub)
                vector, number = part
                self._post(tick, SLICE, hub, vector, number)
        if asked:
            self.awaited |= asked
            self._asked = len(self.awaited)
            self._deadline = deadline
        return bool(asked)

    def _request(self, tick: int, hubs: Iterable[int]) -> None:
        """Ask hubs for their next versions."""
        for hub in hubs:
            span = self.spans[hub]
            state = self.copy.state_of(span)
            self._post(tick, NOTE, hub, (*span, *state), REQUEST)

    def request_lacking(self, tick: int) -> None:
        if self.copy.is_outdated:
            hubs = [hub for hub, span in self.spans.items() if self.copy.version(span) == LACKING]
            silent = [hub for hub in hubs if not self._is_sending(tick, hub)]
            self._request(tick, silent * REPEATED_REQUESTS)

    def _is_sending(self, tick: int, hub: int) -> bool:
        """Whether slices seem to wait in a hub's queue, which further requests would lengthen."""
        count, latest = self._queued.get(hub, (0, 0))
        return tick < latest + count * self.waits.patience

    # Events.

    def begin_cycle(self, tick: int, cycle: int) -> None:
        if not self._cycle:
            self.outbox = self._new_outbox(origin=cycle)
        self._cycle = cycle
        oldest = tick - self.waits.patience
        self._early = {key: early for key, early in self._early.items() if early.tick >= oldest}
        self.outgoing += self.probes.begin_cycle(tick, cycle, self._overlay.view)
        self._overlay.cost = self.probes.cost
        self._overlay.standing = self.copy.standing
        self.outgoing += self._overlay.begin_cycle(tick, cycle)

    def receive(self, tick: int, message: Message) -> None:
        """Handle a message of KINDS, or of the overlay."""
        kind = message.kind
        if kind in (SLICE, GLOBAL_SLICE) and message.source != self._node:
            self.probes.arrived(tick, len(values_in(message)))
        if kind == SLICE or (kind == NOTE and message.number == REQUEST):
            if not self._serve(tick, message):
                self._early[message.source, int(kind == SLICE)] = message
        elif kind == NOTE and message.number == FETCH:
            self._hand_over(tick, message)
        elif kind == NOTE and message.number == UNPACK:
            if notes.span_in(message.payload) == self._hub.span:
                version = notes.version_in(message.payload)
                self._answer_with(tick, self._hub.unpack_for(tick, message.source, version))
        elif kind == NOTE:
            count, _ = self._queued.get(message.source, (0, 0))
            self._queued[message.source] = min(MOST_QUEUED, count + 1), message.tick
        elif kind == GLOBAL_SLICE:
            self._use_slice(tick, message)
        elif kind in probes.KINDS:
            before = self.probes.up
            self.outgoing += self.probes.handle(tick, message)
            if before == UNKNOWN != self.probes.up:
                self._overlay.cost = self.probes.cost
                self.outgoing += self._overlay.pulse(tick)
        else:
            self.outgoing += self._overlay.handle(tick, message)

    def has_new_roster(self, tick: int) -> bool:
        """Run the overlay. If this is true, the rule sets `waits` and calls `take_roster`."""
        if self._overlay.wake <= tick:
            self.outgoing += self._overlay.alarm(tick)
        return self._overlay.roster != self.roster

    def settle(self, tick: int) -> None:
        """Answer as a hub, and end the round as a client, if it is time."""
        while self._hub.wake <= tick:
            # Newcomers that still fetch the model are not waited for, but have their share.
            roster = Roster.of(self.roster)
            clients = roster.clients if self._settings.weighting == BY_SAMPLES else roster.weight
            self._answer_with(tick, self._hub.answers(tick, clients, self._rng.getrandbits(32)))
        if self._deadline <= tick:
            self.awaited = set()
            self._deadline = NEVER
            self.assemble()

    def assemble(self) -> None:
        """Take the slices that have arrived into `copy`."""
        arrived = self._arrived
        self._arrived = []
        if not arrived:
            return
        self.copy.take(arrived)
        marks = [Receipt.of(ids).marks_of(self._node) for ids, _ in arrived]
        if (sealed_at := self.outbox.count(marks)) is not None:
            self.shared_at = sealed_at
        if not self.copy.is_outdated:
            self.news = self._answer

    def _post(self, tick: int, kind: int, target: int, payload: object, number: int) -> None:
        message = message_of((kind, self._node, target, self._cycle, tick, payload, number))
        if target == self._node:
            self.receive(tick, message)
        else:
            self.outgoing.append(message)

    # The roster.

    def take_roster(self, tick: int) -> None:
        self.roster = self._overlay.roster
        roster = Roster.of(self.roster)
        before = self.spans
        self.spans = _spans_of(roster, len(self.copy.dealt))
        same = {hub for hub, span in self.spans.items() if before.get(hub) == span}
        if self.spans != before:
            self.assemble()
        for hub in before.keys() - same:
            self.outbox.go_back(hub)
            self._latest.pop(hub, None)
        self._queued = {hub: self._queued[hub] for hub in self._queued if hub in self.spans}
        if self._node not in same or self._hub.span is None:
            self._take_slice(tick, roster)
        self._hub.expect(tick, roster.clients, self.waits)

        # A node that waits for few of the new hubs sends them its changes with the next round.
        gone = self.awaited - same
        if 2 * len(gone) > self._asked:
            self.awaited = set()
            self._deadline = NEVER
            self.must_repeat = True
        elif self.awaited:
            self._asked -= len(gone)
            self.awaited -= gone
            self._count_answers(tick)
        new = [hub for hub in self.spans if hub not in same]
        # All nodes have the first version, and so nothing to tell a hub.
        first = (notes.PRIVATE, notes.FIRST_VERSION)
        self._request(tick, [hub for hub in new if self.copy.version(self.spans[hub]) not in first])

    def _take_slice(self, tick: int, roster: Roster) -> None:
        span = self.spans.get(self._node)
        self._newcomers = set()
        # A roster can still name a node that has restarted, or whose id a newcomer has taken.
        if span is None or (self.copy.is_outdated and roster.has_model):
            self._hub.resign()
            return
        if self.copy.is_outdated:  # and so are all other nodes
            self.copy.begin_again()
        self._hub.serve(tick, span, self.copy, self.waits)
        early = self._early
        self._early = {}
        for message in early.values():
            self._serve(tick, message)

    # As a hub.

    def _serve(self, tick: int, message: Message) -> bool:
        """Handle a SLICE or a REQUEST. Returns false if it is not meant for this node's slice."""
        hub = self._hub
        client = message.source
        waits = self.waits
        if message.kind == SLICE:
            is_mine = hub.collect(client, message.number, message.payload)
            if is_mine:
                hub.owe(client, ANSWERS)
                self._newcomers.discard(client)
            hub.expect(tick, Roster.clients_in(self.roster), waits)
            return is_mine
        if notes.span_in(message.payload) != hub.span:
            return False
        state = State(*message.payload[2:])
        if state.version == LACKING:
            self._newcomers.add(client)
        hub.owe(client, ANSWERS)
        if ids := hub.fetches(tick, client, state, waits):
            self._post(tick, NOTE, client, ids, FETCH)
        self._answer_with(tick, hub.requested(tick, client, state, waits))
        return True

    def _answer_with(self, tick: int, answers: list[Answer]) -> None:
        payloads: dict[tuple[int, int], np.ndarray] = {}  # many clients get the same one
        for client, receipt, vector, refused, is_average, is_move in answers:
            content = id(vector), id(receipt)
            if content not in payloads:
                payloads[content] = notes.with_receipt(vector, receipt)
            if client in self._newcomers:
                self._post(tick, NOTE, client, None, QUEUED)
            stamp = Stamp(refused, is_average, is_move, len(receipt))
            self._post(tick, GLOBAL_SLICE, client, payloads[content], stamp.as_number())

    # As a client.

    def _hand_over(self, tick: int, fetch: Message) -> None:
        """Give a new hub this node's version of its slice."""
        start, stop, *state = fetch.payload
        if stop > len(self.copy.dealt):
            return
        if self.copy.state_of((start, stop)).rank > State(*state).rank:
            receipt = self.copy.receipt((start, stop)).as_ids()
            vector = self.copy.dealt[start:stop]
            answer = Answer(fetch.source, receipt, vector, refused=0, is_average=False)
            self._answer_with(tick, [answer])

    def _use_slice(self, tick: int, answer: Message) -> None:
        """Take the answer of a hub, or the copy that this hub has fetched from a client."""
        source = answer.source
        stamp = Stamp.of(answer.number)
        if not stamp.length:  # only a receipt says which values these are
            return
        receipt = notes.receipt_in(answer)
        start, stop = span = notes.span_in(receipt)
        is_from_hub = self.spans.get(source) == span
        sent = values_in(answer)
        values: np.ndarray | None = sent
        if stamp.is_move:
            if not is_from_hub:
                return
            values = self._after_move(span, sent)
        if values is None:
            state = State(Receipt.of(receipt).version)
            self._post(tick, NOTE, source, (*span, *state), UNPACK)
        elif len(values) != stop - start:
            return
        elif is_from_hub:
            self._queued.pop(source, None)
            self._take(tick, answer, stamp, receipt, values)
        elif self._hub.span == span:
            self._hub.fetched(tick, source, Receipt.of(receipt), values, self.waits)

    def _after_move(self, span: Span, move: np.ndarray) -> np.ndarray | None:
        """The latest values of a span after a hub's move; None if they are not the hub's."""
        if self._codec is None:
            return None
        if not self._settings.exact_copies:
            return self._codec.unpacked(move, span)
        arrived = [values for ids, values in self._arrived if notes.span_in(ids) == span]
        latest = arrived[-1] if arrived else self.copy.dealt[slice(*span)]
        return moved(self._codec, span, latest, move)

    def _take(
        self, tick: int, answer: Message, stamp: Stamp, ids: tuple[int, ...], values: np.ndarray
    ) -> None:
        hub = answer.source
        receipt = Receipt.of(ids)
        span = receipt.span
        if receipt.version < max(self._latest.get(hub, 0), self.copy.version(span)):
            self._request(tick, [hub])  # unless this answer was overtaken, the hub must catch up
            return
        self._latest[hub] = receipt.version
        self.outbox.hear(hub, receipt.marks_of(self._node), stamp.refused)
        # A node that is apart keeps its values until the hub has merged them.
        own = self.copy.dealt[slice(*span)]
        if not self.outbox.is_apart(span, self.copy) or np.array_equal(values, own):
            self._arrived.append((ids, values))
            self._answer = answer._replace(payload=None)
        if hub in self.awaited and stamp.is_average:
            self.awaited.remove(hub)
            self._count_answers(tick)

    def _count_answers(self, tick: int) -> None:
        if 2 * len(self.awaited) <= self._asked:
            grace = self.waits.grace if self.awaited else 0
            self._deadline = min(self._deadline, tick + grace)


def _spans_of(roster: Roster, size: int) -> dict[int, Span]:
    whole = sum(roster.shares)
    ends = itertools.accumulate(roster.shares, initial=0)
    spans = itertools.pairwise(size * end // whole for end in ends)
    return {
        hub: (start, stop)
        for hub, (start, stop) in zip(roster.hubs, spans, strict=True)
        if start < stop
    }
