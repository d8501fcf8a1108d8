"""A HEAL hub, or a server, whose rounds overlap (`rule.trains_ahead`). See eager_client.py.

    collect     a client's second model waits for the next round; a newcomer is answered at once
    close       not before the last answers have left; then move all models to the newest global one

The hub's own training runs a round ahead too: the round does not wait for it, and a model that is
ready too late counts in the next one. Only one model of each node waits for the next round, so in
the rare case that two arrive while the hub averages, the first update is lost.
"""

from collections.abc import Callable
from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.global_models import NAMES, GlobalModels, name_for
from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.hub_averaging import HubAveraging
from healmpi.algorithms.heal.recording import Recorder
from healmpi.algorithms.heal.roles import Phase, RuleWithHubs
from healmpi.algorithms.heal.variant import Variant
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import Message
from healmpi.node import Action, Setup, Train, Trained


class EagerHub(Hub):
    """A hub that collects the models of one round while it answers those of the last."""

    unsaved: ClassVar[frozenset[str]] = frozenset(("_training",))

    def __init__(
        self,
        rule: RuleWithHubs,
        setup: Setup,
        variant: Variant,
        recorder: Recorder,
        agreement: HubAveraging,
        take: Callable[[np.ndarray], None],
    ):
        super().__init__(rule, setup, variant, recorder, agreement, take)
        # Of the training under way: its tick, its first model, its base and the name of that.
        self._training: tuple[int, np.ndarray, np.ndarray, int] | None = None

    @property
    def _global_models(self) -> GlobalModels:
        assert self._rule.global_models is not None
        return self._rule.global_models

    def begin(self, tick: int, trains: bool, is_back: bool) -> list[Action]:
        """Start to collect models. All may have come during the last round."""
        return super().begin(tick, trains, is_back) + self.close_if_complete(tick)

    def collect(self, tick: int, message: Message) -> list[Action]:
        known = self._global_models
        if message.kind == MODEL_REQUEST and known.newest is not None:
            answer = self._empty_answer(tick, message)
            return [answer._replace(payload=known.newest, number=self._number())]
        if self._rule.phase is Phase.COLLECTING and message.source in self._models:
            self._late[message.source] = message
            return []
        return super().collect(tick, message)

    def _keeps_late_models(self) -> bool:
        return self._rule.overlay.is_hub()  # half of all models come before their round

    # The hub's own training.

    def _train(self, tick: int) -> Train:
        rule = self._rule
        known = self._global_models
        if known.newest is None:
            return super()._train(tick)
        own = self._models.get(rule.node)
        updates = [] if own is None else [known.rebased(own).payload - known.newest]
        start = known.guess(updates, self._variant)
        self._training = tick, start, known.newest, known.name
        return self._variant.train(start)

    def _waits_for_own_model(self) -> bool:
        return self._is_training and self._global_models.newest is None

    def trained(self, event: Trained) -> list[Action]:
        rule = self._rule
        if self._training is None:
            return super().trained(event)
        begun, start, base, name = self._training
        self._training = None
        # Each round should have a training, so the next one waits for it unless the hub is slow.
        rule.trains_as_hub = event.tick - begun > rule.pace.work
        vector = self._global_models.moved(base, event.model - start, event.model)
        own = self._own_message(event.tick, vector)._replace(number=NAMES * name + self._weight)
        rule.record_sent_apart(event.tick)
        return self.collect(event.tick, own) if rule.overlay.is_hub() else []

    def resign(self) -> None:
        super().resign()
        self._training = None

    # The average.

    def close_if_complete(self, tick: int) -> list[Action]:
        """End the wait if enough clients have sent, and the link is free for the other hubs."""
        rule = self._rule
        if tick < rule.uploads_until and self.has_quorum():
            rule.wake = rule.uploads_until
            return []
        return super().close_if_complete(tick)

    def close(self, tick: int) -> list[Action]:
        self._models = {
            source: message if message.payload is None else self._global_models.rebased(message)
            for source, message in self._models.items()
        }
        return super().close(tick)

    def _keep(self, tick: int, result: np.ndarray, own: Message | None) -> None:
        rule = self._rule
        super()._keep(tick, result, own)
        group = self.agreement.group
        name = name_for(rule.node, tick) if group is None else name_for(group.epoch)
        self._global_models.add(name, rule.model)

    def _number(self) -> int:
        return super()._number() + self._global_models.name
