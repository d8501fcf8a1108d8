"""The peers of a team in one thread, with a clock and a network that the test controls.

Minutes pass in seconds. Each peer has its real loop and member, but no thread. Addresses are numbers,
so nothing reaches a real network. The same seed gives the same events.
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

from healmpi.learning.borrowed import BorrowedModel
from healmpi.peer.layout import Layout
from healmpi.peer.loop import Loop
from healmpi.peer.member import Belongings, Member
from healmpi.peer.options import described, plan_of
from healmpi.peer.post import SILENT_S
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

SIZE = 300


def ticks(seconds: float) -> int:
    return round(seconds * TICKS_IN_S)


class Post:
    """See healmpi/peer/post.py. Bytes wait until they can be sent, or their connection is closed.

    - delay_s: of all that it sends or receives
    - bytes_in_s: the rate of its uplink for large messages
    - bytes_sent: in such messages
    """

    def __init__(self, network: Network, number: int, seeds: Sequence[int]):
        self.address = str(number)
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
        return int(address) if address.isdecimal() else None

    def finish(self) -> bool:
        return True

    def send(self, address: str, buffers: bytes | tuple, lane: int) -> None:
        data = buffers if type(buffers) is bytes else b"".join(buffers)
        self.bytes_sent += len(data) if lane else 0
        waiting = self.connections.setdefault(int(address), [])
        if data:
            waiting.append((self._network.alter(data), lane))
            self._flush(int(address))

    def _reaches(self, target: int) -> bool:
        network = self._network
        is_on_this_side = (target in network.apart) == (self._number in network.apart)
        return target in network.posts and target not in network.frozen and is_on_this_side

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

    def _deliver(self, receiver: Post, data: bytes) -> None:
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
                    yield str(target), State.UP
            elif now > self._heard.get(target, now) + ticks(SILENT_S):
                del self._heard[target]
                yield str(target), State.LOST

    def forget(self, address: str) -> None:
        self.connections.pop(int(address), None)
        self._heard.pop(int(address), None)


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
        self.posts: dict[int, Post] = {}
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
        self, number: int, through: Sequence[int] = (), step_s: float | None = 0.1, start: float = 0
    ) -> None:
        post = self.posts[number] = Post(self, number, through)
        module = Tally(self._size, float(start))
        model = BorrowedModel(module)
        model.close()  # there is no optimizer to watch
        values = [model.read(span) for span in self._layout.fragments]
        own = Belongings(self._layout, described(self._plan), values)
        member = self.members[number] = Member(self._plan, own, post)
        origin = self._origins[number] = self.now
        member._tick = lambda: self.now - origin
        member._effort = lambda: 0
        member.directory._rng = self.rng
        self.loops[number] = Loop(model, self._layout, member.desk, member.wake, None)
        self.models[number] = module.counts.detach().numpy()
        self.step_s[number] = step_s
        self._wakes.pop(number, None)
        self.wake(number, self.now)
        self.at(self.now + ticks(0.01), self._step, number, member)

    def kill(self, number: int) -> None:
        """What it has sent and has not arrived is lost."""
        self.posts[number].is_killed = True
        self._remove(number)

    def _remove(self, number: int) -> None:
        del self.members[number], self.posts[number], self.loops[number]
        self._closing.discard(number)
        self.frozen.discard(number)

    def close(self, number: int, linger_s: float) -> None:
        """End a loop. The peer is in `ended` once it has left."""
        self._closing.add(number)
        self.loops[number].hand_over_last(linger_s)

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
            if member.desk.missing is not None:
                self.ended[number] = self.loops[number].take_last()
                member._say_goodbye()
                self._remove(number)

    def _step(self, number: int, member: Member) -> None:
        if self.members.get(number) is not member or number in self._closing:
            return
        loop, step_s = self.loops[number], self.step_s[number]
        if not loop._team:
            if member.desk.has_joined.is_set():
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
        for number in self.members.keys() - self._closing:
            self.close(number, linger_s)
        self.until(lambda: not self.members, "all have left", linger_s + 600)

    def until_mixed(self, *groups: Sequence[int], seconds: int = 120) -> None:
        """Run until all in each group have taken in new steps of each other. Default: all."""

        def have_mixed() -> bool:
            return all(
                (self.target * self.models[number][[*group]] > 0.1).all()
                for group in groups or [self.members]
                for number in group
            )

        for _ in range(2):  # a value may have the first sign by chance
            self.target = -self.target
            self.until(have_mixed, "the peers mix", seconds)
