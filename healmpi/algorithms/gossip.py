"""Gossip learning: send the model to a random peer, merge in the received models, train.

Sources: Ormandi et al. 2013 and Hegedus et al. 2021. Ticks after the start of the round:

    0  MODEL to `fanout` random peers
    1  average the received models and the local one, then train

Either all models count equally, or each is weighted by its age, the number of trainings behind it
(Hegedus et al. 2021). A merged model is as old as the oldest in it. Here a node trains once per
cycle, even if it has received nothing. As published, it trains after each received model, on average
once per cycle. A node that does not take part in a round (participation.py) only merges.

If messages take longer than a tick, a node does not wait: it merges models when they arrive, or
after its current training.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.participation import (
    check_fanout,
    fanout_option,
    participation_option,
)
from healmpi.algorithms.records import PeerRecord
from healmpi.messages import MODEL, Message, message_of, to_each
from healmpi.node import NEVER, PEERS, Action, Rule, Setup, Train, Trained
from healmpi.settings import Section, option

PLAIN, AGE = "plain", "age"


@dataclass(frozen=True, slots=True)
class GossipSettings(Section):
    """Options of gossip learning."""

    title: ClassVar[str] = "rule"
    fanout: int = fanout_option()
    merge: str = option(
        PLAIN,
        "Gossip: 'plain', all models count equally; 'age', a model counts by how often "
        "it was trained.",
        choices=(PLAIN, AGE),
    )
    participation: float = participation_option()


class Gossip(Rule):
    """Merge received models, then train.

    age: number of trainings behind the model.
    """

    name: ClassVar[str] = "gossip"
    Settings: ClassVar[type[Section]] = GossipSettings
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    centres: ClassVar[bool] = True
    direct: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_received", "_rests"))
    _rests: bool = False

    @classmethod
    def resolve(cls, settings: GossipSettings, topology: Any) -> GossipSettings:
        settings = replace(settings, fanout=settings.fanout or 1)
        check_fanout(settings, topology, PEERS)
        return settings

    @classmethod
    def most_averaged(cls, settings: GossipSettings, topology: Any, senders: int) -> dict[str, int]:
        return {"average": senders + 1}

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._fanout, self._by_age = setup.settings.fanout, setup.settings.merge == AGE
        self.age = 0
        self.record = PeerRecord()
        self._cycle = 0
        self._received: dict[int, Message] = {}
        self._trains = False

    def hand_over(self) -> tuple[np.ndarray, int]:
        return self.model, self.age

    def adopt(self, model: np.ndarray, number: int) -> None:
        self.model, self.age = model, number

    def begin(self, tick: int, cycle: int) -> list[Action]:
        """Send the model, then merge and train."""
        self._cycle, self._trains = cycle, False
        self.wake = tick + 1
        self.record = PeerRecord(self.model)
        self._rests = not self.takes_part(cycle)
        sent = [] if self._rests else self._send(tick)
        # If messages take longer than a tick, merge without waiting.
        return sent + self.alarm(tick) if self.pace.hop > 1 else sent

    def _send(self, tick: int) -> list[Action]:
        peers, cycle = self.overlay.peers(), self._cycle
        if self._fanout == 1 and peers:  # the usual case, without a sample
            return [
                message_of(
                    (MODEL, self.node, self.rng.choice(peers), cycle, tick, self.model, self.age)
                )
            ]
        targets = self.rng.sample(peers, min(self._fanout, len(peers)))
        return to_each(sorted(targets), MODEL, self.node, cycle, tick, self.model, self.age)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Store the models of this cycle until they are merged.

        Without common cycles, merge them immediately, or after the current training.
        """
        if self.pace.asynchronous or self.wake != NEVER:
            for one in messages:
                if one.kind == MODEL and self.is_current(one):
                    self._received[one.source] = one
        if self.pace.asynchronous and not self._trains:
            self._merge(tick)
        return []

    def alarm(self, tick: int) -> list[Action]:
        """Merge, then train."""
        self.wake, self._trains = NEVER, not self._rests
        self._merge(tick)
        return [Train(self.model)] if self._trains else []

    def _merge(self, tick: int) -> None:
        received, own = self._received, self.node
        if not received:
            self.record = PeerRecord(self.model, (own,), (1,), self.model)
            return
        sources = tuple(sorted((*received, own)))
        weights = (1,) * len(sources)
        # A node trains at most once a cycle, so a model cannot be older than the cycle in which it
        # was sent. This limits what Byzantine nodes claim.
        ages = {source: min(one.number, one.cycle) for source, one in received.items()}
        ages[own] = self.age
        oldest = max(ages.values())
        # Before the first training all ages are 0, and all models count equally.
        if self._by_age and oldest:
            weights = tuple([ages[source] for source in sources])
        models = [self.model if source == own else received[source].payload for source in sources]
        sent, self.model, self.age = self.model, self.average(models, weights, self.model), oldest
        self.record_update(tick, self._cycle, received.values())
        self.record = PeerRecord(sent, sources, weights, self.model)
        self._received = {}

    def trained(self, event: Trained) -> list[Action]:
        """Adopt the trained model. The round is over."""
        self.model, self._trains = event.model, False
        self.age += 1
        if self._received:
            self._merge(event.tick)
        return []
