"""The host of one rank: runs its nodes through the cycles of a run, with any clock.

`Host.run` is the loop of every run: faults, the cycle itself, evaluation, checkpoint. Each clock
has a subclass in clocks/, which names the driver (driver.py) that runs a cycle.

A host knows no algorithm and no kind of fault; crashed nodes are isolated by the fault boundary
(faults/boundary.py).
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.config.catalogue import Chosen
from healmpi.config.configuration import Config
from healmpi.engine.budget import Budget, end_s
from healmpi.engine.checkpoints import other_types
from healmpi.engine.checkpoints.first_round import FirstRoundCheck
from healmpi.engine.driver import Context, Driver
from healmpi.engine.end_of_cycle import EndOfCycle, RankResult
from healmpi.engine.fault_injector import FaultInjector
from healmpi.engine.guard import Guard
from healmpi.engine.population import Population
from healmpi.engine.recorder import Recorder
from healmpi.engine.stop_conditions import Checkpointing, Saver
from healmpi.faults.boundary import FaultBoundary
from healmpi.faults.plan import Plan
from healmpi.faults.restarts import Restarts
from healmpi.learning.learners.learner import Learner
from healmpi.settings import Misuse
from healmpi.state import in_motion
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.interface import Transport

if TYPE_CHECKING:
    from healmpi.ledger.members import Members


class Host(ABC):
    """Runs the nodes of one rank.

    - transport: connects this rank with the others; the host puts the fault boundary around it
    - hosted: ids of the nodes on this rank, ascending
    - learner: trains and evaluates models; None if only the overlay runs
    - saver: saves checkpoints; None if there are none

    A subclass sets `end_of_cycle` and implements `_prepare_cycle`. It extends `state` and `resume`
    if it keeps something from one cycle to the next.
    """

    end_of_cycle: EndOfCycle

    def __init__(
        self,
        config: Config,
        transport: Transport,
        hosted: Sequence[int],
        learner: Learner | None,
        saver: Saver | None,
    ):
        self._config, self._learner = config, learner
        chosen, nodes, seed = config.chosen, config.run.nodes, config.run.seed
        recorder = self._recorder = Recorder(
            hosted, chosen.kinds, chosen.topology.view_size, *_sizes(chosen, learner)
        )
        boundary = FaultBoundary(
            transport, nodes, seed, recorder.traffic, recorder.fault, chosen.renews_ids
        )
        self._transport = boundary
        self.population = Population(config, hosted, learner, boundary)
        self._guard = Guard(boundary, self.population.has_diverged)
        boundary.codec = self.population.codec
        self._context = Context(config, boundary, self.population, learner, recorder, self._guard)
        self._checkpointing = Checkpointing(
            boundary, self._guard, saver, 1 - config.run.warmup_cycles
        )
        self._budget = Budget(config, boundary)
        cycle_s = boundary.clock.period / TICKS_IN_S
        plan = Plan(
            config.fault_events(),
            seed,
            chosen.topology.spared,
            cycle_s,
            nodes,
            config.path_of,
            config.faults.churn_rounding,
            end_s(config, boundary.clock.period),
            config.faults.tables,
        )
        self._injector = FaultInjector(
            plan, Restarts(cycle_s), self.population, boundary, recorder, self._guard
        )
        self._ledger: Members | None = None
        self._first_round: FirstRoundCheck | None = None
        self._next_cycle = 1 - config.run.warmup_cycles
        self._tick = 0  # the first tick of the next cycle

    @abstractmethod
    def _prepare_cycle(self) -> Driver:
        """Prepare the nodes for a cycle whose faults are known. Returns the driver that runs it."""

    def keep_ledger(self, ledger: Members) -> None:
        """Let the nodes sign and check models. Called before the run begins or resumes."""
        ledger.incarnations = lambda: self.population.incarnation
        ledger.is_byzantine = self._transport.attackers.alters_models
        self._ledger = self._transport.ledger = ledger

    def check_state_early(self) -> None:
        """End the run in its first round if custom classes have a state that cannot be restored."""
        choices = self._config.chosen.choices
        if choices["rule"].own or choices["topology"].own:
            is_asynchronous = self._transport.clock.pace.asynchronous
            self._first_round = FirstRoundCheck(self.population, is_asynchronous)

    # averaging.is_finite squares a model to find NaN and infinity. An overflow is expected there.
    @np.errstate(over="ignore")
    def run(self) -> None:
        """Run all cycles, from the first warm-up cycle to the last.

        Raises RunFailed, Stopped or StepTimeout.
        """
        for cycle in range(self._next_cycle, self._budget.last_cycle + 1):
            started = time.perf_counter()
            self._recorder.cycle = cycle
            if self._ledger is not None:
                self._ledger.begin_cycle(cycle, self._tick)
            # 1. Crashes, churn and other faults of the plan.
            self._injector.begin_cycle(cycle, self._tick)
            if self._config.failures_abort:
                self._transport.abort_transfers(self._tick)
            # 2. and 3. The overlay step and the learning round of all nodes.
            driver = self._prepare_cycle()
            driver.ledger = self._ledger
            learns = self._learner is not None and cycle >= 1
            self._tick, ticks = driver.run_cycle(cycle, self._tick, learns)
            if self._first_round is not None:
                self._guard(partial(self._first_round.end_cycle, cycle))
            is_last = self._budget.is_used_up(cycle, self.end_of_cycle.count_bytes(self._tick))
            if is_last:
                driver.end_last_cycle()
            # 4. Evaluate models and write the rows of the cycle.
            is_last = self.end_of_cycle.end_cycle(cycle, ticks, started, self._tick, is_last)
            if is_last and cycle < self._budget.last_cycle:
                break
            # 5. Save the state, or stop, if the first rank has decided so.
            self.end_of_cycle.tail_s += self._save_or_stop(cycle)
        self._guard.fail_together()
        self.population.gather_servers_models()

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
        with in_motion(self._transport.clock.pace.asynchronous, other_types.taken_apart):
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
        self._budget.spent = state["spent"]
        self._injector.restarts.pending = state["restarts"]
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


def _sizes(chosen: Chosen, learner: Learner | None) -> tuple[int, int, int]:
    """Count the floats of a sent model, the classes and the scores; all 0 without learning."""
    if learner is None:
        return (0, 0, 0)
    return chosen.vector_size(learner.size), len(learner.tested), len(learner.scores)
