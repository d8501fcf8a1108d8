"""How the coordinator of an all-reduce decides which nodes form the next group.

Nodes report READY. The coordinator waits for the members of the last group, but no longer than most
nodes need for their training. So it notices a failure only by a timeout. Then it sends JOIN to all
that are ready. A node that reports later is in the next group.

A report from an earlier cycle may come from a node that has crashed since, and a group with a dead
member fails only after a long timeout. So the coordinator first sends such nodes a ROLL_CALL.

A single lost message would make a whole group fail, so each is sent several times.
"""

import functools
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from healmpi.algorithms.bitmaps import bitmap_of, ids_in
from healmpi.messages import PACKET_IDS, Message, kind, to_each
from healmpi.node import NEVER
from healmpi.node.pace import Pace
from healmpi.state import Stateful

READY = kind("ready", promises=True)
"""The sender waits for a group.

payload: its attempt in this round; CURRENT, or the last cycle in which its outdated model was
averaged; the cycle in which its round began; and with a codec, the mark of its common model
(rounding.py). number: the tick in which its round began.
"""

ROLL_CALL = kind("roll_call")
"""Asks for another READY."""

JOIN = kind("join")
"""The group is agreed on. payload: its members; bitwise inverted if their models do not count.
With a codec, the mark that all have reported follows, or UNPACKED. A long list is `folded`.

number: 2 * epoch, plus 1 if the group is reused. cycle: the last one in which a member that counts
began its round.
"""

KINDS = (READY, ROLL_CALL, JOIN)

CURRENT = 2**31 - 1

UNPACKED = -1
"""The members have no common model that changes could refer to, so they average in float32."""

COPIES = 3
"""Copies of each message in the first attempt of a round. Each further attempt adds as many.

At 5 % loss, one of 80 first attempts of 100 nodes fails.
"""

EPOCHS_IN_CYCLE = 1024
"""Epochs of a cycle for each coordinator, so that a newcomer reuses none of its predecessor's."""


FOLDED = -(2**31)
"""Begins a folded list. No inverted id is so low."""


def folded(listed: tuple[int, ...], nodes: int) -> tuple[int, ...]:
    """A list of members as two bitmaps. Sent as ids to each, it would fill the coordinator's link."""
    counting = bitmap_of((node for node in listed if node >= 0), nodes)
    outdated = bitmap_of((~node for node in listed if node < 0), nodes)
    return FOLDED, *counting, *outdated


def unfolded(payload: tuple[int, ...]) -> Sequence[int]:
    """The payload of a JOIN with an id for each member."""
    if payload[0] != FOLDED:
        return payload
    words = (len(payload) - 1) // 2
    counting = ids_in(payload[1 : 1 + words])
    outdated = set(ids_in(payload[1 + words : 1 + 2 * words]))
    listed = [~node if node in outdated else node for node in sorted((*counting, *outdated))]
    return *listed, *payload[1 + 2 * words :]


GROUPS_KEPT = 32
"""For so many groups, the nodes of a process share what follows from the list of members.

If each node had its own, time and memory would grow with the square of the nodes.
"""


class Listed(NamedTuple):
    """The group of a JOIN.

    - members: ascending. weights: 1 for those whose models count, else 0
    - mark: None without a codec
    """

    members: tuple[int, ...]
    weights: tuple[int, ...]
    mark: int | None


@functools.lru_cache(GROUPS_KEPT)
def listed_in(payload: tuple[int, ...], has_mark: bool) -> Listed:
    ids = [*unfolded(payload)]
    mark = ids.pop() if has_mark else None
    members = _shared(tuple(node if node >= 0 else ~node for node in ids))
    return Listed(members, _shared(tuple(int(node >= 0) for node in ids)), mark)


@functools.lru_cache(2 * GROUPS_KEPT)
def _shared(ids: tuple[int, ...]) -> tuple[int, ...]:
    """The same object for equal tuples, which the other caches then find without comparing them."""
    return ids


@functools.lru_cache(GROUPS_KEPT)
def by_weight(members: tuple[int, ...], weights: tuple[int, ...]) -> tuple[list[int], list[int]]:
    """The members whose models count, and the outdated ones. Both lists are shared."""
    pairs = list(zip(members, weights, strict=True))
    return [node for node, weight in pairs if weight], [
        node for node, weight in pairs if not weight
    ]


_as_set = functools.lru_cache(GROUPS_KEPT)(frozenset[int])


def repeated(targets: Iterable[int], attempt: int, *fields: Any) -> list[Any]:
    """Return the copies of a message for these targets. fields: see `to_each`."""
    return to_each([*targets] * COPIES * (attempt + 1), *fields)


def collecting_time(pace: Pace, slack: int) -> int:
    """Return the ticks from the start of a round until most nodes have reported.

    slack: how much later other nodes may begin the round
    """
    return slack + pace.work + pace.hop


class Quorum(Stateful):
    """The reports that a coordinator has collected. Every node has one, since any may take over.

    wake: the tick in which `close` must be called
    """

    def __init__(self, node: int, nodes: int):
        self._node, self._nodes = node, nodes
        self.wake = NEVER
        self._ready: dict[int, Message] = {}
        # The members of the last group; None: all nodes. The tick in which it was announced.
        self._members: frozenset[int] | None = None
        self._announced: int | None = None
        self._called: frozenset[int] | None = None  # those that a roll call waits for
        self._serial = 0
        # Cycle, epoch and members of the last group that has averaged.
        self._last: tuple[int, int, tuple[int, ...]] = (-1, 0, ())

    def clear(self) -> None:
        """Forget all reports."""
        self._ready, self._called, self.wake = {}, None, NEVER

    def note_group(self, tick: int, members: Sequence[int]) -> None:
        """Note a group that was announced in this tick, by any coordinator."""
        self._members, self._announced = _as_set(tuple(members)), tick

    def note_average(self, cycle: int, epoch: int, members: tuple[int, ...]) -> None:
        """Note that a group has averaged, so that its communicator can be reused."""
        self._last = cycle, epoch, members

    def begin_cycle(self, tick: int, pace: Pace, slack: int) -> None:
        """Set a deadline that holds even if no member of the last group is left."""
        if self._announced is None:
            self._announced = tick - pace.hop - 1  # a group may be under way
        elif self._called is None and tick > self._announced + pace.hop + 2 * pace.model_hop:
            self.wake = min(self.wake, tick + collecting_time(pace, slack))

    def add(self, tick: int, report: Message, pace: Pace, slack: int) -> None:
        """Store a READY. slack: see `collecting_time`."""
        source = report.source
        if pace.in_step:
            self._ready[source], self.wake = report, min(self.wake, max(tick, report.tick + 1))
            return
        expected = self._members is None or source in self._members
        if self._members is not None and expected:
            assert self._announced is not None
            if report.tick <= self._announced + pace.hop:
                return  # it has crossed the JOIN
        self._ready[source] = report
        if self._called is None and expected and report.payload[1] == CURRENT:
            usual = report.number + collecting_time(pace, slack)
            self.wake = min(self.wake, max(usual, tick + slack + pace.hop))

    def is_complete(self) -> bool:
        """Whether all nodes have reported that the coordinator waits for."""
        awaited = self._members if self._called is None else self._called
        if awaited is None:
            return len(self._ready) == self._nodes
        return len(self._ready) >= len(awaited) and self._ready.keys() >= awaited

    def close(self, tick: int, cycle: int, pace: Pace) -> list[Message]:
        """Stop waiting. Returns the messages of a roll call or of a group, also to this node."""
        ready = self._ready
        attempt = max((one.payload[0] for one in ready.values()), default=0)
        old = sorted(node for node, one in ready.items() if one.cycle < cycle)
        if old and self._called is None:
            self._ready = {node: one for node, one in ready.items() if one.cycle >= cycle}
            self._called, self.wake = frozenset(old), tick + 2 * pace.hop
            return repeated(old, attempt, ROLL_CALL, self._node, cycle, tick)
        self.clear()
        if not ready:
            return []
        members = _shared(tuple(sorted(ready)))
        newest = max(one.payload[1] for one in ready.values())
        listed = tuple(node if ready[node].payload[1] == newest else ~node for node in members)
        marks = {mark for report in ready.values() for mark in report.payload[3:]}
        if len(listed) + bool(marks) > PACKET_IDS:
            listed = folded(listed, self._nodes)
        if marks:
            listed += (marks.pop() if len(marks) == 1 else UNPACKED,)
        self.note_group(tick, members)
        number = self._number(cycle, members, pace)
        begun = max(one.payload[2] for one in ready.values() if one.payload[1] == newest)
        return repeated(members, attempt, JOIN, self._node, begun, tick, listed, number)

    def _number(self, cycle: int, members: tuple[int, ...], pace: Pace) -> int:
        """Return the `number` of a JOIN. For reused groups see `agreement.Agreement`."""
        (last_cycle, epoch, last_members), self._last = self._last, (-1, 0, ())
        reused = (last_cycle, last_members) == (cycle - 1, members)
        if not reused or pace.asynchronous or epoch % self._nodes != self._node:
            self._serial = max(self._serial + 1, cycle * EPOCHS_IN_CYCLE)
            epoch, reused = self._serial * self._nodes + self._node, reused and pace.asynchronous
        return 2 * epoch + reused
