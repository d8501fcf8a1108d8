"""The host of one rank in real time: ranks never wait for each other.

Trainings are done between messages, and a crash can kill the rank.

Models are evaluated, and the state is saved, in pauses of the run. The first rank decides when, as
with the other clocks, and announces the pause some cycles ahead. Any rank can request a pause if it
keeps too many models for evaluation. At the end of the announced cycle all ranks meet. They receive
all messages that are under way, complete the trainings that have begun, and evaluate models. Then
the run's time continues where it stopped, in this process or in one that resumes the run.

If the run stops after ranks have died, a survivor saves a state in their place (`state_of_dead`).
When it resumes, newcomers replace the nodes of those ranks, as in churn.
"""

from __future__ import annotations

import math
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from healmpi.clocks.realtime.deferred_evaluation import DeferredEvaluation
from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.clocks.realtime.training import RealTimeSchedule, TrainingQueue
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.clocks.simulated.host import SimulatedHost
from healmpi.config.configuration import Config
from healmpi.engine.checkpoints.redistribution import has_died
from healmpi.engine.end_of_cycle import Watch
from healmpi.engine.guard import RunFailed
from healmpi.engine.recorder import Sink
from healmpi.engine.stop_conditions import GO_ON, REJOIN, SAVE, Saver
from healmpi.faults.kinds import ASK, Byzantine, Churn
from healmpi.learning.learners.learner import Learner, TrainJob, TrainResult
from healmpi.node import Action, Event, GroupReport, Node
from healmpi.pace import Pace
from healmpi.transport.clock import TICKS_IN_S, Clock, RealTimeClock, WallClock
from healmpi.transport.interface import blocks, nothing

AHEAD_S = 0.3
"""Minimum time between the arrival of the announcement of a pause and the pause."""


class RealTimeHost(SimulatedHost):
    """Runs the nodes of one rank. The first arguments are those of Host.

    - journal: records the events of the nodes, for `healmpi replay`; None if the run has no journal
    - settle: evaluates models and writes rows with their accuracies
    - write: writes rows that the sink has kept back; returns whether there were any
    """

    end_of_cycle_type = DeferredEvaluation

    def __init__(
        self,
        config: Config,
        transport: RealTimeTransport,
        hosted: range,
        learner: Learner | None,
        sink: Sink,
        watch: Watch,
        saver: Saver | None = None,
        journal: Journal | None = None,
        settle: Callable[[DeferredEvaluation], None] = lambda end: None,
        write: Callable[[], bool] = nothing,
    ):
        self._journal = journal
        super().__init__(config, transport, hosted, learner, sink, watch, saver)
        end, clock = self.end_of_cycle, transport.clock
        assert isinstance(end, DeferredEvaluation) and isinstance(clock, RealTimeClock)
        of_ranks = blocks(config.run.nodes, transport.size)
        end.journal = journal
        end.lost_nodes = lambda: {node for rank in transport.ranks.dead for node in of_ranks[rank]}
        self._inner, self._watch, self._saver = transport, clock.watch, saver
        self._deferred, self._settle, self._write = end, settle, write
        self._decision = GO_ON
        # node -> its incarnation and pace when the pace was last set
        self._paces: dict[int, tuple[int, Pace]] = {}
        self._returning: list[int] = []  # nodes of ranks that had died, until they are replaced
        self._queue: TrainingQueue | None = None
        if learner is not None:
            assert isinstance(self._schedule, RealTimeSchedule)
            parts = learner, clock.watch, self._schedule, self._recorder, journal
            self._queue = TrainingQueue(*parts, self._is_batched)
        if config.faults.real:
            killer = RankKiller(transport.rank, transport.size, config.run.nodes, clock.watch)
            killer.journal = journal
            self._injector.kill_ranks_with(killer)
        if journal is not None:
            self._injector.on_newcomer = lambda node, tick, cycle, known: journal.put(
                Code.REPLACED, node, tick, (cycle, *known)
            )

    def _make_schedule(self) -> RealTimeSchedule:
        assert isinstance(self._clock, RealTimeClock)
        return RealTimeSchedule(self._clock, self._samples, self._is_batched)

    def _before_restart(
        self, node: int, tick: int, cycle: int, source: str, known: Sequence[int]
    ) -> None:
        if self._queue is not None:
            self._queue.cancel(node)
        super()._before_restart(node, tick, cycle, source, known)
        self._paces.pop(node, None)
        if self._journal is not None:
            more = (cycle, 1, *known) if source == ASK else (cycle, 0)
            self._journal.put(Code.RESTARTED, node, tick, more)

    def run(self) -> None:
        self._inner.begin(self._tick)
        super().run()

    def _run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Adapt the timeouts of the nodes to the network, then run the cycle."""
        returning, self._returning = self._returning, []
        for identity in sorted(self._transport.remaining.intersection(returning)):
            self._guard(lambda: self._injector.replace(identity, Churn.name))  # noqa: B023
        pace, population = self._inner.adapt(), self.population
        for node in population.standing():
            wanted = population.incarnation[node.id], pace
            if self._paces.get(node.id) != wanted:
                self._paces[node.id] = wanted
                self._guard(lambda: node.set_pace(pace))  # noqa: B023 - called immediately
                if self._journal is not None:
                    self._journal.put(Code.PACED, node.id, tick, pace)
        return super()._run_cycle(cycle, tick, learns)

    def _carry_out(self, node: Node, tick: int, action: Action) -> None:
        super()._carry_out(node, tick, action)
        # A hub that averages alone counts as a recovery only if the run is meant to have one hub.
        if isinstance(action, GroupReport) and (
            action.outcome == "averaged"
            or (action.outcome == "solo" and self._config.hubs_wanted == 1)
        ):
            self._inner.note_average(tick, action)

    def _choose_participants(self) -> None:
        """Keep all nodes eligible, so that the choice does not depend on the timing of crashes."""

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        if self._journal is not None:
            self._journal.event(node.id, event)
        super()._handle(node, tick, event)

    # Pauses.

    def _save_or_stop(self, cycle: int) -> float:
        """Pause if one is due after this cycle."""
        ranks = self._inner.ranks
        if ranks.pause is None and self._wants_pause(cycle):
            # A late rank must not choose a cycle that the others have already completed.
            behind = max(0, self._watch.now() - self._tick) + AHEAD_S * TICKS_IN_S
            behind += self._inner.adapt().hop
            pause = cycle + 1 + math.ceil(behind / self._clock.period)
            if pause < self._budget.last_cycle:
                ranks.announce_pause(pause)
        if ranks.pause is None or cycle < ranks.pause:
            return 0.0
        if cycle > ranks.pause:
            text = (
                f"the rank is too busy or was cut off: it was already in cycle {cycle} when it "
                f"was told to pause after cycle {ranks.pause}"
            )
            self._guard(lambda: _fail(text))
            return 0.0
        return self._pause(cycle)

    def _wants_pause(self, cycle: int) -> bool:
        saver = self._saver
        if saver is not None and self._inner.rank == self._inner.ranks.first:
            saver.stopper.owed_s = self._deferred.owed_s
            self._decision = saver.stopper.decide(cycle)
            # Only a run that stops can save a state in place of dead ranks.
            if (self._decision == SAVE and self._inner.ranks.dead) or (
                self._decision in (SAVE, REJOIN) and self._cannot_save
            ):
                self._decision = GO_ON
        return self._decision != GO_ON or self._deferred.is_full

    @property
    def _cannot_save(self) -> bool:
        """Whether newcomers cannot take the place of dead ranks.

        The victims of the fault plan must stay dead, and the state of a dead rank's attackers is
        lost.
        """
        config = self._config
        has_attack = any(event.kind == Byzantine.name for event in config.fault_events())
        return config.faults.real or (has_attack and bool(self._inner.ranks.dead))

    def _pause(self, cycle: int) -> float:
        """Pause the run to evaluate models, then save the state or stop if that was decided.

        Returns the seconds that saving took. Raises RunFailed or Stopped.
        """
        self._inner.halt()
        if self._inner.ranks.stopped:
            # Another rank has failed in the meantime.
            self._guard.fail_together()
        if self._queue is not None:
            self._guard(self._queue.finish)
        self._guard(lambda: self._settle(self._deferred))
        decision, self._decision = self._decision, GO_ON
        found = self._inner.allgather((decision, self._cannot_save, bool(self._inner.ranks.dead)))
        decision, cannot_save, has_dead = map(max, zip(*found, strict=True))
        if decision == SAVE and has_dead:
            decision = GO_ON
        if decision != GO_ON and cannot_save:
            reason = "" if self._saver is None else self._saver.stopper.reason
            text = (
                f"stopped after cycle {cycle} ({reason}): "
                "the state cannot be saved, since ranks were killed"
            )
            self._guard(lambda: _fail(text))
            self._guard.fail_together()
        return self._checkpointing.end_cycle(cycle, self.state, decision)

    # Training.

    def _use_idle_time(self) -> bool:
        """Do one optimizer step, or write rows. Returns whether there was anything to do."""
        queue, isolated = self._queue, self._transport.isolated
        # After a failure return True, so that the host takes notice of it.
        return self._guard.value(
            lambda: (queue is not None and queue.work(isolated)) or self._write(), True
        )

    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        assert self._queue is not None
        self._queue.add(job, tick)

    def _train_now(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        raise AssertionError("in real time all trainings are queued")

    # Checkpoints.

    def state(self) -> dict[str, Any]:
        assert isinstance(self._clock, RealTimeClock)
        journal = None if self._journal is None else self._journal.state()
        real_time = self._clock.state(), journal
        return super().state() | {"real_time": real_time, "remaining": self._transport.remaining}

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        """Resume as Host.resume does, and restore the journal, which can raise OSError."""
        mine = self.population.hosted if has_died(state) else state.get("returning", ())
        self._returning = [node for nodes in self._inner.allgather(mine) for node in nodes]
        if has_died(state):
            self._next_cycle, self._tick = cycle + 1, state["tick"]
            self.population.incarnation = state["incarnation"]
            self._injector.restarts.pending = state.get("restarts", {})  # since format 5
            for node in set(range(self._config.run.nodes)) - state["remaining"]:
                self._transport.crash(node, node in self.population.hosted)
            self._inner.facts.counts.update(state["facts_of_death"])
            if self._ledger is not None:
                self._ledger.restore({})
        else:
            super().resume(cycle, state)
        self._injector.restarts.lose_states(self._returning)
        if self._journal is not None:
            self._journal.restore(state["real_time"][1])
            for node in mine:
                life = self.population.incarnation[node]
                self._journal.put(Code.RETURNED, node, self._tick, [life])


def state_of_dead(
    state: dict[str, Any], journal: tuple[int, int] | None, facts: Mapping[str, Any]
) -> dict[str, Any]:
    """The state with which a rank that has died can resume.

    - state: that of a surviving host
    - journal: the length of the dead rank's journal; None if the run has no journal
    - facts: facts about its death, for the results
    """
    return {
        "tick": state["tick"],
        "remaining": state["remaining"],
        "restarts": state["restarts"],
        "incarnation": state["population"]["incarnation"],
        "real_time": (state["real_time"][0], journal),
        "facts_of_death": dict(facts),
    }


def clock_of_state(clock: Clock, state: dict[str, Any]) -> Clock:
    """The clock with which a run resumes.

    state: the state of a host, from a checkpoint
    """
    return clock.resumed(state["real_time"][0]) if isinstance(clock, RealTimeClock) else clock


def _fail(text: str) -> None:
    raise RunFailed(text)


class RankKiller:
    """Kills this rank when called: if the fault plan crashes a node, all nodes of its rank die.

    - nodes: number of nodes in the run
    - journal: records the time of death
    """

    def __init__(self, rank: int, ranks: int, nodes: int, watch: WallClock):
        self._rank, self._blocks, self._watch = rank, blocks(nodes, ranks), watch
        self.journal: Journal | None = None

    def with_node(self, node: int) -> range:
        """All nodes on the same rank as this node."""
        return next(block for block in self._blocks if node in block)

    def is_first_survivor(self, live: Sequence[int]) -> bool:
        """Whether this is the first surviving rank, which records faults for the others.

        live: live nodes, ascending
        """
        return bool(live) and live[0] in self._blocks[self._rank]

    def __call__(self) -> None:
        """Kill this rank now."""
        if self.journal is not None:
            self.journal.put(Code.DIED, self._blocks[self._rank].start, self._watch.now())
        os.kill(os.getpid(), signal.SIGKILL)
