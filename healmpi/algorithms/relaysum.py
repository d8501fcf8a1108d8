"""RelaySGD: models are relayed along spanning trees, so that each reaches every node exactly once.

Source: Vogels et al. 2021, "RelaySum for decentralized deep learning on heterogeneous data". Each
half of the model has its own tree. Ticks after the start of the round:

    0  train; MODEL to each neighbour: the mean of the trained model and of all models that the
       other neighbours sent in the last round
    1  average the trained model and all models that the neighbours have sent

So all models count equally, and one that is d links away arrives d - 1 rounds late. The `number`
of a message counts the models in it, and is negative in the second tree. The publication sends
their sum; a mean is a model, so codecs, attacks and robust averages work on it.

If messages take time, a node waits for its neighbours as in node/mixing.py. A message that comes too
late counts in the next round, unless there is a newer one.

Attacks alter these means themselves, not an update.

The crash of an inner node splits its tree until a newcomer replaces it. A subtree with m of the n
nodes then learns at m / n of the rate.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from healmpi.messages import MODEL, Message
from healmpi.node import NEVER, TREES, Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace
from healmpi.settings import Section, option

OWN, OMITTED = "own", "omitted"

Part = tuple[np.ndarray, int]
"""The mean of the same half of some models, and their number."""


@dataclass(frozen=True, slots=True)
class RelaySumSettings(Section):
    """Options of RelaySGD."""

    title: ClassVar[str] = "rule"
    missing: str = option(
        OWN,
        "RelaySGD: what replaces models that have not reached a node. 'own': the model with "
        "which its round began; 'omitted': nothing, so the others count more.",
        choices=(OWN, OMITTED),
    )


class RelaySum(Rule):
    """Relay the models of all nodes along two trees, and average them with equal weights."""

    name: ClassVar[str] = "relaysum"
    peak_models: ClassVar[float] = 5
    Settings: ClassVar[type[Section]] = RelaySumSettings
    needs: ClassVar[str] = TREES
    asynchronous: ClassVar[bool] = True
    sends_entries: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False

    @classmethod
    def vector_size(cls, settings: RelaySumSettings, model_size: int) -> int:
        return (model_size + 1) // 2

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {"average": min(senders, 3) + 1 + (settings.missing == OWN)}

    @classmethod
    def round_time(cls, settings: RelaySumSettings, pace: Pace, peers: int) -> int:
        return pace.exchange(peers)

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._nodes = setup.nodes
        self._links = [
            (tree, peer) for tree, near in enumerate(setup.overlay.trees()) for peer in near
        ]
        self._start, self._latest = setup.model, 0
        self._received: dict[tuple[int, int, int], Message] = {}  # by round, tree and source
        self._relayed: dict[tuple[int, int], Part] = {}  # of the last round, by tree and source

    def restart(self) -> None:
        """Relay no old models: they would count for whole branches of a tree."""
        self._received, self._relayed = {}, {}

    def _number_after(self, last: int, tick: int) -> int:
        """A node that its neighbours have left behind skips to their round."""
        return max([last + 1, *(number for number, _, _ in self._received)])

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle, self.wake, self._start = cycle, NEVER, self.model
        # In self-timed rounds a leaf also waits while its neighbour waits for others.
        patience = max(self.pace.exchange(len(self._links)), self.pace.slot + self.pace.hop)
        self._latest = tick + self.pace.lag + patience
        return [Train(self.model)]

    def trained(self, event: Trained) -> list[Action]:
        self.model, self.wake = event.model, max(event.tick + 1, self._latest)
        sent: list[Action] = []
        for tree, peer in self._links:
            mean, count = self._mean(self._parts(tree, without=peer))
            number = -count if tree else count
            sent.append(
                Message(MODEL, self.node, peer, self._round_number, event.tick, mean, number)
            )
        return sent + self.receive(event.tick, ())

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Store the messages, and average if all are there. In lockstep, never average early."""
        for one in messages:
            self._received[one.cycle, int(one.number < 0), one.source] = one
        waits = self.wake != NEVER and self.pace.hop > 1
        if waits and all((self._round_number, *link) in self._received for link in self._links):
            return self.alarm(tick)
        return []

    def alarm(self, tick: int) -> list[Action]:
        """Average each half of the model, and end the round."""
        self.wake = NEVER
        due = sorted(key for key in self._received if key[0] <= self._round_number)
        newest = {key[1:]: self._received.pop(key) for key in due}
        used = {link: one for link, one in newest.items() if self.average.takes(one.payload)}
        self._relayed = {
            link: (one.payload, min(abs(one.number), self._nodes - 1)) for link, one in used.items()
        }
        if used:
            self.record_update(tick, self._cycle, self._with_cycles(used.values()))
        first, second = self._averaged(0), self._averaged(1)
        self.model = np.concatenate((first[: len(self.model) // 2], second))
        self.model.flags.writeable = False
        self._start = self.model
        return []

    def _averaged(self, tree: int) -> np.ndarray:
        parts = self._parts(tree)
        missing = self._nodes - sum(count for _, count in parts)
        if missing > 0 and self.settings.missing == OWN:
            parts.append((self._half(self._start, tree), missing))
        return self._mean(parts)[0]

    def _parts(self, tree: int, without: int | None = None) -> list[Part]:
        """Return this node's half for a tree, then what its neighbours have sent, by id."""
        links = [link for link in sorted(self._relayed) if link[0] == tree and link[1] != without]
        return [(self._half(self.model, tree), 1), *(self._relayed[link] for link in links)]

    def _half(self, model: np.ndarray, tree: int) -> np.ndarray:
        """Return a view of a half. If the size is odd, both have the entry in the middle."""
        size = self.vector_size(self.settings, len(model))
        return model[-size:] if tree else model[:size]

    def _mean(self, parts: Sequence[Part]) -> Part:
        if len(parts) == 1:
            return parts[0]
        vectors, counts = zip(*parts, strict=True)
        return self.average(vectors, counts, own=vectors[0]), sum(counts)
