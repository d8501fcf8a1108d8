"""Simulated peers on the links and machines of a race, and under its fault plan.

A *node* is a place in the race, with its data, link and speed. A peer's number is its address. As in
a run, a newcomer of churn adds the number of nodes to that of its predecessor.
"""

import collections
from collections.abc import Sequence
from typing import Any

import numpy as np
from racing.entrant import Entrant
from racing.trainer import Trainer
from testbed.shrunk import standing_for

from healmpi.clocks.choose import links_of, machines_of
from healmpi.faults import plan
from healmpi.faults.kinds import ASK
from healmpi.faults.restarts import Restarts
from healmpi.peer.protocol.averaging.streamed import StreamedRunner
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.simulation.network import SimulatedLink, ticks
from healmpi.peer.simulation.team import SimulatedTeam
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.runs.preparation import Prepared
from healmpi.transport.clock import TICKS_IN_S

CYCLE_S = 1.0
"""Faults happen at multiples of this, as they do for the all-reduce."""

WAKE_S = 0.025
JOIN_TIMEOUT_S = 60


class RaceLink(SimulatedLink):
    _network: RacingTeam

    def _rate_to(self, target: int) -> float:
        team = self._network
        if not team.has_begun:
            return super()._rate_to(target)
        return TICKS_IN_S * team.links.up_rate(self._number % team.nodes, target % team.nodes)

    def _draw_latency(self, receiver: SimulatedLink) -> int:
        """The wait for the receiver's next wake is a part of the latency."""
        team = self._network
        source = self._number % team.nodes
        target = receiver._number % team.nodes
        return max(1, team.links.draw_latency(source, target, team.rng) - team.wake_ticks // 2)


class RacingTeam(SimulatedTeam):
    """The first peers join off the clock, since the other entrants all begin with the model too."""

    _transport_type = RaceLink

    def __init__(self, race: Prepared, entrant: Entrant):
        config = race.config
        seed = config.run.seed
        layout = _layout_of(race)
        super().__init__(entrant.options, seed, layout.size, len(layout.fragments), self._learn)
        self._layout = layout
        self.scale = layout.scale
        self.wake_ticks = ticks(WAKE_S)
        self._race = race
        self._entrant = entrant
        self.nodes: int = config.run.nodes
        links = links_of(config, layout.size)
        assert links is not None
        self.links = links
        self.regions = links.region_names()
        self._machines = machines_of(config)
        events = config.fault_events()
        self._faults = plan.Plan(events, seed, False, CYCLE_S, self.nodes, config.path_of)
        self._restarts = Restarts(CYCLE_S)
        self.has_begun = False
        # By node:
        self._numbers = [*range(self.nodes)]
        self._lives = collections.Counter[int]()
        self._trainers: dict[int, Trainer] = {}
        self._checkpoints: dict[int, Snapshot] = {}

    @property
    def live(self) -> list[int]:
        return sorted(number % self.nodes for number in self.members)

    def averaged_model(self, node: int) -> np.ndarray:
        """The last one that a live node has, without its own steps since."""
        replica = self.members[self._numbers[node]].replica
        if replica.runner is not None:
            return np.concatenate(replica.runner.common)
        assert replica.start is not None
        return np.concatenate(replica.start.fragments)

    def line_up(self) -> None:
        """Raises TimeoutError."""
        founder = min({*range(self.nodes)} - self.links.unreachable)
        for node in range(self.nodes):
            self._start_peer(node, through=[] if node == founder else [founder])
        while not all(loop.is_in_team for loop in self.loops.values()):
            if self.now > ticks(JOIN_TIMEOUT_S):
                raise TimeoutError(f"the peers have not joined within {JOIN_TIMEOUT_S} s")
            self.run(CYCLE_S)
        self.has_begun = True
        for node in range(self.nodes):
            self._begin_steps(node)

    def run_cycle(self, cycle: int) -> None:
        self.apart = set()
        self.loss = self._race.config.network.loss
        for node, source in self._restarts.take_due(cycle).items():
            self._restart(node, has_state=source != ASK)
        hubs = self._chief_hubs() if self._faults.needs_hubs(cycle) else []
        due = self._faults.due(cycle, plan.Surroundings(self.live, hubs))
        self._restarts.add(cycle, due)
        plan.carry_out(due, self)
        self.run(CYCLE_S)

    def _chief_hubs(self) -> list[int]:
        """The leader and the busiest hubs, but no more nodes than the other entrants lose."""
        runners = (member.runner for member in self.members.values())
        views = (runner.node.view for runner in runners if isinstance(runner, StreamedRunner))
        view = max(views, key=lambda view: len(view.members))
        ranked = dict.fromkeys([view.leader, *sorted(view.hubs, key=view.part_of, reverse=True)])
        dose = max(event.dose for event in self._race.config.fault_events()) or self.nodes
        return sorted(number % self.nodes for number in [*ranked][:dose])

    # The life of a peer.

    def _start_peer(self, node: int, through: Sequence[int]) -> None:
        self.add(
            self._numbers[node],
            through,
            step_s=None,
            listens=node not in self.links.unreachable,
            saved=self._checkpoints.get(node),
            waits=self._entrant.waits,
        )

    def _new_model(self, number: int, start: float | np.ndarray) -> BorrowedModel:
        node = number % self.nodes
        self._lives[node] += 1
        trainer = self._trainers[node] = Trainer(self._race, self._entrant, node, self._lives[node])
        return BorrowedModel(trainer.module, optimizer=trainer.optimizer)

    def _begin_steps(self, node: int) -> None:
        """The simulator computes a step when it ends, so the loop pauses for the first."""
        number = self._numbers[node]
        self.transports[number].download_bytes_in_s = TICKS_IN_S * self.links.down_rate(node)
        work = self._machines.work(node, self._race.config.learner.batch_size)
        self.at(self.now + work, self.step_s.update, {number: work / TICKS_IN_S})

    def _learn(self, number: int) -> None:
        self._trainers[number % self.nodes].step()

    def _restart(self, node: int, has_state: bool) -> None:
        if not has_state:
            self._checkpoints.pop(node, None)
        others = sorted({*range(self.nodes)} - self.links.unreachable - {node})
        self._start_peer(node, through=[self._numbers[other] for other in others])
        self._begin_steps(node)

    # What the fault plan calls (healmpi/faults/kinds.py:Injector).

    def crash(self, node: int, kind: str, detail: str) -> None:
        """As in a run, the victim falls silent, and no closed connection tells the others."""
        number = self._numbers[node]
        if self.members[number].runner is not None:
            self._checkpoints[node] = self.saved(number)
        self.kill(number)

    def replace(self, nodes: Sequence[int], kind: str) -> None:
        for node in nodes:
            self.kill(self._numbers[node])
            self._numbers[node] += self.nodes
        for node in nodes:
            self._restart(node, has_state=False)

    def lose_messages(self, share: float) -> None:
        self.loss = 1 - (1 - self.loss) * (1 - share)

    def partition(self, sides: Sequence[int | None]) -> None:
        if None in sides:
            raise ValueError("peers cannot race in a partition with a bridge")
        self.apart = {number for number, side in zip(self._numbers, sides, strict=True) if side}

    def make_byzantine(self, nodes: Sequence[int], event: Any) -> None:
        raise ValueError("peers cannot race with Byzantine nodes")


def _layout_of(race: Prepared) -> Layout:
    """The race's model, in the fragments of one that has its size on the links."""
    assert race.learner is not None
    values = round(1e6 * race.config.network.model_mb / np.float32().itemsize)
    real = Layout.of(values, 0, {})
    small = Layout.of(race.model_size, 0, race.learner.places, len(real.fragments))
    return standing_for(values, small._replace(window=real.window))
