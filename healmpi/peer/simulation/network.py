"""A simulated clock and network, with limited links, broken connections, freezes and partitions.

Addresses are numbers, so nothing reaches a real network. "~" follows those of members that only dial
out. Messages on the lane for small ones take no bandwidth. The connections of a process share its
uplink, as with TCP: they take turns, and send large messages in slices.
"""

import collections
import heapq
import itertools
import math
import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from healmpi.peer.protocol.environment import LARGE, NumberedTransport
from healmpi.peer.transport.tcp import HEARTBEAT_TIMEOUT_S
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.connection_state import State

SLICE_S = 0.01
"""How long a connection has the uplink before the next one's turn."""


def ticks(seconds: float) -> int:
    return round(seconds * TICKS_IN_S)


class SimulatedNetwork:
    """A queue of timed events, and the faults between transports. Change the attributes at will.

    - now: the time in ticks
    - transports: of the processes that exist, by number
    - apart: the numbers that a partition cuts off from the others
    - cuts: the pairs of numbers that cannot reach each other
    - offline: those that reach nobody
    - frozen: those whose process stands still
    - loss: the share of the messages that vanish
    - alter: what becomes of bytes on their way
    - scale: a link takes so many times as long for a model's values, but not for headers
    """

    def __init__(self, seed: int = 0):
        self.rng = random.Random(seed)
        self.now = 0
        self.transports: dict[int, SimulatedLink] = {}
        self.apart: set[int] = set()
        self.cuts: list[set[int]] = []
        self.offline: set[int] = set()
        self.frozen: set[int] = set()
        self.loss = 0.0
        self.alter: Callable[[bytes], bytes] = lambda data: data
        self.scale: float = 1
        self._events: list[tuple[int, int, Callable[..., object], tuple[object, ...]]] = []
        self._order = itertools.count()

    def at(self, tick: int, event: Callable[..., object], *arguments: object) -> None:
        """Call a function at that time. Events of one tick keep their order."""
        heapq.heappush(self._events, (tick, next(self._order), event, arguments))

    def run(self, seconds: float) -> None:
        end = self.now + ticks(seconds)
        while self._events and self._events[0][0] <= end:
            self.now, _, event, arguments = heapq.heappop(self._events)
            event(*arguments)
        self.now = end

    def wall_ticks(self) -> int:
        """A time of day that is never the same twice."""
        return self.now + next(self._order)

    def break_connection(self, first: int, second: int) -> None:
        """Reset the connections between two processes. Both notice, and may connect again."""
        self.transports[first].reset(second)
        self.transports[second].reset(first)


class Packet(NamedTuple):
    """A message under way, or a slice of it. Only the last slice has data, and then all of it.

    - link_bytes: what it counts on a link
    - upload_ticks: how long the sender's link has needed for it
    - resets: of its connection, when it was sent
    """

    receiver: SimulatedLink
    data: bytes
    lane: int
    link_bytes: float
    resets: int
    upload_ticks: int = 0


class SimulatedLink(NumberedTransport):
    """One process's transport (protocol/environment.py). Bytes wait until they can be sent.

    - wake: is called when bytes arrive
    - delay_s: the mean latency that it adds to all that it sends or receives
    - bytes_in_s, download_bytes_in_s: the bandwidths of its uplink and its downlink
    - bytes_sent: on the lane for large messages
    - model_bytes: what its messages with values count on a link
    - connections: by the number of the other end, the bytes that wait, their lanes and link bytes
    - is_killed: what it has sent and has not arrived is lost
    """

    def __init__(
        self,
        network: SimulatedNetwork,
        number: int,
        seeds: Sequence[int] = (),
        listens: bool = True,
        wake: Callable[[], None] = lambda: None,
    ):
        network.transports[number] = self
        self._network = network
        self._number = number
        self.listens = listens
        self.wake = wake
        self.address = str(number) if listens else f"{number}~"
        self.seeds = [*map(str, seeds)]
        self.has_join = bool(seeds)
        self.is_rank = False
        self.may_found = not seeds
        self.is_killed = False
        self.delay_s = 0.001
        self.bytes_in_s = 1e9
        self.download_bytes_in_s = math.inf
        self.bytes_sent = 0
        self.model_bytes = 0.0
        self.connections: dict[int, list[tuple[bytes, int, float]]] = {}
        self._arrived = collections.deque[bytes]()
        self._addresses: dict[int, str] = {}
        self._heard_at: dict[int, int] = {}  # when a connection that is up has last worked
        self._last_arrivals: dict[tuple[int, int], int] = {}  # by target and lane
        self._resets = collections.Counter[int]()
        self._unreported_resets: set[int] = set()
        self._queues: dict[int, collections.deque[Packet]] = {}  # by target, in the order of turns
        self._is_sending = False
        self._free_at = 0  # when the uplink has sent its present slice
        self._downlink_free_at = 0

    # The interface of a transport.

    def id_of(self, address: str) -> int | None:
        digits = address.removesuffix("~")
        return int(digits) if digits.isdecimal() else None

    def send(self, address: str, data: Any, lane: int) -> None:
        joined = data if type(data) is bytes else b"".join(data)
        if lane == LARGE:
            self.bytes_sent += len(joined)
        target = self.id_of(address)
        assert target is not None
        self._addresses[target] = address
        waiting = self.connections.setdefault(target, [])
        if joined:
            altered = self._network.alter(joined)
            value_bytes = 0 if type(data) is bytes else len(joined) - len(data[0])
            link_bytes = len(altered) + (self._network.scale - 1) * value_bytes
            if value_bytes:
                self.model_bytes += link_bytes
            waiting.append((altered, lane, link_bytes))
            if self._reaches(target):
                self._upload(target)

    def receive(self) -> bytes | None:
        return self._arrived.popleft() if self._arrived else None

    def changes(self) -> Iterator[tuple[str, State]]:
        now = self._network.now
        for target in [*self.connections]:
            if target in self._unreported_resets:
                self._unreported_resets.remove(target)
                yield self._addresses[target], State.LOST
            if self._reaches(target):
                is_new = target not in self._heard_at
                self._heard_at[target] = now
                self._upload(target)
                if is_new:
                    yield self._addresses[target], State.UP
            elif now > self._heard_at.get(target, now) + ticks(HEARTBEAT_TIMEOUT_S):
                del self._heard_at[target]
                yield self._addresses[target], State.LOST

    def forget(self, address: str) -> None:
        if (target := self.id_of(address)) is not None:
            self.connections.pop(target, None)
            self._heard_at.pop(target, None)
            self._unreported_resets.discard(target)

    def finish(self) -> bool:
        return True

    # The links.

    def lose_packets(self, target: int) -> None:
        self._resets[target] += 1

    def reset(self, target: int) -> None:
        """Lose all that is under way to another process, and the connection to it."""
        self.lose_packets(target)
        if target in self.connections:
            self._heard_at.pop(target, None)
            self._unreported_resets.add(target)

    def _rate_to(self, target: int) -> float:
        return self.bytes_in_s

    def _draw_latency(self, receiver: SimulatedLink) -> int:
        return ticks((self.delay_s + receiver.delay_s) * self._network.rng.uniform(0.5, 1.5))

    def _reaches(self, target: int) -> bool:
        network = self._network
        is_on_this_side = (target in network.apart) == (self._number in network.apart)
        if target not in network.transports or target in network.frozen or not is_on_this_side:
            return False
        pair = {self._number, target}
        if pair in network.cuts or pair & network.offline:
            return False
        other = network.transports[target]
        return other.listens or (self.listens and self._number in other.connections)

    def _upload(self, target: int) -> None:
        receiver = self._network.transports[target]
        for data, lane, link_bytes in self.connections[target]:
            packet = Packet(receiver, data, lane, link_bytes, self._resets[target])
            if lane == LARGE:
                self._enqueue(target, packet)
            else:
                self._transmit(target, packet)
        self.connections[target].clear()

    def _enqueue(self, target: int, packet: Packet) -> None:
        self._queues.setdefault(target, collections.deque()).append(packet)
        if not self._is_sending:
            self._send_slice()

    def _send_slice(self) -> None:
        self._is_sending = bool(self._queues)
        if not self._is_sending:
            return
        target = next(iter(self._queues))
        queue = self._queues.pop(target)
        packet = queue.popleft()
        slice_bytes = SLICE_S * self._rate_to(target)
        if not self._is_lost(packet):
            if packet.link_bytes > slice_bytes:
                queue.appendleft(packet._replace(link_bytes=packet.link_bytes - slice_bytes))
                packet = packet._replace(data=b"", link_bytes=slice_bytes)
            self._transmit(target, packet)
        if queue:
            self._queues[target] = queue
        self._network.at(max(self._network.now, self._free_at), self._send_slice)

    def _transmit(self, target: int, packet: Packet) -> None:
        network = self._network
        leaves_at = network.now
        upload_ticks = 0
        if packet.lane == LARGE:
            upload_ticks = ticks(packet.link_bytes / self._rate_to(target))
            leaves_at = max(leaves_at, self._free_at) + upload_ticks
            self._free_at = leaves_at
        latency = self._draw_latency(packet.receiver)
        arrives_at = max(leaves_at + latency, self._last_arrivals.get((target, packet.lane), 0))
        self._last_arrivals[target, packet.lane] = arrives_at
        if network.rng.random() >= network.loss:
            network.at(arrives_at, self._download, packet._replace(upload_ticks=upload_ticks))

    def _download(self, packet: Packet) -> None:
        """Queue a packet on its receiver's link, which can begin while the sender still sends."""
        now = self._network.now
        receiver = packet.receiver
        is_limited = receiver.download_bytes_in_s < math.inf or receiver._downlink_free_at >= now
        if packet.lane == LARGE and is_limited and not self._is_lost(packet):
            begins_at = max(now - packet.upload_ticks, receiver._downlink_free_at)
            duration = ticks(packet.link_bytes / receiver.download_bytes_in_s)
            receiver._downlink_free_at = begins_at + duration
            self._network.at(max(now, receiver._downlink_free_at), self._deliver, packet)
        else:
            self._deliver(packet)

    def _deliver(self, packet: Packet) -> None:
        if packet.data and not self._is_lost(packet):
            packet.receiver._arrived.append(packet.data)
            packet.receiver.wake()

    def _is_lost(self, packet: Packet) -> bool:
        return self.is_killed or packet.resets != self._resets[packet.receiver._number]
