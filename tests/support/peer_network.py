"""The members of a team in one thread, with a clock and a network that the test controls.

Minutes pass in seconds. Addresses are numbers, so nothing reaches a real network.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterator, Sequence

import numpy as np

from healmpi.peer.member import Member
from healmpi.peer.options import config_of, described
from healmpi.peer.post import SILENT_S
from healmpi.peer.runner import Layout
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.tcp.links import State

SIZE, TURN = 300, TICKS_IN_S // 25


class Post:
    """See healmpi/peer/post.py. Bytes wait until they can be sent, or their connection is closed."""

    def __init__(self, network: Network, number: int, seeds: Sequence[int]):
        self.address, self.seeds, self.may_found = str(number), [*map(str, seeds)], not seeds
        self._network, self._number = network, number
        self.box: collections.deque[bytes] = collections.deque()
        self.connections: dict[int, list[bytes]] = {}
        self._heard: dict[int, int] = {}  # when a connection that is up has last worked
        self._changes: list[tuple[str, State]] = []

    def id_of(self, address: str) -> int | None:
        return int(address) if address.isdecimal() else None

    def send(self, address: str, data: bytes, lane: int) -> None:
        waiting = self.connections.setdefault(int(address), [])
        if data:
            waiting.append(self._network.alter(data))

    def deliver(self) -> None:
        network = self._network
        for target, waiting in self.connections.items():
            if target in network.posts and (target in network.apart) == (
                self._number in network.apart
            ):
                if target not in self._heard:
                    self._changes.append((str(target), State.UP))
                self._heard[target] = network.now
                network.posts[target].box.extend(waiting)
                waiting.clear()
            elif network.now > self._heard.get(target, network.now) + SILENT_S * TICKS_IN_S:
                del self._heard[target]
                self._changes.append((str(target), State.LOST))

    def receive(self) -> bytes | None:
        return self.box.popleft() if self.box else None

    def changes(self) -> Iterator[tuple[str, State]]:
        changes, self._changes = self._changes, []
        return iter(changes)

    def forget(self, address: str) -> None:
        self.connections.pop(int(address), None)
        self._heard.pop(int(address), None)


class Network:
    """Each member trains by pulling its own value of the model towards `target`.

    - members, posts, models: by number; a model is the last one that was offered
    - apart: the numbers that are cut off from the others
    - alter: what becomes of bytes on their way
    """

    def __init__(self, options: dict | None = None):
        self._config, self.now, self.target = config_of(options or {}, None), 0, 1
        self.members: dict[int, Member] = {}
        self.posts: dict[int, Post] = {}
        self.models: dict[int, np.ndarray] = {}
        self._trainings: dict[int, tuple[int, int]] = {}  # when each ends, and its team
        self.apart: set[int] = set()
        self.alter: Callable[[bytes], bytes] = lambda data: data

    def add(self, number: int, through: Sequence[int] = ()) -> None:
        post = self.posts[number] = Post(self, number, through)
        model = self.models[number] = np.zeros(SIZE, np.float32)
        parts = self._config, Layout(SIZE, 0, {}), described(self._config), post, model
        member, origin = Member(*parts), self.now
        member._tick = lambda: self.now - origin
        self.members[number] = member

    def kill(self, number: int) -> None:
        del self.members[number], self.posts[number]
        self._trainings.pop(number, None)

    def run(self, seconds: float) -> None:
        with np.errstate(over="ignore", invalid="ignore"):
            for _ in range(round(seconds * TICKS_IN_S / TURN)):
                self.now += TURN
                for number, member in self.members.items():
                    member._turn()
                    self._train(number, member)
                for post in self.posts.values():
                    post.deliver()

    def _train(self, number: int, member: Member) -> None:
        while not member.offers.empty():
            team, self.models[number] = member.offers.get()
            self._trainings[number] = self.now + TICKS_IN_S // 4, team
        if number in self._trainings and self.now >= self._trainings[number][0]:
            model = self.models[number].copy()
            model[number] += 0.7 * (self.target - model[number])
            member._trained.put((self._trainings.pop(number)[1], model, 1))

    def until_mixed(self, *groups: Sequence[int], seconds: int = 120) -> None:
        """Run until all in each group have taken in new steps of each other. Default: all."""
        for _ in range(2):  # a value may have the first sign by chance
            self.target, deadline = -self.target, self.now + seconds * TICKS_IN_S
            while not all(
                (self.target * self.models[one][[*group]] > 0.1).all()
                for group in groups or [self.members]
                for one in group
            ):
                assert self.now < deadline, f"the peers have not mixed within {seconds} s"
                self.run(0.2)
