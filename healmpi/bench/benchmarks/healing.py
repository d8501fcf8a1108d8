"""Benchmark `healing`: the time that new hubs need after the death of the old ones.

The hubs agree on a group, create its communicator, and average. They use healmpi's protocol
(algorithms/heal/agreement.py) and transport. The variant "agreement" ends when the group is agreed
on. The time until a death is noticed depends on timeouts and is not included;
jobs/benchmarks/healing.py measures it by killing ranks.
"""

from collections.abc import Callable, Sequence
from typing import Any

from healmpi.algorithms.heal.agreement import Agreement
from healmpi.bench.benchmarks.average import AverageCase, Healmpi
from healmpi.bench.benchmarks.communicator import Create
from healmpi.bench.benchmarks.messages import Latency
from healmpi.bench.buffers import WORD_BYTES, HostMemory
from healmpi.bench.case import MODEL_BYTES, Bound, Case, Setting, Traffic
from healmpi.bench.shared import TransportNode
from healmpi.node import Action, EnterGroup, GroupAveraged, GroupReport, Overlay

HOPS = 3
"""Consecutive messages of an agreement: proposal, promise, commit."""


class _Hubs(Overlay):
    """An overlay in which every node considers all nodes hubs."""

    def __init__(self, nodes: int):
        self._all = tuple(range(nodes))

    def hubs(self) -> tuple[int, ...]:
        return self._all


class Agree(AverageCase):
    """Measures the time until all members know that they form a group."""

    benchmark, variant, awaits = "healing", "agreement", "a hub to answer"

    def __init__(self, ranks: int, size: int = 0, needs: Sequence[Case] = ()):
        super().__init__(size, ranks, needs or [Latency(HostMemory(), WORD_BYTES)])

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._node = TransportNode(comm, timeout_s, self._floats)
        self._overlay = _Hubs(self.key.ranks)

    def fill(self, first: int) -> None:
        super().fill(first)
        self._first, self._groups = first, []  # type: int, list[tuple[int, ...]]

    def step(self, place: int) -> None:
        node, transport, me = self._node, self._node.transport, self.rank
        hub = Agreement(me, self.key.ranks, 1, self._overlay)
        actions: list[Action] = hub.begin(
            node.now, self._first + place, self._vectors[place], 1, self._floats
        )
        while not self._is_done(actions):
            transport.act(me, node.now, actions)
            closed = transport.advance(node.now, hub.wake)
            now = node.now = closed.tick
            actions = [
                one
                for _, event in closed.outcomes
                if isinstance(event, GroupAveraged)
                for one in hub.averaged(event)
            ]
            if me in closed.inbox:
                actions += hub.receive(now, closed.inbox[me])
            if hub.wake <= now:
                actions += hub.alarm(now)
        self._results.append(hub.result)

    def _is_done(self, actions: Sequence[Action]) -> bool:
        """Return whether the step is complete. All members reach this point in the same tick."""
        self._groups += [one.members for one in actions if isinstance(one, EnterGroup)]
        return any(isinstance(one, EnterGroup | GroupReport) for one in actions)

    def check(self, first: int) -> str:
        whole = tuple(range(self.key.ranks))
        wrong = [number for number, members in enumerate(self._groups, first) if members != whole]
        if wrong or len(self._groups) != self.steps:
            attempt = wrong[0] if wrong else first + len(self._groups)
            return f"the hubs did not agree on a single group with all hubs in attempt {attempt}"
        return super().check(first) if self._floats else ""

    def close(self) -> None:
        self._node.close()

    def bound(self, least: Callable[[Case], float]) -> Bound:
        # The first rank has the smallest id, so it proposes the group, also to the last rank.
        what = "three consecutive messages of 8 bytes"
        return Bound(HOPS * least(self.needs[0]), what)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(HOPS)


class Heal(Agree):
    """Measures the time until all members have the average."""

    variant = "to the first average"

    def __init__(self, ranks: int, size: int):
        super().__init__(ranks, size, [Agree(ranks), Create(ranks), Healmpi(size, ranks)])
        self.steps = min(self.steps, 8)  # each step creates a communicator

    def _is_done(self, actions: Sequence[Action]) -> bool:
        super()._is_done(actions)
        return any(isinstance(one, GroupReport) for one in actions)

    def check(self, first: int) -> str:
        for _ in range(2):  # communicators are kept for one cycle without use
            self._node.transport.end_cycle(self._node.now)
        return super().check(first)

    def bound(self, least: Callable[[Case], float]) -> Bound:
        return Bound(
            sum(map(least, self.needs)), "agreement, creation and average, measured separately"
        )

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        parts = [case.traffic(hosts) for case in self.needs]
        return Traffic(sum(one.trips for one in parts), sum(one.bytes for one in parts))


def cases(setting: Setting) -> Sequence[Case]:
    """All variants, for all ranks."""
    ranks, sizes = setting.size, setting.sizes_or(MODEL_BYTES)
    return [Agree(ranks), *(Heal(ranks, size) for size in sizes)]
