"""A cycle in which each node acts when its own events are due.

A schedule determines when a node begins its cycle, has a deadline or ends its training. A cycle of
the run is a period of fixed length. At its end the host evaluates models and writes rows, while
nodes continue what they have begun.
"""

import time
from abc import abstractmethod
from collections.abc import Sequence
from typing import Any

from healmpi.engine import budget
from healmpi.engine.driver import Context, Driver
from healmpi.engine.events.schedule import EventSchedule
from healmpi.learning.learners.learner import TrainResult
from healmpi.messages import Message
from healmpi.node import CycleStarted, Event, Node, Step, Uploading
from healmpi.transport.interface import TickEnd


class EventDriver(Driver):
    """Calls the nodes of one rank as the schedule says."""

    def __init__(self, context: Context, schedule: EventSchedule):
        super().__init__(context)
        self._schedule, self._last_tick = schedule, budget.last_tick(context.config)
        self._cycle, self._learns = 0, False
        clock = context.transport.clock
        self._pacing_links = clock.links if clock.pace.self_timed else None

    @abstractmethod
    def _process(self, closed: TickEnd, end: int) -> int:
        """Process the events of a tick, and any later ones before `end` that are certain.

        Returns the last tick that was processed.
        """

    @abstractmethod
    def _trained(self, tick: int) -> list[TrainResult]:
        """Results of the trainings that have ended by this tick, sorted by node."""

    def run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Run a period, or the part of it that `run.seconds` leave."""
        self._cycle, self._learns, population = cycle, learns, self._population
        end = min(tick + self._transport.clock.period, self._last_tick)
        self._guard(
            lambda: self._schedule.begin_cycle(population.standing(), population.incarnation, tick)
        )
        closed = self._close(tick - 1, end)
        while closed.tick < end:
            now = closed
            last = self._guard.value(lambda: self._process(now, end), now.tick)  # noqa: B023
            closed = self._close(last, end)
        return end, 0

    def end_last_cycle(self) -> None:
        self._transport.drain()

    def _close(self, tick: int, end: int) -> TickEnd:
        """End the tick on this rank."""
        # A node that was away for several of its deadlines handles them one after another.
        return self._advance(tick, min(max(self._schedule.earliest(), tick + 1), end), end)

    def _open(self, closed: TickEnd) -> dict[int, list[Message]]:
        """Pass on the outcomes of hub groups. Returns the messages that reach each node."""
        self._since = time.perf_counter()
        for identity, event in closed.outcomes:
            self._handle(self._population.nodes[identity], closed.tick, event)
        return {node: self._transport.accept(node, mail) for node, mail in closed.inbox.items()}

    def _run_moment(self, tick: int, inbox: dict[int, list[Message]]) -> None:
        """Process a tick: ended trainings, then messages, deadlines and new cycles of nodes."""
        nodes, isolated, schedule = self._population.nodes, self._transport.isolated, self._schedule
        if self._learner is not None and schedule.has_trained(tick):
            self._hand_out(self._trained(tick), tick)
        self._since = time.perf_counter()
        for identity in schedule.due(tick, inbox):
            messages, node = inbox.get(identity, ()), nodes[identity]
            if identity in isolated:
                continue
            if messages or node.wake <= tick:
                self._handle(node, tick, Step(tick, messages))
            if schedule.starts(identity, tick):
                self._recorder.times.begins(identity, tick)
                self._handle(node, tick, CycleStarted(tick, self._cycle, self._learns))

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        super()._handle(node, tick, event)
        self._schedule.call(node.id, node.wake)
        self._tell_uploading(node, tick)

    def _tell_uploading(self, node: Node, tick: int) -> None:
        """Tell a self-timed node how long its link needs for what it has just sent."""
        links = self._pacing_links
        if links is not None and (ticks := links.take_uploading(node.id)):
            self._handle(node, tick, Uploading(tick, ticks))

    def _hand_out(self, results: Sequence[TrainResult], tick: int) -> None:
        # Nodes that crashed during their training get no result.
        isolated = self._transport.isolated
        super()._hand_out([one for one in results if one.node not in isolated], tick)

    # Checkpoints.

    def state(self) -> Any:
        """The schedule, and the nodes that are at work."""
        return self._schedule.state(), self._recorder.times.at_work

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        schedule, self._recorder.times.at_work = state
        self._schedule.restore(schedule)
