"""One server, and all other nodes as its standbys: heartbeats, a takeover, and a reunion.

All nodes know all ids. The list of successors is ordered by the cycle in which a node has joined or
come back, then by id. So a node that lacks the global model is last. In ticks of a cycle:

    0   the server sends a HEARTBEAT to all ids; a client sends FOLLOWING to its server
    1   a client without a heartbeat sends a PROBE to its server, and to a few other nodes
    2   a server answers with a HEARTBEAT; a node that is earlier in the list, with AHEAD
    3   a client without any answer claims the place: it sends a HEARTBEAT to all ids
    4   each node follows the best server or claimant that it has heard

The first live successor gets no answer, however many nodes are dead, so it takes over in the same
cycle. The best server is the one with the most clients, then the earliest in the list. A claimant
has no clients, so a false suspicion does not depose a server, and after a partition the server of
the larger part stays.

No quorum is needed: each part of a partitioned network continues with a server of its own.

At 5 % loss a client misses the heartbeat and the answers to all three probes once in 20,000 cycles.
If it then claims the place, it yields in the next cycle.

With `clock.phases = 'random'`, a takeover can take a few cycles.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import ClassVar

from healmpi.messages import Kind, Message, kind, to_each
from healmpi.node import HUBS, Overlay
from healmpi.overlay.topology import Start, Topology

HEARTBEAT = kind("heartbeat")
"""The sender is a server, or claims to be one. payload: its number of clients, and its `since`."""

FOLLOWING = kind("following")
"""The sender is a client of the receiver."""

PROBE = kind("probe")
"""The sender has missed a heartbeat. number: its `since`."""

AHEAD = kind("ahead")
"""Answer to a probe: the sender is earlier in the list of successors. payload: its server, if any."""

KINDS = (HEARTBEAT, FOLLOWING, PROBE, AHEAD)

BEAT = 0
SUSPECT = 1
CLAIM = 3
CHOOSE = 4
"""The ticks of a cycle in which a node acts."""

PROBES = 3
"""Probes for a silent server. At 5 % loss the heartbeat and all of them fail once in 20,000."""

DISTANCES = (1, 2, 4, 8)
"""A node also probes the ids that are this much lower. It spares most nodes a claim."""

PATIENCE = 3
"""Cycles without any server after which a node claims the place even if others are ahead of it.

They may still reach a server that this node does not.
"""

FIRST_CYCLE = 1


class StandbyNode(Overlay):
    """One node: the server, or a client that can become the server.

    - server: the node that it follows, or itself; None: it knows none
    - since: the cycle in which it has joined or come back, for its place among the successors
    """

    offsets: ClassVar[Sequence[int]] = (BEAT, SUSPECT, CLAIM, CHOOSE)
    ticks: ClassVar[int] = CHOOSE
    kinds: ClassVar[frozenset[Kind]] = frozenset(KINDS)
    head_start: ClassVar[int] = 1  # clients wait for the heartbeat

    _first_client: int | None = None
    """The lowest id that has reported to this server in the last cycle."""

    def __init__(self, start: Start, nodes: int):
        self.node = start.node
        self._nodes = nodes
        self.since = max(start.cycle, FIRST_CYCLE)
        self._last_cycle = start.cycle - 1
        # Since the last choice: the clients and `since` of each server that was heard, and the
        # servers of the nodes that are ahead.
        self._heard: dict[int, tuple[int, int]] = {}
        self._ahead: dict[int, tuple[int, ...]] = {}
        self._silent = 0  # consecutive cycles in which no server was heard
        self._clients: set[int] = set()  # those that have reported since the last heartbeat
        self._announced = 0  # the number of clients in the last heartbeat
        self._follow(0 if self.since == FIRST_CYCLE else None)

    def hubs(self) -> tuple[int, ...]:
        return () if self.server is None else (self.server,)

    def confirmed_hubs(self) -> tuple[int, ...]:
        return () if self.is_hub() else self.hubs()

    def is_hub(self) -> bool:
        return self.server == self.node

    def has_replaced(self, servers: Collection[int]) -> bool:
        return self.server is not None and self.server not in servers

    def followers(self) -> int:
        return self._nodes - 1 if self.is_hub() else 0

    def standby(self) -> int | None:
        if self._first_client is None:
            return min(self._clients, default=None)
        return self._first_client

    def has_all(self) -> bool:
        return self.server in self._heard

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        if offset == BEAT:
            return self._begin(tick, cycle)
        if offset == SUSPECT:
            return [] if self.has_all() else self._probe(tick, cycle)
        if offset == CLAIM:
            self._silent = 0 if self._heard else self._silent + 1
            if self._heard or (self._ahead and self._silent < PATIENCE):
                return []
            return self._announce(0, tick, cycle)
        self._choose()
        return []

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        answers: list[Message] = []
        for message in messages:
            source = message.source
            cycle = message.cycle
            if message.kind == HEARTBEAT:
                self._heard[source] = message.payload
            elif message.kind == AHEAD:
                self._ahead[source] = message.payload or ()
            elif message.kind == FOLLOWING:
                self._clients.add(source)
            elif self.is_hub():
                answers += self._heartbeats((source,), tick, cycle)
            elif (self.since, self.node) < (message.number, source):
                answers.append(Message(AHEAD, self.node, source, cycle, tick, self.hubs() or None))
        return answers

    def _begin(self, tick: int, cycle: int) -> list[Message]:
        """Send the heartbeats of a cycle."""
        if cycle > self._last_cycle + 1:
            # The node was away. Its model is old, and a successor may have taken its place.
            self.since = cycle
            self._heard = {}
            self._ahead = {}
            self._follow(None if self.is_hub() else self.server)
        self._last_cycle = cycle
        clients = len(self._clients)
        self._first_client = min(self._clients, default=None)
        self._clients = set()
        if self.is_hub() and self._heard:
            # A rival was heard after the last step. Both compare the numbers that they have sent.
            self._heard[self.node] = self._announced, self.since
            self._follow(self._best())
        if self.is_hub():
            return self._announce(clients, tick, cycle)
        return to_each(self.hubs(), FOLLOWING, self.node, cycle, tick)

    def _announce(self, clients: int, tick: int, cycle: int) -> list[Message]:
        """Send a heartbeat to all ids, since any of them may be new, back again or a rival."""
        self._announced = clients
        self._heard[self.node] = clients, self.since
        return self._heartbeats(self._others(), tick, cycle)

    def _heartbeats(self, targets: Iterable[int], tick: int, cycle: int) -> list[Message]:
        return to_each(targets, HEARTBEAT, self.node, cycle, tick, (self._announced, self.since))

    def _probe(self, tick: int, cycle: int) -> list[Message]:
        """Ask the server whether it is alive, and others whether they are ahead in the list."""
        self._ahead = {}
        near = {(self.node - distance) % self._nodes for distance in DISTANCES}
        targets = [*self.hubs() * PROBES, *sorted(near - {self.node, self.server})]
        return to_each(targets, PROBE, self.node, cycle, tick, number=self.since)

    def _choose(self) -> None:
        """Follow the best server that was heard. Without one, keep the old one, or ask others."""
        if self._heard:
            self._follow(self._best())
        elif self.server is None:
            named = {server for servers in self._ahead.values() for server in servers}
            self._follow(min(named - {self.node}, default=None))
        self._heard = {}
        self._ahead = {}

    def _best(self) -> int:
        return min(self._heard, key=self._precedence)

    def _precedence(self, server: int) -> tuple[int, int, int]:
        """Sorts servers: the most clients first, then by the list of successors."""
        clients, since = self._heard[server]
        return -clients, since, server

    def _follow(self, server: int | None) -> None:
        self.server = server
        self.view = self._others() if self.is_hub() else self.hubs()

    def _others(self) -> tuple[int, ...]:
        return (*range(self.node), *range(self.node + 1, self._nodes))


class MereClient(StandbyNode):
    """A node that accepts no connections, and so is no successor."""

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        return [] if offset == CLAIM else super().advance(offset, tick, cycle)

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        return super().receive(tick, [message for message in messages if message.kind != PROBE])


class Standby(Topology):
    """One server, which the next live node replaces if it fails.

    Node 0 is the first server.
    """

    name: ClassVar[str] = "standby"
    serves: ClassVar[frozenset[str]] = frozenset((HUBS,))
    ticks: ClassVar[int] = StandbyNode.ticks
    kinds: ClassVar[tuple[Kind, ...]] = KINDS
    asynchronous: ClassVar[bool] = True
    hubs_wanted = 1

    def __init__(self, settings: object, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = nodes - 1

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        return 1, "expected 1: there is one server"

    def overlay(self, start: Start) -> Overlay:
        role = MereClient if start.node in start.unreachable else StandbyNode
        return role(start, self.nodes)
