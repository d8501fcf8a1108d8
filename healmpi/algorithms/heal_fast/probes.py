"""How a node measures its link. It needs no common clock.

Uplink: when it starts, the node sends pieces of a model's size to several peers at once, each after
a small message that waits for nothing. A peer reports how much later the piece has arrived.

Downlink: the shortest time between the arrivals of two pieces or slices.
"""

import math
from collections.abc import Sequence

import numpy as np

from healmpi.messages import Message, kind, to_each
from healmpi.overlay.roster.leader import UNKNOWN
from healmpi.state import Stateful

NOTICE = kind("probe_notice")
"""A PIECE follows."""

PIECE = kind("probe_piece", carries_model=True)
"""payload: zeros. number: how many pieces the sender's link had to carry up to this one."""

ECHO = kind("probe_echo")
"""payload: the number of the PIECE, and the ticks by which it arrived after its NOTICE."""

KINDS = (NOTICE, PIECE, ECHO)

PEERS = 8
"""Number of peers that get a piece."""

SHARE, REAL_SHARE = 1 / 64, 1 / 4
"""The usual size of a piece, as a share of a model: on a simulated network, and on a real one.

A real link lets a short burst pass at once, and any other delay counts as time for sending.
"""

COUNTED = 3
"""The last pieces that count. The best of them does, since a peer's link may have been busy."""

FEWEST_ARRIVALS = 4

PATIENCE = 10
"""Cycles after which a node without a result measures again."""


class Probes(Stateful):
    """The measurements of one node.

    - size: number of floats in a model
    - share: the size of a piece, as a share of that

    - up: ticks in which the node sends a model; UNKNOWN at first
    """

    def __init__(self, node: int, size: int, share: float = SHARE):
        self._node = node
        self._size = size
        self._piece = math.ceil(size * share)
        self.up = UNKNOWN
        self._begun: int | None = None  # the cycle in which the pieces were sent
        self._sent = 0
        self._echoes: dict[int, int] = {}
        self._notices: dict[int, int] = {}  # sender -> when it arrived
        self._cycles: dict[int, int] = {}  # sender -> that of its notice
        self._arrivals = 0
        self._last = 0  # the tick of the last arrival
        self._per_float = math.inf  # the fewest ticks that a float has taken on the downlink

    @property
    def cost(self) -> int:
        """Ticks for a model in the slower direction."""
        down = self._per_float * self._size if self._arrivals >= FEWEST_ARRIVALS else 0
        return min(UNKNOWN, max(self.up, int(down)))

    def begin_cycle(self, tick: int, cycle: int, view: Sequence[int]) -> list[Message]:
        """Return the probes, if it is time for them."""
        if self._echoes:
            self._conclude()
        if self.up != UNKNOWN or (self._begun is not None and cycle < self._begun + PATIENCE):
            return []
        peers = view[:PEERS]
        piece = np.zeros(self._piece, np.float32)
        piece.flags.writeable = False
        self._begun = cycle
        self._sent = len(peers)
        notices = to_each(peers, NOTICE, self._node, cycle, tick)
        pieces = [
            Message(PIECE, self._node, peer, cycle, tick, piece, number)
            for number, peer in enumerate(peers, 1)
        ]
        return notices + pieces

    def handle(self, tick: int, message: Message) -> list[Message]:
        """Handle a message of one of KINDS."""
        source = message.source
        if message.kind == NOTICE:
            self._notices[source] = tick
            self._cycles[source] = message.cycle
        elif message.kind == ECHO:
            number, delay = message.payload
            self._echoes[number] = delay
            if number == self._sent:
                self._conclude()
        else:
            self.arrived(tick, len(message.payload))
            is_stale = self._cycles.pop(source, message.cycle) != message.cycle
            if is_stale:  # the notice of an earlier piece would make the link seem slow for good
                self._notices.pop(source, None)
            if source in self._notices:
                delay = min(UNKNOWN, tick - self._notices.pop(source))
                payload = (message.number, delay)
                return [Message(ECHO, self._node, source, message.cycle, tick, payload)]
        return []

    def _conclude(self) -> None:
        last = sorted(self._telling_echoes().items())[-COUNTED:]
        per_piece = min(delay / number for number, delay in last)
        self.up = min(UNKNOWN - 1, int(per_piece * self._size / self._piece))

    def _telling_echoes(self) -> dict[int, int]:
        """The later half of those with a delay.

        A peer that was restarting gets notice and piece at once, however slow the link is. The
        first pieces show only the way to the first peers, which may be near.
        """
        delayed = {number: delay for number, delay in self._echoes.items() if delay}
        later = {number: delay for number, delay in delayed.items() if 2 * number > max(delayed)}
        return later or self._echoes

    def arrived(self, tick: int, floats: int) -> None:
        """Note that a part of a model has arrived. Smaller ones than a piece may pass others."""
        if floats * 2 >= self._piece:
            if self._arrivals and tick - self._last < self._per_float * floats:
                self._per_float = (tick - self._last) / floats
            self._arrivals += 1
            self._last = tick
