"""The schedule in simulated time: a training has a known end, and is computed at any time before.

If the learner batches trainings, all nodes that are training are trained together when the first
result is due. The result of a training does not depend on when it is computed or on the other nodes
of the batch.
"""

from collections.abc import Callable, Sequence
from heapq import heappop, heappush

from healmpi.engine.driver import Context
from healmpi.engine.events.schedule import EventSchedule
from healmpi.engine.events.timing import Timing
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.node import NEVER

Train = Callable[[Sequence[TrainJob]], list[TrainResult]]


class SimulatedSchedule(EventSchedule):
    """When each node of a rank must be called, and the trainings that are still to be computed."""

    def __init__(self, clock: Timing, context: Context):
        super().__init__(clock, context)
        self._together = context.is_batched
        # node -> end of its training, and the job that is still to be computed
        self._jobs: dict[int, tuple[int, TrainJob]] = {}
        self._away: dict[int, int] = {}  # node -> end of a training that another rank computes

    def restart(self, node: int, train: Train) -> None:
        """Drop what a node had begun before its crash.

        Its training is computed first. It changes the optimizer, and may have been computed ahead.
        """
        if node in self._jobs:
            self._do([node], train)
        self.forget(node)

    def forget(self, node: int) -> None:
        super().forget(node)
        self._jobs.pop(node, None)

    def _is_training(self, node: int) -> bool:
        return node in self._jobs or node in self._results

    def train(self, job: TrainJob, now: int) -> int:
        """Schedule a training. Returns its duration in ticks.

        If the duration is not 0, `compute_ended` returns the result when the training has ended.
        """
        took = self._took(job)
        if took:
            self._jobs[job.node] = now + took, job
            heappush(self._ends, (now + took, job.node))
        return took

    def _first_end(self) -> int:
        ends = self._ends
        while (
            ends
            and (self._jobs.get(ends[0][1]) or self._results.get(ends[0][1]) or (NEVER,))[0]
            != ends[0][0]
        ):
            heappop(ends)
        return ends[0][0] if ends else NEVER

    def compute_ended(self, now: int, train: Train) -> list[TrainResult]:
        """Like `trained`, but first computes the results that are missing."""
        due = self._ended(now)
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

    def compute_all(self, train: Train) -> None:
        """Compute all scheduled trainings."""
        if self._jobs:
            self._do(sorted(self._jobs), train)

    def _do(self, nodes: Sequence[int], train: Train) -> None:
        ends, jobs = zip(*(self._jobs.pop(node) for node in nodes), strict=True)
        self._results |= {
            node: (end, one) for node, end, one in zip(nodes, ends, train(jobs), strict=True)
        }
