"""Finds out whether a slice that is overdue is lost, or only slow.

Sending it again after a timeout would jam a link that has become slow. So a peer sends a PING that
waits behind its slices, and the hub's PONG waits behind those of the hub. What has not come then, and
a while later, is lost.
"""

from __future__ import annotations

import numpy as np

from healmpi.algorithms.heal_fast.exchange import Exchange
from healmpi.messages import Message
from healmpi.node import NEVER
from healmpi.peer.options import PING, PONG

EMPTY = np.zeros(0, np.float32)
"""A vector, so that the message takes the lane of the slices."""


class Repair:
    """Times are ticks. wake: when `run` must be called."""

    def __init__(self, node: int, exchange: Exchange):
        self._node = node
        self._exchange = exchange
        self._overdue_at: dict[int, int] = {}  # hub -> when to send it a PING
        self._lost_at: dict[int, int] = {}  # hub -> when to give up, after its PONG
        self._awaited: dict[int, tuple[int, int]] = {}  # hub -> what is awaited of it
        self._since: dict[int, int] = {}  # hub -> since when
        self.wake = NEVER

    def receive(self, now: int, message: Message) -> None:
        """Handle a PING or a PONG."""
        sender = message.source
        if message.kind == PING:
            pong = Message(
                PONG, self._node, sender, cycle=0, tick=now, payload=EMPTY, number=message.number
            )
            self._exchange.outgoing.append(pong)
        elif sender in self._since and message.number >= self._since[sender]:
            # The hub may still wait for other clients.
            self._lost_at.setdefault(sender, now + self._exchange.waits.patience)

    def run(self, now: int) -> None:
        exchange = self._exchange
        timeout = 2 * exchange.waits.patience
        awaited = {hub: answer for hub in exchange.spans if (answer := exchange.awaited_of(hub))}
        for hub, answer in self._awaited.items():
            if awaited.get(hub) != answer:
                self._forget(hub)
        self._awaited = awaited
        for hub in awaited:
            self._since.setdefault(hub, now)
            if now >= self._lost_at.get(hub, NEVER):
                self._forget(hub)
                exchange.give_up(now, hub)
            elif now >= self._overdue_at.setdefault(hub, now + timeout):
                self._overdue_at[hub] = now + timeout
                self._ping(now, hub)
        self.wake = min((*self._overdue_at.values(), *self._lost_at.values()), default=NEVER)

    def _ping(self, now: int, hub: int) -> None:
        """A peer's own hub loses its changes too, if it takes over the other side of a partition."""
        ping = Message(PING, self._node, hub, cycle=0, tick=now, payload=EMPTY, number=now)
        if hub == self._node:
            self.receive(now, ping._replace(kind=PONG))
        else:
            self._exchange.outgoing.append(ping)

    def _forget(self, hub: int) -> None:
        for moments in (self._since, self._overdue_at, self._lost_at):
            moments.pop(hub, None)
