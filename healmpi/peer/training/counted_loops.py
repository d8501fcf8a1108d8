"""The loops of `Peer.steps`, `Peer.batches` and `Peer.epochs`, which end at a global step."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sized
from typing import TYPE_CHECKING, Any

from healmpi.peer.training.division import Division
from healmpi.peer.training.reseeding import Reseeding
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.stages.course import Course

LOG = logging.getLogger("healmpi.peer")

MOST_TURNS_OF_A_STEP = 1000
"""A loop may accumulate gradients over several turns, or skip some."""

_NO_BATCH = object()

BeforeStep = Callable[[int], None]


def steps_to(end: int, course: Course, before_step: BeforeStep) -> Iterator[int]:
    course.plan(end)
    if (step := course.session.global_step) >= end > 0 and not course.is_over:
        LOG.info("the team is at step %d already, so a loop to %d makes none", step, end)
    yield from _steps_below(lambda: end, course, before_step)


def _steps_below(
    end: Callable[[], float], course: Course, before_step: BeforeStep
) -> Iterator[int]:
    last = -1
    turns = 0
    while (step := _next_step(end(), course)) is not None:
        turns = turns + 1 if step == last else 1
        last = step
        if turns == MOST_TURNS_OF_A_STEP:
            LOG.warning(
                "this loop has stayed at step %d for %d turns; it ends only if it calls peer.step()",
                step,
                turns,
            )
        before_step(step)
        yield step


def _next_step(end: float, course: Course) -> int | None:
    if course.session.global_step < end:
        course.follow_model()
    step = course.session.global_step
    return None if course.is_over or step >= end else step


class Passes:
    """A loop's passes over one loader, with an order and a part that are this peer's own."""

    def __init__(self, course: Course, loader: Iterable[Any]):
        self.loader = loader
        self._course = course
        self._division = Division(course, [loader])
        self._reseeding = Reseeding()
        self._source: Iterator[Any] | None = None
        self._has_begun = False

    def following(self) -> Any:
        """The next batch of the present pass, or _NO_BATCH."""
        if self._source is None:
            return _NO_BATCH
        try:
            return self._division.take(self._source)
        except StopIteration:
            self._source = None
            return _NO_BATCH

    def begin(self, step: int) -> Any:
        """The first batch of a new pass. Raises UsageError."""
        if not self._has_begun:  # the ranks of a site may begin later passes at different steps
            self._has_begun = True
            self._reseed(step)
        sampler: Any = getattr(self.loader, "sampler", None)
        if hasattr(sampler, "set_epoch"):
            sampler.set_epoch(step)  # that is the same on all ranks, and new after a restart
        self._source = iter(self.loader)
        self._division.begin_pass(0)
        if (batch := self.following()) is _NO_BATCH:
            why = f"it has no batch for step {step}; expected one that can be passed over again"
            raise UsageError("loader", type(self.loader).__name__, why)
        return batch

    def _reseed(self, step: int) -> None:
        course = self._course
        session = course.session
        if not (course.keeps_generators or course.is_private):  # that has secret seeds
            entropy = session.status.seed, step
            self._reseeding.reseed([self.loader], entropy, session.exchange, session.in_site.size)

    def close(self) -> None:
        self._reseeding.undo()


def batches_for(steps: Iterator[int], course: Course, loader: Iterable[Any]) -> Iterator[Any]:
    """A batch for each step. Raises UsageError."""
    passes = Passes(course, loader)
    try:
        for step in steps:
            batch = passes.following()
            yield passes.begin(step) if batch is _NO_BATCH else batch
    finally:
        passes.close()


class Epochs:
    """One loop over epochs. An epoch has the steps of the longest pass that any peer has measured.

    - before_epoch: is given the number of an epoch that begins
    """

    def __init__(self, count: int, course: Course, before_epoch: Callable[[int], None]):
        self._count = count
        self._course = course
        self._before_epoch = before_epoch
        self.is_running = False
        self._epoch = 0
        self._has_measured = False
        self._passes: Passes | None = None

    def __iter__(self) -> Iterator[int]:
        course = self._course
        if noted := (course.notes or {}).get("epoch_steps"):
            course.plan(self._count * noted, is_shared=True)
        self.is_running = True
        try:
            while self._begin_epoch():
                own_steps = course.own_steps
                yield self._epoch
                if self._passes is None:  # the script has made a pass of its own
                    self._measure(course.own_steps - own_steps)
                self._epoch += 1
        finally:
            self.is_running = False
            if self._passes is not None:
                self._passes.close()

    def _begin_epoch(self) -> bool:
        """Skip the epochs that the team has made. Returns whether one is left."""
        course = self._course
        if steps := self._steps:
            self._epoch = max(self._epoch, course.session.global_step // steps)
            if course.notes != {"epoch_steps": steps}:
                course.keep_notes({"epoch_steps": steps})
        if course.is_over or self._epoch >= self._count:
            return False
        self._before_epoch(self._epoch)
        course.follow_model()
        return True

    @property
    def _steps(self) -> int:
        """In each epoch; 0 until that is known."""
        return self._course.team_end // self._count if self._count else 0

    def _measure(self, steps: int) -> None:
        if steps and not self._has_measured:
            self._has_measured = True
            self._course.plan(self._count * steps, is_shared=True)
            self._course.keep_notes({"epoch_steps": self._steps})

    def _end(self) -> float:
        return (self._epoch + 1) * self._steps or math.inf

    def batches(self, loader: Iterable[Any], before_step: BeforeStep) -> Iterator[Any]:
        """Those of the present epoch. A pass that this ends early goes on in the next one."""
        course = self._course
        passes = self._passes_over(loader)
        own_steps = course.own_steps
        for turns, step in enumerate(_steps_below(self._end, course, before_step)):
            batch = passes.following()
            if batch is _NO_BATCH and turns:
                self._measure(course.own_steps - own_steps)
                if step >= self._end():
                    return
            yield passes.begin(step) if batch is _NO_BATCH else batch
            if isinstance(loader, Sized) and course.own_steps > own_steps:
                self._measure_by_length(loader, batches_in_step=turns + 1)

    def _measure_by_length(self, loader: Sized, batches_in_step: int) -> None:
        if not self._has_measured:
            with contextlib.suppress(TypeError):  # a DataLoader of a stream has no length
                self._measure(math.ceil(len(loader) / batches_in_step))

    def _passes_over(self, loader: Iterable[Any]) -> Passes:
        if self._passes is not None and self._passes.loader is not loader:
            self._passes.close()
            self._passes = None
        self._passes = self._passes or Passes(self._course, loader)
        return self._passes
