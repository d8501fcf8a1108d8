"""Averaging in hub groups in real time: each rank receives all vectors and averages them itself.

    a member enters       its vector is sent to all other ranks of the group
    all vectors arrived   each rank averages them in node order, so that all get the same bits
    deadline of a member  the member abandons the reduction

No communicator is created and nothing is collective. Creating a communicator would block each rank
of the group, with all its nodes, until the last rank arrives, and a rank that dies in the meantime
would block the others. If the deadline of a member comes just before the last vector, the member
abandons an average that the others receive. Without common ticks this cannot be excluded.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.messages import Commitment, Message, message_of
from healmpi.node import NEVER, EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.transport.hub_groups import GuardedAverage, group_lifetime
from healmpi.transport.interface import IsBroken, Outcome
from healmpi.transport.wire import NOTICE

Send = Callable[[int, int, Message], None]
"""Sends a message to a rank, due at a tick: (rank, due, message)."""


@dataclass(slots=True)
class _OpenGroup:
    """A group as one rank sees it.

    - since: tick of the first entry that this rank has learned of
    - group: the action of the first member on this rank that entered; None if none has
    - entered: member -> tick in which it entered, and its vector
    - waiting: member on this rank that waits for the outcome -> tick in which it entered
    - ready: tick in which members receive the average; None if it does not exist yet
    - refused: number of vectors with NaN or infinity
    """

    since: int
    group: EnterGroup | None = None
    entered: dict[int, tuple[int, np.ndarray]] = field(default_factory=dict)
    waiting: dict[int, int] = field(default_factory=dict)
    ready: int | None = None
    result: np.ndarray | None = None
    refused: int = 0


def averaged(
    group: EnterGroup,
    vectors: Sequence[np.ndarray],
    average: Callable[[Sequence[np.ndarray], Sequence[int]], np.ndarray | None],
) -> tuple[np.ndarray | None, int]:
    """The average of a group, and the number of its vectors that were rejected.

    vectors: float32 [size] each, in the order of the members
    """
    weights = [
        weight if is_finite(vector) else 0
        for weight, vector in zip(group.weights, vectors, strict=True)
    ]
    refused = weights.count(0) - group.weights.count(0)
    return average(vectors, weights), refused


class RealTimeGroups:
    """The open groups of one rank.

    - rank_of: node -> rank
    - cost: ticks that the network takes for an exchange in this group
    - patience: ticks that a member waits for the others
    """

    def __init__(
        self,
        rank: int,
        rank_of: Callable[[int], int],
        average: GuardedAverage,
        cost: Callable[[EnterGroup], int],
        patience: int,
        send: Send,
    ):
        self._rank, self._rank_of, self._average, self._cost = rank, rank_of, average, cost
        self.patience, self._send = patience, send
        self._open: dict[int, _OpenGroup] = {}
        # node -> seconds of work for groups since the host last cleared it
        self.seconds_of: dict[int, float] = {}

    def enter(self, node: int, action: EnterGroup, tick: int) -> None:
        """A node of this rank enters its group."""
        one = self._open.setdefault(action.epoch, _OpenGroup(tick))
        one.group = one.group or action
        one.waiting[node] = tick
        for rank in sorted({self._rank_of(member) for member in action.members} - {self._rank}):
            self._send(
                rank, tick, message_of((NOTICE, node, rank, 0, tick, action.vector, action.epoch))
            )
        self._apply(one, node, tick, action.vector)

    def receive(self, message: Message) -> None:
        """A node of another rank has entered its group.

        message: its `source` is the node, `number` is the group's epoch, `payload` is the vector
        """
        one = self._open.setdefault(message.number, _OpenGroup(message.tick))
        self._apply(one, message.source, message.tick, message.payload)

    def _apply(self, one: _OpenGroup, node: int, tick: int, vector: np.ndarray) -> None:
        one.entered[node] = tick, vector
        if (
            one.group is None
            or one.ready is not None
            or any(member not in one.entered for member in one.group.members)
        ):
            return
        started, group = time.perf_counter(), one.group
        one.result, one.refused = averaged(
            group, [one.entered[member][1] for member in group.members], self._average
        )
        one.ready = max(tick for tick, _ in one.entered.values()) + self._cost(group)
        seconds = time.perf_counter() - started
        for member in one.waiting:
            self.seconds_of[member] = self.seconds_of.get(member, 0.0) + seconds / len(one.waiting)

    def absent(self, node: int, group: Commitment) -> None:
        """A node of this rank has crashed before it entered.

        The others notice at their deadlines.
        """

    def fail(self, node: int) -> None:
        """A node of this rank has crashed and receives no outcome."""
        for one in self._open.values():
            one.waiting.pop(node, None)

    def interrupt(self, now: int, is_broken: IsBroken) -> None:
        """Abort the groups whose members cannot finish them. They notice at their deadlines."""
        for one in self._open.values():
            if (one.ready is None or one.ready > now) and is_broken(one.entered):
                one.ready = NEVER

    def _outcome_at(self, one: _OpenGroup, since: int) -> int:
        """When a member that has waited since this tick receives an outcome."""
        given_up = since + self.patience
        return given_up if one.ready is None else min(given_up, one.ready)

    def earliest(self) -> int:
        """When a node of this rank next receives an outcome; NEVER if none waits."""
        return min(
            (
                self._outcome_at(one, since)
                for one in self._open.values()
                for since in one.waiting.values()
            ),
            default=NEVER,
        )

    def outcomes(self, now: int) -> list[Outcome]:
        """Outcomes that nodes of this rank receive now, sorted by node."""
        found: list[Outcome] = []
        for epoch, one in self._open.items():
            for node, since in list(one.waiting.items()):
                if self._outcome_at(one, since) > now:
                    continue
                del one.waiting[node]
                assert one.group is not None
                averaged = one.ready is not None and one.ready <= now
                members = len(one.group.members)
                event = (
                    GroupAveraged(now, epoch, one.result, members, one.refused, one.group.packed)
                    if averaged
                    else GroupAbandoned(now, epoch)
                )
                found.append((node, event))
        return sorted(found, key=lambda pair: pair[0])

    def end_cycle(self, now: int) -> None:
        """Remove groups that no member can enter any more."""
        for epoch, one in list(self._open.items()):
            if not one.waiting and one.since + group_lifetime(self.patience) < now:
                del self._open[epoch]

    def state(self) -> Any:
        """The open groups, for a checkpoint."""
        return [
            (
                epoch,
                one.since,
                one.group and tuple(one.group),
                one.entered,
                one.waiting,
                one.ready,
                one.result,
                one.refused,
            )
            for epoch, one in self._open.items()
        ]

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        self._open = {
            epoch: _OpenGroup(since, group and EnterGroup(*group), *rest)
            for epoch, since, group, *rest in state
        }

    def give_up(self) -> None:
        """Drop all groups, since the run ends in the middle of a cycle."""
        self._open.clear()
