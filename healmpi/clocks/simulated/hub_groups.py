"""Averaging in hub groups in simulated time.

    the first member enters, and waits for a fixed time
    the last member enters in time      averaged, after the simulated exchange
    otherwise                           abandoned when the first member stops waiting

When a member enters, its rank informs the other ranks of the group in the next exchange of
messages. So all ranks of a group learn in the same exchange that it is complete. Then they average
with MPI collectives (transport/mpi/hub_groups.py) and keep the outcome until its tick has come. The
outcome is never due earlier than a message could arrive, so no rank has already passed that tick.

A collective is started only when all members have entered, so every rank takes part in it. If a
member fails before the exchange has ended, the group is abandoned too.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.messages import Commitment
from healmpi.node import NEVER, EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.transport.hub_groups import Backend, Reduction, group_lifetime
from healmpi.transport.interface import IsBroken, Outcome

BROKEN = -1
"""Among the members that have entered a group, it marks that the group cannot complete."""


class GroupEntry(NamedTuple):
    """A rank informs another one that a member has entered a group.

    - rank: the receiving rank
    - refused: whether the member's vector contains NaN or infinity
    """

    rank: int
    epoch: int
    node: int
    tick: int
    refused: bool = False


@dataclass(slots=True)
class _OpenGroup:
    """A group as one rank sees it.

    - entered: member -> tick in which it entered
    - cost: ticks that the exchange takes
    - waiting: member on this rank that waits for the outcome -> tick in which it entered
    - settled: whether all ranks of the group know that it is complete in time
    - result: the average, float32 [size], or None
    - packed: see EnterGroup
    - other_ranks: those that have members; None until they are needed
    """

    group: tuple[int, tuple[int, ...], tuple[int, ...], bool]
    entered: dict[int, int]
    cost: int
    vectors: dict[int, np.ndarray] = field(default_factory=dict)
    waiting: dict[int, int] = field(default_factory=dict)
    settled: bool = False
    result: np.ndarray | None = None
    packed: int = 0
    other_ranks: list[int] | None = None

    @property
    def can_complete(self) -> bool:
        """Whether all members have entered, and none has failed since."""
        return len(self.entered) == len(self.group[1]) and BROKEN not in self.entered


class SimulatedGroups:
    """The open groups of one rank.

    - size: number of floats in a vector
    - rank_of: node -> rank
    - cost: ticks that the exchange among these members takes, for vectors of so many floats
    - patience: ticks that a member waits for the others
    """

    def __init__(
        self,
        rank: int,
        size: int,
        rank_of: Callable[[int], int],
        backend: Backend,
        cost: Callable[[Sequence[int], int], int],
        patience: int,
    ):
        self._rank, self._size, self._rank_of = rank, size, rank_of
        self._backend, self._cost, self._patience = backend, cost, patience
        self._open: dict[int, _OpenGroup] = {}
        # epoch -> member -> tick in which it entered
        self._entered: dict[int, dict[int, int]] = {}
        # epoch -> members whose vectors contain NaN or infinity
        self._rejected: dict[int, set[int]] = {}
        self._entries: list[GroupEntry] = []
        # epochs with changes that `settle` has not processed
        self._changed: set[int] = set()
        # result of `earliest`; None if something has changed since
        self._next: int | None = None
        # members -> their first epoch, which identifies their communicator
        self._first_epochs: dict[tuple[int, ...], int] = {}
        # node -> seconds of work for groups since the host last cleared it
        self.seconds_of: dict[int, float] = {}

    def enter(self, node: int, action: EnterGroup, tick: int) -> None:
        """A node of this rank enters its group."""
        group = (action.epoch, action.members, action.weights, action.reused)
        entered = self._entered.setdefault(action.epoch, {})
        open_group = self._open.get(action.epoch)
        if open_group is None:
            cost = self._cost(action.members, action.packed or self._size)
            open_group = _OpenGroup(group, entered, cost, packed=action.packed)
            self._open[action.epoch] = open_group
        # All ranks must have the same members for an epoch.
        members = open_group.group[1]
        assert members is action.members or members == action.members, (
            f"group {action.epoch} has two member lists: {members} and {action.members}"
        )
        open_group.entered[node] = open_group.waiting[node] = tick
        open_group.vectors[node] = action.vector
        # Only the first and the last member change the time of the outcome.
        if len(open_group.waiting) == 1 or open_group.can_complete:
            self._mark_changed(action.epoch)
        refused = not is_finite(action.vector)
        if refused:
            self._rejected.setdefault(action.epoch, set()).add(node)
        if open_group.other_ranks is None:
            open_group.other_ranks = sorted({*map(self._rank_of, members)} - {self._rank})
        self._entries += [
            GroupEntry(rank, action.epoch, node, tick, refused) for rank in open_group.other_ranks
        ]

    def _mark_changed(self, epoch: int) -> None:
        self._changed.add(epoch)
        self._next = None

    def absent(self, node: int, group: Commitment) -> None:
        """A node of this rank has crashed before it entered. The other ranks are not informed."""

    def fail(self, node: int) -> None:
        """A node of this rank crashes in the tick in which it entered, so it has not entered."""
        self._entries = [entry for entry in self._entries if entry.node != node]
        for epoch, open_group in self._open.items():
            if node in open_group.waiting and not open_group.settled:
                self._mark_changed(epoch)
                for table in (open_group.entered, open_group.waiting, open_group.vectors):
                    table.pop(node, None)

    def interrupt(self, now: int, is_broken: IsBroken) -> None:
        """Abort the groups whose members cannot finish them. They notice when they stop waiting.

        Called on all ranks between two cycles, when those of a group know the same entries.
        """
        for epoch, entered in self._entered.items():
            if BROKEN in entered or not is_broken(entered):
                continue
            if (open_group := self._open.get(epoch)) is not None:
                if open_group.settled and self._complete_at(open_group) <= now:
                    continue
                open_group.settled, open_group.result = False, None
            entered[BROKEN] = min(entered.values())
            self._mark_changed(epoch)

    def take_entries(self) -> list[GroupEntry]:
        """Remove and return the entries that must be sent to the other ranks of the groups."""
        taken, self._entries = self._entries, []
        return taken

    def earliest_completion(self) -> int:
        """Return the earliest tick in which an entry that is still unsent can complete a group.

        Returns NEVER if there are no unsent entries.
        """
        return min(
            (entry.tick + self._open[entry.epoch].cost for entry in self._entries), default=NEVER
        )

    def note_entries(self, entries: Iterable[GroupEntry]) -> None:
        """Record the entries that other ranks have sent."""
        for entry in entries:
            self._entered.setdefault(entry.epoch, {})[entry.node] = entry.tick
            if entry.refused:
                self._rejected.setdefault(entry.epoch, set()).add(entry.node)
            self._mark_changed(entry.epoch)

    def settle(self, exchanged: bool) -> None:
        """Average in all groups that are complete.

        exchanged: whether the ranks have just exchanged their entries. If not, only groups whose
            members are all on this rank are averaged.
        """
        changed, self._changed = sorted(self._changed & self._open.keys()), set()
        for epoch in changed:
            open_group = self._open[epoch]
            _, members, weights, reused = open_group.group
            if (
                open_group.settled
                or not open_group.can_complete
                or self._end(open_group) != self._complete_at(open_group)
            ):
                continue
            reduction = Reduction.of(epoch, members, weights, reused, self._rank_of, self._rank)
            if len(reduction.ranks) > 1 and not exchanged:
                self._changed.add(epoch)
                continue
            started, hosted = time.perf_counter(), reduction.hosted
            reduction.epoch = self._first_epochs.setdefault(members, epoch)
            reduction.vectors, reduction.complete = open_group.vectors, True
            reduction.refused = self._rejected.get(epoch, set())
            open_group.result, open_group.settled = self._average(reduction), True
            for node in hosted:
                self.seconds_of[node] = self.seconds_of.get(node, 0.0) + (
                    time.perf_counter() - started
                ) / len(hosted)

    def _average(self, reduction: Reduction) -> np.ndarray | None:
        """Average a group with all of its ranks.

        All ranks process groups in the same order, so the collective operations complete.
        """
        self._backend.prepare(reduction, self._size)
        self._backend.scatter(reduction)
        self._backend.gather(reduction)
        return self._backend.result(reduction)

    def _complete_at(self, open_group: _OpenGroup) -> int:
        return max(open_group.entered.values()) + open_group.cost

    def _end(self, open_group: _OpenGroup) -> int:
        """When the group has its outcome, according to what this rank knows."""
        given_up = min(open_group.entered.values()) + self._patience
        return min(given_up, self._complete_at(open_group)) if open_group.can_complete else given_up

    def earliest(self) -> int:
        """When a node of this rank next receives an outcome; NEVER if none waits."""
        if self._next is None:
            # A member receives the outcome no earlier than the tick after it has entered.
            taken = (
                max(self._end(open_group), min(open_group.waiting.values()) + 1)
                for open_group in self._open.values()
                if open_group.waiting
            )
            self._next = min(taken, default=NEVER)
        return self._next

    def outcomes(self, now: int) -> list[Outcome]:
        """Outcomes that nodes of this rank receive now, sorted by node."""
        if self.earliest() > now:
            return []
        self._next = None
        found: list[Outcome] = []
        for epoch, open_group in self._open.items():
            if not open_group.waiting or self._end(open_group) > now:
                continue
            due = [node for node, tick in open_group.waiting.items() if tick < now]
            counts = len(open_group.group[1]), len(self._rejected.get(epoch, ()))
            event = (
                GroupAveraged(now, epoch, open_group.result, *counts, open_group.packed)
                if open_group.settled
                else GroupAbandoned(now, epoch)
            )
            for node in due:
                del open_group.waiting[node]
                found.append((node, event))
        return sorted(found, key=lambda pair: pair[0])

    def give_up(self) -> None:
        """Drop all groups, since the run ends in the middle of a cycle. No collective is open."""
        self._open.clear()
        self._next = None

    def end_cycle(self, now: int) -> None:
        """Remove groups that no member can enter any more; all ranks remove the same ones."""
        for epoch, entered in list(self._entered.items()):
            if not entered or min(entered.values()) + group_lifetime(self._patience) < now:
                del self._entered[epoch]
                self._open.pop(epoch, None)
                self._rejected.pop(epoch, None)
        self._backend.end_cycle()

    def state(self) -> Any:
        """The open groups, for a checkpoint."""
        groups = [
            (one.group, one.cost, one.vectors, one.waiting, one.settled, one.result, one.packed)
            for one in self._open.values()
        ]
        return self._entered, groups, self._rejected

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        self._entered, groups, self._rejected = state
        self._open = {
            group[0]: _OpenGroup(group, self._entered[group[0]], *rest) for group, *rest in groups
        }
        self._changed, self._next = set(self._open), None
