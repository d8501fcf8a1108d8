"""Epidemic learning: train, send the model to peers, and average it with the received models.

Source: de Vos et al. 2023, algorithm 1. On a static graph this is decentralized SGD with equal
weights, which the publication of HEAL runs on a ring, on Chord and on FedLay. Ticks after the start
of the round:

    0  train, then MODEL to all peers, or to `fanout` random ones
    1  average the received models and the local one

A node does not wait for dead peers. If messages take longer than a tick, it does not wait for slow
ones either: models that arrive later are averaged in the next cycle. A node that does not take part
in a round (participation.py) only averages.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

from healmpi.algorithms.participation import (
    PEERS_ENOUGH,
    check_fanout,
    choose_peers,
    fanout_option,
    participation_option,
)
from healmpi.algorithms.records import PeerRecord
from healmpi.messages import MODEL, Message, to_each
from healmpi.node import NEVER, PEERS, Action, Rule, Setup, Train, Trained
from healmpi.settings import Section


@dataclass(frozen=True, slots=True)
class EpidemicSettings(Section):
    """Options of epidemic learning."""

    title: ClassVar[str] = "rule"
    fanout: int = fanout_option()
    participation: float = participation_option()


class Epidemic(Rule):
    """Train, then average with the models of neighbours."""

    name: ClassVar[str] = "epidemic"
    peak_models: ClassVar[float] = 2
    Settings: ClassVar[type[Section]] = EpidemicSettings
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    direct: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_received",))

    @classmethod
    def resolve(cls, settings: EpidemicSettings, topology: Any) -> EpidemicSettings:
        if not settings.fanout and topology.abundant:
            settings = replace(settings, fanout=min(PEERS_ENOUGH, topology.view_size))
        check_fanout(settings, topology, PEERS)
        return settings

    @classmethod
    def most_averaged(
        cls, settings: EpidemicSettings, topology: Any, senders: int
    ) -> dict[str, int]:
        return {"average": senders + 1}

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._fanout = setup.settings.fanout
        self.record = PeerRecord()
        self._cycle = 0
        self._received: dict[int, Message] = {}

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle, self.wake = cycle, NEVER
        self.record = PeerRecord()
        if self.takes_part(cycle):
            return [Train(self.model)]
        self.wake = tick + 1
        return self.alarm(tick) if self.pace.hop > 1 else []

    def trained(self, event: Trained) -> list[Action]:
        self.model = event.model
        self.wake = event.tick + 1
        self.record = PeerRecord(sent=self.model)
        peers = choose_peers(self.overlay.peers(), self._fanout, self.rng)
        sent = to_each(peers, MODEL, self.node, self._cycle, event.tick, self.model)
        # If messages take longer than a tick, average without waiting.
        return sent + self.alarm(event.tick) if self.pace.hop > 1 else sent

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Store the models of this cycle until they are averaged."""
        if self.pace.asynchronous or self.wake != NEVER:
            for one in messages:
                if one.kind == MODEL and self.is_current(one):
                    self._received[one.source] = one
        return []

    def alarm(self, tick: int) -> list[Action]:
        """Average all models in ascending order of node ids, the local one included."""
        self.wake = NEVER
        sent = self.model
        models = {source: one.payload for source, one in self._received.items()}
        models[self.node] = sent
        sources = tuple(sorted(models))
        if self._received:
            self.model = self.average([models[source] for source in sources], own=sent)
            self.record_update(tick, self._cycle, self._received.values())
        self.record = PeerRecord(sent, sources, (1,) * len(sources), self.model)
        self._received = {}
        return []
