"""A cycle in real time: nodes get their events as they come, and trainings are done in between."""

from collections.abc import Callable

from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.clocks.realtime.training import RealTimeSchedule, TrainingQueue
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.engine.driver import Context
from healmpi.engine.events.driver import EventDriver
from healmpi.faults.kinds import ASK
from healmpi.faults.node_ids import KnownIds
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.node import Action, Event, GroupReport, Node
from healmpi.node.pace import Pace
from healmpi.transport.interface import TickEnd


class RealTimeDriver(EventDriver):
    """Runs the nodes of one rank by the wall clock.

    - transport: the one inside the fault boundary
    - journal, write: see RealTimeHost
    """

    def __init__(
        self,
        context: Context,
        transport: RealTimeTransport,
        journal: Journal | None,
        write: Callable[[], bool],
    ):
        schedule = RealTimeSchedule(transport.clock, context)
        super().__init__(context, schedule)
        self._inner, self._journal, self._write = transport, journal, write
        # node -> its incarnation and pace when the pace was last set
        self._paces: dict[int, tuple[int, Pace]] = {}
        self._queue: TrainingQueue | None = None
        if context.learner is not None:
            parts = context.learner, transport.clock.watch, schedule, context.recorder, journal
            self._queue = TrainingQueue(*parts, context.is_batched)
        self._transport.idle_work = self._use_idle_time

    def run_cycle(self, cycle: int, tick: int, learns: bool) -> tuple[int, int]:
        """Adapt the timeouts of the nodes to the network, then run the cycle."""
        pace, population = self._inner.adapt(), self._population
        for node in population.standing():
            wanted = population.incarnation[node.id], pace
            if self._paces.get(node.id) != wanted:
                self._paces[node.id] = wanted
                self._guard(lambda: node.set_pace(pace))  # noqa: B023 - called immediately
                if self._journal is not None:
                    self._journal.put(Code.PACED, node.id, tick, pace)
        return super().run_cycle(cycle, tick, learns)

    def restart(self, node: int, tick: int, cycle: int, source: str, members: KnownIds) -> None:
        """Drop what a node had begun before its crash. See engine/fault_injector.py:RestartHook."""
        if self._queue is not None:
            self._queue.cancel(node)
        self._schedule.forget(node)
        self._paces.pop(node, None)
        if self._journal is not None:
            more = (cycle, 1, *members.as_numbers()) if source == ASK else (cycle, 0)
            self._journal.put(Code.RESTARTED, node, tick, more)

    def _process(self, closed: TickEnd, end: int) -> int:
        self._run_moment(closed.tick, self._open(closed))
        return closed.tick

    def _carry_out(self, node: Node, tick: int, action: Action) -> None:
        super()._carry_out(node, tick, action)
        # A hub that averages alone counts as a recovery only if the run is meant to have one hub.
        if isinstance(action, GroupReport) and (
            action.outcome == "averaged"
            or (action.outcome == "solo" and self._config.hubs_wanted == 1)
        ):
            self._inner.note_average(tick, action)

    def _handle(self, node: Node, tick: int, event: Event) -> None:
        if self._journal is not None:
            self._journal.event(node.id, event)
        super()._handle(node, tick, event)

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

    def _trained(self, tick: int) -> list[TrainResult]:
        return self._schedule.trained(tick)

    def finish_trainings(self) -> None:
        """Complete all queued trainings, during a pause of the run."""
        if self._queue is not None:
            self._queue.finish()
