"""A cycle in simulated time: a rank processes events until it needs the messages of others."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from healmpi.clocks.simulated.clock import SimulatedClock
from healmpi.clocks.simulated.schedule import SimulatedSchedule
from healmpi.engine.driver import Context
from healmpi.engine.events.driver import EventDriver
from healmpi.engine.recorder import MESSAGING
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.messages import Message
from healmpi.node import Node, Step
from healmpi.transport.interface import TickEnd

if TYPE_CHECKING:
    from healmpi.clocks.simulated.idle_ranks import WorkStealing
    from healmpi.learning.learners.serial import SerialLearner


class SimulatedDriver(EventDriver):
    """Runs the nodes of one rank event by event."""

    _schedule: SimulatedSchedule

    def __init__(self, context: Context, clock: SimulatedClock):
        super().__init__(context, SimulatedSchedule(clock, context))
        self._sharing: WorkStealing | None = None
        idle_ranks = self._transport.idle_ranks
        # With batched training, a single training is too short to be worth sending to another rank.
        # A job takes its samples along, which data.local forbids.
        # It cannot take along a rule that acts in its steps.
        config = context.config
        stays_here = config.data.local or config.chosen.rule.acts_in_steps
        may_share = not (context.is_batched or stays_here)
        if idle_ranks is not None and self._learner is not None and may_share:
            from healmpi.clocks.simulated.idle_ranks import WorkStealing  # it needs MPI

            learner = cast("SerialLearner", self._learner)
            self._sharing = WorkStealing(idle_ranks, learner, self._recorder, self._guard)
        self._transport.idle_work = self._use_idle_time

    def restart(self, node: int) -> None:
        """Drop what a node had begun before its crash."""
        self._schedule.restart(node, self._train_now)

    def state(self) -> Any:
        self._schedule.compute_all(self._train_now)
        return super().state()

    def _process(self, closed: TickEnd, end: int) -> int:
        transport, nodes = self._transport, self._population.nodes
        tick, inbox = closed.tick, self._open(closed)
        messaging_s = 0.0
        while True:
            self._run_moment(tick, inbox)
            self._train(tick)
            # Until a node has a deadline, only messages arrive, one at a time: the common case.
            deadline, started = self._next_deadline(tick), time.perf_counter()
            mail = transport.next_arrival(min(deadline + 1, end))
            while mail is not None and mail.tick < deadline:
                tick, identity, messages = mail
                if self._receive(nodes[identity], tick, messages):
                    deadline = self._next_deadline(tick)
                mail = transport.next_arrival(min(deadline + 1, end))
            messaging_s += time.perf_counter() - started
            if mail is None and deadline >= min(end, transport.quiet_until()):
                self._recorder.spread(MESSAGING, messaging_s)
                return tick
            tick, inbox = deadline, {}
            while mail is not None:
                inbox[mail.node] = mail.messages
                mail = transport.next_arrival(tick + 1)

    def _next_deadline(self, tick: int) -> int:
        """The next tick in which a node of this rank has a deadline.

        A training that takes no simulated time ends in the same tick, after all messages of that
        tick.
        """
        return tick if self._jobs else max(self._schedule.earliest(), tick + 1)

    def _receive(self, node: Node, tick: int, messages: list[Message]) -> bool:
        """Pass messages to a node and carry out its actions.

        Returns whether the schedule may have changed. This is a faster form of `_handle`: with it,
        HEAL on a network of ten regions takes 15 % less processor time.
        """
        if self.ledger is not None:
            self._handle(node, tick, Step(tick, messages))
            return True
        if self._population.codec is not None:
            messages = self._population.codec.decode(node.id, messages)
        wake, actions = node.wake, node.receive(tick, messages)
        if self._checks is not None:
            self._checks(node, Step(tick, messages), tick, self._end, actions)
        rest = self._transport.act(node.id, tick, actions) if actions else ()
        if actions:
            self._tell_uploading(node, tick)
        times = self._recorder.times
        if not rest and node.wake == wake and not (node.is_idle and node.id in times.at_work):
            return False
        for action in rest:
            self._carry_out(node, tick, action)
        self._schedule.call(node.id, node.wake)
        times.is_at_work(node.id, tick, not node.is_idle)
        return True

    # Training.

    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        duration = self._schedule.train(job, tick)
        if duration:
            self._recorder.times.works(job.node, duration)
        else:
            self._jobs.append(job)

    def _trained(self, tick: int) -> list[TrainResult]:
        return self._schedule.compute_ended(tick, self._train_with_others)

    def _train_with_others(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        """Train with the help of ranks that wait for this one, if there are any."""
        if self._sharing is None:
            return self._train_now(jobs)
        return self._sharing.train(jobs, self._schedule.later, self._schedule.keep)

    def _use_idle_time(self) -> bool:
        """Train while no message arrives, first for this rank, then for others.

        Returns whether there was anything to do.
        """
        train_ahead, sharing = self._schedule.train_ahead, self._sharing
        return self._guard.value(lambda: train_ahead(self._train_now), False) or (
            sharing is not None and sharing.help()
        )
