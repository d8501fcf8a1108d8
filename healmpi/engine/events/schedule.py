"""The schedule of a rank's nodes: their cycles, their deadlines and the ends of their trainings."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any

from healmpi.engine.driver import Context
from healmpi.engine.events.timing import Timing
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.node import NEVER, Node


class EventSchedule(ABC):
    """When each node of a rank must be called.

    A subclass keeps the trainings that are still to be computed. It puts their ends into `_ends`,
    and their results into `_results`.
    """

    def __init__(self, clock: Timing, context: Context):
        self._clock, self._context = clock, context
        self._sizes: dict[int, int] = {}  # node -> samples that it trains on in a cycle
        self._lives: dict[int, int] = {}  # node -> last known incarnation
        self._calls: dict[int, int] = {}  # node -> when it must be called next
        self._heap: list[tuple[int, int]] = []  # (tick, node); some entries are outdated
        self._starts: dict[int, int] = {}  # node -> when it begins its next cycle
        # node -> end of its training, and the result
        self._results: dict[int, tuple[int, TrainResult]] = {}
        # Heap of (end, node) of all trainings; some entries are outdated.
        self._ends: list[tuple[int, int]] = []

    # Cycles.

    def begin_cycle(self, nodes: Iterable[Node], lives: Sequence[int], tick: int) -> None:
        """Let all live nodes begin a cycle, each at its own phase.

        lives: incarnation of each node. If it has changed, the entries of the replaced node are
            dropped.
        """
        for node in nodes:
            if self._lives.setdefault(node.id, lives[node.id]) != lives[node.id]:
                self._lives[node.id] = lives[node.id]
                self.forget(node.id)
            # A node that was away has missed the end of its training.
            node.training = node.training and self._is_training(node.id)
            self._starts[node.id] = tick + self._clock.phases[node.id]
            self.call(node.id, max(node.wake, tick))

    def forget(self, node: int) -> None:
        """Drop the calls and trainings of a node."""
        self._calls.pop(node, None)
        self._results.pop(node, None)

    def starts(self, node: int, now: int) -> bool:
        """Whether the node begins its cycle now. True once for each cycle."""
        if self._starts.get(node, NEVER) > now:
            return False
        del self._starts[node]
        return True

    # Calls.

    def call(self, node: int, tick: int) -> None:
        """Call the node in this tick, or earlier if a message arrives or its cycle begins."""
        tick = min(tick, self._starts.get(node, NEVER))
        if self._calls.get(node, NEVER) != tick:
            self._calls[node] = tick
            if tick != NEVER:
                heappush(self._heap, (tick, node))

    def earliest(self) -> int:
        """The next tick in which a node has a deadline, begins a cycle or ends its training."""
        heap, calls = self._heap, self._calls
        while heap and calls.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        end = self._first_end()
        return min(heap[0][0], end) if heap else end

    def due(self, now: int, targets: Collection[int]) -> list[int]:
        """The nodes that must be called now, ascending.

        targets: nodes that have received a message
        """
        found, heap, calls = list(targets), self._heap, self._calls
        while heap and heap[0][0] <= now:
            tick, node = heappop(heap)
            if calls.get(node) == tick:
                found.append(node)
                calls[node] = NEVER
        return sorted(set(found)) if len(found) > 1 else found

    # Training.

    @abstractmethod
    def _is_training(self, node: int) -> bool:
        """Whether the node waits for the result of a training."""

    @abstractmethod
    def _first_end(self) -> int:
        """The earliest end of a training, after dropping outdated entries from the top of `_ends`."""

    def _took(self, job: TrainJob) -> int:
        """Ticks that a training takes on the simulated machine of its node."""
        if job.node not in self._sizes:
            settings, learner = self._context.config.chosen.learner, self._context.learner
            assert learner is not None
            self._sizes[job.node] = settings.samples_of_job(learner.samples_of(job.node))
        return self._clock.work(job.node, self._sizes[job.node])

    def has_trained(self, now: int) -> bool:
        """Whether a training has ended by now."""
        return self._first_end() <= now

    def trained(self, now: int) -> list[TrainResult]:
        """Results of the trainings that have ended by now, sorted by node."""
        return [self._results.pop(node)[1] for node in self._ended(now)]

    def _ended(self, now: int) -> list[int]:
        """Remove the ends of trainings that are due. Returns their nodes, ascending."""
        nodes = []
        while self._first_end() <= now:
            nodes.append(heappop(self._ends)[1])
        return sorted(nodes)

    # Checkpoints.

    def state(self) -> Any:
        """The state as plain data. All trainings must have been computed."""
        return (
            self._lives,
            self._calls,
            {node: (end, tuple(one)) for node, (end, one) in self._results.items()},
        )

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        self._lives, calls, results = state
        self._results = {node: (end, TrainResult(*one)) for node, (end, one) in results.items()}
        self._ends = sorted((end, node) for node, (end, _) in self._results.items())
        for node, tick in calls.items():
            self.call(node, tick)
