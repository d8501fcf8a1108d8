"""When a member of a butterfly all-reduce trains and reports. In ticks of a round in lockstep:

    0   train; STATUS to the coordinator, which is the topology's server
    1   coordinator: GROUP to all that are ready
    2   PART to each reducer
    3   reducers: MEAN to each member
    4   continue from the means

The model of a node that is new or was away is *outdated*. Such a node only receives, until it has
had a mean of every value. It begins without outer momentum.

Each member takes the outer step from its own trained model. The step is linear, so the average of
the results is one step from the mean.

`outer` and `trains_on` work as in allreduce/rule.py. A codec applies to all members in every round,
newcomers included.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.allreduce.rule import GroupSettings, resolved
from healmpi.algorithms.bitmaps import ids_in
from healmpi.algorithms.butterfly import coordinator
from healmpi.algorithms.butterfly.coordinator import (
    COPIES,
    CURRENT,
    GROUP,
    IDLE,
    PRESENT,
    READY,
    REDUCING,
    STATUS,
    TRAINING,
    Coordinator,
)
from healmpi.algorithms.butterfly.plan import plan_of
from healmpi.algorithms.butterfly.reduction import MEAN, MISSING, PART, Reduction
from healmpi.algorithms.eager import Eager
from healmpi.algorithms.heal_fast.piecewise import Piecewise
from healmpi.algorithms.outer_optimizers import outer_of
from healmpi.messages import Kind, Message, to_each
from healmpi.node import HUBS, Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace
from healmpi.settings import Section, option


@dataclass(frozen=True, slots=True)
class ButterflySettings(GroupSettings):
    """Options of the butterfly all-reduce."""

    left_out: float = option(
        0.0,
        "'butterfly': share of the members that only receive the average, so that nobody waits for "
        "their models. They are those with the slowest uplinks; on equal links there are none.",
        low=0.0,
        high=0.95,
    )
    most_reducers: int = option(
        256,
        "'butterfly': largest number of members that average a slice. The fastest ones do.",
        low=1,
        high=1_000_000,
    )


class Butterfly(Rule):
    """All nodes train, then each averages a slice of all models."""

    name: ClassVar[str] = "butterfly"
    Settings: ClassVar[type[Section]] = ButterflySettings
    needs: ClassVar[str] = HUBS
    kinds: ClassVar[tuple[Kind, ...]] = (*coordinator.KINDS, PART, MEAN, MISSING)
    ticks: ClassVar[int] = 6
    asynchronous: ClassVar[bool] = True
    sends_entries: ClassVar[bool] = True
    sends_slices: ClassVar[bool] = True
    packs_itself: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False
    follows_rounds: ClassVar[bool] = True

    @classmethod
    def fetches_model(cls, settings: Any) -> bool:
        return True

    @classmethod
    def resolve(cls, settings: ButterflySettings, topology: Any) -> ButterflySettings:
        return resolved(cls.name, settings, topology)

    @classmethod
    def round_time(cls, settings: ButterflySettings, pace: Pace, hubs: int) -> int:
        return pace.work + 2 * pace.hop + 2 * pace.model_hop

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.outer = outer_of(setup.settings, setup.buffers)
        if self.outer and setup.shared:
            self.outer.take(setup.model)
        self._capacities = setup.capacities
        self._coordinator = Coordinator(setup.node, setup.nodes)
        self._reduction = Reduction(setup)
        self._eager = Eager(setup.buffers)
        self._trains_on = setup.settings.trains_on and not setup.pace.in_step
        self._known = Piecewise(len(setup.model), not setup.joins)  # where the model is current
        self._is_outdated = setup.joins
        self._stage = IDLE
        self._told: tuple[int, ...] = ()  # the cycle, epoch and stage of its last STATUS

    def restart(self) -> None:
        self._is_outdated = True
        self._known.put(0, len(self.model), False)
        self._stage = IDLE
        self._coordinator.resign()
        self._reduction.leave()
        self._eager.is_training = False
        self.model = self._eager.dropped(self.model)

    # Events.

    def begin_cycle(self, cycle: int) -> None:
        if 0 < self._cycle < cycle - 1:  # the node was away
            self.restart()
            self._eager.is_training = self.busy

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle = cycle
        if self.overlay.is_hub():
            self._coordinator.begin_cycle(cycle, tick + self._slack() + self.pace.hop)
        else:
            self._coordinator.resign()
        return self._settled(tick)

    def _slack(self) -> int:
        """How much later other nodes may begin a cycle: by their phases and overlays."""
        pace = self.pace
        phases = max(0, pace.lag - self.round_time(self.settings, pace, 1))
        return 0 if pace.in_step else phases + self.overlay.ticks * pace.hop

    def trained(self, event: Trained) -> list[Action]:
        self._eager.is_training = False
        if self._eager.counts_training:
            self.model = event.model
            self._eager.has_progress = True
        return self._settled(event.tick)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        sent = []
        for message in messages:
            sent += self._handle(tick, message)
        return self._settled(tick, sent)

    def alarm(self, tick: int) -> list[Action]:
        return self._settled(tick)

    def _handle(self, tick: int, message: Message) -> list[Message]:
        epoch = self._reduction.epoch
        if message.kind in (PART, MEAN):
            self._reduction.receive(message)
        elif message.kind == MISSING:
            return self._reduction.resend(tick, message)
        elif message.kind == STATUS:
            self._coordinator.hear(tick, message, self.pace)
        elif message.source not in self.overlay.hubs():
            return []
        elif message.kind == PRESENT and message.number == epoch:
            self._reduction.wait_only_for(ids_in(message.payload))
        elif message.kind == GROUP and message.number > epoch and self._stage == READY:
            return self._join(tick, message)
        return []

    def _settled(self, tick: int, sent: Sequence[Message] = ()) -> list[Action]:
        """Do all that is due, handle what the node sends to itself, and set `wake`."""
        actions: list[Action] = []
        pending: list[Action] = [*sent] or self._next_step(tick)
        while pending:
            caused: list[Action] = []
            for action in pending:
                if isinstance(action, Message) and action.target == self.node:
                    caused += self._handle(tick, action)
                else:
                    actions.append(action)
            pending = caused or self._next_step(tick)
        self.wake = min(self._reduction.wake, self._coordinator.wake)
        return actions

    def _next_step(self, tick: int) -> list[Action]:
        if self._stage == REDUCING:
            if due := self._reduction.due(tick, self._cycle):
                return [*due]
            if self._reduction.has_ended:
                self._end_round(tick)
        if actions := self._train() + self._report(tick):
            return actions
        return [*self._coordinator.due(tick, self._cycle, self.pace)]

    # A round.

    def _train(self) -> list[Action]:
        """Between two trainings: take the average, become ready, and train again if it may."""
        eager = self._eager
        is_between_groups = self._stage in (IDLE, TRAINING)
        if self._is_outdated:
            if is_between_groups and eager.trained_in != self._cycle:
                eager.trained_in = self._cycle
                self._stage = READY
            return []
        if eager.is_training:
            return []
        self.model = eager.merged(self.model)
        if is_between_groups:
            self._stage = READY if eager.has_progress else IDLE
            if eager.has_progress and self._trains_on:
                self.model = eager.ahead(self.model, self.outer)
        if eager.trained_in == self._cycle or not (self._stage == IDLE or self._trains_on):
            return []
        eager.trained_in = self._cycle
        eager.is_training = eager.counts_training = True
        if self._stage == IDLE:
            self._stage = TRAINING
        return [Train(self.model)]

    def _report(self, tick: int) -> list[Action]:
        epoch = self._reduction.epoch
        if self._told == (self._cycle, epoch, self._stage):
            return []
        self._told = self._cycle, epoch, self._stage
        newness = (self.updated_in or 0) if self._is_outdated else CURRENT
        targets = self.overlay.hubs()[:1] * COPIES
        status: tuple[int, ...] = self._stage, newness
        if reference := self._reduction.reference:
            status += (reference.mark,)
        return to_each(targets, STATUS, self.node, self._cycle, tick, status, epoch)

    def _join(self, tick: int, group: Message) -> list[Message]:
        plan = plan_of(group.payload, len(self.model), self._capacities, self.settings)
        reference = self._reduction.reference
        if reference and self.node in plan.holders and reference.mark != group.payload[-1]:
            return []  # it answers a status that the node has sent before a restart
        model = self._eager.to_send(self.model)
        self._eager.sent_at = tick
        if self.outer and not self._is_outdated:
            model = self.outer.step(model)
        if len(plan.members) == 1:  # an outer step on its own model makes no global one
            plan = plan._replace(spans=())
            self._is_outdated = False
        self._stage = REDUCING
        return self._reduction.begin(tick, group, plan, model, self.pace)

    def _end_round(self, tick: int) -> None:
        self._stage = TRAINING if self._eager.is_training else IDLE
        model, averaged = self._reduction.end()
        if not averaged:
            return
        if self.outer:
            self.outer.take(model)
        if self._is_outdated:
            self._catch_up(model, averaged)
        else:
            self._eager.arrived(model)
        if self._reduction.gives:
            self.record_shared(self._eager.sent_at)
        else:
            self.record_discarded(tick)
        if not self._is_outdated:
            self.record_update(tick, self._cycle, (), model)

    def _catch_up(self, model: np.ndarray, averaged: list[tuple[int, int]]) -> None:
        self.model = model
        for start, stop in averaged:
            self._known.put(start, stop, True)
        self._is_outdated = not self._known.least((0, len(model)))
        if self.outer:
            self.outer.forget()
