"""Keeps the schedulers of a user's loop at the global step.

A scheduler is stepped once for each step that it lacks, since many compute a rate from the one
before. It is never stepped back, and never past the global step.
"""

from __future__ import annotations

import contextlib
import logging
import math
import warnings
from collections.abc import Iterator
from typing import Any

from torch.optim.lr_scheduler import ChainedScheduler, ReduceLROnPlateau

from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

SHORTEST_EPOCH_STEPS = 10
"""A loop that steps its scheduler after a longer pause does so for each epoch. It may also skip a
few steps, as when a GradScaler finds its scale."""


class Schedulers:
    """given: the argument `scheduler` of Peer. Raises UsageError."""

    def __init__(self, given: Any):
        listed = given if isinstance(given, list | tuple) else [given]
        self._schedulers = [_Scheduler(one) for one in listed if one is not None]

    def catch_up(self, global_step: int) -> None:
        """Before a step of the optimizer: set the rate of that step."""
        for scheduler in self._schedulers:
            scheduler.advance_to(global_step)

    def after_step(self, before: int, after: int) -> None:
        """The loop's step has raised the global step. The loop may yet step its schedulers."""
        if after > before:
            for scheduler in self._schedulers:
                scheduler.add_skipped(after - before - 1, after)


class _Scheduler:
    def __init__(self, given: Any):
        self._scheduler, self._calls_in_step = _unwrapped(given)
        self._counter = counter_in(self._scheduler)
        if isinstance(self._counter, ReduceLROnPlateau):
            why = "it follows a metric; step it yourself, and give Peer only those that count steps"
            raise UsageError("scheduler", type(given).__name__, why)
        if not isinstance(getattr(self._counter, "last_epoch", None), int):
            why = "expected a scheduler of torch or transformers, or a list of them"
            raise UsageError("scheduler", type(given).__name__, why)
        self._left_at = self._steps
        self._steps_without_call = 0
        self._has_warned = False

    @property
    def _steps(self) -> int:
        return self._counter.last_epoch // self._calls_in_step

    def add_skipped(self, skipped: int, global_step: int) -> None:
        self._steps_without_call += 1
        with_skipped = min(self._steps + skipped, global_step)
        self.advance_to(max(with_skipped, global_step - 1))

    def advance_to(self, step: int) -> None:
        self._watch_calls()
        last = getattr(self._counter, "total_steps", math.inf)  # OneCycleLR raises after that
        if missing := max(0, min(step * self._calls_in_step, last) - self._counter.last_epoch):
            with before_first_step() if self._steps == 0 else contextlib.nullcontext():
                for _ in range(int(missing)):
                    self._scheduler.step()
        self._left_at = self._steps

    def _watch_calls(self) -> None:
        if self._steps == self._left_at:
            return
        if self._steps_without_call >= SHORTEST_EPOCH_STEPS and not self._has_warned:
            self._has_warned = True
            LOG.warning(
                "your loop has stepped its %s only after %d steps, as for an epoch. But a scheduler "
                "that Peer is given goes on with each step, so its rates are wrong. Give its "
                "lengths in steps, such as epochs * len(loader)",
                type(self._scheduler).__name__,
                self._steps_without_call,
            )
        self._steps_without_call = 0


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
