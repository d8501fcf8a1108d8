"""A cycle in lockstep.

All nodes begin it in the same tick, and it ends when no message is under way. In each tick the
driver passes events to its nodes, trains all nodes that asked for training, and advances to the
next tick together with the other ranks.

Simulated time also uses this driver, for cycles in which nothing takes time.
"""

import functools
import time
from collections.abc import Sequence

from healmpi.clocks.lockstep.direct_rounds import run_rounds
from healmpi.clocks.period import lockstep_cycle
from healmpi.engine.driver import Driver
from healmpi.engine.recorder import MESSAGING, WAIT
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.node import NEVER, CycleStarted, Step, Train
from healmpi.transport.interface import TickEnd


class LockstepDriver(Driver):
    """Runs the nodes of one rank tick by tick."""

    _training_ticks: tuple[int, ...] = ()
    """With `results.headline`: the first two ticks of the round, in which rules train."""

    def run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        chosen, period = self._config.chosen, self._transport.clock.period
        end = self._end = tick + (period or lockstep_cycle(chosen, learns))
        if self._config.results.headline:
            self._training_ticks = tick + chosen.overlay_ticks, tick + chosen.overlay_ticks + 1
        if self._is_timed:
            for node in self._population.standing():
                self._recorder.times.begins(node.id, tick)
        # All live nodes start in the first tick. No message is under way between cycles.
        rests = cycle in self._resting_cycles
        before = 0 if rests else self._guard.value(lambda: self._advance_overlays(cycle), 0)
        stepped = rests or before > 0
        ticks, first = before + 1, tick + (chosen.overlay_ticks if stepped else 0)
        if learns and self._has_direct_rounds(stepped):
            ticks = before + self._guard.value(lambda: self._run_direct_rounds(first, cycle), 1)
        else:
            self._guard(lambda: self._begin_cycle(first, cycle, learns, stepped))
        closed = self._close(first)
        while closed.tick < end:
            ticks += 1
            now = closed
            self._guard(lambda: self._run_tick(now))  # noqa: B023 - called immediately
            closed = self._close(closed.tick)
        assert not closed.inbox and not closed.outcomes, (
            f"messages under way after cycle {cycle}: {sorted(closed.inbox)}"
        )
        return end, 0 if self._is_timed else ticks

    @functools.cached_property
    def _resting_cycles(self) -> range:
        """The cycles in which the overlay makes no step, see `run.overlay_rests`."""
        if not self._config.run.overlay_rests:
            return range(0)
        return range(1, min((fault.cycle for fault in self._config.fault_events()), default=NEVER))

    def end_last_cycle(self) -> None:
        """No message is under way between cycles."""

    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        self._jobs.append(job)

    def _close(self, tick: int) -> TickEnd:
        """End the tick on all ranks."""
        if tick in self._training_ticks:
            # Models that travel while other ranks train would shorten `averaging_s`.
            started = time.perf_counter()
            self._transport.allreduce()
            self._recorder.spread(WAIT, time.perf_counter() - started)
        wake = min((node.wake for node in self._population.standing()), default=self._end)
        return self._advance(tick, min(wake, self._end), self._end)

    def _begin_cycle(self, tick: int, cycle: int, learns: bool, stepped: bool) -> None:
        self._since = time.perf_counter()
        started = CycleStarted(tick, cycle, learns, stepped)
        for node in self._population.standing():
            self._handle(node, tick, started)
        self._train(tick)

    def _run_tick(self, closed: TickEnd) -> None:
        tick, outcomes, inbox = closed
        nodes, transport = self._population.nodes, self._transport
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

    # Fast paths without messages, if one process hosts all nodes. They give the same bits.

    @property
    def needs_no_messages(self) -> bool:
        """Whether the fast paths apply. Custom classes always exchange real messages."""
        return not self._is_custom and self._transport.direct

    def _advance_overlays(self, cycle: int) -> int:
        """Compute the overlay steps of all nodes in one call, if messages are not needed.

        Returns the number of ticks that messages would have taken, or 0 if messages are needed.
        """
        overlays = (
            {node.id: node.overlay for node in self._population.standing()}
            if self.needs_no_messages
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
            and self.needs_no_messages
            and (stepped or not chosen.overlay_ticks)
            and self._population.codec is None
            and not self._transport.attackers
            and not (chosen.restarts_ask and self._population.is_anybody_asking())
        )

    def _run_direct_rounds(self, tick: int, cycle: int) -> int:
        """Run the round of all nodes, see direct_rounds.py. Returns the number of its ticks."""
        recorder, incarnation = self._recorder, self._population.incarnation
        started, training_s, learner = time.perf_counter(), 0.0, self._learner
        assert learner is not None

        def train(wanted: Sequence[tuple[int, Train]]) -> list[TrainResult]:
            nonlocal training_s
            for node, _ in wanted if self._is_private else ():
                recorder.begins_training(node)
            begun = time.perf_counter()
            results = self._train_now(
                [TrainJob(node, incarnation[node], cycle, *action) for node, action in wanted]
            )
            training_s += time.perf_counter() - begun
            recorder.trained_now(results)
            for one in results:
                learner.received(one.node)
            return results

        rules = {node.id: node.skip_to_round(tick, cycle) for node in self._population.standing()}
        ticks = run_rounds(rules, tick, cycle, train, recorder.traffic)
        recorder.spread(MESSAGING, time.perf_counter() - started - training_s)
        if self._is_timed:
            for node in rules:
                recorder.times.is_at_work(node, tick + ticks - 1, False)
        return ticks
