"""The peers of a team in one thread, with a clock and a network that the test controls.

Minutes pass in seconds. Each peer has its real loop and member, but no thread. Addresses are numbers,
so nothing reaches a real network. "~" follows those of peers that only dial out. The same seed gives the same events.
"""

from __future__ import annotations

import collections
import heapq
import itertools
import math
import random
from collections.abc import Callable, Iterator, Sequence
from unittest import mock

import numpy as np
from peers import Tally

from healmpi.peer.checkpoint.file_format import Snapshot
from healmpi.peer.options import plan_of
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership.dedicated_hub import DedicatedHub
from healmpi.peer.protocol.membership.hub_bootstrap import HubBootstrap
from healmpi.peer.protocol.membership.member import Member
from healmpi.peer.training.initial_state import model_info_of, state_of
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.transport.tcp import SILENT_S
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

SIZE = 300


def ticks(seconds: float) -> int:
    return round(seconds * TICKS_IN_S)


class Transport:
    """See healmpi/peer/transport/tcp.py. Bytes wait until they can be sent, or their connection is closed.

    - delay_s: of all that it sends or receives
    - bytes_in_s: the rate of its uplink for large messages
    - bytes_sent: in such messages
    """

    def __init__(self, network: Network, number: int, seeds: Sequence[int], listens: bool = True):
        self.listens = listens
        self.address = str(number) if listens else f"{number}~"
        self.has_join = bool(seeds)
        self._addresses: dict[int, str] = {}
        self.seeds = [*map(str, seeds)]
        self.may_found = not seeds
        self.is_killed = False
        self.delay_s = 0.001
        self.bytes_in_s = 1e9
        self.bytes_sent = 0
        self.box: collections.deque[bytes] = collections.deque()
        self.connections: dict[int, list[tuple[bytes, int]]] = {}
        self._network = network
        self._number = number
        self._heard: dict[int, int] = {}  # when a connection that is up has last worked
        self._arrivals: dict[tuple[int, int], int] = {}  # the last one, by target and lane
        self._free_at = 0

    def id_of(self, address: str) -> int | None:
        digits = address.removesuffix("~")
        return int(digits) if digits.isdecimal() else None

    def rename(self, seed: str, address: str) -> None:
        pass

    def finish(self) -> bool:
        return True

    def send(self, address: str, buffers: bytes | tuple, lane: int) -> None:
        data = buffers if type(buffers) is bytes else b"".join(buffers)
        self.bytes_sent += len(data) if lane else 0
        target = self.id_of(address)
        self._addresses[target] = address
        waiting = self.connections.setdefault(target, [])
        if data:
            waiting.append((self._network.alter(data), lane))
            self._flush(target)

    def _reaches(self, target: int) -> bool:
        network = self._network
        is_on_this_side = (target in network.apart) == (self._number in network.apart)
        if target not in network.posts or target in network.frozen or not is_on_this_side:
            return False
        other = network.posts[target]
        return other.listens or (self.listens and self._number in other.connections)

    def _flush(self, target: int) -> None:
        if not self._reaches(target):
            return
        network = self._network
        receiver = network.posts[target]
        for data, lane in self.connections[target]:
            leaves = network.now
            if lane:
                leaves = max(leaves, self._free_at) + ticks(len(data) / self.bytes_in_s)
                self._free_at = leaves
            way = ticks((self.delay_s + receiver.delay_s) * network.rng.uniform(0.5, 1.5))
            arrives = max(leaves + way, self._arrivals.get((target, lane), 0))
            self._arrivals[target, lane] = arrives
            if network.rng.random() >= network.loss:
                network.at(arrives, self._deliver, receiver, data)
        self.connections[target].clear()

    def _deliver(self, receiver: Transport, data: bytes) -> None:
        if not self.is_killed:
            receiver.box.append(data)
            receiver.wake()

    def wake(self) -> None:
        self._network.wake(self._number, self._network.now)

    def receive(self) -> bytes | None:
        return self.box.popleft() if self.box else None

    def changes(self) -> Iterator[tuple[str, State]]:
        now = self._network.now
        for target in [*self.connections]:
            if self._reaches(target):
                is_new = target not in self._heard
                self._heard[target] = now
                self._flush(target)
                if is_new:
                    yield self._addresses[target], State.UP
            elif now > self._heard.get(target, now) + ticks(SILENT_S):
                del self._heard[target]
                yield self._addresses[target], State.LOST

    def forget(self, address: str) -> None:
        self.connections.pop(self.id_of(address), None)
        self._heard.pop(self.id_of(address), None)


class Network:
    """By default each peer trains by pulling its own value of the model towards `target`.

    - fragments: their number; a quarter of them may be under way
    - members, posts, loops, models: by number; a model is the array that the loop trains
    - step_s: by number, the mean time of a step; None: the loop pauses
    - learn: makes a step of a peer, and may return its number of samples
    - apart: the numbers that are cut off from the others
    - frozen: those whose process stands still
    - loss: the share of the messages that vanish
    - alter: what becomes of bytes on their way
    - ended: for each peer that has closed, what its model lacks
    """

    def __init__(
        self, options: dict | None = None, seed: int = 0, size: int = SIZE, fragments: int = 1
    ):
        self._plan = plan_of(options or {}, None)
        self._layout = Layout.of(size, 0, {}, fragments)._replace(window=math.ceil(fragments / 4))
        self._size = size
        self.rng = random.Random(seed)
        self.now = 0
        self.target = 1
        self.members: dict[int, Member] = {}
        self.posts: dict[int, Transport] = {}
        self.loops: dict[int, Loop] = {}
        self.models: dict[int, np.ndarray] = {}
        self.step_s: dict[int, float | None] = {}
        self.learn: Callable[[int], int | None] = self._pull
        self.apart: set[int] = set()
        self.frozen: set[int] = set()
        self.loss = 0.0
        self.alter: Callable[[bytes], bytes] = lambda data: data
        self.ended: dict[int, str] = {}
        self._events: list[tuple] = []
        self._order = itertools.count()
        self._wakes: dict[int, int] = {}
        self._origins: dict[int, int] = {}
        self._closing: set[int] = set()

    def _pull(self, number: int) -> None:
        model = self.models[number]
        model[number] += 0.2 * (self.target - model[number])

    def add(
        self,
        number: int,
        through: Sequence[int] = (),
        step_s: float | None = 0.1,
        start: float = 0,
        listens: bool = True,
        progress: int = 0,
        saved: Snapshot | None = None,
    ) -> None:
        """saved: the checkpoint from which it continues."""
        transport = self.posts[number] = Transport(self, number, through, listens)
        module = Tally(self._size, float(start))
        model = BorrowedModel(module)
        model.close()  # there is no optimizer to watch
        own = model_info_of(model, self._plan)._replace(layout=self._layout)
        member = Member(self._plan, own, saved or state_of(model, own, progress), transport)
        self.loops[number] = Loop(model, self._layout, member.shared, member.wake, None)
        self.models[number] = module.counts.detach().numpy()
        self.step_s[number] = step_s
        self._start(number, member)
        self.at(self.now + ticks(0.01), self._step, number, member)

    def _start(self, number: int, member: Member) -> None:
        self.members[number] = member
        origin = self._origins[number] = self.now
        member._tick = lambda: self.now - origin
        member._effort = lambda: 0
        member.peer_table._rng = self.rng
        self._wakes.pop(number, None)
        self.wake(number, self.now)

    def add_hub(
        self, number: int, through: Sequence[int] = (), saved: Snapshot | None = None
    ) -> None:
        """Without a checkpoint, it is in `members` only once it has learnt the terms."""
        transport = self.posts[number] = Transport(self, number, through)
        if saved is None:
            self.at(
                self.now,
                self._wait_for_terms,
                number,
                transport,
                HubBootstrap(transport, self._size),
            )
        else:
            self._start(
                number, DedicatedHub(self._plan, saved.schema, self._layout, saved, transport, None)
            )

    def _wait_for_terms(self, number: int, transport: Transport, bootstrap: HubBootstrap) -> None:
        if transport.is_killed:
            return
        if accepted := bootstrap.turn(self.now):
            schema, plan = accepted
            self._start(number, DedicatedHub(plan, schema, self._layout, None, transport, None))
        else:
            self.at(self.now + ticks(0.05), self._wait_for_terms, number, transport, bootstrap)

    def saved(self, number: int) -> Snapshot:
        """What a checkpoint of a member would have now."""
        return self.members[number]._state()

    def kill(self, number: int) -> None:
        """What it has sent and has not arrived is lost."""
        self.posts[number].is_killed = True
        self._remove(number)

    def _remove(self, number: int) -> None:
        del self.posts[number]
        self.members.pop(number, None)
        self.loops.pop(number, None)
        self._closing.discard(number)
        self.frozen.discard(number)

    def close(self, number: int, linger_s: float) -> None:
        """End a loop. The peer is in `ended` once it has left."""
        self._closing.add(number)
        self.loops[number].submit_last(linger_s)

    # Events.

    def at(self, tick: int, event: Callable, *arguments: object) -> None:
        heapq.heappush(self._events, (tick, next(self._order), event, arguments))

    def wake(self, number: int, tick: int) -> None:
        if tick < self._wakes.get(number, tick + 1):
            self._wakes[number] = tick
            self.at(tick, self._turn, number)

    def run(self, seconds: float) -> None:
        end = self.now + ticks(seconds)
        with (
            np.errstate(over="ignore", invalid="ignore"),
            mock.patch("secrets.randbits", self.rng.getrandbits),
            mock.patch("time.time_ns", lambda: 1000 * (self.now + next(self._order))),
            mock.patch("time.thread_time_ns", lambda: 0),
        ):
            while self._events and self._events[0][0] <= end:
                self.now, _, event, arguments = heapq.heappop(self._events)
                event(*arguments)
        self.now = end

    def _turn(self, number: int) -> None:
        if self._wakes.get(number) != self.now:
            return
        del self._wakes[number]
        if number in self.frozen:
            self.wake(number, self.now + ticks(0.1))
        elif member := self.members.get(number):
            self.wake(number, max(self.now + 100, self._origins[number] + member._turn()))
            if member.shared.missing is not None:
                self.ended[number] = self.loops[number].take_last()
                member._say_goodbye()
                self._remove(number)

    def _step(self, number: int, member: Member) -> None:
        if self.members.get(number) is not member or number in self._closing:
            return
        loop, step_s = self.loops[number], self.step_s[number]
        if not loop._team:
            if member.shared.has_joined.is_set():
                loop.join(0)
        elif step_s is not None and number not in self.frozen:
            loop.step(self.learn(number) or 0)
        duration = (step_s or 0.1) * self.rng.uniform(0.8, 1.2)
        self.at(self.now + ticks(duration), self._step, number, member)

    # Watching.

    def until(self, holds: Callable[[], object], what: str, seconds: float = 120) -> None:
        deadline = self.now + ticks(seconds)
        while not holds():
            assert self.now < deadline, f"not within {seconds} s: {what}"
            self.run(0.2)

    def close_all(self, linger_s: float = 60) -> None:
        for number in self.loops.keys() - self._closing:
            self.close(number, linger_s)
        self.until(lambda: not self.loops, "all have left", linger_s + 600)

    def until_mixed(self, *groups: Sequence[int], seconds: int = 120) -> None:
        """Run until all in each group have taken in new steps of each other. Default: all."""

        def have_mixed() -> bool:
            return all(
                (self.target * self.models[number][[*group]] > 0.1).all()
                for group in groups or [self.loops]
                for number in group
            )

        for _ in range(2):  # a value may have the first sign by chance
            self.target = -self.target
            self.until(have_mixed, "the peers mix", seconds)
