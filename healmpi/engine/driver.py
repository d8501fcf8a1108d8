"""What a clock implements to take the nodes of a rank through a cycle.

A driver decides when each node gets which event. The rest is the same for all clocks, and is here:
passing an event to a node, carrying out the actions that it returns, and ending a tick.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from healmpi.config.configuration import Config
from healmpi.engine.action_checks import ActionChecks
from healmpi.engine.guard import Guard
from healmpi.engine.population import Population
from healmpi.engine.recorder import Recorder
from healmpi.faults.boundary import FaultBoundary
from healmpi.learning.learners.learner import Learner, TrainJob, TrainResult
from healmpi.learning.privacy.options import NONE
from healmpi.node import NEVER, Action, Event, GroupReport, Node, Train, Trained
from healmpi.transport.interface import FAILED, TickEnd

if TYPE_CHECKING:
    from healmpi.ledger.members import Members


@dataclass(frozen=True, slots=True)
class Context:
    """What a host shares with its drivers.

    learner: None if only the overlay runs
    """

    config: Config
    transport: FaultBoundary
    population: Population
    learner: Learner | None
    recorder: Recorder
    guard: Guard

    @property
    def is_batched(self) -> bool:
        """Whether the learner trains several nodes faster in one batch."""
        return self.learner is not None and self.learner.kind != "serial"


class Driver(ABC):
    """Passes events to the nodes of one rank, and carries out their actions.

    ledger: lets the nodes sign and check models; None if the run keeps no ledger
    """

    def __init__(self, context: Context):
        self._config, self._transport = context.config, context.transport
        self._population, self._learner = context.population, context.learner
        self._recorder, self._guard = context.recorder, context.guard
        self.ledger: Members | None = None
        chosen, size = self._config.chosen, self._learner.size if self._learner else 0
        self._is_custom = chosen.choices["topology"].own or chosen.choices["rule"].own
        self._checks = ActionChecks(chosen, self._population.ids, size) if self._is_custom else None
        self._is_private = self._config.privacy.unit != NONE
        # Whether a tick is a unit of time, so that the results tell how long nodes are at work.
        self._is_timed = self._transport.clock.period > 0
        self._end = NEVER  # the tick before which nodes must complete their cycle, if any
        self._jobs: list[TrainJob] = []  # trainings that end in the tick in which they begin
        self._since = 0.0  # when the last node finished handling its event

    @abstractmethod
    def run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Run the overlay step and the learning round of all nodes, beginning in this tick.

        Returns the first tick after the cycle, and the number of ticks in which something happened.
        That number is 0 if ticks are units of time.
        """

    @abstractmethod
    def end_last_cycle(self) -> None:
        """Account for the messages that are under way when the run ends."""

    @abstractmethod
    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        """A node has asked for this training. Its result must be passed to `_hand_out`."""

    def _advance(self, tick: int, wake: int, end: int) -> TickEnd:
        """End the tick. See Transport.advance."""
        closed = self._transport.advance(tick, FAILED if self._guard.failed else wake, end)
        if closed.tick == FAILED:
            self._guard.fail_together()
        # Otherwise the cycle would never end.
        assert closed.tick > tick, f"tick {closed.tick} follows tick {tick}"
        self._guard(self._raise_failure)
        return closed

    def _raise_failure(self) -> None:
        """Raise the error that occurred inside a collective operation, if there was one."""
        if self._transport.failure is not None:
            raise self._transport.failure

    # Events and actions.

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        """Pass an event to a node, and carry out its actions."""
        if self._population.codec is not None:
            event = self._population.unpacked(node.id, event)
        if self.ledger is not None:
            event = self.ledger.before(node, event)
        actions = node.handle(event)
        if self._checks is not None:
            self._checks(node, event, tick, self._end, actions)
        if self.ledger is not None:
            actions = actions + self.ledger.after(node, tick, self._end)
        if actions:
            for action in self._transport.act(node.id, tick, actions):
                self._carry_out(node, tick, action)
        if self._is_timed:
            self._recorder.times.is_at_work(node.id, tick, not node.is_idle)
        # The time from here on belongs to the next node.
        now = time.perf_counter()
        self._recorder.handled(node.id, now - self._since)
        self._since = now

    def _carry_out(self, node: Node, tick: int, action: Action) -> None:
        """Carry out an action that is not communication."""
        if isinstance(action, Train):
            node.training = True
            if self._is_timed and self._config.chosen.server_draws:
                self._recorder.times.at_work.add(node.id)  # it was idle until it was drawn
            if self._is_private:
                self._recorder.begins_training(node.id)
            if node.rule is not None and node.rule.recorded_numbers:
                step_gradient = node.rule.begin_numbers_of_training(action.step_gradient)
                action = action._replace(step_gradient=step_gradient)
            incarnation = self._population.incarnation[node.id]
            self._ask_for_training(TrainJob(node.id, incarnation, node.cycle, *action), tick)
        else:
            assert isinstance(action, GroupReport)
            self._recorder.group(node.id, action)

    # Training.

    def _train(self, tick: int) -> None:
        """Train all nodes whose training ends in the tick in which it begins."""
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
        assert self._learner is not None
        nodes = self._population.nodes
        self._recorder.trained_now(results)
        self._since = time.perf_counter()
        for node, model, loss, _, _, steps in results:
            nodes[node].training = False
            self._learner.received(node)
            self._handle(nodes[node], tick, Trained(tick, model, steps, loss))
