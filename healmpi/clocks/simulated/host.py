"""The host of one rank in simulated time: each node acts when its events are due.

A schedule determines when a node begins its cycle, has a deadline or ends its training. A cycle of
the run is a period of fixed length. At its end the host evaluates models and writes rows, while
nodes continue what they have begun.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from healmpi.clocks.simulated.event_schedule import EventSchedule
from healmpi.clocks.simulated.hub_groups import SimulatedGroups
from healmpi.engine.host import Host
from healmpi.engine.recorder import MESSAGING
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.messages import Message
from healmpi.node import NEVER, CycleStarted, Event, Node, Step
from healmpi.transport.clock import SimulatedClock
from healmpi.transport.interface import TickEnd

if TYPE_CHECKING:
    from healmpi.clocks.simulated.idle_ranks import WorkStealing
    from healmpi.learning.learners.serial import SerialLearner


class SimulatedHost(Host):
    """Runs the nodes of one rank. The arguments are those of Host."""

    def __init__(self, *arguments: Any, **options: Any):
        super().__init__(*arguments, **options)
        clock = self._transport.clock
        assert isinstance(clock, SimulatedClock)
        self._clock = clock
        # Whether this cycle runs as in lockstep.
        self._in_lockstep = False
        self._schedule = self._make_schedule()
        self._incarnations = list(self.population.incarnation)  # as they were in the last cycle
        self._sharing: WorkStealing | None = None
        idle_ranks = self._transport.idle_ranks
        # With batched training, a single training is too short to be worth sending to another rank.
        if idle_ranks is not None and self._learner is not None and not self._is_batched:
            from healmpi.clocks.simulated.idle_ranks import WorkStealing  # it needs MPI

            learner = cast("SerialLearner", self._learner)
            self._sharing = WorkStealing(idle_ranks, learner, self._recorder, self._guard)
        self._transport.idle_work = self._use_idle_time
        self._injector.on_restart = self._before_restart

    def _before_restart(
        self, node: int, tick: int, cycle: int, source: str, known: Sequence[int]
    ) -> None:
        self._schedule.restart(node, self._train_now)

    @property
    def _is_batched(self) -> bool:
        """Whether the learner trains several nodes faster in one batch."""
        return self._learner is not None and self._learner.kind != "serial"

    def _make_schedule(self) -> EventSchedule:
        return EventSchedule(self._clock, self._samples, self._is_batched)

    def _samples(self, node: int) -> int:
        """Number of samples that the node trains on in a cycle."""
        assert self._learner is not None
        return self._config.chosen.learner.samples_of_job(self._learner.samples_of(node))

    def _use_idle_time(self) -> bool:
        """Train while no message arrives, first for this rank, then for others.

        Returns whether there was anything to do.
        """
        if self._in_lockstep:
            return False
        train_ahead, sharing = self._schedule.train_ahead, self._sharing
        return self._guard.value(lambda: train_ahead(self._train_now), False) or (
            sharing is not None and sharing.help()
        )

    # Checkpoints.

    def state(self) -> dict[str, Any]:
        schedule = self._schedule.state(self._train_now), self._recorder.times.at_work
        return super().state() | {"schedule": schedule}

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        super().resume(cycle, state)
        schedule, self._recorder.times.at_work = state["schedule"]
        self._schedule.restore(schedule)
        self._incarnations = list(self.population.incarnation)

    # A cycle.

    def _run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Run a period of simulated time, or the part of it that `run.seconds` leave.

        Returns the tick at which the period ends, and 0 as the number of ticks, since the nodes
        have no common ticks to count.
        """
        # If nothing takes time, a period is a lockstep cycle that may be followed by idle time.
        end = min(tick + self._clock.period, self._budget.last_tick)
        is_whole = end == tick + self._clock.period
        self._in_lockstep = self._clock.timeless and self._needs_no_messages and is_whole
        if self._in_lockstep:
            for node in self.population.standing():
                self._recorder.times.begins(node.id, tick)
            return super()._run_cycle(cycle, tick, learns)[0], 0
        if self._config.rule.failures_abort and self._config.chosen.rule.all_reduces:
            self._interrupt_groups(tick)
        schedule = self._schedule
        self._guard(
            lambda: schedule.begin_cycle(
                self.population.standing(), self.population.incarnation, tick
            )
        )
        closed = self._advance(tick - 1, end)
        while closed.tick < end:
            now = closed
            last = self._guard.value(
                lambda: self._process(now, end, learns),  # noqa: B023 - called immediately
                now.tick,
            )
            closed = self._advance(last, end)
        return end, 0

    def _end_last_cycle(self) -> None:
        if not self._in_lockstep:
            self._transport.drain()

    def _interrupt_groups(self, tick: int) -> None:
        """Let the faults of this cycle break the reductions that are under way."""
        before, self._incarnations = self._incarnations, list(self.population.incarnation)

        def is_broken(members: Sequence[int]) -> bool:
            is_replaced = any(before[one] != self._incarnations[one] for one in members)
            return is_replaced or not self._transport.are_connected(members)

        if isinstance(self._transport.hub_groups, SimulatedGroups):
            self._transport.hub_groups.interrupt(tick, is_broken)

    def _run_direct_rounds(self, tick: int, cycle: int) -> int:
        ticks = super()._run_direct_rounds(tick, cycle)
        for node in self.population.standing():
            self._recorder.times.is_at_work(node.id, tick + ticks - 1, False)
        return ticks

    def _cycle_ticks(self, learns: bool) -> int:
        return self._clock.period

    @property
    def _last_tick(self) -> int:
        return NEVER

    @property
    def _end_of_messages(self) -> int:
        return self._end if self._in_lockstep else NEVER

    def _next_wake(self, tick: int, end: int) -> int:
        # A node that was away for several of its deadlines handles them one after another.
        if self._in_lockstep:
            return super()._next_wake(tick, end)
        return min(max(self._schedule.earliest(), tick + 1), end)

    def _process(self, closed: TickEnd, end: int, learns: bool) -> int:
        """Process the events of a tick and all later ones until ranks must exchange messages.

        Returns the last tick that was processed.
        """
        transport, nodes, tick = self._transport, self.population.nodes, closed.tick
        self._since = time.perf_counter()
        for identity, event in closed.outcomes:
            self._handle(nodes[identity], tick, event)
        inbox = {node: transport.accept(node, mail) for node, mail in closed.inbox.items()}
        messaging_s = 0.0
        while True:
            self._run_moment(tick, inbox, learns)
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
        # A node that was away for several of its deadlines handles them one after another.
        return tick if self._jobs else max(self._schedule.earliest(), tick + 1)

    def _run_moment(self, tick: int, inbox: dict[int, list[Message]], learns: bool) -> None:
        """Process a tick: ended trainings, then messages, deadlines and new cycles of nodes."""
        nodes, isolated, schedule = self.population.nodes, self._transport.isolated, self._schedule
        if self._learner is not None and schedule.has_trained(tick):
            self._hand_out(schedule.trained(tick, self._train_with_others), tick)
        self._since = time.perf_counter()
        for identity in schedule.due(tick, inbox):
            messages, node = inbox.get(identity, ()), nodes[identity]
            if identity in isolated:
                continue
            if messages or node.wake <= tick:
                self._handle(node, tick, Step(tick, messages))
            if schedule.starts(identity, tick):
                self._recorder.times.begins(identity, tick)
                self._handle(node, tick, CycleStarted(tick, self._cycle, learns))
        self._train(tick)

    def _receive(self, node: Node, tick: int, messages: list[Message]) -> bool:
        """Pass messages to a node and carry out its actions.

        Returns whether the schedule may have changed. This is a faster form of `_handle`: with it,
        HEAL on a network of ten regions takes 15 % less processor time.
        """
        if self._ledger is not None:
            self._handle(node, tick, Step(tick, messages))
            return True
        if self.population.codec is not None:
            messages = self.population.codec.decode(node.id, messages)
        wake, actions = node.wake, node.receive(tick, messages)
        if self._checks is not None:
            self._checks(node, Step(tick, messages), tick, self._last_tick, actions)
        rest = self._transport.act(node.id, tick, actions) if actions else ()
        times = self._recorder.times
        if not rest and node.wake == wake and not (node.is_idle and node.id in times.at_work):
            return False
        for action in rest:
            self._carry_out(node, tick, action)
        self._schedule.call(node.id, node.wake)
        times.is_at_work(node.id, tick, not node.is_idle)
        return True

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        super()._handle(node, tick, event)
        if not self._in_lockstep:
            self._schedule.call(node.id, node.wake)
        self._recorder.times.is_at_work(node.id, tick, not node.is_idle)

    # Training.

    def _ask_for_training(self, job: TrainJob, tick: int) -> None:
        duration = 0 if self._in_lockstep else self._schedule.train(job, tick)
        if duration:
            self._recorder.times.works(job.node, duration)
        else:
            self._jobs.append(job)

    def _train_with_others(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        """Train with the help of ranks that wait for this one, if there are any."""
        if self._sharing is None:
            return self._train_now(jobs)
        return self._sharing.train(jobs, self._schedule.later, self._schedule.keep)

    def _hand_out(self, results: Sequence[TrainResult], tick: int) -> None:
        if not self._in_lockstep:
            # Nodes that crashed during their training get no result.
            isolated = self._transport.isolated
            results = [one for one in results if one.node not in isolated]
        super()._hand_out(results, tick)
