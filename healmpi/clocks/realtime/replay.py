"""Recomputes a real-time run from its journals, without MPI and without a clock.

Each node receives the same events as in the run and must end up with the same models. The nodes
take turns: each proceeds until it needs a message that has not been sent yet. Trainings and
averages are computed anew, so if all models match bit by bit, every average of the run was correct.
`healmpi replay` uses this.
"""

import operator
import zlib
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

import numpy as np

from healmpi.clocks.realtime.journal import OF_MESSAGE, Code, Entry, pace_of
from healmpi.config.configuration import Config
from healmpi.engine.population import Population
from healmpi.faults.kinds import ASK, STATE
from healmpi.faults.node_ids import KnownIds, NodeIds
from healmpi.learning.learners.learner import Learner, TrainJob, TrainResult
from healmpi.messages import Message
from healmpi.network.links import Links
from healmpi.node import (
    CycleStarted,
    EnterGroup,
    Event,
    GroupAbandoned,
    GroupAveraged,
    Step,
    Train,
    Trained,
    Uploading,
)
from healmpi.node.pace import Pace
from healmpi.transport.realtime_groups import averaged

MOST_KEPT = 1000
"""Number of unreceived messages that are kept for each pair of nodes. Older ones count as lost."""

_as_listed = operator.attrgetter("source", "cycle", "tick", "kind", "number")


@dataclass(slots=True)
class Findings:
    """What a replay has found.

    - events: number of events that were replayed
    - left: number of events that could not be replayed, because they depend on events that are
      missing from the journals
    - models: (cycle, node) -> CRC-32 of the model, for each model that the run evaluated
    """

    events: int = 0
    left: int = 0
    models: dict[tuple[int, int], int] = field(default_factory=dict)


class Replay:
    """All nodes of a run, in one process.

    - pace: the expected durations that the run used
    - kinds: number of a message kind in the journals -> its number in this process
    - links: the emulated ones, whose rates and firewalls the nodes have known
    """

    def __init__(
        self,
        config: Config,
        learner: Learner | None,
        pace: Pace,
        kinds: Mapping[int, int],
        links: Links | None = None,
    ):
        self._config, self._learner, self._kinds = config, learner, kinds
        # The attributes of a transport that Population needs.
        clock = SimpleNamespace(pace=pace, links=links)
        self._ids = NodeIds(config.run.nodes, config.chosen.renews_ids)
        transport: Any = SimpleNamespace(clock=clock, ids=self._ids, isolated=frozenset())
        self.population = Population(config, range(config.run.nodes), learner, transport)
        self._waiting: dict[int, deque[Entry]] = defaultdict(deque)
        # (source, target) -> messages that have not been received yet
        self._sent: dict[tuple[int, int], list[Message]] = defaultdict(list)
        self._wanted: dict[int, TrainJob] = {}
        self._trained: dict[int, TrainResult] = {}
        # epoch -> member -> its vector and what it knows of the group
        self._groups: dict[int, dict[int, EnterGroup]] = defaultdict(dict)
        self.findings = Findings()

    def play(self, journals: Iterable[Iterable[Entry]]) -> Findings:
        """Replay the journals of all ranks."""
        for journal in journals:
            for entry in journal:
                self._waiting[entry.node].append(entry)
        moved = True
        while moved:
            moved = False
            for queue in self._waiting.values():
                while queue and self._plays(queue[0]):
                    queue.popleft()
                    self.findings.events += 1
                    moved = True
        self.findings.left = sum(map(len, self._waiting.values()))
        return self.findings

    def _plays(self, entry: Entry) -> bool:
        """Replay an entry. Returns False if something that it needs is still missing."""
        code, node, tick, more = entry
        if code is Code.RECEIVED:
            messages = self._messages(node, more)
            return messages is not None and self._pass_event(node, Step(tick, messages))
        if code is Code.AVERAGED:
            event = self._averaged(node, tick, more[0])
            return event is not None and self._pass_event(node, event)
        if code is Code.WORKED:
            return self._work(node, *more)
        if code is Code.TRAINED:
            result = self._trained.pop(node)
            cast(Learner, self._learner).received(node)
            return self._pass_event(node, Trained(tick, result.model, result.steps, result.loss))
        if code is Code.DIED:
            return True
        if code is Code.REPLACED:
            self._ids.replace(node, tick)
            self.population.replace(node, KnownIds.of_numbers(more[1:]), more[0])
        elif code is Code.RESTARTED:
            source = ASK if more[1] else STATE
            self.population.restart(node, source, KnownIds.of_numbers(more[2:]), more[0])
        elif code is Code.RETURNED:
            self.population.incarnation[node] = more[0]
            if self._ids.renews:
                self._ids.newcomers[node] = more[1], tick
        elif code is Code.PACED:
            self.population.nodes[node].set_pace(pace_of(more))
        elif code is Code.EVALUATED:
            model = self.population.nodes[node].model
            assert model is not None and self._learner is not None
            model = self._learner.completed(self._learner.whole(node, model))
            self.findings.models[more[0], node] = zlib.crc32(model.data)
        elif code is Code.SERVED:
            self.findings.models.pop((more[0], node), None)
        elif code is Code.UPLOADING:
            return self._pass_event(node, Uploading(tick, more[0]))
        elif code is Code.BEGUN:
            return self._pass_event(node, CycleStarted(tick, more[0], bool(more[1])))
        else:
            return self._pass_event(node, GroupAbandoned(tick, more[0]))
        return True

    def _pass_event(self, node: int, event: Event) -> bool:
        one = self.population.nodes[node]
        if isinstance(event, Trained):
            one.training = False
        actions = one.handle(self.population.unpacked(node, event))
        codec = self.population.codec
        for action in actions if codec is None else codec.encode(node, actions):
            if isinstance(action, Message):
                kept = self._sent[action.source, action.target]
                kept.append(action)
                del kept[:-MOST_KEPT]
            elif isinstance(action, Train):
                one.training = True
                self._wanted[node] = TrainJob(
                    node, self.population.incarnation[node], one.cycle, *action
                )
            elif isinstance(action, EnterGroup):
                self._groups[action.epoch][node] = action
        return True

    def _messages(self, node: int, more: Sequence[int]) -> list[Message] | None:
        """Take the messages that a RECEIVED entry lists; None if one has not been sent yet."""
        found: list[tuple[list[Message], Message]] = []
        taken: set[int] = set()
        for place in range(0, len(more), OF_MESSAGE):
            source, cycle, tick, kind, number = more[place : place + OF_MESSAGE]
            kept = self._sent[source, self._ids.id_at(node)]
            listed = source, cycle, tick, self._kinds[kind], number
            fitting = (one for one in kept if _as_listed(one) == listed and id(one) not in taken)
            one = next(fitting, None)
            if one is None:
                return None
            taken.add(id(one))
            found.append((kept, one))
        for kept, one in found:
            kept[:] = [other for other in kept if other is not one]
        return [one for _, one in found]

    def _work(self, node: int, incarnation: int, cycle: int) -> bool:
        job = self._wanted.get(node)
        if job is None or (job.incarnation, job.cycle) != (incarnation, cycle):
            return False
        (self._trained[node],) = cast(Learner, self._learner).train([job])
        return True

    def _averaged(self, node: int, tick: int, epoch: int) -> GroupAveraged | None:
        """The outcome of a hub group; None if a member has not entered it yet."""
        came = self._groups[epoch]
        group = came[node]
        members = self._ids.places_of(group.members)
        if any(member not in came for member in members):
            return None
        result, refused = averaged(
            group,
            [came[member].vector for member in members],
            self._config.chosen.average.among_hubs,
        )
        return GroupAveraged(tick, epoch, result, len(group.members), refused, group.packed)


def differences(
    findings: Findings, crc: np.ndarray, cycles: Sequence[int]
) -> list[tuple[int, int]]:
    """The (cycle, node) pairs whose models differ from those of the run.

    Models that are not in the results are removed from the findings.

    - crc: uint32 [cycles, nodes], CRC-32 from the results; 0 where it is unknown
    - cycles: the cycle of each row of crc
    """
    row_of = {cycle: row for row, cycle in enumerate(cycles)}
    known = {key: int(crc[row_of[key[0]], key[1]]) for key in findings.models if key[0] in row_of}
    findings.models = {key: found for key, found in findings.models.items() if known.get(key)}
    return sorted(key for key, found in findings.models.items() if known[key] != found)
