"""The schedule of a rank's nodes in simulated time: cycles, deadlines and ends of trainings.

If the learner batches trainings, all nodes that are training are trained together when the first
result is due. The result of a training does not depend on when it is computed or on the other nodes
of the batch.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any

from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.node import NEVER, Node
from healmpi.transport.clock import Lateness, SimulatedClock

Train = Callable[[Sequence[TrainJob]], list[TrainResult]]


class EventSchedule:
    """When each node of a rank must be called.

    - samples: returns the number of samples that a node trains on in a cycle
    - together: whether the learner trains several nodes faster in one batch
    """

    # Set only in real time: how many nodes are called at a time, and a record of their lateness.
    _at_once: int = NEVER
    _late: Lateness | None = None

    def __init__(self, clock: SimulatedClock, samples: Callable[[int], int], together: bool):
        self._clock, self._samples, self._together = clock, samples, together
        self._sizes: dict[int, int] = {}  # results of `samples`
        self._lives: dict[int, int] = {}  # node -> last known incarnation
        self._calls: dict[int, int] = {}  # node -> when it must be called next
        self._heap: list[tuple[int, int]] = []  # (tick, node); some entries are outdated
        self._starts: dict[int, int] = {}  # node -> when it begins its next cycle
        # node -> end of its training, and the job that is still to be computed
        self._jobs: dict[int, tuple[int, TrainJob]] = {}
        # node -> end of its training, and the result
        self._results: dict[int, tuple[int, TrainResult]] = {}
        self._away: dict[int, int] = {}  # node -> end of a training that another rank computes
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
                self._forget(node.id)
            # A node that was away has missed the end of its training.
            node.training = node.training and self._is_training(node.id)
            self._starts[node.id] = tick + self._clock.phases[node.id]
            self.call(node.id, max(node.wake, tick))

    def restart(self, node: int, train: Train) -> None:
        """Drop what a node had begun before its crash.

        Its training is computed first. It changes the optimizer, and may have been computed ahead.
        """
        if node in self._jobs:
            self._do([node], train)
        self._forget(node)

    def _forget(self, node: int) -> None:
        """Drop the calls and trainings of a node."""
        for table in (self._calls, self._jobs, self._results):
            table.pop(node, None)

    def _is_training(self, node: int) -> bool:
        return node in self._jobs or node in self._results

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

        In real time their number is limited, and the rest is left for the next call.

        targets: nodes that have received a message
        """
        found, heap, calls = list(targets), self._heap, self._calls
        most = len(found) + self._at_once
        while heap and heap[0][0] <= now and len(found) < most:
            tick, node = heappop(heap)
            if calls.get(node) == tick:
                found.append(node)
                calls[node] = NEVER
                if self._late is not None:
                    self._late.add(now - tick)
        return sorted(set(found)) if len(found) > 1 else found

    # Training.

    def train(self, job: TrainJob, now: int) -> int:
        """Schedule a training. Returns its duration in ticks.

        If the duration is not 0, `trained` returns the result when the training has ended.
        """
        took = self._took(job)
        if took:
            self._jobs[job.node] = now + took, job
            heappush(self._ends, (now + took, job.node))
        return took

    def _first_end(self) -> int:
        """The earliest end of a training."""
        ends = self._ends
        while (
            ends
            and (self._jobs.get(ends[0][1]) or self._results.get(ends[0][1]) or (NEVER,))[0]
            != ends[0][0]
        ):
            heappop(ends)
        return ends[0][0] if ends else NEVER

    def _took(self, job: TrainJob) -> int:
        if job.node not in self._sizes:
            self._sizes[job.node] = self._samples(job.node)
        return self._clock.work(job.node, self._sizes[job.node])

    def has_trained(self, now: int) -> bool:
        """Whether a training has ended by now."""
        return self._first_end() <= now

    def trained(self, now: int, train: Train) -> list[TrainResult]:
        """Results of the trainings that have ended by now, sorted by node."""
        due = []
        while self._first_end() <= now:
            due.append(heappop(self._ends)[1])
        due.sort()
        ended = [node for node in due if node in self._jobs]
        if ended:
            self._do(sorted(self._jobs) if self._together else ended, train)
        return [self._results.pop(node)[1] for node in due]

    def train_ahead(self, train: Train) -> bool:
        """Compute the training that ends next, in a batch if that is faster.

        Returns whether there was one.
        """
        if self._jobs:
            self._do(
                sorted(self._jobs)
                if self._together
                else [min(self._jobs, key=lambda node: (self._jobs[node][0], node))],
                train,
            )
            return True
        return False

    def later(self) -> TrainJob | None:
        """Remove and return the job that ends first, for another rank; None if there is none.

        Its result must be passed to `keep`.
        """
        node = min(self._jobs, key=lambda node: (self._jobs[node][0], node), default=None)
        if node is None:
            return None
        end, job = self._jobs.pop(node)
        self._away[node] = end
        return job

    def keep(self, result: TrainResult) -> None:
        """Store the result of a job that `later` returned."""
        self._results[result.node] = self._away.pop(result.node), result

    def _do(self, nodes: Sequence[int], train: Train) -> None:
        ends, jobs = zip(*(self._jobs.pop(node) for node in nodes), strict=True)
        self._results |= {
            node: (end, one) for node, end, one in zip(nodes, ends, train(jobs), strict=True)
        }

    # Checkpoints.

    def state(self, train: Train) -> Any:
        """The state as plain data. Computes all scheduled trainings first."""
        if self._jobs:
            self._do(sorted(self._jobs), train)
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
