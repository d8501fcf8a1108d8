"""A HEAL client whose rounds overlap (`rule.trains_ahead`).

A waiting client leaves its hub's downlink idle while the hub answers, and its uplink while the hub
collects. This client keeps two models under way instead of one:

    begin       train, unless two models are without an answer
    trained     send the last global model plus the update of that training
    receive     keep the answer as the last global model; then the next round can begin

So a hub collects the models of one round while it answers those of the last. Each round still has
one training of each client, and global_models.py tells how the hub adds their updates.

An update is thus computed one round early. To make up for that, a training begins from a guess at
the next global model: see `GlobalModels.guess`. The idea is that of eager updates, see algorithms/eager.py.

If a model or its answer is lost, the answer to the next model ends the wait for both. If no answer
comes in time, the client keeps the update, and sends it again with the next one. Until it is
answered again, and before its first answer, it waits for each answer like any client. If only the
answer was lost, that update counts twice.
"""

from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.global_models import NAMES, GlobalModels
from healmpi.algorithms.heal.recording import Recorder
from healmpi.algorithms.heal.roles import BACK, Phase, RuleWithHubs
from healmpi.algorithms.heal.variant import Variant
from healmpi.messages import Message
from healmpi.node import NEVER, Action, Setup, Trained

UNDER_WAY = 2
"""Number of models that a client may have sent without an answer."""

Sent = tuple[int, int, np.ndarray]
"""A model under way: its hub, the tick until which the answer may take, and the update in it."""


class EagerClient(Client):
    """A client that trains and sends again before it has its answer."""

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_under_way", "_kept", "_most", "_answered_at", "_has_trained")
    )

    def __init__(self, rule: RuleWithHubs, setup: Setup, variant: Variant, recorder: Recorder):
        super().__init__(rule, setup, variant, recorder)
        self._under_way: dict[int, Sent] = {}  # by the cycle of their messages, the oldest first
        self._kept: np.ndarray | None = None  # the sum of the updates that no hub has answered
        self._most = UNDER_WAY  # the number of models under way at which it waits
        self._answered_at = 0  # the tick in which its last global model was sent
        self._has_trained = False  # whether the node's model is not a global one, but its own

    @property
    def _base(self) -> np.ndarray | None:
        """The last global model; None before the first."""
        return self._global_models.newest

    @property
    def _global_models(self) -> GlobalModels:
        assert self._rule.global_models is not None
        return self._rule.global_models

    def begin(self, tick: int, only_asks: bool) -> list[Action]:
        """Start a training from a guess at the next global model."""
        rule = self._rule
        if self._base is None:
            return super().begin(tick, only_asks)
        rule.model = self._start = self._guess()
        self._has_trained = True
        rule.phase = Phase.TRAINING
        rule.wake = NEVER
        return [self._variant.train(rule.model)]

    def _guess(self) -> np.ndarray:
        """Return the model to which the next update will probably be added."""
        known = self._global_models
        model = known.guess([update for _, _, update in self._under_way.values()], self._variant)
        return model if self._kept is None else known.moved(model, self._kept, self._rule.model)

    def trained(self, event: Trained) -> list[Action]:
        """Send the update, and wait only if two models are under way."""
        rule = self._rule
        if self._base is None:
            return super().trained(event)
        update = event.model - self._start
        rule.record_sent_apart(event.tick, with_earlier=self._kept is not None)
        if self._kept is not None:
            update += self._kept
            self._kept = None
        vector = self._global_models.moved(self._base, update, event.model)
        rule.model = event.model
        self._recorder.sent(vector)
        self._begun = event.tick
        self._give_up(event.tick)
        messages = self._send(event.tick, vector)
        for hub in self._asked:
            self._under_way[self._cycle] = hub, rule.wake + rule.pace.lag, update
        self._wait_or_go_on()
        return messages

    def _number(self) -> int:
        return NAMES * self._global_models.name + super()._number()

    def receive(self, tick: int, answer: Message) -> list[Action]:
        """Handle a GLOBAL_MODEL."""
        rule = self._rule
        if self._base is None and (answer.payload is None or rule.phase is not Phase.AWAITING):
            return super().receive(tick, answer)
        if rule.phase in (Phase.COLLECTING, Phase.AGREEING):
            return []
        if answer.payload is None:
            self._keep_updates(self._lost_by(answer))
        elif answer.tick >= self._answered_at and self._averaged([answer.payload])[0] is not None:
            self._take_global_model(tick, answer)
        else:
            self._forget_answered(answer)
        if rule.phase is Phase.AWAITING:
            self._wait_or_go_on()
        return []

    def _take_global_model(self, tick: int, answer: Message) -> None:
        rule = self._rule
        model = self._variant.take(answer.payload)
        self._variant.answered()
        self._global_models.add(answer.number % NAMES, model)
        self._answered_at = answer.tick
        self._kept = None
        self._most = UNDER_WAY
        self._forget_answered(answer)
        if rule.phase is not Phase.TRAINING:
            rule.model = model
        rule.record_update(tick, self._cycle, [answer], model)

    def _forget_answered(self, answer: Message) -> None:
        """Stop waiting for the model that this answers, and for an earlier one to the same hub."""
        self._under_way = {
            cycle: sent
            for cycle, sent in self._under_way.items()
            if sent[0] != answer.source or cycle > answer.cycle
        }

    def _lost_by(self, answer: Message) -> list[int]:
        """Return the cycles of the models that will get no other answer than this empty one."""
        return [
            cycle
            for cycle, (hub, _, _) in self._under_way.items()
            if hub == answer.source and (cycle == answer.cycle or answer.number == BACK)
        ]

    def _keep_updates(self, cycles: list[int]) -> None:
        """Stop waiting for these models, and send their updates again with the next one."""
        for cycle in cycles:
            _, _, update = self._under_way.pop(cycle)
            self._kept = update if self._kept is None else self._kept + update

    def _wait_or_go_on(self) -> None:
        rule = self._rule
        if len(self._under_way) < self._most:
            rule.phase = Phase.IDLE
            rule.wake = NEVER
        else:
            rule.phase = Phase.AWAITING
            rule.wake = min(due for _, due, _ in self._under_way.values())

    # Answers that do not come.

    def waits_in_vain(self) -> bool:
        if self._base is None:
            return super().waits_in_vain()
        return any(self._are_gone({hub}) for hub, _, _ in self._under_way.values())

    def alarm(self, tick: int) -> list[Action]:
        if self._base is None:
            return super().alarm(tick)
        self._give_up(tick)
        self._wait_or_go_on()
        return []

    def _give_up(self, tick: int) -> None:
        """Stop waiting for the models whose time is over, or whose hubs were replaced."""
        sent = self._under_way
        if any(due <= tick for _, due, _ in sent.values()):
            self._most = 1  # so that the updates of a node that is cut off build on each other
            self._keep_updates([*sent])
        self._keep_updates([cycle for cycle, (hub, _, _) in sent.items() if self._are_gone({hub})])

    def end_round(self) -> None:
        """Forget the models under way, and continue from the last global model as a hub."""
        super().end_round()
        self._under_way = {}
        if self._base is not None and self._has_trained:
            self._rule.model = self._guess()
        self._has_trained = False
        self._kept = None
