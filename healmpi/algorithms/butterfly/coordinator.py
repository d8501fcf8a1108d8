"""The coordinator of a butterfly all-reduce: it forms groups, and tells them who is still there.

Nodes send their STATUS in each cycle, and when it changes. A node that misses a cycle is dead. The
next group begins when all others are ready, except those that train for longer than most nodes do.
Their models count in the group after it.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from healmpi.algorithms.bitmaps import bitmap_of
from healmpi.messages import Message, kind, to_each
from healmpi.node import NEVER
from healmpi.node.pace import Pace
from healmpi.state import Stateful

STATUS = kind("member_status")
"""payload: the sender's stage, `newness`, and any `mark`. number: its last epoch; 0: none."""

GROUP = kind("member_group")
"""payload: a bitmap of the members, and one of those with a current model. number: the epoch.

If nodes report marks, a bitmap of the members with the most usual one follows, and then that mark.
"""

PRESENT = kind("member_present")
"""payload: a bitmap of the live nodes that have got as far as a group. number: its epoch."""

KINDS = (STATUS, GROUP, PRESENT)

REDUCING, IDLE, TRAINING, READY = range(4)
"""The stages of a node, in the order in which they follow a GROUP."""

CURRENT = 2**31 - 1

NO_MARK = -1

COPIES = 3
"""Copies of a STATUS or a GROUP. At 5 % loss all are lost once in 8,000."""

EPOCHS_IN_TICK = 1024


class Status(NamedTuple):
    """What a node has said. A later status compares as greater.

    - newness: CURRENT, or the last cycle in which its outdated model was averaged
    - mark: that of its reference (reference.py), if it has one
    """

    tick: int
    epoch: int
    stage: int
    newness: int
    cycle: int
    mark: int = NO_MARK


class Coordinator(Stateful):
    """What a node knows while it coordinates. Every node has one, since any may take over."""

    def __init__(self, node: int, nodes: int):
        self._node = node
        self._nodes = nodes
        self.resign()

    def resign(self) -> None:
        self._heard: dict[int, tuple[int, ...]] = {}  # node -> its Status
        self._ready: set[int] = set()
        self._training: dict[int, int] = {}  # node -> until when it is awaited; the latest is last
        self._knows_all = False
        self._check_at = self._group_at = NEVER
        self._checked_cycle = 0
        self._epoch = self._crossing_until = 0  # of the last group that it has announced

    @property
    def wake(self) -> int:
        """When `due` must be called."""
        return min(self._check_at, self._group_at)

    def begin_cycle(self, cycle: int, all_heard_at: int) -> None:
        if self._check_at == NEVER:
            self._check_at = all_heard_at
            self._checked_cycle = cycle

    def hear(self, tick: int, message: Message, pace: Pace) -> None:
        node = message.source
        stage, newness, *mark = message.payload
        status = Status(message.tick, message.number, stage, newness, message.cycle, *mark)
        if node in self._heard:
            known = Status(*self._heard[node])
            if status <= known:
                return
            is_invited = known.epoch == self._epoch != status.epoch
            if is_invited and status.tick <= self._crossing_until:
                status = known._replace(cycle=status.cycle)
        self._heard[node] = tuple(status)
        if status.stage == TRAINING:
            self._training.setdefault(node, tick + pace.work + pace.hop)
        else:
            self._training.pop(node, None)
        if status.stage == READY:
            self._ready.add(node)
        else:
            self._ready.discard(node)
        self._schedule_group(tick)

    def _schedule_group(self, tick: int) -> None:
        self._knows_all |= len(self._heard) == self._nodes
        have_begun = len(self._ready) + len(self._training) == len(self._heard)
        self._group_at = NEVER
        if self._knows_all and have_begun and self._ready:
            self._group_at = next(reversed(self._training.values()), tick)

    def due(self, tick: int, cycle: int, pace: Pace) -> list[Message]:
        """The messages that are due, also those to this node."""
        sent = []
        if self._check_at <= tick:
            self._drop_silent(tick)
            sent += self._tell_present(tick, cycle)
        if self._group_at <= tick:
            sent += self._announce(tick, cycle, pace)
        return sent

    def _statuses(self, nodes: Iterable[int]) -> dict[int, Status]:
        return {node: Status(*self._heard[node]) for node in sorted(nodes)}

    def _drop_silent(self, tick: int) -> None:
        for node, status in self._statuses(self._heard).items():
            if status.cycle < self._checked_cycle:
                del self._heard[node]
                self._ready.discard(node)
                self._training.pop(node, None)
        self._check_at = NEVER
        self._knows_all = True
        self._schedule_group(tick)

    def _tell_present(self, tick: int, cycle: int) -> list[Message]:
        statuses = self._statuses(self._heard)
        reducing: dict[int, list[int]] = {}
        for node, status in statuses.items():
            if status.stage == REDUCING:
                reducing.setdefault(status.epoch, []).append(node)
        sent = []
        for epoch, targets in reducing.items():
            present = [node for node, status in statuses.items() if status.epoch >= epoch]
            bitmap = bitmap_of(present, self._nodes)
            sent += to_each(targets, PRESENT, self._node, cycle, tick, bitmap, epoch)
        return sent

    def _announce(self, tick: int, cycle: int, pace: Pace) -> list[Message]:
        self._group_at = NEVER
        members = self._statuses(self._ready)
        newest = max(status.newness for status in self._statuses(self._heard).values())
        current = [node for node, status in members.items() if status.newness == newest]
        if not current:
            return []
        self._epoch = (tick + 1) * EPOCHS_IN_TICK + self._node % EPOCHS_IN_TICK
        self._crossing_until = tick + pace.hop
        self._ready = set()
        for node, status in members.items():
            self._heard[node] = tuple(status._replace(epoch=self._epoch, stage=REDUCING))
        group = bitmap_of(members, self._nodes) + bitmap_of(current, self._nodes)
        mark, _ = Counter(members[node].mark for node in current).most_common(1)[0]
        if mark != NO_MARK:
            holders = [node for node, status in members.items() if status.mark == mark]
            group += (*bitmap_of(holders, self._nodes), mark)
        return to_each([*members] * COPIES, GROUP, self._node, cycle, tick, group, self._epoch)
