"""Work stealing between ranks: a rank that waits for a step to close takes over work of others.

    waiting rank                           working rank
    "free in step 7"  ------------------>  looks for offers when it has work to give away
    does the work     <------------------  task
    result            ------------------>  before it closes its step

No rank can leave a step that the working rank has not closed, and the working rank closes it only
when all results are back. So a rank that has offered help in a step is still there to do the work.
A rank offers help only to its neighbours, which keeps the number of messages low.

The result of a training depends only on the node, its incarnation, the cycle and the model, so it
does not matter when and where it is computed.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from mpi4py import MPI

from healmpi.engine.guard import Guard
from healmpi.engine.recorder import TRAIN, Recorder
from healmpi.learning.learners.learner import TrainJob, TrainResult
from healmpi.transport.backoff import Backoff
from healmpi.transport.interface import Facts

if TYPE_CHECKING:
    from healmpi.learning.learners.serial import SerialLearner

Later = Callable[[], TrainJob | None]

OFFER, TASK, RESULT = 1, 2, 3
"""MPI tags."""

LAST = -1
"""Replaces the step in a rank's last offer, which says that no more will follow."""

TAKEN_ON = "jobs_taken_on"
"""Name of the counter in Facts for the jobs that a rank has computed for others."""

REACH = 2
"""Number of ranks on either side to which a rank offers help."""


class IdleRanks:
    """Sends and receives the offers, tasks and results of one rank, on a separate communicator.

    shared, timeout_s: see Backoff

    step: index of the current step
    """

    def __init__(self, parent: MPI.Intracomm, facts: Facts, shared: bool, timeout_s: float):
        facts.add(TAKEN_ON, 0)
        self._facts = facts
        self._comm, self._shared, self._timeout_s = parent.Dup(), shared, timeout_s
        rank, size = self._comm.Get_rank(), self._comm.Get_size()
        near = {(rank + way) % size for way in range(-REACH, REACH + 1)}
        self._near = sorted(near - {rank})
        self.step = 0
        self._offered = -1  # the last step in which this rank offered help
        self._free: list[int] = []  # ranks that offer help in `step`
        self._seen = 0  # the step to which `_free` belongs
        self._ended = 0  # neighbours whose last offer has arrived
        self._open: list[MPI.Request] = []

    # The rank that waits.

    def offer(self) -> None:
        """Offer help to the neighbours, once in each step."""
        if self._offered != self.step:
            self._offered = self.step
            self._send_offers(self.step)

    def _send_offers(self, step: int) -> None:
        self._open = [one for one in self._open if not one.Test()]
        self._open += [
            self._comm.Isend([array("q", [step]), MPI.INT64_T], rank, OFFER) for rank in self._near
        ]

    def task(self) -> tuple[int, Any] | None:
        """A task from another rank, as (rank, task); None if there is none."""
        status = MPI.Status()
        found = self._comm.improbe(MPI.ANY_SOURCE, TASK, status)
        if found is None:
            return None
        self._facts.add(TAKEN_ON)
        return status.Get_source(), found.recv()

    def answer(self, rank: int, result: Any) -> None:
        """Send the result of a task back to its rank."""
        self._open.append(self._comm.isend(result, rank, RESULT))

    # The rank that has work.

    def free(self) -> list[int]:
        """Ranks that offer help now. `give` removes the one that it uses."""
        if self._seen != self.step:
            self._free, self._seen = [], self.step
        word = array("q", [0])
        status = MPI.Status()
        while (found := self._comm.Improbe(MPI.ANY_SOURCE, OFFER, status)) is not None:
            found.Recv([word, MPI.INT64_T])
            self._ended += word[0] == LAST
            if word[0] == self.step:
                self._free.append(status.Get_source())
        return self._free

    def give(self, task: Any) -> None:
        """Send a task to the first rank that offers help."""
        self._open.append(self._comm.isend(task, self._free.pop(0), TASK))

    def has_result(self) -> bool:
        """Whether the result of a task has arrived."""
        return self._comm.Iprobe(MPI.ANY_SOURCE, RESULT)

    def result(self) -> Any:
        """Receive the next result; its rank then offers help again. Raises StepTimeout.

        A task must be under way.
        """
        patience = Backoff(self._shared, self._timeout_s, self._comm.Get_rank())
        status = MPI.Status()
        while (found := self._comm.improbe(MPI.ANY_SOURCE, RESULT, status)) is None:
            patience.rest()
        self._free.append(status.Get_source())
        return found.recv()

    def close(self) -> None:
        """Receive all remaining offers and free the communicator.

        Called on all ranks after the last step. Raises StepTimeout.
        """
        self._send_offers(LAST)
        patience = Backoff(self._shared, self._timeout_s, self._comm.Get_rank())
        while self._ended < len(self._near):
            self.free()
            patience.rest()
        MPI.Request.Waitall(self._open)
        self._comm.Free()


class WorkStealing:
    """The trainings that one rank gives to others and computes for others."""

    def __init__(
        self, idle_ranks: IdleRanks, learner: SerialLearner, recorder: Recorder, guard: Guard
    ):
        self._idle_ranks, self._learner, self._recorder = idle_ranks, learner, recorder
        self._guard = guard
        self._away: dict[int, TrainJob] = {}  # node -> job that another rank is computing
        self._found: dict[int, TrainResult] = {}  # node -> result

    # The rank that has work.

    def train(
        self, jobs: Sequence[TrainJob], later: Later, keep: Callable[[TrainResult], None]
    ) -> list[TrainResult]:
        """Train these nodes with the help of waiting ranks.

        Returns the results in the order of the jobs.

        - later: returns a job whose result is not needed yet, for waiting ranks that would
          otherwise get no work
        - keep: receives the results of such jobs
        """
        left = list(jobs)
        try:
            while left:
                self._give_away(left, later)
                self._train(left.pop(0))
                while self._away and self._idle_ranks.has_result():
                    self._take_back()
        finally:
            # Collect all results even after a failure, so that no message is left under way.
            while self._away:
                self._take_back()
        results = [self._found.pop(job.node) for job in jobs]
        for result in self._found.values():
            keep(result)
        self._found = {}
        return results

    def _give_away(self, left: list[TrainJob], later: Later) -> None:
        """Give a job to each waiting rank, but keep one for this rank."""
        while self._idle_ranks.free():
            job = left.pop() if len(left) > 1 else later()
            if job is None:
                return
            self._away[job.node] = job
            self._idle_ranks.give(self._learner.pack_job(job))

    def _train(self, job: TrainJob) -> None:
        (self._found[job.node],) = results = self._learner.train([job])
        self._recorder.worked(results)

    def _take_back(self) -> None:
        node, done = self._idle_ranks.result()
        job = self._away.pop(node)
        if done is None:
            self._train(job)  # raises the error that occurred on the other rank
        else:
            self._found[node] = self._learner.unpack_result(done)

    # The rank that waits.

    def help(self) -> bool:
        """Compute a job of another rank. Returns whether there was one.

        If there is none, this rank offers its help to others.
        """
        found = self._idle_ranks.task()
        if found is None:
            self._idle_ranks.offer()
            return False
        rank, task = found
        job = TrainJob(*task[0])
        done = self._guard.value(lambda: self._learner.train_packed(task), None)
        self._idle_ranks.answer(rank, (job.node, done))
        if done is not None:
            self._recorder.spread(TRAIN, TrainResult(*done[0]).seconds)
        return True
