"""The round of a HEAL client (arXiv 2605.27475).

    begin       train on the local data
    trained     send the model to s hubs (`fanout`, `Heal.choose_hubs`), and wait: `answer_time`
    receive     collect their global models
    finish      continue from their average; if none has come, from the local model

A client that does not take part (`participation`, `newcomers_ask`) only requests the global model.
One that still waits when the next cycle begins misses that round. With `trains_on` it stops waiting
earlier, and adopts the answer when it comes: see "Late answers".

In a later version of the publication a client keeps the first of several answers. Once the hubs
agree, that is the same as their average.

In simulated and real time an answer can be late or lost. The client then does this:

- by default: it waits idle for up to two more rounds, or until the overlay has replaced its hubs.
- `trains_on`: it trains again. If the answer still arrives, it continues from that plus what it has
  learnt meanwhile. It ignores an answer that arrives after it has sent its next model.
- `keeps_answers` too: it keeps even that answer, and uses it if no newer one comes in time.

With `trains_ahead` a client does not wait before it trains again: see eager_client.py.
"""

from collections.abc import Sequence, Set
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.heal.recording import Recorder
from healmpi.algorithms.heal.roles import BACK, Part, Phase, RuleWithHubs
from healmpi.algorithms.heal.settings import sent_weight, trains_on
from healmpi.algorithms.heal.variant import Variant
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import MODEL, Message, to_each
from healmpi.node import NEVER, Action, Setup, Trained
from healmpi.node.hubs import KnownHub
from healmpi.settings import Misuse

NOTHING: tuple[int, frozenset[int]] = (0, frozenset())
"""No hub owes an answer."""


class Client(Part):
    """A node in the rounds in which it is not a hub."""

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_begun", "_start", "_asked", "_has_sent", "_answers")
    )

    def __init__(self, rule: RuleWithHubs, setup: Setup, variant: Variant, recorder: Recorder):
        super().__init__(rule)
        self._variant = variant
        self._recorder = recorder
        self._weight = sent_weight(setup)
        self._trains_on = trains_on(setup)
        self._buffers = setup.buffers
        self._begun = 0  # the tick in which the round began
        self._start = setup.model  # the model with which the training began
        self._asked: frozenset[int] = frozenset()  # the hubs of this round
        self._has_sent = False  # whether they got a model, and not only a request
        self._answers: dict[int, Message] = {}
        self._owed = NOTHING  # the last cycle without an answer, and the hubs that were asked in it
        self._overdue: np.ndarray | None = None  # their answer, if it came during the next round

    # The round.

    def begin(self, tick: int, only_asks: bool) -> list[Action]:
        """Start a round: train, or request the global model."""
        rule = self._rule
        self.end_round()
        self._begun = tick
        if only_asks or not rule.takes_part(self._cycle):
            return self._send(tick, None)
        rule.phase = Phase.TRAINING
        rule.wake = NEVER
        self._start = rule.model
        return [self._variant.train(rule.model)]

    def trained(self, event: Trained) -> list[Action]:
        """Send the trained model."""
        vector = self._variant.to_send(event)
        self._rule.model = event.model
        if self._overdue is not None:
            vector = self._catch_up(vector)
        self._recorder.sent(vector)
        return self._send(event.tick, vector)

    def _send(self, tick: int, vector: np.ndarray | None) -> list[Action]:
        """Send a vector, or else a request, to some hubs, and wait for their global models."""
        rule = self._rule
        chosen = self._choose_hubs()
        # No hub waits for a newcomer, which needs the global model and a training first.
        is_new = vector is None and (rule.updated_in is None or rule.global_models is not None)
        rule.overlay.note_chosen(() if is_new else chosen)
        self._asked = frozenset(chosen)
        self._has_sent = vector is not None
        rule.phase = Phase.AWAITING
        rule.wake = tick + self.answer_time(tick)
        if vector is None:
            return to_each(chosen, MODEL_REQUEST, rule.node, self._cycle, tick)
        return to_each(chosen, MODEL, rule.node, self._cycle, tick, vector, self._number())

    def _number(self) -> int:
        """Return the `number` of the client's MODEL."""
        return self._weight

    def _choose_hubs(self) -> list[int]:
        """Return the ids of this round's hubs, ascending. Raises Misuse for a wrong choice."""
        rule = self._rule
        hubs = rule.overlay.known_hubs()
        count = min(rule.settings.fanout, len(hubs))
        chosen = rule.choose_hubs(hubs, count) if hubs else []
        is_list = isinstance(chosen, Sequence) and all(
            isinstance(hub, KnownHub) and hub in hubs for hub in chosen
        )
        if hubs and not (is_list and 1 <= len(set(chosen)) == len(chosen) <= count):
            raise Misuse(
                f"choose_hubs returned {chosen!r} for node {rule.node}; expected a list of 1 to "
                f"{count} different entries of its argument `hubs`"
            )
        return sorted(hub.id for hub in chosen)

    def answer_time(self, tick: int) -> int:
        """Return how many ticks the client waits for the global models of its hubs."""
        rule = self._rule
        pace = self._rule.pace
        if pace.in_step:
            return rule.round_ticks(rule.settings)
        if self._trains_on:
            return max(1, self._begun + pace.lag + 2 * pace.start_lag - tick)
        # A late model counts in the next round, so the answer can take two rounds.
        return 2 * pace.lag + rule.round_time(rule.settings, pace, 2)

    def receive(self, tick: int, answer: Message) -> list[Action]:
        """Handle a GLOBAL_MODEL. An unexpected one has no effect."""
        awaited = self._rule.phase is Phase.AWAITING and answer.source in self._asked
        if answer.number == BACK:
            return self._send_again(tick) if awaited else []
        if awaited and answer.cycle == self._cycle:
            self._answers[answer.source] = answer
        elif self._is_owed(answer):
            self._receive_overdue(tick, answer)
        return []

    def has_all_answers(self) -> bool:
        """Whether the round can finish before its deadline."""
        return 0 < len(self._answers) == len(self._asked)

    def finish(self, tick: int) -> None:
        """Average the global models that have arrived, or keep the local model."""
        rule = self._rule
        answers = self._answers
        hubs = [hub for hub in sorted(answers) if answers[hub].payload is not None]
        average, places = self._averaged([answers[hub].payload for hub in hubs])
        if average is not None:
            self._take_answer(average)
            rule.record_update(tick, self._cycle, answers.values())
            rule.record_discarded(tick)
        else:
            self._do_without_answer(tick)
        used = tuple(hub for place, hub in enumerate(hubs) if place in places)
        self._recorder.answered(used, average)
        self._answers = {}
        rule.phase = Phase.IDLE
        rule.wake = NEVER

    def _averaged(self, vectors: list[Any]) -> tuple[np.ndarray | None, Sequence[int]]:
        """Return the average of answers and the indices of those in it. One is not averaged."""
        average = self._rule.average.at_clients
        if len(vectors) > 1:
            return average.sift(vectors)
        if vectors and average.takes(vectors[0]):
            return vectors[0], (0,)
        return None, ()

    def _take_answer(self, vector: Any) -> None:
        self.take(vector)
        self._variant.answered()

    def take(self, vector: np.ndarray) -> None:
        """Continue from a global model. Answers to earlier rounds are then out of date."""
        self._rule.model = self._variant.take(vector)
        self._owed = NOTHING

    def end_round(self) -> None:
        """Forget the last round, because the node begins another in either role."""
        self._start = self._rule.model  # a hub would otherwise keep an old model in memory
        self._asked = frozenset()
        self._answers = {}
        # It arrived during a training whose end the node missed, or which it continues as a hub.
        self._overdue = None

    def alarm(self, tick: int) -> list[Action]:
        """Handle the end of the wait for answers."""
        self.finish(tick)
        return []

    # Hubs and servers that have crashed.

    def waits_in_vain(self) -> bool:
        """Whether others have taken the places of the hubs or the server that it waits for."""
        return self._are_gone(self._asked.difference(self._answers))

    def _are_gone(self, awaited: Set[int]) -> bool:
        overlay = self._rule.overlay
        if self._rule.pace.hubs_change:
            # If the node has become a hub, the others wait for it before they answer.
            return awaited.isdisjoint(overlay.hubs()) or overlay.is_hub()
        return overlay.has_replaced(awaited)

    def _send_again(self, tick: int) -> list[Action]:
        """Repeat the message that a server has lost in its crash."""
        if not self._has_sent:
            return self._send(tick, None)
        if self._variant.sends_only_models:
            return self._send(tick, self._rule.model)
        self.finish(tick)  # the node has not kept the vector, so it begins a new round
        return []

    # Late answers.

    def _do_without_answer(self, tick: int) -> None:
        """Fall back on the late answer to the previous round, or else on the local model."""
        if self._overdue is not None:
            self._take_overdue()
            self._rule.record_discarded(tick)
        elif self._has_sent:
            self._variant.unanswered()
        if self._trains_on:
            self._owed = self._cycle, self._asked

    def _is_owed(self, answer: Message) -> bool:
        cycle, hubs = self._owed
        return answer.cycle == cycle and answer.source in hubs

    def _receive_overdue(self, tick: int, answer: Message) -> None:
        """Adopt a global model that arrives after the client has stopped waiting for it.

        If the client is training or waits for a newer answer, the model is stored until that ends.
        """
        rule = self._rule
        awaits = rule.phase is Phase.AWAITING and rule.settings.keeps_answers
        if not (awaits or rule.phase in (Phase.IDLE, Phase.TRAINING)) or answer.payload is None:
            return
        vector, _ = self._averaged([answer.payload])
        if vector is None:
            return
        rule.record_update(tick, self._cycle, [answer], vector[: len(rule.model)])
        if not awaits:
            rule.record_discarded(tick)
        if rule.phase is Phase.IDLE:
            self._take_answer(vector)
        else:
            self._overdue = vector
            self._owed = NOTHING

    def _take_overdue(self) -> None:
        self._take_answer(self._overdue)
        self._overdue = None

    def _catch_up(self, vector: np.ndarray) -> np.ndarray:
        """Add the training's update to the global model that arrived during the training.

        vector: what would be sent otherwise. Returns what to send instead.
        """
        trained = self._rule.model
        moved = vector.copy()
        self._take_overdue()
        model = moved[: len(trained)]
        model += self._rule.model - self._start
        if self._buffers:
            # A sum could make a variance negative.
            model[-self._buffers :] = trained[-self._buffers :]
        moved.flags.writeable = model.flags.writeable = False
        self._rule.model = model
        return moved
