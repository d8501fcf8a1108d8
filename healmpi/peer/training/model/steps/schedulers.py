"""Gives the schedulers of a user's loop the steps that the loop skips.

A scheduler is stepped once for each of them, since many compute a rate from the one before. It is
never stepped back, never past the global step, and not while the loop itself leaves it alone.

A restart must know a scheduler's pace before its first step. So that is one call for each step, and a
loop with another pace is refused as soon as that shows.
"""

import contextlib
import inspect
import math
import warnings
from collections.abc import Iterator
from typing import Any

from torch.optim.lr_scheduler import ChainedScheduler

from healmpi.settings import UsageError

TRIAL_STEPS = 4
"""A loop shows its pace in so many steps. Its last call may come after `peer.step()`."""


class Schedulers:
    """given: the argument `scheduler` of Peer or of `Peer.epochs`. Raises UsageError."""

    def __init__(self, given: Any):
        listed = given if isinstance(given, list | tuple) else [given]
        self._schedulers = [_Scheduler(one) for one in listed if one is not None]
        self._step: int | None = None  # the global step that they have been told of

    def move_to(self, count: int) -> None:
        """Give them the rate after so many steps or epochs."""
        self._step = count
        for scheduler in self._schedulers:
            scheduler.advance_to(count)

    def before_step(self, global_step: int) -> None:
        """The global step may have jumped since the last `after_step`, as when a stage begins."""
        if global_step != self._step:
            self.move_to(global_step)

    def after_step(self, before: int, after: int) -> None:
        """The loop's step has raised the global step. The loop may yet step its schedulers."""
        if after > before:
            self._step = after
            for scheduler in self._schedulers:
                scheduler.add_skipped(after - before - 1, after)


class _Scheduler:
    def __init__(self, given: Any):
        self._given = given
        self._scheduler, self._calls_in_step = _unwrapped(given)
        self._counter = counter_in(self._scheduler)
        if not isinstance(getattr(self._counter, "last_epoch", None), int):
            raise self._refusal("expected a scheduler of torch or transformers, or a list of them")
        parameters = inspect.signature(self._scheduler.step).parameters
        if "metrics" in parameters:
            raise self._refusal("it follows a metric; step it yourself, and do not give it to Peer")
        self._left_at = self._steps
        self._skipped = 0  # the steps that it still lacks
        self._steps_without_call = 0
        self._trial: list[int] = []  # the loop's calls in each of its first steps

    def _refusal(self, why: str) -> UsageError:
        return UsageError("scheduler", type(self._given).__name__, why)

    @property
    def _steps(self) -> int:
        return self._counter.last_epoch // self._calls_in_step

    def add_skipped(self, skipped: int, global_step: int) -> None:
        calls = self._steps - self._left_at
        self._left_at = self._steps
        self._check_pace(calls)
        self._steps_without_call = 0 if calls else self._steps_without_call + 1
        self._skipped += skipped
        if self._steps_without_call <= 1:
            self.advance_to(min(self._steps + self._skipped, global_step))

    def advance_to(self, step: int) -> None:
        self._skipped = 0
        before = self._steps
        last = getattr(self._counter, "total_steps", math.inf)  # OneCycleLR raises after that
        if missing := max(0, min(step * self._calls_in_step, last) - self._counter.last_epoch):
            with before_first_step():
                for _ in range(int(missing)):
                    self._scheduler.step()
        self._left_at += self._steps - before

    def _check_pace(self, calls: int) -> None:
        if len(self._trial) == TRIAL_STEPS or not self._has_optimizer_stepped:
            return
        self._trial.append(calls)
        if len(self._trial) == TRIAL_STEPS and abs(sum(self._trial) - TRIAL_STEPS) > 1:
            raise self._refusal(
                f"it has counted {sum(self._trial)} in your first {TRIAL_STEPS} steps; expected one "
                "for each. Give one that counts epochs to peer.epochs(n, scheduler) instead"
            )

    @property
    def _has_optimizer_stepped(self) -> bool:
        """A GradScaler skips the first steps while it finds its scale, and so may the loop's calls."""
        prepared = getattr(self._given, "optimizers", ())
        was_skipped = any(getattr(one, "step_was_skipped", False) for one in prepared)
        optimizer = getattr(self._counter, "optimizer", None)
        return getattr(optimizer, "_opt_called", False) and not was_skipped


def _unwrapped(given: Any) -> tuple[Any, int]:
    """The scheduler inside that of accelerate, and how often that steps it for one update."""
    if not hasattr(given, "step_with_optimizer"):
        return given, 1
    from accelerate import PartialState

    is_multiplied = given.step_with_optimizer and not given.split_batches
    return given.scheduler, PartialState().num_processes if is_multiplied else 1


def counter_in(scheduler: Any) -> Any:
    """The scheduler whose `last_epoch` counts the steps of this one."""
    while isinstance(scheduler, ChainedScheduler):
        scheduler = scheduler._schedulers[0]
    return scheduler


@contextlib.contextmanager
def before_first_step() -> Iterator[None]:
    """Silence torch's warning that a scheduler steps before its optimizer has."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", r".*`lr_scheduler\.step\(\)`", UserWarning)
        yield
