"""Trainings and deadlines of a rank's nodes in real time.

Training is done one optimizer step at a time, whenever no message waits and no node has a deadline.
A training takes as long as it takes, and at least as long as in simulated time.
"""

import time
from collections import deque
from collections.abc import Collection, Sequence
from heapq import heappop, heappush

from healmpi.clocks.realtime.clock import RealTimeClock, WallClock
from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.engine.driver import Context
from healmpi.engine.events.schedule import EventSchedule
from healmpi.engine.recorder import Recorder
from healmpi.learning.learners.learner import Learner, TrainingSteps, TrainJob, TrainResult
from healmpi.node import NEVER
from healmpi.transport.clock import TICKS_IN_S

AT_ONCE = 8
"""Number of nodes that are called before the rank looks for messages again."""


class RealTimeSchedule(EventSchedule):
    """When each node of a rank must be called. The arguments are those of EventSchedule."""

    def __init__(self, clock: RealTimeClock, context: Context):
        super().__init__(clock, context)
        self._late = clock.watch.late
        # node -> incarnation, and the earliest end of its training
        self._asked: dict[int, tuple[int, int]] = {}

    def due(self, now: int, targets: Collection[int]) -> list[int]:
        """Call only AT_ONCE nodes besides the targets, and record how late they are."""
        found, heap, calls = list(targets), self._heap, self._calls
        while heap and heap[0][0] <= now and len(found) < len(targets) + AT_ONCE:
            tick, node = heappop(heap)
            if calls.get(node) == tick:
                found.append(node)
                calls[node] = NEVER
                self._late.add(now - tick)
        return sorted(set(found))

    def forget(self, node: int) -> None:
        super().forget(node)
        self._asked.pop(node, None)

    def _is_training(self, node: int) -> bool:
        return node in self._results or node in self._asked

    def _first_end(self) -> int:
        ends = self._ends
        while ends and self._results.get(ends[0][1], (NEVER,))[0] != ends[0][0]:
            heappop(ends)
        return ends[0][0] if ends else NEVER

    def asks_for(self, job: TrainJob, now: int) -> None:
        """A node has asked for this training."""
        self._asked[job.node] = job.incarnation, now + self._took(job)

    def waits_for(self, job: TrainJob) -> bool:
        """Whether the node still waits for this training."""
        return self._asked.get(job.node, (None,))[0] == job.incarnation

    def drop(self, job: TrainJob) -> None:
        """Cancel the training of a node that has crashed or is away. It gets no result."""
        if self.waits_for(job):
            del self._asked[job.node]

    def return_at(self, now: int, job: TrainJob, result: TrainResult) -> None:
        """Store the result of a training that has just been computed."""
        if self.waits_for(job):
            end = max(now, self._asked.pop(job.node)[1])
            self._results[job.node] = end, result
            heappush(self._ends, (end, job.node))


class TrainingQueue:
    """The trainings that the nodes of one rank have asked for.

    together: whether the learner trains several nodes faster in one batch
    """

    def __init__(
        self,
        learner: Learner,
        watch: WallClock,
        schedule: RealTimeSchedule,
        recorder: Recorder,
        journal: Journal | None,
        together: bool,
    ):
        self._learner, self._watch, self._schedule = learner, watch, schedule
        self._recorder, self._journal, self._together = recorder, journal, together
        self._waiting: deque[TrainJob] = deque()
        self._now: Sequence[TrainJob] = ()
        self._steps: TrainingSteps | None = None
        self._worked_s = 0.0

    def add(self, job: TrainJob, tick: int) -> None:
        """Queue a training that a node asked for in this tick."""
        self._schedule.asks_for(job, tick)
        self._waiting.append(job)

    def work(self, isolated: Collection[int]) -> bool:
        """Do one step of training. Returns whether there was anything to do.

        isolated: nodes that are crashed or away, whose trainings are dropped
        """
        if (
            self._steps is not None
            and len(self._now) == 1
            and not self._schedule.waits_for(self._now[0])
        ):
            # The node has been replaced. The newcomer must not inherit the optimizer's state.
            self._steps.close()
            self._steps = None
        if self._steps is None and not self._begin(isolated):
            return False
        assert self._steps is not None
        started, results = time.perf_counter(), None
        try:
            next(self._steps)
        except StopIteration as end:
            results = end.value
        self._worked_s += time.perf_counter() - started
        if results is not None:
            self._steps, share_s = None, self._worked_s / len(results)
            results = [one._replace(seconds=share_s) for one in results]
            self._recorder.worked(results)
            now = self._watch.now()
            for job, result in zip(self._now, results, strict=True):
                self._recorder.times.works(job.node, round(TICKS_IN_S * share_s))
                self._schedule.return_at(now, job, result)
                if self._journal is not None:
                    self._journal.put(Code.WORKED, job.node, now, (job.incarnation, job.cycle))
        return True

    def cancel(self, node: int) -> None:
        """Drop the queued training of a node, or complete it if it has begun."""
        self._waiting = deque(job for job in self._waiting if job.node != node)
        running = self._now
        if any(job.node == node for job in running):
            while self._steps is not None and self._now is running:
                self.work(())

    def finish(self) -> None:
        """Complete all queued trainings without a pause."""
        while self.work(()):
            pass

    def _begin(self, isolated: Collection[int]) -> bool:
        """Begin the next training, or all queued ones if they are batched.

        Returns whether there is one.
        """
        wanted: list[TrainJob] = []
        while self._waiting and (self._together or not wanted):
            job = self._waiting.popleft()
            if job.node in isolated:
                self._schedule.drop(job)
            elif self._schedule.waits_for(job):
                wanted.append(job)
        if wanted:
            self._now, self._steps, self._worked_s = wanted, self._learner.in_steps(wanted), 0.0
        return bool(wanted)
