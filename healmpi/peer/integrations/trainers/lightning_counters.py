"""Reads and sets the counters of a Lightning trainer's loops."""

import math
from typing import Any

from healmpi.peer.integrations.trainers.position import Position


def step_of(trainer: Any) -> int:
    """The steps that the peer counts."""
    if counts_batches(trainer):
        return trainer.fit_loop.epoch_loop.batch_progress.total.processed
    return trainer.global_step


def counts_batches(trainer: Any) -> bool:
    """With manual optimization, a batch may have any number of steps, and so may an epoch."""
    return not trainer.lightning_module.automatic_optimization and trainer.max_steps < 0


def max_steps_of(trainer: Any) -> float:
    """Infinite where Lightning has -1."""
    return trainer.max_steps if trainer.max_steps >= 0 else math.inf


def set_global_step(trainer: Any, step: int) -> None:
    loop = trainer.fit_loop.epoch_loop
    if trainer.lightning_module.automatic_optimization:
        set_count(loop.automatic_optimization.optim_progress.optimizer.step.total, step)
    else:
        set_count(loop.manual_optimization.optim_step_progress.total, step)


def set_count(tracker: Any, count: int) -> None:
    """Set each stage of one of Lightning's counters, such as `ready` and `completed`."""
    for stage in vars(tracker):
        setattr(tracker, stage, count)


def counted_position(trainer: Any) -> Position:
    """The position by Lightning's own counters."""
    epochs = trainer.fit_loop.epoch_progress.current
    batches = trainer.fit_loop.epoch_loop.batch_progress
    if batches.is_last_batch or epochs.processed >= epochs.started:
        return Position().at(step_of(trainer), epochs.started)
    return Position().at(step_of(trainer), epochs.processed, batches.current.processed)


def stand_at(trainer: Any, position: Position) -> None:
    """Let a trainer that has loaded a checkpoint go on as if it had never stopped."""
    fit_loop = trainer.fit_loop
    for loop in fit_loop, fit_loop.epoch_loop, fit_loop.epoch_loop.val_loop:
        loop.on_iteration_done()
    batches = fit_loop.epoch_loop.batch_progress.total
    if batches.completed < batches.processed:  # it was saved before the loggers' step had risen
        fit_loop.epoch_loop._batches_that_stepped += 1
    set_count(batches, batches.processed)
    set_count(fit_loop.epoch_progress.total, position.epoch)
    set_count(fit_loop.epoch_progress.current, position.epoch)
    if position.batches:  # the epoch's first hooks have run
        fit_loop.epoch_progress.increment_ready()
        fit_loop.epoch_progress.increment_started()
        fit_loop._restart_stage = "restarted_mid_epoch"
