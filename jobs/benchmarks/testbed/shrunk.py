"""A simulated team whose small model stands for a large one, and counts of what it does."""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.codecs.block_format import BLOCK
from healmpi.peer.protocol.averaging.streamed import StreamedRunner
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.round.node import RoundNode
from healmpi.peer.simulation.machines import Machines, TeamOnMachines
from healmpi.peer.simulation.miniature import FRAGMENT_VALUES
from healmpi.peer.simulation.network import ticks

EXAMPLE_VALUES = 80_000_000
EXAMPLE = Machines(peers=4, step_s=1.2, mbit=100, round_trip_ms=20)
"""The example of docs/pays.md."""

STEP_CHANGE = 1e-3
STRIPES = 8
"""A step of peer i adds this to the values whose places are i modulo so many."""

WAKES_IN_A_STEP = 50


def standing_for(values: int, layout: Layout) -> Layout:
    """The layout of a small model whose quantized changes take a link as long as so many values."""
    padded_values = len(layout.fragments) * BLOCK * math.ceil(layout.longest / BLOCK)
    return layout._replace(scale=values / padded_values)


class Counts(NamedTuple):
    """A peer's steps, and how many of its changes a fragment has on average."""

    steps: int = 0
    rounds: float = 0


class ShrunkTeam(TeamOnMachines):
    def __init__(
        self,
        seed: int = 0,
        machines: Machines = EXAMPLE,
        values: int = EXAMPLE_VALUES,
        options: Mapping[str, Any] | None = None,
    ):
        real = Layout.of(values, 0, {})
        count = len(real.fragments)
        small = Layout.of(FRAGMENT_VALUES * count, 0, {}, count)
        layout = small._replace(window=real.window, scale=values / small.size)
        super().__init__(machines, layout, seed, self._learn, options)
        self.wake_ticks = ticks(machines.step_s / WAKES_IN_A_STEP)

    def _learn(self, number: int) -> None:
        self.models[number][number % STRIPES :: STRIPES] += STEP_CHANGE

    def settled(self, steps: int = 20, start: float | np.ndarray = 1.0) -> ShrunkTeam:
        """Let all join on unlimited links, and then train on their own."""
        for number in range(self._machines.peers):
            self.start_peer(number, start)
        self.run_until(self.have_all_joined, 600)
        for number in self.members:
            self.limit_link(number)
            self.begin_steps(number)
        self.run(steps * self._machines.step_s)
        return self

    def start_late(
        self, number: int, link_factor: float = 1, saved: Snapshot | None = None
    ) -> None:
        self.start_peer(number, saved=saved)
        self.limit_link(number, link_factor)
        self.begin_steps(number)

    def node(self, number: int) -> RoundNode:
        runner = self.members[number].runner
        assert isinstance(runner, StreamedRunner)
        return runner.node

    @property
    def model_bytes(self) -> float:
        return sum(link.model_bytes for link in self.transports.values())

    def counts(self, number: int) -> Counts:
        if self.members[number].runner is None:
            return Counts()
        node = self.node(number)
        heads = [*map(node.head_of, range(len(self._layout.fragments)))]
        changes = sum(head.serial_of(node.profile.author) for head in heads)
        return Counts(self.members[number].shared.steps, changes / len(heads))

    def intervals(self, seconds: float) -> list[float]:
        """Run on. Returns each peer's steps between averages."""
        before = {number: self.counts(number) for number in self.members}
        self.run(seconds)
        return self.intervals_since(before)

    def intervals_since(self, before: Mapping[int, Counts]) -> list[float]:
        intervals = []
        for number, (first_steps, first_rounds) in before.items():
            steps, rounds = self.counts(number)
            intervals.append((steps - first_steps) / max(1e-3, rounds - first_rounds))
        return intervals
