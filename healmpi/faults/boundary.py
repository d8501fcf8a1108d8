"""The fault boundary: a `Transport` around another one, which applies faults and counts traffic.

It knows which nodes are alive. A crashed node is isolated: nothing that it sends leaves, and what
arrives for it counts as dropped. Its rank continues to receive, to close ticks and to complete the
reductions that the node had promised to join, so that no other rank waits in a collective for ever.

Message loss is decided at the receiver, for each message, from the receiver's random stream. If a
lost message was the commit of a hub group, the receiver's rank contributes zeros to that group, as
for a crashed node. The boundary also counts all traffic: sent, accepted and dropped.

Under true churn it translates between the ids of nodes and their places (node_ids.py).
"""

import functools
import math
import random
from array import array
from collections.abc import Callable, Collection, Container, Iterable, Sequence, Set
from typing import Any, Protocol

import numpy as np

from healmpi import streams
from healmpi.algorithms.codecs.codec import Codec
from healmpi.faults.attackers import Attackers
from healmpi.faults.node_ids import NodeIds
from healmpi.messages import (
    GROUP_REDUCTION,
    HEADER_BYTES,
    LOST,
    Commitment,
    Kind,
    Message,
    appended_ids,
    kind_count,
    numbered,
)
from healmpi.node import NEVER, Action, EnterGroup, GroupAveraged
from healmpi.overlay.topology import AlterIds
from healmpi.settings import Misuse
from healmpi.transport.interface import FAILED, Arrival, TickEnd, Transport

CRASH = "crash"
"""The kind of the faults that the boundary itself records."""

POINTS = START, BEFORE_SEND, AFTER_SEND, AFTER_PROMISE, AFTER_COMMIT, IN_REDUCTION = (
    "start",
    "before_send",
    "after_send",
    "after_promise",
    "after_commit",
    "in_reduction",
)
"""Points of a cycle at which a node can crash.

- START: at the beginning of the cycle
- BEFORE_SEND: before its first message with a model
- AFTER_SEND: after all models that it sends in one step
- AFTER_PROMISE: after it has promised to join a hub group, or proposed one
- AFTER_COMMIT: when the group is agreed on, before it enters the reduction
- IN_REDUCTION: after it has entered the reduction, before the reduction is complete

A node that does not reach its point in the cycle crashes at the end of the cycle.
"""

MARKS: dict[str, Callable[[Kind], bool]] = {
    BEFORE_SEND: lambda kind: kind.carries_model,
    AFTER_SEND: lambda kind: kind.carries_model,
    AFTER_PROMISE: lambda kind: kind.promises,
    AFTER_COMMIT: lambda kind: kind.commitment is not None,
}
"""The kinds of messages that mark a point: a node that sends one has reached it."""


TABLES = ("messages_out", "messages_in", "messages_dropped", "bytes_out", "bytes_in")
"""The tables of traffic, by their names in the results."""


class Ledger(Protocol):
    """What the boundary needs of a ledger (ledger/members.py).

    - has_dropped: whether any node of this rank has dropped another
    """

    has_dropped: bool

    def sign(self, node: int, tick: int, actions: Sequence[Action]) -> None:
        """Publish a record for each model that these actions send."""

    def ignores(self, message: Message) -> bool:
        """Whether the receiver of a message has dropped its sender."""


class Traffic:
    """Number of messages and bytes in this cycle, by node and kind of message.

    - kinds: kinds of messages of the run, in the order of the results
    - model_size: number of floats that are sent as a model

    - unmarked_floats: for each node, the floats that it has sent in kinds without `carries_model`
    - appended_ids: for each node, the ids that it has sent at the end of vectors

    The counters are arrays of Python's `array` module, where adding to one element is as fast as in
    a list. The numpy tables are views of the same memory.
    """

    def __init__(self, hosted: Sequence[int], kinds: Sequence[Kind], model_size: int):
        self._hosted, self._kinds, self._model_size = hosted, list(kinds), model_size
        # Messages are computed instead of sent only for nodes with consecutive ids.
        self._first = hosted[0] if hosted else 0
        self._unmarked = frozenset(kind for kind in kinds if not kind.carries_model)
        self.unmarked_floats = np.zeros(len(hosted), np.int64)
        self._appending = frozenset(kind for kind in kinds if kind.appends_ids)
        self.appended_ids = np.zeros(len(hosted), np.int64)
        self._width = kind_count()  # numbers of kinds are below it
        shape = len(hosted), self._width
        self._out, self._into, self._lost, self._bytes_out, self._bytes_in = counts = [
            array("q", bytes(8 * math.prod(shape))) for _ in TABLES
        ]
        self._tables = {
            name: np.frombuffer(one, np.int64).reshape(shape)
            for name, one in zip(TABLES, counts, strict=True)
        }

    @functools.cached_property
    def _row(self) -> dict[int, int]:
        """Where the counters of each node begin."""
        return {node: index * self._width for index, node in enumerate(self._hosted)}

    def clear(self) -> None:
        for table in self._tables.values():
            table[:] = 0
        self.unmarked_floats[:] = 0
        self.appended_ids[:] = 0

    def sent(self, node: int, actions: Sequence[Action]) -> None:
        """Count the messages among the actions of a node."""
        out, size, row = self._out, self._bytes_out, self._row[node]
        for action in actions:
            if type(action) is Message:
                place, payload = row + action[0], action[5]
                out[place] += 1
                size[place] += HEADER_BYTES if payload is None else HEADER_BYTES + 4 * len(payload)
                if type(payload) is np.ndarray and action[0] in self._unmarked:
                    self.unmarked_floats[row // self._width] += len(payload)
                if action[0] in self._appending:
                    self.appended_ids[row // self._width] += appended_ids(action)

    def accepted(self, node: int, messages: Sequence[Message]) -> None:
        into, size, row = self._into, self._bytes_in, self._row[node]
        for message in messages:
            place, payload = row + message.kind, message.payload
            into[place] += 1
            size[place] += HEADER_BYTES if payload is None else HEADER_BYTES + 4 * len(payload)

    def passed(self, messages: Sequence[Message], live: Container[int]) -> None:
        """Count messages that bypassed the transport: all were sent, those to live nodes arrived."""
        kinds, sources, targets, _, _, payloads, _ = zip(*messages, strict=True)
        sizes = HEADER_BYTES + 4 * np.array([0 if one is None else len(one) for one in payloads])
        out, into = (np.array((sources, targets)) - self._first) * self._width + kinds
        arrived = np.array([target in live for target in targets])
        _add(self._out, out, 1)
        _add(self._bytes_out, out, sizes)
        _add(self._into, into[arrived], 1)
        _add(self._bytes_in, into[arrived], sizes[arrived])
        _add(self._lost, into[~arrived], 1)

    def tally(
        self,
        kind: Kind,
        node: Any,
        out: Any = 0,
        into: Any = 0,
        lost: Any = 0,
        ids_out: Any = 0,
        ids_in: Any = 0,
    ) -> None:
        """Count messages that were computed instead of sent: see overlay.topology.Tally."""
        place = (node - self._first) * self._width + kind
        for count, ids, counts, sizes in (
            (out, ids_out, self._out, self._bytes_out),
            (into, ids_in, self._into, self._bytes_in),
        ):
            if type(count) is np.ndarray or count:
                _add(counts, place, count)
                _add(sizes, place, HEADER_BYTES * count + 4 * ids)
        if type(lost) is np.ndarray or lost:
            _add(self._lost, place, lost)

    def dropped(self, message: Message) -> None:
        """Count a message that did not reach its target."""
        self._lost[self._row[message.target] + message.kind] += 1

    def reduction(self, node: int, members: int, packed: int) -> None:
        """Count a completed reduction as its point-to-point equivalent.

        That is a model to and from each other member. The bytes are those that the reduction moves:
        2 (m - 1) / m of a model for m members, both sent and received.

        packed: see EnterGroup
        """
        place = self._row[node] + GROUP_REDUCTION
        moved = 8 * (packed or self._model_size) * (members - 1) // members
        self._out[place] += members - 1
        self._into[place] += members - 1
        self._bytes_out[place] += moved
        self._bytes_in[place] += moved

    def sent_so_far(self) -> tuple[np.ndarray, np.ndarray]:
        """Messages and bytes that were sent, int64 [nodes, number of a kind] each."""
        return self._tables["messages_out"], self._tables["bytes_out"]

    def tables(self) -> dict[str, np.ndarray]:
        """The counters, int64 [nodes, kinds] each, by their names in the results.

        Raises Misuse if a message was sent whose kind is not one of the run's.
        """
        sent = np.flatnonzero(self._tables["messages_out"].any(axis=0))
        foreign = set(sent.tolist()) - set(self._kinds)
        if foreign:
            raise Misuse(
                f"messages of kind {numbered(min(foreign))} were sent, but that kind is not "
                "declared; add it to `kinds` of the topology or rule"
            )
        return {name: table[:, self._kinds] for name, table in self._tables.items()}


def _add(counts: array[int], places: np.ndarray, amount: Any) -> None:
    """Add to the counters at these places; places may repeat."""
    np.add.at(np.frombuffer(counts, np.int64), places, amount)


Log = Callable[[int, int, str, str], None]
"""Records a fault: tick (-1: at the end of the cycle), node, kind, detail."""


class FaultBoundary:
    """The fault boundary of the nodes of one rank.

    - transport: carries the messages
    - nodes: number of nodes in the run
    - traffic: counts the messages
    - log: records the crashes inside a cycle
    - renews_ids: whether newcomers get new ids

    - ids: the id of the node in each place
    - attackers: the Byzantine nodes of this rank
    - codec: packs models that leave; None if they are sent as they are
    - ledger: signs models that leave, and knows which nodes are dropped; None without a ledger
    - byzantine_actions: in lockstep, what Byzantine nodes of this rank have sent in this cycle; None
      if it is not recorded
    - packed_actions: what its other nodes have sent, as the receivers unpack it, if `rule.codec` is
      set
    - kill_rank: kills this rank when one of its nodes crashes; None unless `faults.real` is set
    """

    def __init__(
        self,
        transport: Transport,
        nodes: int,
        seed: int,
        traffic: Traffic,
        log: Log,
        renews_ids: bool = False,
    ):
        self._transport, self._seed, self._traffic, self._log = transport, seed, traffic, log
        self.rank, self.size, self.hub_groups = transport.rank, transport.size, transport.hub_groups
        self.seconds, self.facts, self.clock = transport.seconds, transport.facts, transport.clock
        self.idle_ranks = transport.idle_ranks
        self.allreduce, self.gather = transport.allreduce, transport.gather
        self.allgather, self.add_up = transport.allgather, transport.add_up
        self.totals, self.deliver = transport.totals, transport.deliver
        self.give_up, self.finish = transport.give_up, transport.finish
        self.interrupt = transport.interrupt
        self.ids = NodeIds(nodes, renews_ids)
        self.attackers = Attackers(seed, self.ids.id_at)
        self.byzantine_actions: dict[int, list[Action]] | None = None
        self.packed_actions: dict[int, list[Action]] = {}
        self.codec: Codec | None = None
        self.ledger: Ledger | None = None
        self.kill_rank: Callable[[], None] | None = None
        # Whether this rank is killed as soon as pending messages have left.
        self._is_dying = False

        # Nodes of the run: alive; crashing inside this cycle; absent in this cycle.
        self._live, self._crashing = set(range(nodes)), set[int]()
        self._absent: frozenset[int] = frozenset()
        self._failed = set[int]()  # crashed or replaced since the last cycle's own faults
        self._survivors: list[int] | None = None  # None after a change of these
        # Nodes of this rank: crashed; crashed or absent.
        self._crashed = set[int]()
        self._isolated: Set[int] = self._crashed
        # Nodes of this rank that crash inside this cycle, with the point at which they do.
        self._points: dict[int, str] = {}
        # Coordinators that crashed after sending their commits, each with one of these commits.
        self._open_commits: list[tuple[int, Message]] = []
        self._last_arrival = -1  # the tick of the last messages that `next_arrival` has taken
        # Nodes that have entered a group in this tick and crash before the next one.
        self._inside_group: list[int] = []

        # Share of the messages that is not lost, and a random stream for each receiver.
        self._arriving, self._loss_rng = 1.0, dict[int, random.Random]()
        self._lossy = self.clock.links is not None and self.clock.links.lossy
        # Network partitions of this cycle, see `partition`.
        self._partitions: list[Sequence[int | None]] = []

    # Who is alive.

    @property
    def live(self) -> Set[int]:
        """Nodes of the run that were alive and available when this cycle began."""
        return self._live - self._absent if self._absent else self._live

    @property
    def isolated(self) -> Set[int]:
        """Nodes of this rank that have crashed or are absent."""
        return self._isolated

    @property
    def remaining(self) -> set[int]:
        """Nodes of the run that have not crashed by the end of this cycle, even if absent."""
        return self._live - self._crashing

    def survivors(self) -> list[int]:
        """Live nodes that do not crash during this cycle, ascending; the same on all ranks."""
        if self._survivors is None:
            self._survivors = sorted(self.remaining - self._absent)
        return self._survivors

    @property
    def is_disturbed(self) -> bool:
        """Whether the plan partitions the network or loses messages in this cycle."""
        return bool(self._partitions) or self._arriving < 1.0

    # Faults. These methods are called on all ranks.

    def begin_cycle(self) -> None:
        """Reset what lasted one cycle: message loss, partitions, absences."""
        self._live -= self._crashing
        self._failed, self._crashing = self._crashing, set()
        self._arriving, self._partitions = 1.0, []
        self.byzantine_actions = None if self.byzantine_actions is None else {}
        self.packed_actions = {}
        self.set_absent(())

    def set_absent(self, nodes: Iterable[int]) -> None:
        """Isolate these nodes for this cycle; they return in the state in which they left."""
        before, self._absent = self._absent, frozenset(nodes)
        if before != self._absent:
            self._survivors = None
        self._isolated = self._crashed | self._absent if self._absent else self._crashed

    def lose_messages(self, share: float) -> None:
        """Lose this share of the messages, in addition to earlier losses of this cycle."""
        self._arriving *= 1.0 - share

    def partition(self, sides: Sequence[int | None]) -> None:
        """Partition the network for this cycle. sides: each node's part; None: it reaches all."""
        self._partitions.append(sides)

    def crash(self, node: int, hosted: bool) -> None:
        """Isolate a node at the start of a cycle. hosted: whether it is on this rank."""
        self._live.discard(node)
        self._failed.add(node)
        self._survivors = None
        if hosted:
            self._isolate(node)

    def replace(self, node: int, tick: int) -> None:
        """Let a node leave at the start of a cycle, and give its place to a newcomer."""
        self._failed.add(node)
        self.attackers.remove(node)
        self.ids.replace(node, tick)

    def abort_transfers(self, tick: int) -> None:
        """Abort what the faults at the start of this cycle keep nodes from finishing."""
        failed = self._failed | self._absent
        self._lossy = True  # also after a resumed run's earlier failures

        def is_broken(members: Collection[int]) -> bool:
            parts = ({sides[node] for node in members} - {None} for sides in self._partitions)
            return not failed.isdisjoint(members) or any(len(some) > 1 for some in parts)

        if failed or self._partitions:
            self.interrupt(tick, failed, is_broken)

    def restart(self, node: int) -> None:
        """End the isolation of a crashed node, at the start of a cycle."""
        self._live.add(node)
        self._survivors = None
        self._crashed.discard(node)
        self.set_absent(self._absent)

    def crash_at(self, node: int, point: str, hosted: bool, others: Iterable[int] = ()) -> None:
        """Let a node crash at a point inside this cycle. others: nodes that crash with it."""
        self._crashing.update((node, *others))
        self._survivors = None
        if hosted:
            self._points[node] = point

    # A crash inside a cycle.
    #
    # Other members may already wait for the crashed node in a reduction, which is an MPI
    # collective. So the node's rank contributes zeros in its place and reports that the node is
    # missing. Then the group is abandoned, and the others form a new one without the node.

    def _reach_point(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        """Let the node crash if these actions reach its point. Returns those before the crash."""
        point = self._points[node]
        entry = next((at for at, one in enumerate(actions) if isinstance(one, EnterGroup)), None)
        if point == IN_REDUCTION:
            if entry is not None:
                self._inside_group.append(node)  # crashes in `_crash_inside_groups`
            return actions
        if point == AFTER_COMMIT and entry is not None:
            group = actions[entry]
            assert isinstance(group, EnterGroup)
            self._crash_now(node, tick)
            self._report_absent(
                node,
                Commitment(group.epoch, group.members, group.weights, group.reused, group.checked),
            )
            return actions[:entry]
        marked = [
            at
            for at, one in enumerate(actions)
            if isinstance(one, Message) and MARKS[point](numbered(one.kind))
        ]
        if not marked:
            return actions
        if point == AFTER_COMMIT:
            # The coordinator would enter the group in the next tick.
            commit = actions[marked[0]]
            assert isinstance(commit, Message)
            self._open_commits.append((node, commit))
        self._crash_now(node, tick)
        return actions[: marked[0] if point == BEFORE_SEND else marked[-1] + 1]

    def _crash_inside_groups(self, tick: int) -> None:
        """Crash nodes that have entered a group; this rank completes the reduction for them."""
        for node in self._inside_group:
            self._crash_now(node, tick)
            self.hub_groups.fail(node)
        for node, commit in self._open_commits:
            self._join_for(node, commit)
        self._inside_group, self._open_commits = [], []
        self._die()

    def _join_for(self, node: int, message: Message) -> None:
        """If a message obliges the node to join a reduction, let this rank join with zeros.

        In simulated time nobody waits for the node, so there is nothing to do.
        """
        commitment = numbered(message.kind).commitment
        if commitment is not None and not self.clock.pace.asynchronous:
            self._report_absent(node, commitment(message))

    def _report_absent(self, node: int, group: Commitment) -> None:
        self.hub_groups.absent(node, group._replace(members=self.ids.places_of(group.members)))

    def _crash_now(self, node: int, tick: int) -> None:
        point = self._points[node]
        self._isolate(node)
        self._log(tick, node, CRASH, point)

    def _isolate(self, node: int) -> None:
        self._crashed.add(node)
        self._points.pop(node, None)
        self.set_absent(self._absent)
        self._is_dying = self.kill_rank is not None

    def _die(self) -> None:
        if self._is_dying and self.kill_rank is not None:
            self.kill_rank()

    # Messages.

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        if node in self._isolated:
            return []
        if self.attackers:
            actions = self.attackers.alter(node, actions)
        if self.ledger is not None:
            self.ledger.sign(node, tick, actions)
        if node in self._points:
            actions = self._reach_point(node, tick, actions)
        if actions:
            if self.codec is not None:
                actions = self.codec.encode(node, actions)
            self._traffic.sent(node, actions)
            if self.byzantine_actions is not None:
                self._record(node, actions, self.byzantine_actions)
            if self.ids.newcomers:
                actions = [*map(self.ids.by_place, actions)]
            actions = self._transport.act(node, tick, actions)
        if self._is_dying:
            self._die()
        return actions

    def _record(
        self, node: int, actions: list[Action], byzantine_actions: dict[int, list[Action]]
    ) -> None:
        """Record what others receive if it differs from what the node's rule has sent."""
        is_byzantine = self.attackers.alters_models(node)
        if is_byzantine or self.codec is not None:
            received = actions if self.codec is None else self.codec.as_received(node, actions)
            (byzantine_actions if is_byzantine else self.packed_actions).setdefault(
                self.ids.id_at(node), []
            ).extend(one for one in received if type(one) in (Message, EnterGroup))

    def next_arrival(self, limit: int) -> Arrival | None:
        if self._inside_group or self._open_commits:
            # `advance` must see the next tick, but the messages of this one are still due.
            limit = min(limit, self._last_arrival + 1)
        while (arrival := self._transport.next_arrival(limit)) is not None:
            self._last_arrival = arrival.tick
            messages = self.accept(arrival.node, arrival.messages)
            if messages:
                return (
                    arrival if messages is arrival.messages else arrival._replace(messages=messages)
                )
        return None

    def accept(self, node: int, messages: list[Message]) -> list[Message]:
        """Return the messages that reach the node, and count them; the others are dropped."""
        isolated = node in self._isolated
        if isolated or self._lossy or self._partitions or self._arriving < 1.0 or self._drops:
            arrived = []
            for message in messages:
                if isolated or self._is_lost(message):
                    self._traffic.dropped(message)
                    self._join_for(node, message)
                else:
                    arrived.append(message)
            messages = arrived
        self._traffic.accepted(node, messages)
        return self.ids.by_id(messages) if self.ids.newcomers else messages

    @property
    def _drops(self) -> bool:
        """Whether a node has left for good, or was dropped by one of this rank."""
        return bool(self.ids.newcomers) or (self.ledger is not None and self.ledger.has_dropped)

    def _is_lost(self, message: Message) -> bool:
        """Whether a message to a live node is lost, or comes from a node that it has dropped."""
        if message.payload is LOST or (self.ledger is not None and self.ledger.ignores(message)):
            return True
        if self.ids.newcomers and self.ids.is_lost(message):
            return True
        source, target = message.source, message.target
        for sides in self._partitions:
            if sides[target] is not None and sides[source] not in (sides[target], None):
                return True
        if self._arriving == 1.0:
            return False
        rng = self._loss_rng.get(target)
        if rng is None:
            rng = self._loss_rng[target] = streams.picker(self._seed, "loss", target)
        return rng.random() < 1.0 - self._arriving

    def quiet_until(self) -> int:
        return 0 if self._inside_group or self._open_commits else self._transport.quiet_until()

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        free = self.clock.pace.asynchronous
        if free:
            self._crash_inside_groups(tick + 1)
        following, outcomes, inbox = self._transport.advance(tick, wake, end)
        if following != FAILED and not free:
            self._crash_inside_groups(following)
        outcomes = [(node, event) for node, event in outcomes if node not in self._isolated]
        for node, event in outcomes:
            if isinstance(event, GroupAveraged):
                self._traffic.reduction(node, event.members, event.packed)
        return TickEnd(following, outcomes, inbox)

    def drain(self) -> dict[int, list[Message]]:
        """At the end of a run, count the messages that are still in transit as dropped."""
        left = self._transport.drain()
        for messages in left.values():
            for message in messages:
                self._traffic.dropped(message)
        return left

    def end_cycle(self, tick: int = NEVER) -> None:
        for node in sorted(self._points):
            self._isolate(node)
            self._log(-1, node, CRASH, "end of cycle")
        self._die()
        self._transport.end_cycle(tick)

    # Steps and rounds without messages.

    @property
    def direct(self) -> bool:
        is_calm = not (self.is_disturbed or self._points or self._drops)
        return is_calm and self._transport.direct

    @property
    def altered_answers(self) -> dict[int, AlterIds]:
        """Answers of Byzantine nodes that replace the correct ones, see Topology.advance_all."""
        answers = self.attackers.answers
        return {node: alter for node, alter in answers.items() if node not in self._isolated}

    # Checkpoints.

    def state(self) -> Any:
        nodes = self._live, self._crashing, self._crashed
        return nodes, self._loss_rng, self.attackers.state(), self._transport.state()

    def resume(self, state: Any) -> None:
        nodes, self._loss_rng, attackers, below = state
        self._live, self._crashing, self._crashed = nodes
        self._survivors = None
        self.attackers.restore(attackers)
        self.set_absent(())
        self._transport.resume(below)

    @property
    def failure(self) -> Exception | None:
        return self._transport.failure

    @property
    def idle_work(self) -> Callable[[], bool]:
        return self._transport.idle_work

    @idle_work.setter
    def idle_work(self, found: Callable[[], bool]) -> None:
        self._transport.idle_work = found
