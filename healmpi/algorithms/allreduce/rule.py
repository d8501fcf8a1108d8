"""Local SGD with an all-reduce: all live nodes share the averaging, and regroup after a failure.

No model passes through a server. The topology's server is only the coordinator that says who is in
the group (quorum.py), like the lighthouse of torchft. In ticks of an attempt:

    0   train, in the first attempt of a round; READY to the coordinator
    1   coordinator: JOIN to all that are ready
    2   enter the reduction, which is that of a hub group
    5   averaged: the end; abandoned: the next attempt, with the same trained model

The model of a node that is new or was away is *outdated*. Such a node does not train, and enters a
group with the weight 0. So it gets the average without changing it. If all members are outdated,
those with the newest models count.

With `outer`, each member takes the outer step from its own trained model, and the group averages
the results. The step is linear, so this equals one step from the mean. All members end with the
same model even if their momentum differs, as it does after a partition. An outdated member then
gets the momentum from another member.

With `trains_on` a node trains whenever it may, which is once in a cycle, and rounds run beside the
trainings (algorithms/eager.py). It reports as soon as its last round has ended, it has new progress
and it is between two trainings. It enters the group with the newest model that it has by then.

With `codec` a group is packed (rounding.py) if all its members have the same common model.

In simulated time, with a rate r_i for each of m members, a model of size S takes 2 (m - 1) S / (sum
of r_i), but at least S / (smallest r_i): faster links get larger slices, as in hivemind. With rates
between regions, it takes twice the slowest member's time to send a slice to each other one.

The results count that each member sends and receives 2 (m - 1) / m models. A crash of the
coordinator costs at most one round. During a partition each side forms its own group.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.allreduce import quorum
from healmpi.algorithms.allreduce.quorum import (
    CURRENT,
    JOIN,
    READY,
    ROLL_CALL,
    UNPACKED,
    Quorum,
    repeated,
)
from healmpi.algorithms.allreduce.rounding import RoundedRecord, Rounding
from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.codec import NONE, TOPK, codec_option
from healmpi.algorithms.eager import Eager, trains_on_option
from healmpi.algorithms.outer_optimizers import (
    ADAM,
    RATES,
    YOGI,
    momentum_option,
    outer_of,
    outer_option,
    rate_option,
)
from healmpi.algorithms.records import GroupRecord
from healmpi.messages import GROUP_REDUCTION, Kind, Message, kind, to_each
from healmpi.node import (
    HUBS,
    NEVER,
    Action,
    EnterGroup,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Rule,
    Setup,
    Train,
    Trained,
)
from healmpi.node.pace import Pace
from healmpi.settings import Section, UsageError

OUTER_MOMENTUM = kind("outer_momentum", carries_model=True)
"""For a member whose model was outdated. payload: `Outer.memory`. number: the group's epoch."""

ATTEMPT_TICKS = 5

ATTEMPTS = 3
"""Failed groups after which a node keeps its own model and trains again."""


@dataclass(frozen=True, slots=True)
class GroupSettings(Section):
    """Options of all rules in which the nodes average in one group."""

    title: ClassVar[str] = "rule"
    codec: str = codec_option()
    outer: str = outer_option()
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()
    trains_on: bool = trains_on_option()


def resolved(name: str, settings: Any, topology: Any) -> Any:
    """The options of an all-reduce with automatic values replaced. Raises UsageError."""
    if topology.hubs_wanted != 1:
        allowed = "expected a topology with one server, such as 'standby' or 'star'"
        raise UsageError("rule.name", name, f"{allowed}, to coordinate the group")
    if settings.outer in (ADAM, YOGI):
        allowed = f"expected 'none', 'momentum' or 'nesterov' with rule.name = {name!r}"
        raise settings.refusal("outer", f"{allowed}, whose members need a linear outer step")
    if settings.codec == TOPK:
        allowed = f"expected 'none', 'bf16', 'int8', 'int4' or 'int2' with rule.name = {name!r}"
        why = "the largest changes of its members are in different places, so their mean is dense"
        raise settings.refusal("codec", f"{allowed}: {why}")
    return replace(settings, outer_rate=settings.outer_rate or RATES[settings.outer])


class Phase(Enum):
    """State of a node in its round."""

    IDLE = auto()
    TRAINING = auto()
    WAITING = auto()  # has reported; until a JOIN arrives
    JOINED = auto()  # until all members enter
    ENTERED = auto()  # in the reduction


class AllReduce(Rule):
    """All nodes train, then average in one group."""

    name: ClassVar[str] = "allreduce"
    peak_models: ClassVar[float] = 1.1
    Settings: ClassVar[type[Section]] = GroupSettings
    needs: ClassVar[str] = HUBS
    kinds: ClassVar[tuple[Kind, ...]] = (*quorum.KINDS, GROUP_REDUCTION, OUTER_MOMENTUM)
    asynchronous: ClassVar[bool] = True
    all_reduces: ClassVar[bool] = True
    packs_itself: ClassVar[bool] = True
    follows_rounds: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("phase", "_deadline", "_group", "_lacks", "_momentum")
    )
    _eager: Eager | None = None
    _rounding: Rounding | None = None

    @classmethod
    def fetches_model(cls, settings: Any) -> bool:
        return True

    @classmethod
    def resolve(cls, settings: GroupSettings, topology: Any) -> GroupSettings:
        return resolved(cls.name, settings, topology)

    @classmethod
    def round_ticks(cls, settings: GroupSettings) -> int:
        return ATTEMPT_TICKS * ATTEMPTS + 1

    @classmethod
    def round_time(cls, settings: GroupSettings, pace: Pace, hubs: int) -> int:
        return pace.work + 2 * pace.hop + 2 * pace.model_hop

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.outer = outer_of(setup.settings, setup.buffers)
        if self.outer and setup.shared:
            self.outer.take(setup.model)
        self.quorum = Quorum(setup.node, setup.nodes)
        self.record: GroupRecord | RoundedRecord = GroupRecord()
        self.phase = Phase.IDLE
        self._outdated = setup.joins
        self._cycle = 0 if setup.joins else setup.first_cycle - 1
        self._round = 0  # the cycle in which the last round began
        self._begun = self._reported = 0  # ticks: the start of the round, and of the attempt
        self._attempt, self._coordinator = 0, -1
        self._deadline = NEVER
        self._gives_up = 0  # the node waits at least until this cycle, since a period can be long
        self._answered = -1  # the tick of the last roll call, whose copies need no answer
        # The fields of the EnterGroup of this attempt.
        self._group: tuple[Any, ...] = ()
        # The epoch of a group in which the node was outdated, until it has the momentum.
        self._lacks: int | None = None
        self._momentum: Message | None = None
        if setup.settings.trains_on and not setup.pace.in_step:
            self._eager = Eager(setup.buffers)
        if setup.settings.codec != NONE:
            self._rounding = Rounding(setup.settings.codec, setup.model, setup.buffers)

    # Start of a round.

    def begin_cycle(self, cycle: int) -> None:
        if cycle > self._cycle + 1:
            self.restart()  # the node was away
        self._cycle = cycle
        if self._eager:
            self._eager.is_training = self.busy  # an absent node misses the end of its training

    def restart(self) -> None:
        """End the round: the others have gone on without this node."""
        self._outdated, self.wake = True, NEVER
        self.quorum.clear()
        self._end()
        if self._eager:
            self.model = self._eager.dropped(self.model)

    def begin(self, tick: int, cycle: int) -> list[Action]:
        """Start a round. If the last one still waits for a group, report again."""
        self._cycle, self.record = cycle, GroupRecord()
        actions: list[Action] = []
        if not self.pace.in_step:
            if self.overlay.is_hub():
                self.quorum.begin_cycle(tick, self.pace, self._slack())
        else:
            self.quorum.clear()
        if self.phase is Phase.WAITING:
            actions = self._report(tick)
        elif self.phase is Phase.IDLE and not self.busy:
            actions = self._next_round(tick)
        return self._settled(tick, actions)

    def _next_round(self, tick: int) -> list[Action]:
        """Begin the round of this cycle, unless it has begun already."""
        if self._round == self._cycle or (self._eager and not self._outdated):
            return []
        self._round, self._begun, self._attempt = self._cycle, tick, 0
        if self._outdated:
            return self._wait(tick)
        self.phase = Phase.TRAINING
        return [Train(self.model)]

    def trained(self, event: Trained) -> list[Action]:
        self.busy = False
        if eager := self._eager:
            eager.is_training = False
            if eager.counts_training:
                self.model, eager.has_progress = event.model, True
            return self._settled(event.tick, [])
        if self.phase is not Phase.TRAINING:
            return []
        self.model = event.model
        return self._settled(event.tick, self._wait(event.tick))

    def _train_on(self, tick: int, eager: Eager) -> list[Action]:
        """With `trains_on`: between two trainings, take the average, report, and train again."""
        if eager.in_round and self.phase is Phase.IDLE:
            # From now on each member of the group reports within one training.
            eager.in_round, self._begun = False, tick
        if eager.is_training or self._outdated:
            return []
        actions: list[Action] = []
        self.model = eager.merged(self.model)
        if self.phase is Phase.IDLE and eager.has_progress:
            self.model = eager.ahead(self.model, self.outer)
            eager.in_round, self._round, self._attempt = True, self._cycle, 0
            actions = self._closed(tick, self._wait(tick))
        if eager.trained_in != self._cycle:
            eager.trained_in, eager.is_training, eager.counts_training = self._cycle, True, True
            actions.append(Train(self.model))
            if self.phase is Phase.IDLE:
                self._begun = tick
        return actions

    def _slack(self) -> int:
        """Return how much later other nodes may begin a round: by their phases and overlays."""
        pace = self.pace
        phases = pace.lag - self.round_time(self.settings, pace, 1)
        return 0 if pace.in_step else max(0, phases) + max(1, self.overlay.ticks) * pace.hop

    # Forming a group.

    def _wait(self, tick: int) -> list[Action]:
        """Begin an attempt."""
        self.phase, self._reported = Phase.WAITING, tick
        if not self.pace.in_step:
            # A late node waits for a group under way, perhaps a failed one, and the next training.
            self._deadline = tick + 2 * (self.pace.lag + self._slack())
            self._gives_up = self._cycle + 2
        else:
            self._deadline = self._begun + ATTEMPT_TICKS * ATTEMPTS
        return self._report(tick)

    def _report(self, tick: int) -> list[Action]:
        hubs = self.overlay.hubs()[:1]
        self._coordinator = hubs[0] if hubs else -1
        told = self._attempt, (self.updated_in or 0) if self._outdated else CURRENT, self._round
        mark = (self._rounding.mark,) if self._rounding else ()
        fields = READY, self.node, self._cycle, tick, told + mark, self._begun
        return self._sent(tick, repeated(hubs, self._attempt, *fields))

    def _sent(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle the message that the node sends to itself, if any. Returns all other actions."""
        own = next((one for one in messages if one.target == self.node), None)
        actions: list[Action] = [one for one in messages if one.target != self.node]
        return actions if own is None else actions + self._handle(tick, own)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        actions: list[Action] = []
        for message in messages:
            if self.is_current(message):
                actions += self._handle(tick, message)
        return self._settled(tick, actions)

    def _handle(self, tick: int, message: Message) -> list[Action]:
        if message.kind == READY:
            self.quorum.add(tick, message, self.pace, self._slack())
        elif message.kind == OUTER_MOMENTUM:
            self._momentum = message
            self._take_momentum()
        elif (
            self.phase is Phase.WAITING
            and message.source == self._coordinator
            and message.tick >= self._reported
        ):
            if message.kind == JOIN:
                return self._join(tick, message)
            if message.kind == ROLL_CALL and message.tick != self._answered:
                self._answered = message.tick
                return self._report(tick)
        return []

    def _join(self, tick: int, message: Message) -> list[Action]:
        """Follow a JOIN. All members enter one hop after it was sent."""
        members, weights, mark = quorum.listed_in(message.payload, self._rounding is not None)
        packed = 0
        if self._rounding:
            if mark == self._rounding.mark:
                packed = self._rounding.packed
            elif mark != UNPACKED:
                return []  # it answers a report that the node has made before a restart
        epoch, reused = divmod(message.number, 2)
        self.quorum.note_group(message.tick, members)
        # A node that was late or did not train begins its next round together with the others.
        begun = min(message.cycle, self._cycle)
        self._round = begun if self._outdated else max(self._round, begun)
        model = self.model
        if self._eager:
            model, self._eager.sent_at = self._eager.to_send(model), tick
        vector = self.outer.step(model) if self.outer and not self._outdated else model
        if self._rounding:
            vector = self._rounding.to_send(vector, is_packed=packed > 0)
        # The group is checked, since a member that has lost all copies does not enter.
        self._group = epoch, members, weights, vector, bool(reused), True, packed
        if len(members) == 1:
            # An outer step on the node's own model alone does not make a global model.
            self._outdated = False
            return self._conclude("solo")
        self.phase, self._deadline = Phase.JOINED, message.tick + self.pace.hop
        return self._enter(tick) if self._deadline <= tick else []

    def _enter(self, tick: int) -> list[Action]:
        group = EnterGroup(*self._group)
        self.record = GroupRecord(group.vector)
        # An outcome arrives before this deadline, unless the node is absent then.
        self.phase = Phase.ENTERED
        self._deadline = NEVER if self.pace.in_step else tick + 4 * self.pace.model_hop + 2
        return [group]

    # Deadlines.

    def alarm(self, tick: int) -> list[Action]:
        actions: list[Action] = []
        if self._deadline <= tick:
            if self.phase is Phase.JOINED:
                actions = self._enter(tick)
            elif (
                self.phase is Phase.WAITING
                and not self.pace.in_step
                and self._cycle < self._gives_up
            ):
                self._deadline = tick + self.pace.lag
            else:
                self._end()
        if self.quorum.wake <= tick:
            actions += self._close(tick)
        return self._settled(tick, actions)

    def _close(self, tick: int) -> list[Action]:
        if not self.overlay.is_hub():
            self.quorum.clear()
            return []
        return self._sent(tick, self.quorum.close(tick, self._cycle, self.pace))

    def _closed(self, tick: int, actions: list[Action]) -> list[Action]:
        """Add the coordinator's messages if it need not wait any longer."""
        while not self.pace.in_step and self.quorum.is_complete():
            actions = actions + self._close(tick)
        return actions

    def _settled(self, tick: int, actions: list[Action]) -> list[Action]:
        """Add all that is due, and set `wake`."""
        actions = self._closed(tick, actions)
        if self._eager:
            actions = actions + self._train_on(tick, self._eager)
        self.wake = min(self._deadline, self.quorum.wake)
        return actions

    # Outcomes.

    def averaged(self, event: GroupAveraged) -> list[Action]:
        if self.phase is not Phase.ENTERED or event.epoch != self._group[0]:
            return []
        group, tick = EnterGroup(*self._group), event.tick
        counting, _ = quorum.by_weight(group.members, group.weights)
        self.average.note(event.refused, max(0, len(counting) - event.refused))
        self.quorum.note_average(self._cycle, group.epoch, group.members)
        self.record = GroupRecord(group.vector, group.members, group.weights, event.vector)
        if event.vector is None:
            return self._settled(tick, self._conclude("empty"))
        counted = group.weights[bisect_left(group.members, self.node)] > 0
        has_own = counted and is_finite(group.vector)
        model = event.vector
        if self._rounding:
            model = self._rounding.arrived(group, event.vector, has_own)
            self.record = RoundedRecord(
                group.vector, group.members, group.weights, event.vector, model
            )
        self._take(tick, model, has_own)
        actions = self._conclude("averaged")
        actions += self._pass_momentum(tick, group, model, counted)
        # If the round has outlasted its cycle, the next one is overdue.
        return self._settled(tick, actions + ([] if self.busy else self._next_round(tick)))

    def _take(self, tick: int, average: np.ndarray, has_own: bool) -> None:
        """Continue from an average. has_own: whether it contains the node's model."""
        eager, self._outdated = self._eager, False
        self.record_update(tick, self._cycle, (), average if eager else None)
        if eager and has_own:
            eager.arrived(average)
            self.record_shared(eager.sent_at)
        elif has_own:
            self.model = average
            self.record_shared(tick)
        else:
            if eager:
                eager.dropped(self.model)
            self.model = average
            self.record_discarded(tick)

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        if self.phase is not Phase.ENTERED or event.epoch != self._group[0]:
            return []
        actions = self._conclude("abandoned")
        self._attempt += 1
        if self._attempt < ATTEMPTS:
            actions += self._wait(event.tick)
        return self._settled(event.tick, actions)

    def _conclude(self, outcome: str) -> list[Action]:
        """End an attempt in which the node had a group. Returns the report for the results."""
        epoch, members, weights, _, reused, *_ = self._group
        weight = weights[bisect_left(members, self.node)]
        self._end()
        return [
            GroupReport(self._attempt, epoch, self._coordinator, outcome, reused, weight, members)
        ]

    def _end(self) -> None:
        self.phase, self._deadline, self._group = Phase.IDLE, NEVER, ()

    # The outer momentum.

    def _pass_momentum(
        self, tick: int, group: EnterGroup, average: np.ndarray, counted: bool
    ) -> list[Action]:
        """Adopt the new global model, and send the momentum to this node's share of the outdated."""
        if self.outer is None:
            return []
        self.outer.take(average)
        self._lacks = None if counted else group.epoch
        if not counted:
            self.outer.forget()
            self._take_momentum()
            return []
        givers, takers = quorum.by_weight(group.members, group.weights)
        mine = takers[bisect_left(givers, self.node) :: len(givers)]
        memory = self.outer.memory()
        return to_each(mine, OUTER_MOMENTUM, self.node, self._cycle, tick, memory, group.epoch)

    def _take_momentum(self) -> None:
        """Adopt the momentum that has arrived, if it belongs to the node's global model."""
        message = self._momentum
        if self.outer and message is not None and message.number == self._lacks:
            self._lacks = self._momentum = None
            if self.average.takes(message.payload):
                self.outer.recall(message.payload)
