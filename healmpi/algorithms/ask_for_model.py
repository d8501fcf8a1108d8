"""A node that is new or has lost its state asks others for a model. This works with every rule.

Until the node has one, `Asker` takes the place of its rule. Ticks after the start of a round:

    0   RESTARTED to all nodes in its view
    1   those that have a model answer with an OFFER, which says how recent the model is
    2   FETCH to one of those with the most recent model
    3   that node answers with HANDOVER
    4   the node adopts the model

So one model is sent, and dead nodes do no harm. It is neither packed nor altered by an attack.
If messages take time, the node begins its round as soon as it has the model. Otherwise it misses
this round.

The model counts in the bytes, but not among the models sent. After five rounds without one, or at
once with the rule `isolated`, the node uses its initial model.
"""

from collections.abc import Sequence
from typing import Any

from healmpi.algorithms.averaging import is_finite
from healmpi.messages import Message, kind, to_each
from healmpi.node import NEVER, Action, Node, Overlay, Rule, Setup, Step
from healmpi.node.pace import Pace

RESTARTED = kind("restarted")
"""The sender has restarted without a model."""

OFFER = kind("restart_offer")
"""number: the last cycle in which the sender has used models of others; 0: never."""

FETCH = kind("restart_fetch")
"""Asks for the model that was offered."""

HANDOVER = kind("restart_model")
"""payload and number: the result of `Rule.hand_over`."""

KINDS = (RESTARTED, OFFER, FETCH, HANDOVER)

ASK_TICKS = 4

MOST_ROUNDS = 5
"""After this many rounds without a model, a node begins with its initial model."""


class Asker(Rule):
    """Asks for a model in each round.

    - found: the message with the model, once it has arrived
    - rounds: in how many rounds it has asked
    - held: for each sender and kind, the last message for the node's rule in this round
    """

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.found: Message | None = None
        self.rounds = self._asked = 0
        self.held: dict[tuple[int, int], Message] = {}
        self._offers: dict[int, int] = {}
        self._has_fetched = False

    def restore(self, state: dict[str, Any]) -> None:
        super().restore(state)
        # The process that saved the state may have declared the kinds in another order.
        self.held = {(one.source, int(one.kind)): one for one in self.held.values()}

    def begin(self, tick: int, cycle: int) -> list[Action]:
        peers = sorted(set(self.overlay.view) - {self.node})
        self._cycle, self.wake, self.rounds = cycle, tick + 2 * self.pace.hop, self.rounds + 1
        self._asked, self._offers, self._has_fetched, self.held = len(peers), {}, False, {}
        return to_each(peers, RESTARTED, self.node, cycle, tick)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        for one in messages:
            if one.kind == OFFER:
                self._offers[one.source] = one.number
            elif one.kind == HANDOVER and is_finite(one.payload):
                self.found, self.updated_in = one, self._offers.get(one.source) or None
            elif one.kind not in KINDS and self.pace.hop > 1:
                self.held[one.source, int(one.kind)] = one
        has_all = len(self._offers) >= self._asked and self.wake != NEVER
        return self.alarm(tick) if has_all and not self._has_fetched else []

    def alarm(self, tick: int) -> list[Action]:
        """Fetch the most recent model that was offered, or end the round."""
        self.wake = NEVER
        if self._has_fetched or not self._offers:
            return []
        latest = max(self._offers.values())
        donor = self.rng.choice(sorted(one for one, at in self._offers.items() if at == latest))
        # The model may have to wait for all others that a hub sends.
        wait = 2 * max(self.pace.model_hop, self.pace.scatter)
        # A self-timed node keeps its link busy, so the messages of a round can be ahead of it.
        self.wake = tick + max(wait, self.pace.handover) + self.pace.slot
        self._has_fetched = True
        return [Message(FETCH, self.node, donor, self._cycle, tick)]


class AskingNode(Node):
    """A node of a run in which nodes ask for models: it answers them, and can ask itself.

    asker: given if the node begins by asking
    """

    __slots__ = ("_waiting",)

    def __init__(
        self, node: int, overlay: Overlay, rule: Rule, pace: Pace, asker: Asker | None = None
    ):
        super().__init__(node, overlay, asker or rule, pace)
        self._waiting = rule if asker else None  # the node's rule, until there is a model
        if asker:
            asker.record = rule.record  # for the audit: a round in which nothing was averaged

    @staticmethod
    def was_asking(state: dict[str, Any]) -> bool:
        """Whether this is the state of a node that has no model yet."""
        return "_waiting" in state["parts"]

    def set_pace(self, pace: Pace) -> None:
        super().set_pace(pace)
        if self._waiting is not None:
            self._waiting.set_pace(pace)

    def restart(self) -> None:
        super().restart()
        if self._waiting is not None:
            self._waiting.restart()

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        if self._waiting is None and messages[0].kind not in KINDS:
            return super().receive(tick, messages)
        return self._step(Step(tick, messages))

    def _step(self, event: Step) -> list[Action]:
        tick, messages = event
        if self._waiting is not None:
            return super()._step(event) + self._end_asking(tick)
        about = [one for one in messages if one.kind in KINDS]
        if not about:
            return super()._step(event)
        # The rule comes first, so that the answer has a model that has just arrived.
        actions = super()._step(Step(tick, [one for one in messages if one.kind not in KINDS]))
        return actions + [
            self._answer(tick, one) for one in about if one.kind in (RESTARTED, FETCH)
        ]

    def _answer(self, tick: int, asking: Message) -> Message:
        assert self.rule is not None
        head = asking.target, asking.source, asking.cycle, tick
        if asking.kind == RESTARTED:
            return Message(OFFER, *head, None, self.updated_in or 0)
        return Message(HANDOVER, *head, *self.rule.hand_over())

    def _end_asking(self, tick: int) -> list[Action]:
        """Let the node's rule take over if there is a model, or if it has asked often enough."""
        asker, rule = self.rule, self._waiting
        assert isinstance(asker, Asker) and rule is not None
        if asker.found is not None:
            rule.adopt(asker.found.payload, asker.found.number)
            rule.record_update(tick, self._cycle, ())
            rule.updated_in = asker.updated_in
        elif asker.rounds < MOST_ROUNDS or asker.wake != NEVER:
            return []
        self.rule, self._waiting = rule, None
        self._set_wake(tick)
        if self._pace.hop == 1:
            return []
        # A self-timed node has counted its asking as the round of this cycle.
        if (self._learns or self._pace.self_timed) and self._step_at == self._round == NEVER:
            self._round = tick
        return self._step(Step(tick, [asker.held[key] for key in sorted(asker.held)]))
