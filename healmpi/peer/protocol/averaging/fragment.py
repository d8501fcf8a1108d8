"""One fragment of the model in an exact round. It has its own slices, versions and receipts.

The *position* of a slice counts the fragments of all laps before it (sync_schedule.py). Once any
peer is a window ahead of a position, or in a later lap, hubs wait no longer for slices there. So
peers that lag behind are answered at once, and catch up with those that are waited for.

If slices are cut anew while messages are lost or a hub dies, one slice may be merged as after a
partition, so that its last steps count less.
"""

from __future__ import annotations

import zlib
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.algorithms.heal_fast.notes import FIRST_VERSION, SLICE
from healmpi.messages import Message
from healmpi.node import NEVER
from healmpi.peer.options import PING, PONG
from healmpi.peer.protocol.averaging.repair import EMPTY, Repair
from healmpi.transport.clock import TICKS_IN_S

FIRST_RETRY_TICKS = 2 * TICKS_IN_S
LONGEST_RETRY_TICKS = 8 * TICKS_IN_S
"""After its pause a request counts as lost, unless its PONG has come. The pause then doubles."""

AFTER_REQUEST = -1
"""The number of the PING that follows a request."""


class Request(NamedTuple):
    lost_at: int
    pause: int


class Fragment:
    """Times are ticks. joins: the peer is a newcomer. exact.py says when a fragment is sent.

    - opened_at: when it was sent; None: no answer is awaited
    - submitted_step, position: the loop's count of steps at its last update, and the position of that
    - heard_at, asked_at: when its global values last changed, and when it last asked for that
    - is_offered: whether the loop has been offered these values
    - has_average: all its slices have a new average. The owner clears it
    - insists: its next request is also for versions that it has
    - wake, owes, is_busy: see `review`
    """

    def __init__(self, index: int, node: int, exchange: Exchange, joins: bool, now: int):
        self.index = index
        self._node = node
        self.exchange = exchange
        self._repair = Repair(node, exchange)
        self._joins = joins
        self.opened_at: int | None = None
        self.submitted_step = 0
        self.position = index
        self._served = 0  # the latest position of which it may have had a slice as a hub
        self.heard_at = now
        self.asked_at = now
        self.is_offered = True
        self.has_average = False
        self.insists = False
        self.wake = now
        self.owes = False
        self.is_busy = False
        self._requests: dict[int, Request] = {}  # by hub, until the PONG
        self._assemble_at = NEVER
        self._version = 0  # of its oldest slice
        self._digest: int | None = None

    @property
    def is_outdated(self) -> bool:
        return self.exchange.copy.is_outdated

    @property
    def has_unsent(self) -> bool:
        return self.exchange.outbox.unsent is not None

    @property
    def has_undelivered(self) -> bool:
        """Whether its global values may lack a change of this peer."""
        return self.has_unsent or self.exchange.outbox.uncounted > 0

    @property
    def is_answered(self) -> bool:
        exchange = self.exchange
        return self.opened_at is not None and not (exchange.awaited or exchange.must_repeat)

    @property
    def common(self) -> np.ndarray:
        return self.exchange.copy.model

    @property
    def digest(self) -> int:
        if self._digest is None:
            self._digest = zlib.crc32(self.common.data)
        return self._digest

    def receive(self, now: int, message: Message, position: int) -> None:
        self.wake = now
        if message.kind == PONG and message.number == AFTER_REQUEST:
            self._requests.pop(message.source, None)
        if message.kind in (PING, PONG):
            self._repair.receive(now, message)
            return
        if message.kind == SLICE:
            self._served = max(self._served, position)
        self.exchange.receive(now, message)

    def hurry(self, now: int, passed: int) -> None:
        """Answer slices up to this position now."""
        if max(self._served, self.position) <= passed and self.exchange.hurry(now):
            self.wake = now

    def settle(self, now: int) -> None:
        """Answer as a hub, and take what has arrived as a client, if it is time."""
        exchange = self.exchange
        exchange.settle(now)
        if exchange.arrivals >= len(exchange.spans) or now >= self._assemble_at:
            exchange.assemble()
        if exchange.arrivals and not exchange.awaited:  # of a round of others
            self._assemble_at = min(self._assemble_at, now + exchange.waits.grace)
        else:
            self._assemble_at = NEVER
        if exchange.news is not None:
            self._take_news(now)

    def _take_news(self, now: int) -> None:
        copy = self.exchange.copy
        self.exchange.news = None
        self.is_offered = False
        self.heard_at = now
        self._digest = None
        before = self._version
        self._version = copy.version((0, len(copy.dealt)))
        is_first = before == 0 and (self._joins or self._version == FIRST_VERSION)
        self.has_average |= self._version > before and not is_first

    def review(self, now: int) -> None:
        """Look after lost messages, and note the state that the owner reads often.

        - wake: when `settle` and `review` must be called
        - owes: whether it has steps that need a share
        - is_busy: whether any slice of it is under way
        """
        exchange = self.exchange
        self._repair.run(now)
        self.wake = min(exchange.wake, self._repair.wake, self._assemble_at)
        self.owes = self.has_unsent or (not exchange.awaited and exchange.is_apart)
        self.is_busy = self._repair.wake != NEVER

    def take_roster(self, now: int) -> None:
        """An outdated fragment then asks its new hubs for their versions."""
        before = self.exchange.spans
        self.exchange.take_roster(now)
        self.wake = now
        if self.exchange.spans != before:
            self._requests = {}
            if self.is_outdated:
                self._note_requests([*self.exchange.spans], now)

    def follow(self, now: int) -> None:
        """Ask for new versions, unless they come anyway."""
        exchange = self.exchange
        under_way = [hub for hub, last in self._requests.items() if now < last.lost_at]
        hubs = [hub for hub in exchange.spans if not (exchange.awaited_of(hub) or hub in under_way)]
        exchange.request(now, hubs, self.insists)
        self._note_requests(hubs, now)
        self.insists = False
        self.asked_at = now
        self.wake = now

    def _note_requests(self, hubs: list[int], now: int) -> None:
        """Each request may bring a slice. So the next waits for a PONG, which follows that slice."""
        for hub in hubs:
            if hub != self._node:
                last = self._requests.get(hub)
                pause = min(2 * last.pause, LONGEST_RETRY_TICKS) if last else FIRST_RETRY_TICKS
                self._requests[hub] = Request(now + pause, pause)
                ping = Message(
                    PING, self._node, hub, cycle=0, tick=now, payload=EMPTY, number=AFTER_REQUEST
                )
                self.exchange.outgoing.append(ping)
