"""Simulates network links: when each message arrives, and whether it is lost.

A message waits for the sender's uplink, then for its latency and jitter, and then for the
receiver's downlink. Links are first in, first out: they transmit one message after another, each
for as long as its size requires. A message that fits into a packet or two does not wait, since
packets of different messages interleave. If a network has rates between regions, the uplink uses
the rate of the pair, and there is no downlink.

A node that accepts no connections keeps one open to each node that does. So only messages between
two such nodes are lost, and they use no link.

All random numbers are generated where a message is sent, from the stream of its sender.
"""

import functools
import itertools
import math
import random
import statistics
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Sequence
from typing import Any

from healmpi import streams
from healmpi.messages import (
    HEADER_BYTES,
    HUBS,
    KIND_OF,
    LONGEST_WAY,
    LOST,
    MODEL,
    PACKET_BYTES,
    PACKET_IDS,
    Message,
    appended_ids,
    counts_as_model,
)
from healmpi.network import fair_rates
from healmpi.network.profiles import Network, ticks
from healmpi.node.capacities import Capacities
from healmpi.node.hubs import CONTRIBUTION

UP, DOWN = 0, 1

BYTES_IN_MBIT = 0.125
"""Bytes per microsecond at 1 Mbit/s."""

FULL = LONGEST_WAY // 2
"""Maximum number of ticks that a message waits for its uplink. Beyond that it is lost."""

JITTER_BITS = 12
"""Number of random bits for the jitter of a message."""

PARETO_SHAPE = 3.0
"""Shape of the Pareto distribution.

It approximates netem's table: the distribution has a finite mean and standard deviation, and rare
large values.
"""

RARE = {"uniform": 1.0, "normal": 4.0, "pareto": 9.0}
"""Bound on the jitter, in multiples of its scale. Fewer than one message in 1000 exceeds it."""


class Links:
    """The links of the nodes of one rank.

    - network: the network profile
    - nodes: number of nodes in the run
    - float_bytes: size of each float of a model on the network. More than 4 simulates larger models
    - balanced: whether groups average as in `all_reduce`
    - servers: the fixed servers, which accept connections
    - server_mbit: the rate of whichever node serves; 0: its own
    """

    def __init__(
        self,
        network: Network,
        nodes: int,
        seed: int,
        float_bytes: float = 4,
        balanced: bool = False,
        servers: Collection[int] = (),
        server_mbit: float = 0.0,
    ):
        self.unreachable = network.unreachable_among(nodes, servers)
        self._server = BYTES_IN_MBIT * server_mbit
        self._balanced = balanced
        self._network, self._seed, self._float_bytes = network, seed, float_bytes
        self.region = network.placed(nodes)
        self._latency = [[ticks(value) for value in row] for row in network.latency_ms]
        self._rate = [[value * BYTES_IN_MBIT for value in row] for row in network.rate_mbit]
        self._up, self._down = self._rates("up", nodes), self._rates("down", nodes)
        self._scale = 1000.0 * network.jitter_ms
        # Equally likely values, in ticks.
        self._jitter = jitters(network.jitter, self._scale) if network.jitter_ms else []
        self.lossy = bool(network.loss or network.gemodel or self.unreachable)
        self._rngs: dict[int, random.Random] = {}
        # (source, target) of the links in the bad state of the Gilbert-Elliott model.
        self._bad: set[tuple[int, int]] = set()
        # For uplinks and for downlinks: node -> tick in which the link becomes free.
        self._free: tuple[dict[int, int], dict[int, int]] = ({}, {})
        self._busy: tuple[dict[int, int], dict[int, int]] = ({}, {})
        # node -> first tick, last tick and bytes of what its uplink has not yet transmitted
        self._unsent: dict[int, deque[tuple[int, int, int]]] = defaultdict(deque)
        self._queued = Counter[int]()  # node -> bytes that it has queued in this cycle
        self._fair: Sequence[float] = [math.inf] * nodes  # see `share_downlinks`
        self._uploading: dict[int, float] = defaultdict(float)  # see `take_uploading`

    def _rates(self, way: str, nodes: int) -> list[float]:
        """Bytes per tick of each node in this direction; empty if there is no limit."""
        of_region, of_device = (
            getattr(self._network, f"{kind}{way}_mbit") for kind in ("", "device_")
        )
        if of_device:
            draws = streams.generator(self._seed, f"{way}link").random(nodes)
            return [BYTES_IN_MBIT * _between(of_device, draw) for draw in draws.tolist()]
        return [BYTES_IN_MBIT * of_region[region] for region in self.region] if of_region else []

    @property
    def has_downlinks(self) -> bool:
        return bool(self._down or self._server)

    @functools.cached_property
    def capacities(self) -> Capacities:
        """With rates between regions, an uplink counts with its mean time to all nodes."""
        up = self._up
        if self._rate:
            sizes = Counter(self.region)
            means = [
                len(self.region) / sum(size / row[region] for region, size in sizes.items())
                for row in self._rate
            ]
            up = [means[region] for region in self.region]
        return Capacities(
            tuple(self._float_bytes / rate for rate in up),
            tuple(self._float_bytes / rate for rate in self._down),
            self.unreachable,
        )

    def share_downlinks(self, graph: Sequence[Sequence[int]] | None) -> None:
        """Let `take_uploading` allow for the downlinks of peers, see fair_rates.py.

        graph: for each node, those that it sends to; None: random nodes
        """
        if not self._down:
            return
        up = self._up or [math.inf] * len(self._down)
        if graph is None:
            self._fair = fair_rates.among_random_peers(up, self._down)
        else:
            self._fair = fair_rates.on_graph(up, self._down, graph)

    def up_rate(self, source: int, target: int) -> float:
        """Bytes per tick with which a node that is no server sends to another."""
        if self._rate:
            return self._rate[self.region[source]][self.region[target]]
        return self._up[source] if self._up else math.inf

    def down_rate(self, node: int) -> float:
        return self._down[node] if self._down else math.inf

    def draw_latency(self, source: int, target: int, rng: random.Random) -> int:
        """The ticks from one node's uplink to another's downlink, with jitter."""
        jitter = self._jitter[rng.getrandbits(JITTER_BITS)] if self._jitter else 0
        return self._latency[self.region[source]][self.region[target]] + jitter

    def mbit_of(self, node: int) -> tuple[float, float]:
        """The rates of a node's uplink and downlink in Mbit/s, as `capacities` counts them."""
        up, down = (
            self._float_bytes / ticks_of_float[node] / BYTES_IN_MBIT if ticks_of_float else math.inf
            for ticks_of_float in (self.capacities.up, self.capacities.down)
        )
        return up, down

    def region_name(self, node: int) -> str:
        return self._network.regions[self.region[node]]

    def region_names(self) -> list[str]:
        """The region of each node."""
        return [self.region_name(node) for node in range(len(self.region))]

    def placement(self) -> str:
        """Which nodes are in which region, such as 'a 0-3, b 4-9'."""
        first, found = 0, []
        for name, nodes in itertools.groupby(self.region_names()):
            last = first + sum(1 for _ in nodes) - 1
            found.append(f"{name} {first}-{last}")
            first = last + 1
        return ", ".join(found)

    # Bounds for deadlines and for the lookahead of ranks.

    def longest(self) -> int:
        """An upper bound, rarely exceeded, on the ticks that a message without a model takes."""
        return max(map(max, self._latency)) + math.ceil(RARE[self._network.jitter] * self._scale)

    def _bytes(self, message: Message) -> int:
        """Size of a message on a link; 0 if it does not wait for others."""
        payload = message.payload
        if counts_as_model(message):
            ids = appended_ids(message)
            return self._of_model(len(payload) - ids, ids)
        return _counted(4 * len(payload)) if type(payload) is tuple else 0

    def _of_model(self, floats: int, ids: int = 0) -> int:
        return _counted(round(self._float_bytes * floats) + 4 * ids)

    def transfer(self, floats: int, out: int = 1, into: int = 1) -> int:
        """Maximum ticks to transfer a model, without latency.

        - floats: number of floats in a model
        - out: number of models that a typical node sends at the same time
        - into: number of models that it receives at the same time
        """
        size, ways = self._of_model(floats), self._ways()
        slowest = sum(math.ceil(size / min(rates)) for rates in ways if rates)
        if self._server:
            return slowest + (out + into - 1) * math.ceil(size / self._server)
        return slowest + sum(
            (count - 1) * _usual(size, rates)
            for count, rates in zip((out, into), ways, strict=True)
        )

    def usual(self, floats: int) -> int:
        """Ticks to transfer a model of this many floats on the slower link of a typical node."""
        return max(_usual(self._of_model(floats), rates) for rates in self._ways())

    def slowest(self, floats: int, among: Collection[int] = ()) -> tuple[int, int]:
        """Ticks that a model for a random node occupies the slowest uplink, and the slowest downlink.

        among: the nodes whose links count; by default all
        """
        nodes = among or range(len(self.region))
        counted = self._of_model(floats) / self._float_bytes
        up, down = (
            math.ceil(counted * max(way[node] for node in nodes)) if way else 0
            for way in (self.capacities.up, self.capacities.down)
        )
        return up, down

    def _ways(self) -> tuple[Sequence[float], Sequence[float]]:
        """Rates of the uplinks and of the downlinks; empty if there is no limit."""
        return self._up or [rate for row in self._rate for rate in row], self._down

    def shortest(self, blocks: Sequence[Sequence[int]]) -> int:
        """The smallest latency between nodes of different blocks, in ticks; 0 for one block."""
        earlier: set[int] = set()
        pairs: set[tuple[int, int]] = set()
        for block in blocks:
            regions = {self.region[node] for node in block}
            pairs.update(itertools.product(earlier, regions))
            earlier |= regions
        return min((self._latency[one][other] for one, other in pairs), default=0)

    def exchange(self, members: Sequence[int], floats: int) -> int:
        """Ticks that the members of a group need to average vectors of this many floats.

        Slices are sent to the members and averages are returned, each at the rate of the slowest
        link.
        """
        if self._balanced or len(self.unreachable.intersection(members)) > 1:
            return self.all_reduce(members, floats)
        regions = {self.region[member] for member in members}
        latency = max(self._latency[one][other] for one in regions for other in regions)
        part = self._of_model(floats) * (len(members) - 1) // len(members)
        rates = [rates[member] for rates in (self._up, self._down) if rates for member in members]
        if self._server:
            rates = [self._server]
        rates += [self._rate[one][other] for one in regions for other in regions if self._rate]
        return 2 * (latency + (math.ceil(part / min(rates)) if rates else 0))

    def all_reduce(self, members: Sequence[int], floats: int) -> int:
        """Ticks that a large group needs to average, if it makes the best use of its links.

        Each member averages a slice. It receives that slice from all others and returns the
        average, so there are two latencies for any number of members. With equal links each member
        sends and receives 2 (m - 1) / m of a vector. Those that accept no connections have no slice.
        """
        reducers = [member for member in members if member not in self.unreachable] or members
        regions = Counter(self.region[member] for member in members)
        latency = max(self._latency[one][other] for one in regions for other in regions)
        size, count = self._of_model(floats), len(members)
        if self._rate:
            # Equal slices, each at the rate of its pair of regions.
            per_byte = max(
                sum((regions[other] - (one == other)) / self._rate[one][other] for other in regions)
                for one in {self.region[member] for member in reducers}
            )
            return 2 * (latency + math.ceil(size * per_byte / len(reducers)))
        ways = [rates for rates in (self._up, self._down) if rates]
        if not ways:
            return 2 * latency
        slower = {member: min(rates[member] for rates in ways) for member in members}
        capacity = sum(slower[member] for member in reducers)
        # Slices in proportion to what the links can carry, as in hivemind. A member with the share
        # f moves 1 + (m - 2) f vectors each way. Even with f = 0 that is one vector.
        per_byte = max(1 / min(slower.values()), (len(reducers) + count - 2) / capacity)
        return 2 * latency + math.ceil(size * per_byte)

    # Sending and receiving.

    def send(self, tick: int, message: Message) -> tuple[int, Message]:
        """Send a message through the network.

        Returns the tick in which it reaches the receiver's downlink, and the message. If the
        network loses the message, its payload is replaced by LOST.
        """
        kind, source, target, _, _, payload, _ = message
        here, there = self.region[source], self.region[target]
        due = tick + self._latency[here][there]
        if source in self.unreachable and target in self.unreachable and source != target:
            return due, message._replace(payload=LOST)
        if (
            payload is not None
            and (
                type(payload) is not tuple
                or len(payload) > PACKET_IDS
                or KIND_OF[kind].carries_model
            )
            and (size := self._bytes(message))
        ):
            rate = self._rate[here][there] if self._rate else self._up[source] if self._up else 0.0
            if self._server and KIND_OF[kind].serves:
                # Its connections run side by side, each at the rate of its regions at most.
                sent = self._upload(source, tick, size, self._server)
                due += max(sent - tick, math.ceil(size / rate) if self._rate else 0)
                rate = self._server
            elif rate:
                due += self._upload(source, tick, size, rate) - tick
            self._uploading[source] += size / min(rate or math.inf, self._fair[source])
            if due - tick > FULL:
                # A queue of hours is treated as loss. The wire format could not encode longer
                # delays.
                return tick + FULL, message._replace(payload=LOST)
        if self._jitter or self.lossy:
            rng = self._rngs.get(source) or self._rngs.setdefault(
                source, streams.picker(self._seed, "link", source)
            )
            if self._jitter:
                due += self._jitter[rng.getrandbits(JITTER_BITS)]
            if self.lossy and self._loses(source, target, rng):
                return due, message._replace(payload=LOST)
        return due, message

    def _upload(self, node: int, tick: int, size: int, rate: float) -> int:
        """Queue so many bytes at a node's uplink. Returns the tick in which they have left."""
        left = self._through(UP, node, tick, size / rate)
        self._unsent[node].append((left - math.ceil(size / rate), left, size))
        self._queued[node] += size
        return left

    def _through(self, way: int, node: int, tick: int, takes: float) -> int:
        """The tick in which a link has transmitted this message, after all earlier ones.

        - way: UP or DOWN
        - takes: ticks for this message alone
        """
        free, busy, took = self._free[way], self._busy[way], math.ceil(takes)
        free[node] = max(tick, free.get(node, 0)) + took
        busy[node] = busy.get(node, 0) + took
        return free[node]

    def _loses(self, source: int, target: int, rng: random.Random) -> bool:
        network, link = self._network, (source, target)
        share = network.loss
        if network.gemodel:
            to_bad, to_good, lost_in_bad, lost_in_good = network.gemodel
            bad = link in self._bad
            if rng.random() < (to_good if bad else to_bad):
                bad = not bad
                (self._bad.add if bad else self._bad.discard)(link)
            share = 1.0 - (1.0 - share) * (1.0 - (lost_in_bad if bad else lost_in_good))
        return rng.random() < share

    def receive(self, tick: int, message: Message) -> int:
        """The tick in which a message has passed the receiver's downlink.

        Messages must be given in the order in which they reach it.
        """
        kind = KIND_OF[message.kind]
        if self._server and (kind in (MODEL, CONTRIBUTION) or kind.serves == HUBS):
            rate = self._server
        else:
            rate = self._down[message.target] if self._down else 0.0
        size = self._bytes(message) if rate else 0
        return self._through(DOWN, message.target, tick, size / rate) if size else tick

    def is_unsent(self, message: Message, due: int, now: int) -> bool:
        """Whether a part of a message is still at its sender. due: what `send` has returned.

        The receiver's rank must decide this, so jitter counts as a delay at the sender.
        """
        left = due - self._latency[self.region[message.source]][self.region[message.target]]
        has_queues = bool(self._up or self._rate or self._server)
        return has_queues and left > now and self._bytes(message) > 0

    def clear_uplinks(self, nodes: Collection[int]) -> None:
        for node in nodes:
            self._free[UP].pop(node, None)
            self._unsent.pop(node, None)

    def take_uploading(self, node: int) -> int:
        """Return the ticks that a node's messages since the last call take at its fair rate."""
        return math.ceil(self._uploading.pop(node, 0.0))

    def take_busy(self) -> tuple[dict[int, int], dict[int, int]]:
        """Return for how many ticks each link was in use since the last call.

        There is a dict for uplinks and one for downlinks: node -> ticks.
        """
        taken, self._busy = self._busy, ({}, {})
        return taken

    def take_queue_growth(self, tick: int) -> Counter[int]:
        """Return by how many bytes the queue of each uplink has grown since the last call."""
        growth, self._queued = self._queued, Counter()
        for node, unsent in self._unsent.items():
            while unsent and unsent[0][0] < tick:
                first, last, size = unsent.popleft()
                rest = size * max(0, last - tick) // (last - first)
                growth[node] -= size - rest
                if rest:
                    unsent.appendleft((tick, last, rest))
        return growth

    # Checkpoints.

    def state(self) -> Any:
        unsent = {node: list(queue) for node, queue in self._unsent.items() if queue}
        return self._rngs, self._bad, self._free, unsent

    def restore(self, state: Any) -> None:
        self._rngs, self._bad, self._free, unsent = state
        self._unsent = defaultdict(deque, {node: deque(queue) for node, queue in unsent.items()})


def _counted(size: int) -> int:
    """Size of a payload with its header; 0 if it fits into a packet."""
    return HEADER_BYTES + size if size > PACKET_BYTES else 0


def _usual(size: int, rates: Sequence[float]) -> int:
    """Ticks to transfer this many bytes at the median of these rates."""
    return math.ceil(size / statistics.median(rates)) if rates else 0


def _between(three: Sequence[float], draw: float) -> float:
    """Sample a value from a distribution given by its minimum, median and maximum.

    Half of the values are below the median. On either side the logarithm is uniform.

    - three: minimum, median, maximum
    - draw: a random number from 0 to 1
    """
    least, median, most = three
    low, high, share = (least, median, 2 * draw) if draw < 0.5 else (median, most, 2 * draw - 1)
    return float(low * (high / low) ** share)


@functools.lru_cache
def jitters(kind: str, scale: float) -> list[int]:
    """A distribution as 2^JITTER_BITS equally likely values, in ticks. netem uses such tables too.

    - kind: one of network.JITTERS
    - scale: scale of the distribution, in ticks
    """
    shares = [(place + 0.5) / 2**JITTER_BITS for place in range(2**JITTER_BITS)]
    normal = statistics.NormalDist()
    value_at = {
        "uniform": lambda share: share,
        "normal": lambda share: normal.inv_cdf((1 + share) / 2),
        "pareto": lambda share: (1 - share) ** (-1 / PARETO_SHAPE) - 1,
    }[kind]
    return [int(scale * value_at(share)) for share in shares]
