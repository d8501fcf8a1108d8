"""Runs Elevator's nodes without a host or MPI, to test the overlay at the published sizes."""

from __future__ import annotations

import random

from support.overlay import graph_measures

from healmpi import streams
from healmpi.overlay.elevator.node import ElevatorNode, ElevatorSettings, RandomKeys


class Fleet:
    """`n` Elevator nodes. `lockstep` and `in_turns` are two ways to execute a cycle."""

    def __init__(self, n: int, c: int, h: int, seed: int, **settings):
        self.n, self.seed, self.cycle, self.born = n, seed, 0, 0
        self.settings = ElevatorSettings(c, h, **settings)
        self.nodes: dict[int, ElevatorNode] = {}
        for node in range(n):
            self.join(node, range(n))

    def join(self, node: int, known) -> None:
        rng = streams.picker(self.seed, "fleet", node, self.born)
        others = [peer for peer in sorted(known) if peer != node]
        view = rng.sample(others, min(len(others), self.settings.view_size))
        self.nodes[node] = ElevatorNode(node, self.settings, view, RandomKeys.of(self.seed))

    def lockstep(self) -> None:
        """Execute a cycle in which all nodes act on the views of the previous one, as in lockstep."""
        self.cycle += 1
        inbox: dict[int, list] = {}
        for tick in range(ElevatorNode.ticks + 1):
            out = []
            for node in sorted(self.nodes):
                overlay = self.nodes[node]
                out += overlay.receive(tick, inbox.get(node, ()))
                if tick in overlay.offsets:
                    out += overlay.advance(tick, tick, self.cycle)
            inbox = {}
            for message in out:
                inbox.setdefault(message.target, []).append(message)

    def in_turns(self) -> None:
        """Execute a cycle in which nodes act one after another, in random order, on the newest
        views.
        """
        self.cycle += 1
        order = sorted(self.nodes)
        random.Random(f"{self.seed}/{self.cycle}").shuffle(order)
        for node in order:
            overlay = self.nodes[node]
            for offset in overlay.offsets:
                for message in overlay.advance(offset, offset, self.cycle):
                    if message.target in self.nodes:
                        overlay.receive(
                            offset, self.nodes[message.target].receive(offset, [message])
                        )

    def views(self) -> dict[int, tuple[int, ...]]:
        return {node: overlay.view for node, overlay in self.nodes.items()}

    def hubs(self) -> list[int]:
        return graph_measures.hubs(self.views())

    def until_hubs(self, step, count: int, most: int) -> int:
        """Return the number of cycles until every view contains `count` hubs, or most + 1."""
        for cycle in range(1, most + 1):
            step()
            if len(self.hubs()) >= count:
                return cycle
        return most + 1
