"""The loops of `Peer.steps` and `Peer.batches`, which end at a global step."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.stages.course import Course

LOG = logging.getLogger("healmpi.peer")

MOST_TURNS_OF_A_STEP = 1000
"""A loop may accumulate gradients over several turns, or skip some."""

_NO_BATCH = object()


def steps_to(end: int, course: Course, before_step: Callable[[int], None]) -> Iterator[int]:
    course.plan(end)
    if (step := course.session.global_step) >= end > 0 and not course.is_over:
        LOG.info("the team is at step %d already, so a loop to %d makes none", step, end)
    last = -1
    turns = 0
    while (step := _next_step(end, course)) is not None:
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


def _next_step(end: int, course: Course) -> int | None:
    if course.session.global_step < end:
        course.follow_model()
    step = course.session.global_step
    return None if course.is_over or step >= end else step


def batches_for(steps: Iterator[int], loader: Iterable[Any]) -> Iterator[Any]:
    """A batch for each step. Raises UsageError."""
    batches: Iterator[Any] = iter(())
    for step in steps:
        batch = next(batches, _NO_BATCH)
        if batch is _NO_BATCH:
            batches = _new_epoch(loader, step)
            batch = next(batches, _NO_BATCH)
        if batch is _NO_BATCH:
            why = f"it has no batch for step {step}; expected one that can be passed over again"
            raise UsageError("loader", type(loader).__name__, why)
        yield batch


def _new_epoch(loader: Iterable[Any], step: int) -> Iterator[Any]:
    """The step names the epoch, since it is the same on all ranks, and new after a restart."""
    sampler: Any = getattr(loader, "sampler", None)
    if hasattr(sampler, "set_epoch"):
        sampler.set_epoch(step)
    return iter(loader)
