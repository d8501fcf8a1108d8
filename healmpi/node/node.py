"""A node, which passes each event to its overlay or its rule, and schedules both.

In each cycle, the overlay makes its step and then the rule's round is due. If the node is still busy
with its last round, it skips this one.

With `Pace.self_timed`, the round instead begins as soon as the node is ready: its last round has
ended, and has lasted as long as its messages occupy the link. So a node trains while it uploads, but
never sends more than its link can carry. It still begins at most one round in a cycle.
"""

from collections.abc import Sequence
from typing import Any, ClassVar, cast

import numpy as np

from healmpi.messages import Message
from healmpi.node.events import (
    Action,
    CycleStarted,
    Event,
    GroupAbandoned,
    GroupAveraged,
    Step,
    Train,
    Trained,
    Uploading,
)
from healmpi.node.overlay import Overlay
from healmpi.node.pace import LOCKSTEP, NEVER, Pace
from healmpi.node.rule import PEERS, Rule
from healmpi.state import Stateful


class Node(Stateful):
    """A participant of the learning algorithm.

    - id: its place in the run. Under true churn its overlay and rule have another id, see
      faults/node_ids.py
    - wake: the next tick in which it must be called even if nothing arrives
    - training: it is training. The host sets this if training takes time.
    """

    __slots__ = (
        "_cycle",
        "_is_due",
        "_learns",
        "_link_free",
        "_offset",
        "_pace",
        "_round",
        "_step_at",
        "id",
        "overlay",
        "rule",
        "training",
        "wake",
    )

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_is_due", "_learns", "_link_free", "_offset", "_pace", "_round", "_step_at", "training")
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_pace",))

    def __init__(self, node: int, overlay: Overlay, rule: Rule | None, pace: Pace = LOCKSTEP):
        self.id, self.overlay, self.rule, self._pace = node, overlay, rule, pace
        self.wake, self._cycle = NEVER, 0
        # Index of the overlay's next offset, and the latest tick for it. Before the first cycle
        # there is none.
        self._offset = len(overlay.offsets)
        self._step_at = NEVER
        # The tick in which the next round starts, once the overlay has made its step.
        self._round = NEVER
        self._learns = False  # whether there is a round in this cycle
        self._is_due = False  # whether a self-timed round waits until the node is ready
        self._link_free = 0  # the tick from which the link allows the next self-timed round
        self.training = False

    # Properties for the host.

    @property
    def view(self) -> tuple[int, ...]:
        """The ids that the node knows."""
        return self.overlay.view

    @property
    def is_hub(self) -> bool:
        """Whether the node considers itself a hub or server."""
        return self.overlay.is_hub()

    @property
    def model(self) -> np.ndarray | None:
        """The model, float32 [size]; None if nothing is learnt."""
        return None if self.rule is None else self.rule.model

    @property
    def updated_in(self) -> int | None:
        """The last cycle in which the node used models of others."""
        return None if self.rule is None else self.rule.updated_in

    @property
    def cycle(self) -> int:
        """The cycle that began last."""
        return self._cycle

    @property
    def is_idle(self) -> bool:
        """Whether the node has nothing to do until its next cycle or message."""
        return self.wake == NEVER and not self.training

    @property
    def is_stepping(self) -> bool:
        """Whether the overlay has not ended the step of this cycle."""
        return self._step_at != NEVER

    def set_pace(self, pace: Pace) -> None:
        """Use other durations for the deadlines that are set from now on."""
        self._pace = pace
        if self.rule is not None:
            self.rule.set_pace(pace)

    def restart(self) -> None:
        """End the round in which the node has crashed. Called after `restore`."""
        self.wake = NEVER
        self.overlay.restart()
        if self.rule is not None:
            self.rule.wake = NEVER
            self.rule.restart()

    def take_ages(self) -> list[tuple[int, int]]:
        """Return the ages, in ticks and cycles, of the models used since the last call.

        The list is empty in lockstep.
        """
        ages: list[tuple[int, int]] = []
        if self.rule is not None and self._pace.asynchronous:
            ages, self.rule.model_ages = self.rule.model_ages, ages
        return ages

    def skip_to_round(self, tick: int, cycle: int) -> Rule:
        """Begin a cycle in which the host calls the rule itself. Returns the rule.

        An overlay step that takes no ticks is made now. Any other must have been made already.
        """
        self._cycle, self._learns, overlay = cycle, True, self.overlay
        if overlay.offsets and not overlay.ticks:
            overlay.advance(0, tick, cycle)
        assert self.rule is not None
        return self.rule

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages that arrive before `wake`.

        Equivalent to `handle` with a `Step`, but twice as fast for a single message, the usual
        case.
        """
        if len(messages) > 1 or self.rule is None:
            return self._step(Step(tick, messages))
        if messages[0][0] in self.overlay.kinds:
            actions: list[Action] = [*self.overlay.receive(tick, messages)]
            if self._is_due:
                self._set_wake(tick)
            return actions if actions or not self._can_continue() else self._step(Step(tick, ()))
        actions = self.rule.receive(tick, messages)
        self._set_wake(tick)
        return actions + self._step(Step(tick, ())) if self.wake <= tick else actions

    def handle(self, event: Event) -> list[Action]:
        """Handle an event, and return the node's actions. Ticks must not decrease."""
        kind = type(event)
        if kind is Step:
            return self._step(cast(Step, event))
        if kind is CycleStarted:
            return self._begin(cast(CycleStarted, event))
        if isinstance(event, Uploading):
            self._note_uploading(event)
            return []
        rule: Any = self.rule
        actions = {
            Trained: rule.end_training,
            GroupAveraged: rule.averaged,
            GroupAbandoned: rule.abandoned,
        }[kind](event)
        self._set_wake(event.tick)
        return actions

    def _note_uploading(self, event: Uploading) -> None:
        self._link_free += event.ticks
        if self.rule is not None:
            self.rule.uploads_until = max(self.rule.uploads_until, event.tick) + event.ticks

    def _begin(self, event: CycleStarted) -> list[Action]:
        tick, self._cycle, learn, stepped = event
        offsets, self._learns = self.overlay.offsets, learn and self.rule is not None
        self._offset, self._step_at, self._round = len(offsets), NEVER, NEVER
        rule = self.rule
        if learn and rule is not None and rule.server_draws:
            rule.has_trained = False
        if learn and rule is not None and (rule.follows_rounds or rule.server_draws):
            rule.busy = self.training
            rule.begin_cycle(self._cycle)
        if offsets and not stepped and not (self._learns and self._has_graph_for_each_round()):
            self._offset, self._step_at = 0, tick + offsets[0] * self._pace.hop
        elif self._learns:
            self._round = tick
        return self._step(Step(tick, ()))

    def _step(self, event: Step) -> list[Action]:
        tick, messages = event
        overlay, rule = self.overlay, self.rule
        actions: list[Action] = []

        # Deliver messages to the overlay and to the rule.
        if messages:
            kinds = overlay.kinds
            mine = [message for message in messages if message.kind in kinds]
            if mine:
                actions += overlay.receive(tick, mine)
            if rule is not None and len(mine) < len(messages):
                actions += rule.receive(
                    tick, [message for message in messages if message.kind not in kinds]
                )

        # Then handle what is due: the overlay's next step, the start of the round,
        # the rule's deadlines.
        if tick >= self._step_at or (self._step_at != NEVER and self._can_continue()):
            actions += self._advance_overlay(tick)
        if rule is not None:
            if self._pace.asynchronous:
                actions += self._run_rule(rule, tick)
            elif tick == self._round:
                self._round = NEVER
                actions += rule.begin(tick, self._cycle)
            elif tick >= rule.wake:
                actions += rule.alarm(tick)
        self._set_wake(tick)
        return actions

    def _run_rule(self, rule: Rule, tick: int) -> list[Action]:
        """Handle the rule's deadline and the start of a round, when there are no common cycles."""
        actions = rule.alarm(tick) if tick >= rule.wake else []
        if tick < self._round:
            return actions
        self._round = NEVER
        if rule.waits_in_vain():
            actions = actions + rule.alarm(tick)
        rule.busy = self.training
        if rule.follows_rounds:
            return actions + rule.begin(tick, self._cycle)
        if self._pace.self_timed:
            self._is_due = True
            # The host must first carry out the end of the last round.
            return actions or self._begin_if_ready(rule, tick)
        if self._is_in_round(rule) or any(type(one) is Train for one in actions):
            return actions
        return actions + rule.begin(tick, self._cycle)

    def _is_in_round(self, rule: Rule) -> bool:
        return rule.wake != NEVER or (self.training and not (rule.trains_as_hub and self.is_hub))

    def _begin_if_ready(self, rule: Rule, tick: int) -> list[Action]:
        """Begin the self-timed round that is due, unless the rule or the link is still busy."""
        if tick < self._link_free or self._is_in_round(rule):
            return []
        self._is_due = self._learns = False
        self._link_free = tick
        number = rule.number_round(tick)
        actions: list[Action] = []
        if self._has_graph_for_each_round():
            for offset in self.overlay.offsets:
                actions += self.overlay.advance(offset, tick, number)
        return actions + rule.begin(tick, self._cycle)

    def _has_graph_for_each_round(self) -> bool:
        """Whether the overlay looks up its peers by a number, which must then be that of the round.

        A node whose rounds take two cycles would otherwise use only every second graph.
        """
        rule = self.rule
        if rule is None or not self._pace.self_timed or self.overlay.ticks:
            return False
        return rule.needs == PEERS and not rule.follows_rounds

    def _can_continue(self) -> bool:
        """Whether the overlay can take its next step early, because it waits for nothing.

        Never in lockstep.
        """
        return self._pace.hop > 1 and self._offset > 0 and self.overlay.has_all()

    def _advance_overlay(self, tick: int) -> list[Message]:
        """Call the overlay at its next offset, then schedule another offset or the round."""
        overlay, hop = self.overlay, self._pace.hop
        offsets, now = overlay.offsets, self._offset
        actions = overlay.advance(offsets[now], tick, self._cycle)
        self._offset += 1
        if self._offset < len(offsets):
            self._step_at = tick + (offsets[self._offset] - offsets[now]) * hop
            return actions + self._advance_overlay(tick) if self._can_continue() else actions
        self._step_at = NEVER
        if self._learns:
            self._round = tick + (overlay.ticks - offsets[now]) * hop
        return actions

    def _set_wake(self, tick: int) -> None:
        if self._is_due and self.rule is not None and not self._is_in_round(self.rule):
            self._round = min(self._round, max(tick + 1, self._link_free))
        wake = self._step_at if self._step_at < self._round else self._round
        if self.rule is not None and self.rule.wake < wake:
            wake = self.rule.wake
        self.wake = wake
