"""The slices of one member: it sends a PART to each reducer, and gets the MEAN of all such parts.

A reducer waits for all givers, and a member for all reducers, unless they are dead or a deadline has
passed. Where a mean is missing, the member keeps its own values. Members average models and not
changes, so the next round makes them equal again.

With a codec both are rounded, and each error is added to what the node sends next in that place.
With 4 or 2 bits they are differences: see reference.py.

A member asks again for a slice that is overdue (timing.py). Attacks alter a slice as if it were an update.
"""

import bisect
from collections.abc import Sequence

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.butterfly.plan import Plan
from healmpi.algorithms.butterfly.reference import Reference
from healmpi.algorithms.butterfly.timing import timing_of
from healmpi.algorithms.codecs.codec import FEW_BITS, codec_of_values
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, joined, no_error, slice_codec
from healmpi.messages import CLIENTS, Message, kind, message_of, to_each
from healmpi.node import NEVER, Setup
from healmpi.node.pace import Pace
from healmpi.state import Stateful

PART = kind("slice_part", carries_model=True)
"""A slice of a giver's model, for its reducer. number: the epoch of the group."""

MEAN = kind("slice_mean", carries_model=True, serves=CLIENTS)
"""The average of a slice; no payload if no part was usable. number: the epoch of the group."""

MISSING = kind("slice_missing")
"""Asks for a slice again. payload: OF_PART or OF_MEAN. number: the epoch of the group."""

OF_PART, OF_MEAN = (0,), (1,)


class Reduction(Stateful):
    """The group that a node is in. Methods return messages, also to the node itself.

    - epoch: of its last group; 0: none
    - gives: whether its model counts there
    - wake: when `due` must be called
    """

    reference: Reference | None = None  # without one, a checkpoint has nothing about it

    def __init__(self, setup: Setup):
        self._node = setup.node
        self._average = setup.average
        self._capacities = setup.capacities
        trained = len(setup.model) - setup.buffers
        codec = setup.settings.codec
        self._codec = slice_codec(codec_of_values(codec), trained)
        if codec in FEW_BITS:
            self.reference = Reference(SliceCodec(codec, trained), setup.model)
        self._part_error = no_error(trained if self._codec else 0)
        self._mean_error = self._part_error.copy()
        self._retry = self._own_means = 0
        self.leave()

    def leave(self) -> None:
        """Forget the group, as after a crash."""
        self.epoch = 0
        self.gives = False
        self._early: dict[tuple[int, bool], Message] = {}  # they have overtaken their GROUP
        self._sent_mean: np.ndarray | None = None  # others may miss it after this node has ended
        self._resend_mean_from = NEVER
        self._clear()

    def _clear(self) -> None:
        self._members: tuple[int, ...] = ()
        self._spans: dict[int, Span] = {}
        self._values = np.zeros(0, np.float32)
        self._parts: dict[int, np.ndarray] = {}
        self._averaged: list[Span] = []
        self._awaited_givers: set[int] = set()
        self._awaited_reducers: set[int] = set()
        self._sent_parts: dict[int, np.ndarray] = {}
        self._reduce_at = self._end_at = NEVER
        self._ask_parts_at = self._ask_means_at = NEVER

    @property
    def wake(self) -> int:
        return min(self._reduce_at, self._end_at, self._ask_parts_at, self._ask_means_at)

    @property
    def has_ended(self) -> bool:
        return not self._awaited_reducers

    def begin(
        self,
        tick: int,
        group: Message,
        plan: Plan,
        model: np.ndarray,
        pace: Pace,
    ) -> list[Message]:
        self.epoch = group.number
        self.gives = self._node in plan.givers
        self._members = plan.members
        self._spans = dict(plan.spans)
        self._values = model.copy()
        self._awaited_reducers = set(self._spans)
        if self._node in self._spans:
            self._awaited_givers = set(plan.givers)
        if self.reference:
            self.reference.kinds = _kinds_with_differences(plan)
        self._set_deadlines(max(tick, group.tick + pace.hop), plan, pace)
        early = self._early
        self._early = {}
        for message in early.values():
            self.receive(message)
        if not self.gives:
            return []
        sent = []
        for reducer, span in self._in_turn(plan.spans):
            part = self._packed(PART, model[slice(*span)], span, self._part_error)
            sent.append(
                message_of((PART, self._node, reducer, group.cycle, tick, part, self.epoch))
            )
        self._sent_parts = {message.target: message.payload for message in sent}
        return sent

    def _set_deadlines(self, all_begun: int, plan: Plan, pace: Pace) -> None:
        """all_begun: when all members have the GROUP."""
        lengths = self._packed_lengths(PART), self._packed_lengths(MEAN)
        timing = timing_of(self._node, plan, *lengths, self._capacities, pace)
        self._retry = timing.retry
        self._own_means = timing.own_means
        self._resend_mean_from = NEVER
        self._ask_means_at = min(NEVER, all_begun + timing.means)
        self._end_at = all_begun + 2 * timing.patience
        if self._node in self._spans:
            self._ask_parts_at = min(NEVER, all_begun + timing.parts)
            self._reduce_at = all_begun + timing.patience

    def _packed_lengths(self, kind: int) -> list[int]:
        reference = self._reference_for(kind)
        codec = reference.codec if reference else self._codec
        return [codec.words(span) if codec else span[1] - span[0] for span in self._spans.values()]

    def _in_turn[Item](self, targets: Sequence[Item]) -> list[Item]:
        """Each member begins at another place, so that all downlinks are in use at once."""
        first = bisect.bisect(self._members, self._node) * len(targets) // len(self._members)
        return [*targets[first:], *targets[:first]]

    def receive(self, message: Message) -> None:
        """Take a PART or a MEAN."""
        source = message.source
        if message.number > self.epoch:
            self._early[source, message.kind == PART] = message
        elif message.number < self.epoch:
            return
        elif message.kind == PART and self._reduce_at != NEVER:
            if (part := self._unpacked(message, self._spans[self._node])) is not None:
                self._parts[source] = part
            self._awaited_givers.discard(source)
        elif message.kind == MEAN and source in self._spans:
            span = self._spans[source]
            mean = self._unpacked(message, span)
            if mean is not None and self._average.takes(mean):
                self._values[slice(*span)] = mean
                self._averaged.append(span)
            self._awaited_reducers.discard(source)

    def wait_only_for(self, present: Sequence[int]) -> None:
        self._awaited_givers.intersection_update(present)
        self._awaited_reducers.intersection_update((self._node, *present))

    def due(self, tick: int, cycle: int) -> list[Message]:
        """Average the node's slice, ask for slices again, and give up waiting, if it is time."""
        if self._end_at <= tick:
            self._awaited_reducers = set()
        return self._means(tick, cycle) + self._requests(tick, cycle)

    def _requests(self, tick: int, cycle: int) -> list[Message]:
        sent = []
        if self._ask_parts_at <= tick:
            self._ask_parts_at = tick + self._retry
            givers = sorted(self._awaited_givers)
            sent += to_each(givers, MISSING, self._node, cycle, tick, OF_PART, self.epoch)
        if self._ask_means_at <= tick:
            self._ask_means_at = tick + self._retry
            reducers = sorted(self._awaited_reducers - {self._node})
            sent += to_each(reducers, MISSING, self._node, cycle, tick, OF_MEAN, self.epoch)
        return sent

    def resend(self, tick: int, request: Message) -> list[Message]:
        """Answer a MISSING, unless the slice does not exist yet or can still be under way."""
        head = self._node, request.source, request.cycle, tick
        if request.number != self.epoch:
            return []
        if request.payload == OF_PART and request.source in self._sent_parts:
            return [Message(PART, *head, self._sent_parts[request.source], self.epoch)]
        if request.payload == OF_MEAN and request.tick >= self._resend_mean_from:
            return [Message(MEAN, *head, self._sent_mean, self.epoch)]
        return []

    def _means(self, tick: int, cycle: int) -> list[Message]:
        if self._reduce_at == NEVER or (self._awaited_givers and tick < self._reduce_at):
            return []
        self._reduce_at = self._ask_parts_at = NEVER
        mean, _ = self._average.sift([self._parts[giver] for giver in sorted(self._parts)])
        self._parts = {}
        if mean is not None:
            mean = self._packed(MEAN, mean, self._spans[self._node], self._mean_error)
        self._sent_mean = mean
        self._resend_mean_from = tick + self._own_means
        targets = self._in_turn(self._members)
        return to_each(targets, MEAN, self._node, cycle, tick, mean, self.epoch)

    def end(self) -> tuple[np.ndarray, list[Span]]:
        """The node's next model, and the spans of it that were averaged."""
        values = self._values
        values.flags.writeable = False
        averaged = self._averaged if is_finite(values) else []
        if self.reference:
            self.reference.take(values, averaged)
        self._clear()
        return values, averaged

    def _reference_for(self, kind: int) -> Reference | None:
        """What slices of this kind are differences from; None if they have values."""
        return self.reference if self.reference and kind in self.reference.kinds else None

    def _packed(self, kind: int, values: np.ndarray, span: Span, errors: np.ndarray) -> np.ndarray:
        if self._codec is not None:
            codec = self._codec
            count = codec.differences_in(span)
            weights = values[:count].copy()
            if reference := self._reference_for(kind):
                codec = reference.codec
                with np.errstate(over="ignore"):
                    weights -= reference.weights_in(span)
            packed, _ = codec.rounded(weights, errors[slice(*span)])
            values = joined(packed, values[count:])
        values.flags.writeable = False
        return values

    def _unpacked(self, message: Message, span: Span) -> np.ndarray | None:
        payload = message.payload
        if payload is None:
            return None
        if self._codec is None:
            return payload if len(payload) == span[1] - span[0] else None
        reference = self._reference_for(message.kind)
        if reference is None:
            return self._codec.unpacked(payload, span)
        values = reference.codec.unpacked(payload, span)
        if values is not None:
            weights = reference.weights_in(span)
            with np.errstate(over="ignore"):
                values[: len(weights)] += weights
        return values


def _kinds_with_differences(plan: Plan) -> set[int]:
    if not plan.holders:
        return set()
    return {int(PART), int(MEAN)} if len(plan.holders) == len(plan.members) else {int(PART)}
