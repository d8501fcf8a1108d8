"""The host of one rank: runs its nodes through the cycles of a run, in lockstep.

`Host.run` is the loop of every run. In each tick the host passes events to its nodes, carries out
the actions that they return, trains all nodes that asked for training, and advances to the next
tick together with the other ranks. All nodes begin a cycle in the same tick, and the cycle ends
when no message is under way.

clocks/simulated/host.py and clocks/realtime/host.py do the same for the other clocks. A host knows no algorithm
and no kind of fault; crashed nodes are isolated by the fault boundary (faults/boundary.py).
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.engine.action_checks import ActionChecks
from healmpi.engine.budget import Budget
from healmpi.engine.direct_rounds import run_rounds
from healmpi.engine.end_of_cycle import EndOfCycle, RankResult, Watch
from healmpi.engine.fault_injector import FaultInjector
from healmpi.engine.guard import Guard
from healmpi.engine.population import Population
from healmpi.engine.recorder import MESSAGING, Recorder, Sink
from healmpi.engine.stop_conditions import Checkpointing, Saver
from healmpi.faults.boundary import FaultBoundary
from healmpi.faults.plan import Plan
from healmpi.faults.restarts import Restarts
from healmpi.learning.learners.learner import Learner, TrainJob, TrainResult
from healmpi.node import Action, CycleStarted, Event, GroupReport, Node, Step, Train, Trained
from healmpi.settings import Misuse
from healmpi.state import in_motion
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.interface import FAILED, TickEnd, Transport

if TYPE_CHECKING:
    from healmpi.ledger.members import Members


class Host:
    """Runs the nodes of one rank.

    - transport: connects this rank with the others; the host puts the fault boundary around it
    - hosted: ids of the nodes on this rank, consecutive
    - learner: trains and evaluates models; None if only the overlay runs
    - sink: receives the rows of each cycle
    - watch: called on rank 0 after each cycle
    - saver: saves checkpoints; None if there are none
    """

    end_of_cycle_type: type[EndOfCycle] = EndOfCycle

    def __init__(
        self,
        config: Config,
        transport: Transport,
        hosted: range,
        learner: Learner | None,
        sink: Sink,
        watch: Watch,
        saver: Saver | None = None,
    ):
        self._config, self._learner = config, learner
        chosen, nodes, seed = config.chosen, config.run.nodes, config.run.seed
        recorder = self._recorder = Recorder(
            hosted, chosen.kinds, chosen.topology.view_size, *_sizes(chosen, learner)
        )
        boundary = FaultBoundary(transport, nodes, seed, recorder.traffic, recorder.fault)
        self._transport = boundary
        self._guard = Guard(boundary)
        self.population = Population(config, hosted, learner, boundary)
        boundary.codec = self.population.codec
        self.end_of_cycle = self.end_of_cycle_type(
            config, boundary, self.population, learner, recorder, sink, watch, self._guard
        )
        self._checkpointing = Checkpointing(
            boundary, self._guard, saver, 1 - config.run.warmup_cycles
        )
        self._budget = Budget(config, boundary)
        cycle_s = boundary.clock.period / TICKS_IN_S
        plan = Plan(
            config.fault_events(), seed, chosen.topology.spared, cycle_s, nodes, config.path_of
        )
        self._injector = FaultInjector(
            plan, Restarts(cycle_s), self.population, boundary, recorder, self._guard
        )
        # Custom subclasses may behave differently, so they always exchange real messages.
        self._is_custom = chosen.choices["topology"].own or chosen.choices["rule"].own
        self._checks = (
            ActionChecks(chosen, nodes, learner.size if learner else 0) if self._is_custom else None
        )
        self._ledger: Members | None = None
        self._jobs: list[TrainJob] = []  # trainings that nodes have asked for in this tick
        self._cycle = 0
        self._next_cycle = 1 - config.run.warmup_cycles
        self._since = 0.0  # when the last node finished handling its event
        self._tick = 0  # the first tick of the next cycle
        self._end = 0  # the first tick after the current cycle

    def keep_ledger(self, ledger: Members) -> None:
        """Let the nodes sign and check models. Called before the run begins or resumes."""
        ledger.incarnations = lambda: self.population.incarnation
        ledger.is_byzantine = self._transport.attackers.alters_models
        self._ledger = self._transport.ledger = ledger

    # averaging.is_finite squares a model to find NaN and infinity. An overflow is expected there.
    @np.errstate(over="ignore")
    def run(self) -> None:
        """Run all cycles, from the first warm-up cycle to the last.

        Raises RunFailed, Stopped or StepTimeout.
        """
        for cycle in range(self._next_cycle, self._budget.last_cycle + 1):
            started = time.perf_counter()
            self._cycle = self._recorder.cycle = cycle
            if self._ledger is not None:
                self._ledger.begin_cycle(cycle, self._tick)
            # 1. Crashes, churn and other faults of the plan.
            self._injector.begin_cycle(cycle, self._tick)
            # 2. and 3. The overlay step and the learning round of all nodes.
            self._choose_participants()
            learns = self._learner is not None and cycle >= 1
            self._tick, ticks = self._run_cycle(cycle, self._tick, learns)
            is_last = self._budget.is_used_up(cycle, self.end_of_cycle.count_bytes())
            if is_last:
                self._end_last_cycle()
            # 4. Evaluate models and write the rows of the cycle.
            self.end_of_cycle.end_cycle(cycle, ticks, started, self._tick, is_last)
            if is_last and cycle < self._budget.last_cycle:
                break
            # 5. Save the state, or stop, if the first rank has decided so.
            self.end_of_cycle.tail_s += self._save_or_stop(cycle)
        self._guard.fail_together()
        self.end_of_cycle.end_run()

    def finish(self) -> None:
        """Complete all open communication and release its resources."""
        self._transport.finish()

    def result(self, with_models: bool) -> RankResult:
        """What this rank contributes to the results after the last cycle.

        with_models: whether to include the models
        """
        population, end = self.population, self.end_of_cycle
        return RankResult(
            population.digests(),
            population.models() if with_models else None,
            end.complaints,
            end.audited,
            population.all_finished(),
            end.tail_s,
        )

    def _end_last_cycle(self) -> None:
        """Deal with what is still under way; in lockstep there is nothing."""

    def _choose_participants(self) -> None:
        self.population.begin_cycle(self._transport.live)

    def _save_or_stop(self, cycle: int) -> float:
        """Save the state, or stop the run, if the first rank has decided so.

        Returns the seconds that this took. Raises RunFailed or Stopped.
        """
        return self._checkpointing.end_cycle(cycle, self.state)

    # Checkpoints.

    def state(self) -> dict[str, Any]:
        """The state that lasts from one cycle to the next, as plain data for a checkpoint."""
        learner = (
            {"kind": self._learner.kind, "nodes": self._learner.state()} if self._learner else {}
        )
        with in_motion(self._transport.clock.pace.asynchronous):
            parts = {"population": self.population.state(), "transport": self._transport.state()}
        return parts | {
            "learner": learner,
            "tick": self._tick,
            "restarts": self._injector.restarts.pending,
            "spent": self._budget.spent,
            "complaints": self.end_of_cycle.complaints,
            "audited": self.end_of_cycle.audited,
            "ledger": None if self._ledger is None else self._ledger.state(),
        }

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        """Resume after this cycle, from the state that was saved at its end."""
        self._next_cycle, self._tick = cycle + 1, state["tick"]
        self._budget.spent = state.get("spent", self._budget.spent)  # since format 5
        self._injector.restarts.pending = state.get("restarts", {})  # since format 5
        end = self.end_of_cycle
        # A run counts as audited only if every part of it was.
        end.complaints, end.audited = state["complaints"], state["audited"] and end.audited
        with in_motion(self._transport.clock.pace.asynchronous):
            self.population.resume(state["population"])
            self._transport.resume(state["transport"])
        if self._learner:
            before = state["learner"]["kind"]
            if before != self._learner.kind:
                raise Misuse(
                    f"its nodes were trained by the {before} learner, "
                    f"but only the {self._learner.kind} learner is available here"
                )
            self._learner.restore(state["learner"]["nodes"])
        if self._ledger is not None:
            self._ledger.restore(state["ledger"])

    # A cycle.

    def _run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Run the overlay step and the learning round of all nodes.

        Returns the first tick after the cycle, and the number of ticks in which something happened.
        """
        end = self._end = tick + self._cycle_ticks(learns)
        # All live nodes start in the first tick. No message is under way between cycles.
        before = self._guard.value(lambda: self._advance_overlays(cycle), 0)
        ticks, first = before + 1, tick + (self._config.chosen.overlay_ticks if before else 0)
        if learns and self._has_direct_rounds(before > 0):
            ticks = before + self._guard.value(lambda: self._run_direct_rounds(first, cycle), 1)
        else:
            self._guard(lambda: self._begin_cycle(first, cycle, learns, before > 0))
        closed = self._advance(first, end)
        while closed.tick < end:
            ticks += 1
            now = closed
            self._guard(lambda: self._run_tick(now))  # noqa: B023 - called immediately
            closed = self._advance(closed.tick, end)
        assert not closed.inbox and not closed.outcomes, (
            f"messages under way after cycle {cycle}: {sorted(closed.inbox)}"
        )
        return end, ticks

    def _cycle_ticks(self, learns: bool) -> int:
        chosen = self._config.chosen
        return chosen.overlay_ticks + 1 + (chosen.round_ticks if learns else 0)

    def _begin_cycle(self, tick: int, cycle: int, learns: bool, stepped: bool) -> None:
        self._since = time.perf_counter()
        started = CycleStarted(tick, cycle, learns, stepped)
        for node in self.population.standing():
            self._handle(node, tick, started)
        self._train(tick)

    def _run_tick(self, closed: TickEnd) -> None:
        tick, outcomes, inbox = closed
        nodes, transport = self.population.nodes, self._transport
        self._since = time.perf_counter()
        for identity, event in outcomes:
            self._handle(nodes[identity], tick, event)
        isolated = transport.isolated
        for identity, node in nodes.items():
            # Messages for a crashed node are passed too, so that they are counted as dropped.
            messages = transport.accept(identity, inbox[identity]) if identity in inbox else []
            if (messages or node.wake <= tick) and identity not in isolated:
                self._handle(node, tick, Step(tick, messages))
        self._train(tick)

    def _advance(self, tick: int, end: int) -> TickEnd:
        """End the tick on all ranks."""
        wake = self._next_wake(tick, end)
        closed = self._transport.advance(tick, FAILED if self._guard.failed else wake, end)
        if closed.tick == FAILED:
            self._guard.fail_together()
        # Otherwise the cycle would never end.
        assert closed.tick > tick, f"tick {closed.tick} follows tick {tick}"
        self._guard(self._raise_failure)
        return closed

    def _next_wake(self, tick: int, end: int) -> int:
        """The next tick in which a node of this rank must act, at most `end`."""
        return min(min((node.wake for node in self.population.standing()), default=end), end)

    def _raise_failure(self) -> None:
        """Raise the error that occurred inside a collective operation, if there was one."""
        if self._transport.failure is not None:
            raise self._transport.failure

    # Events and actions.

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        """Pass an event to a node, and carry out its actions."""
        if self.population.codec is not None:
            event = self.population.unpacked(node.id, event)
        if self._ledger is not None:
            event = self._ledger.before(node, event)
        actions = node.handle(event)
        if self._checks is not None:
            self._checks(node, event, tick, self._last_tick, actions)
        if self._ledger is not None:
            actions = actions + self._ledger.after(node, tick, self._end_of_messages)
        if actions:
            for action in self._transport.act(node.id, tick, actions):
                self._carry_out(node, tick, action)
        # The time from here on belongs to the next node.
        now = time.perf_counter()
        self._recorder.handled(node.id, now - self._since)
        self._since = now

    @property
    def _last_tick(self) -> int:
        """The tick before which nodes must complete their cycle; NEVER if they may take longer."""
        return self._end

    @property
    def _end_of_messages(self) -> int:
        """The tick before which messages must arrive."""
        return self._end

    def _carry_out(self, node: Node, tick: int, action: Action) -> None:
        """Carry out an action that is not communication."""
        if isinstance(action, Train):
            node.training = True
            incarnation = self.population.incarnation[node.id]
            self._ask_for_training(TrainJob(node.id, incarnation, node.cycle, *action), tick)
        else:
            assert isinstance(action, GroupReport)
            self._recorder.group(node.id, action)

    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        self._jobs.append(job)

    def _train(self, tick: int) -> None:
        """Train all nodes that have asked for it in this tick."""
        if self._jobs and self._learner is not None:
            jobs, self._jobs = self._jobs, []
            self._hand_out(self._train_now(jobs), tick)

    def _train_now(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        assert self._learner is not None
        results = self._learner.train(jobs)
        self._recorder.worked(results)
        return results

    def _hand_out(self, results: Sequence[TrainResult], tick: int) -> None:
        """Pass the results of training to the nodes."""
        nodes = self.population.nodes
        self._recorder.trained_now(results)
        self._since = time.perf_counter()
        for node, model, _, _, _, steps in results:
            nodes[node].training = False
            self._handle(nodes[node], tick, Trained(tick, model, steps))

    # Fast paths without messages, if one process hosts all nodes. They give the same bits.

    @property
    def _needs_no_messages(self) -> bool:
        return not self._is_custom and self._transport.direct

    def _advance_overlays(self, cycle: int) -> int:
        """Compute the overlay steps of all nodes in one call, if messages are not needed.

        Returns the number of ticks that messages would have taken, or 0 if messages are needed.
        """
        overlays = (
            {node.id: node.overlay for node in self.population.standing()}
            if self._needs_no_messages
            else {}
        )
        if not overlays:
            return 0
        started = time.perf_counter()
        ticks = self._config.chosen.topology.advance_all(
            overlays, cycle, self._recorder.traffic.tally, self._transport.altered_answers
        )
        self._recorder.spread(MESSAGING, time.perf_counter() - started)
        return ticks

    def _has_direct_rounds(self, stepped: bool) -> bool:
        """Whether the learning round of this cycle can do without the transport.

        stepped: whether the overlays have made their steps
        """
        chosen = self._config.chosen
        return (
            chosen.rule.direct
            and self._needs_no_messages
            and (stepped or not chosen.overlay_ticks)
            and self.population.codec is None
            and not self._transport.attackers
            and not (chosen.restarts_ask and self.population.is_anybody_asking())
        )

    def _run_direct_rounds(self, tick: int, cycle: int) -> int:
        """Run the round of all nodes, see direct_rounds.py. Returns the number of its ticks."""
        recorder, incarnation = self._recorder, self.population.incarnation
        started, training_s = time.perf_counter(), 0.0

        def train(wanted: Sequence[tuple[int, Train]]) -> list[TrainResult]:
            nonlocal training_s
            begun = time.perf_counter()
            results = self._train_now(
                [TrainJob(node, incarnation[node], cycle, *action) for node, action in wanted]
            )
            training_s += time.perf_counter() - begun
            recorder.trained_now(results)
            return results

        rules = {node.id: node.skip_to_round(tick, cycle) for node in self.population.standing()}
        ticks = run_rounds(rules, tick, cycle, train, recorder.traffic)
        recorder.spread(MESSAGING, time.perf_counter() - started - training_s)
        return ticks


def _sizes(chosen: Chosen, learner: Learner | None) -> tuple[int, int, int]:
    """Count the floats of a sent model, the classes and the scores; all 0 without learning."""
    if learner is None:
        return (0, 0, 0)
    return chosen.vector_size(learner.size), len(learner.tested), len(learner.scores)
