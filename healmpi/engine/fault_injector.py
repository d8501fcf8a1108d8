"""Injects the faults of the plan at the start of each cycle.

All ranks compute the same victims; a fault is carried out on the rank that hosts the victim.
"""

import functools
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import Any, Protocol

from healmpi.engine.guard import Guard
from healmpi.engine.population import Population
from healmpi.engine.recorder import Recorder
from healmpi.faults import behaviours, plan
from healmpi.faults.behaviours.behaviour import AttackGroup
from healmpi.faults.behaviours.models import SentModel
from healmpi.faults.boundary import START, FaultBoundary
from healmpi.faults.kinds import ATTACK_ENDED, RESTART, STATE, Byzantine
from healmpi.faults.node_ids import KnownIds
from healmpi.faults.restarts import Restarts

NewcomerHook = Callable[[int, int, int, KnownIds], None]
"""Receives a newcomer: its id, the tick, the cycle and the ids that it may know."""

RestartHook = Callable[[int, int, int, str, KnownIds], None]
"""Receives the same for a node that restarts, with what it restarts from before the ids."""


class RankKiller(Protocol):
    """Kills this rank when called."""

    def __call__(self) -> None: ...

    def with_node(self, node: int) -> Sequence[int]:
        """All nodes on the same rank as this node."""

    def is_first_survivor(self, live: Sequence[int]) -> bool:
        """Whether this rank hosts the first of these live nodes."""


class FaultInjector:
    """Carries out the fault plan on one rank.

    Kinds of faults act through its methods, see faults/kinds.py:Injector.

    on_newcomer: called when a node of this rank was replaced
    on_restart: called before a node of this rank restarts
    """

    def __init__(
        self,
        faults: plan.Plan,
        restarts: Restarts,
        population: Population,
        boundary: FaultBoundary,
        recorder: Recorder,
        guard: Guard,
    ):
        self._plan, self._population, self._boundary = faults, population, boundary
        self._recorder, self._guard = recorder, guard
        self._rank_killer: RankKiller | None = None
        self.on_newcomer: NewcomerHook = lambda node, tick, cycle, members: None
        self.restarts = restarts
        self.on_restart: RestartHook = lambda node, tick, cycle, source, members: None
        self._cycle = self._tick = 0
        # Victims of this cycle whose ranks are killed, with kind and point of the crash.
        self._killed = list[tuple[int, str, str]]()
        boundary.attackers.hubs_of = lambda node: population.nodes[node].overlay.hubs()
        boundary.attackers.base_of = population.base_of_updates
        boundary.attackers.topology = population.topology

    def kill_ranks_with(self, killer: RankKiller) -> None:
        """If a node crashes, kill its rank instead of isolating the node."""
        self._rank_killer = self._boundary.kill_rank = killer

    def begin_cycle(self, cycle: int, tick: int) -> None:
        """Carry out the faults that are due now, and prepare those due later in this cycle."""
        self._cycle, self._tick = cycle, tick
        boundary, attackers = self._boundary, self._boundary.attackers
        boundary.begin_cycle()
        for node in attackers.begin_cycle(cycle):
            self._population.nodes[node].overlay.set_byzantine(False)
            self._recorder.fault(tick, node, Byzantine.name, ATTACK_ENDED)
        if boundary.clock.away is not None:
            boundary.set_absent(boundary.clock.away(tick))
        if attackers.need_models:
            self._exchange_models()
        restarted = self._restart(self.restarts.take_due(cycle))
        # Only a cycle with faults goes through all nodes.
        has_faults = self._plan.has_faults(cycle)
        due = self._plan.due(cycle, self._surroundings(cycle, restarted)) if has_faults else []
        self.restarts.add(cycle, due)
        if 0 in self._population.hosted:
            for kind, text in plan.remarks(cycle, due):
                self._recorder.fault(tick, -1, kind, text)
        first = min(boundary.live, default=0) if self._rank_killer is not None else 0
        self._guard(lambda: plan.carry_out(due, self))
        if self._rank_killer is not None:
            self._kill_ranks(self._rank_killer, first)
        self._guard(attackers.decide)

    def _restart(self, due: dict[int, str]) -> Collection[int]:
        """Restart nodes, and return them. due: what each restarts from."""
        for node in due:
            self._boundary.restart(node)
        members = self._members() if due else KnownIds((), ())
        for node, source in due.items():
            self._guard(functools.partial(self._restart_node, node, source, members))
        return due.keys()

    def _members(self) -> KnownIds:
        return self._boundary.ids.members(self._boundary.live)

    def _restart_node(self, node: int, source: str, members: KnownIds) -> None:
        population = self._population
        if node in population.hosted:
            self.on_restart(node, self._tick, self._cycle, source, members)
        population.restart(node, source, members, self._cycle)
        if node in population.hosted:
            if source != STATE and self._boundary.attackers.alters_views(node):
                population.nodes[node].overlay.set_byzantine(True)
            detail = "from its state" if source == STATE else "by asking"
            self._recorder.fault(self._tick, node, RESTART, detail)

    def _exchange_models(self) -> None:
        """Give attackers the models that all nodes have sent in the last cycle."""
        attackers, nothing = self._boundary.attackers, list[dict[int, SentModel]]()
        mine = self._guard.value(attackers.sent_models, nothing)
        size = sum(one.altered.nbytes for group in mine for one in group.values())
        self._boundary.facts.add("adversary_bytes", size)
        sent = self._boundary.allgather(mine)
        self._guard(lambda: attackers.learn(sent))

    def _surroundings(self, cycle: int, restarted: Collection[int]) -> plan.Surroundings:
        """What the plan needs to know about the run to choose victims; the same on all ranks.

        restarted: nodes that are just back. Only a fixed server is sure to have kept its role.
        """
        outdated = () if self._population.topology.static else restarted
        hubs: list[int] = []
        if self._plan.needs_hubs(cycle):
            none: list[int] = []
            mine = self._guard.value(
                lambda: [node.id for node in self._population.standing() if node.is_hub], none
            )
            hubs = [
                hub
                for part in self._boundary.allgather(mine)
                for hub in part
                if hub not in outdated
            ]
        degrees: Counter[int] = Counter()
        if self._plan.needs_degrees(cycle):
            nobody: Counter[int] = Counter()
            present = self._boundary.ids.present
            known = self._guard.value(
                lambda: Counter(
                    peer for node in self._population.standing() for peer in set(present(node.view))
                ),
                nobody,
            )
            for part in self._boundary.allgather(known):
                degrees.update(part)
        return plan.Surroundings(sorted(self._boundary.live), sorted(hubs), degrees)

    def _kill_ranks(self, rank_killer: RankKiller, first: int) -> None:
        """Kill this rank if it hosts a victim. The first surviving rank records all victims.

        first: the first node that was alive before the faults of this cycle
        """
        killed, self._killed = self._killed, []
        mine = [
            node for node, _, point in killed if node in self._population.hosted and point == START
        ]
        survivors = self._boundary.survivors()
        if killed and not survivors and rank_killer.is_first_survivor([first]):
            # The last rank must survive to write the results, so only its nodes crash.
            self._boundary.kill_rank = None
            for node in mine:
                self._boundary.crash(node, True)
        elif mine:
            rank_killer()
        if rank_killer.is_first_survivor(survivors or [first]):
            for node, kind, point in killed:
                self._recorder.fault(self._tick, node, kind, f"rank killed, {point}")

    # The interface for kinds of faults, see faults/kinds.py:Injector.

    @property
    def nodes(self) -> int:
        return len(self._population.incarnation)

    @property
    def regions(self) -> Sequence[str]:
        links = self._boundary.clock.links
        return [] if links is None else links.region_names()

    def crash(self, node: int, kind: str, detail: str) -> None:
        hosted = node in self._population.hosted
        together: Sequence[int] = (node,)
        if self._rank_killer is not None:
            together = self._rank_killer.with_node(node)
            self._killed.append((node, kind, detail))
        if detail != START:
            self._boundary.crash_at(node, detail, hosted, together)
            return
        for one in together:
            # `_kill_ranks` kills the rank later, when all faults of the cycle are known.
            self._boundary.crash(one, hosted and self._rank_killer is None)
        if hosted and self._rank_killer is None:
            self._recorder.fault(self._tick, node, kind, detail)

    def replace(self, nodes: Sequence[int], kind: str) -> None:
        for node in nodes:
            self._boundary.replace(node, self._tick)
        # The views of newcomers have only nodes that are there after this cycle's faults.
        members = self._members()
        for node in nodes:
            if self._population.replace(node, members, self._cycle):
                self.on_newcomer(node, self._tick, self._cycle, members)
                incarnation = self._population.incarnation[node]
                self._recorder.fault(self._tick, node, kind, f"incarnation {incarnation}")

    def lose_messages(self, share: float) -> None:
        self._boundary.lose_messages(share)

    def partition(self, sides: Sequence[int | None]) -> None:
        self._boundary.partition(sides)

    def make_byzantine(self, nodes: Sequence[int], event: Any) -> None:
        hosted = [node for node in nodes if node in self._population.hosted]
        self._boundary.attackers.add(hosted, event.behaviour, self._attack_group(nodes, event))
        for node in hosted:
            overlay = self._population.nodes[node].overlay
            overlay.set_byzantine(behaviours.alters_views(event.behaviour))
            self._recorder.fault(self._tick, node, Byzantine.name, event.behaviour)

    def _attack_group(self, nodes: Sequence[int], event: Any) -> AttackGroup:
        kinds = behaviours.kinds_of(event.behaviour)
        return AttackGroup(
            nodes=tuple(self._boundary.ids.ids_at(nodes)),
            size=self._population.topology.view_size,
            until=max(event.cycle, event.last_cycle),
            live=len(self._boundary.live),
            strength=event.strength,
            whole_model=event.whole_model or any(kind.whole_model for kind in kinds),
            knowledge=event.knowledge,
            when=event.when,
            sends_updates=self._population.sends_updates,
        )
