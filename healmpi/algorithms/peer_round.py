"""A round in which peers wait for each other: the base of `dsgd`, `gasloc`, `noloco` and `sparta`.

Ticks after the start of the round:

    0  train, then MODEL to all peers
    1  average the received vectors and the local one

Each rule decides what is sent and how the average changes the model. A vector counts only in the
cycle in which it was sent.

If messages and training take time, a node averages as soon as it has received as many vectors as in
its last round, or one from each peer if that is fewer. It never waits longer than training and
sending usually take, so a dead peer delays a round but does not stop it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite, with_buffers
from healmpi.algorithms.records import PeerRecord
from healmpi.messages import MODEL, Message, to_each
from healmpi.node import NEVER, Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace


class PeerRound(Rule):
    """Train, exchange vectors with all peers, and use their average."""

    asynchronous: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    direct: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_sent", "_received", "_peers"))

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {"average": senders + 1}

    @classmethod
    def least_period(cls, pace: Pace, peers: int) -> int:
        """Return how long training and sending take for most nodes.

        If nodes were in different rounds, they would wait for each other in vain.
        """
        return pace.work + pace.hop + peers * (pace.model_hop - pace.hop)

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.record = PeerRecord()
        self._buffers = setup.buffers
        self._sent = setup.model
        self._received: dict[tuple[int, int], Message] = {}  # by cycle and source
        self._peers: Sequence[int] = ()
        # Nodes that have sent something since the round began; how many vectors to wait for, and
        # until when.
        self._heard: set[int] = set()
        self._enough = self._latest = 0

    # Methods for subclasses.

    def offered(self, start: np.ndarray) -> np.ndarray:
        """Return the vector for the peers, after a training that began with the model `start`."""
        return self.model

    def weights(self, sources: Sequence[int]) -> tuple[int, ...]:
        """Return the weights of the vectors of these nodes, one of which is this node."""
        return (1,) * len(sources)

    def merged(self, average: np.ndarray | None) -> np.ndarray:
        """Return the new model: float32 [size], read-only.

        average: average of the received vectors and the local one; None: nothing was received
        """
        raise NotImplementedError

    def beyond(self, model: np.ndarray, mean: np.ndarray) -> np.ndarray:
        """Return `model`, the result of a step beyond `mean`; or `mean` if the step overflowed.

        Buffers are copied from the mean. Otherwise BatchNorm's running variance, for example, could
        become negative.
        """
        if not is_finite(model):
            return mean
        return with_buffers(model, mean[len(model) - self._buffers :])

    # The round.

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle, self.wake = cycle, NEVER
        self.record = PeerRecord()
        # A peer can be ahead of this node, so some vectors may have arrived already.
        self._received = {key: one for key, one in self._received.items() if key[0] >= cycle}
        peers = self._peers = self.overlay.peers()
        self._enough = min(len(self._heard) or len(peers), len(peers))
        self._heard = {source for _, source in self._received}
        self._latest = tick + self.pace.lag + self.least_period(self.pace, len(peers))
        return [Train(self.model)]

    @np.errstate(over="ignore", invalid="ignore")
    def trained(self, event: Trained) -> list[Action]:
        start, self.model = self.model, event.model
        self._sent = self.offered(start)
        self.record = PeerRecord(self._sent)
        self.wake = max(event.tick + 1, self._latest)
        sent = to_each(self._peers, MODEL, self.node, self._cycle, event.tick, self._sent)
        return sent + self._average_early(event.tick)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        for one in messages:
            self._heard.add(one.source)
            if one.cycle >= self._cycle:
                self._received[one.cycle, one.source] = one
        return self._average_early(tick)

    def _average_early(self, tick: int) -> list[Action]:
        """Average if there is nothing to wait for. In lockstep, nodes never average early."""
        waits = self.wake != NEVER and self.pace.hop > 1
        return self.alarm(tick) if waits and len(self._now()) >= self._enough else []

    def _now(self) -> dict[int, Message]:
        """Return what peers have sent in this cycle, by source."""
        return {
            source: one for (cycle, source), one in self._received.items() if cycle == self._cycle
        }

    @np.errstate(over="ignore", invalid="ignore")
    def alarm(self, tick: int) -> list[Action]:
        """Average in ascending order of node ids, and end the round."""
        self.wake, received = NEVER, self._now()
        vectors = {source: one.payload for source, one in received.items()}
        vectors[self.node] = self._sent
        sources = tuple(sorted(vectors))
        for source in received:
            del self._received[self._cycle, source]  # they can be large
        average, weights = None, self.weights(sources)
        if received:
            average = self.average([vectors[source] for source in sources], weights, own=self._sent)
            self.record_update(tick, self._cycle, received.values())
        self.record = PeerRecord(
            self._sent, sources, weights, self._sent if average is None else average
        )
        self.model = self.merged(average)
        return []
