"""Brings a Lightning trainer's schedule to the site's position, and keeps it at the team's step.

Lightning is left alone until the team is ahead of it. From then on the schedulers that count steps
are stepped here. Lightning's counters stay the site's own, since its callbacks wait for exact values
of them. Only in the last step does `global_step` jump to the end, so that what is due there happens.

A site that follows the fastest peer also takes that peer's epochs, for its end and its schedulers.
"""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from healmpi.peer.integrations.trainers.lightning_data import epochs_of, max_steps_of, set_count
from healmpi.peer.integrations.trainers.lightning_names import weight_averagings
from healmpi.peer.integrations.trainers.position import Position
from healmpi.peer.integrations.trainers.schedule import warn_of_own_schedule

NEVER = sys.maxsize
"""The `frequency` of a scheduler that Lightning shall not step."""


class LightningSchedule:
    """The schedule of one call of `fit`. `team_step` is the team's step in that training.

    - followed_step: the team's step that the schedulers are at; None while Lightning steps them
    - obstacle: why this trainer can skip no steps, or ''
    - end: the `global_step` at which the training ends; infinite if the site's epochs decide that
    """

    def __init__(self, trainer: Any, followed_step: int | None, follows_fastest: bool):
        self._trainer = trainer
        self._epochs = epochs_of(trainer, follows_fastest)
        self._step_configs = [*map(replace, self._configs("step"))]
        self._epoch_configs = [*map(replace, self._configs("epoch"))]
        self.obstacle = self._obstacle()
        has_length = math.isfinite(self._epochs.steps)
        self._follows_epochs = follows_fastest and has_length and not self.obstacle
        self.end = max_steps_of(trainer)
        if self._follows_epochs and trainer.max_epochs >= 0:
            self.end = min(self.end, trainer.max_epochs * self._epochs.steps)
        self._max_steps = trainer.max_steps
        self._min_epochs = trainer.min_epochs
        self._has_warned = False
        self.followed_step: int | None = None
        if followed_step is not None and not self.obstacle:
            self._take_over(followed_step)

    def move(self, start: Position, goal: Position) -> None:
        """Step the schedulers and the counters over the site's own steps before a restart."""
        trainer = self._trainer
        step = trainer.global_step
        last_step = max(step, int(min(goal.steps, self.end)))
        for epoch in range(start.epoch, goal.epoch):
            step = self._repeat_steps(step, min(last_step, (epoch + 1) * self._epochs.steps))
            if not self._follows_epochs:
                self._step_due(self._epoch_configs, epoch + 1, step - 1, epoch)
        self._repeat_steps(step, last_step)
        loop = trainer.fit_loop.epoch_loop
        skipped = last_step - trainer.global_step
        loop._batches_that_stepped += skipped  # the loggers' step
        loop.batch_progress.total.increment_by(skipped * self._epochs.accumulation)
        set_count(self._step_counter, last_step)

    def _repeat_steps(self, step: int, goal: float) -> int:
        while step < goal and self.followed_step is None:
            self._step_schedulers(step)
            step += 1
        return step

    def follow(self, team_step: int) -> None:
        """Skip the steps of the other peers. Epochs are the site's own, and have none of those."""
        if self._epochs.limit is not None:
            return
        if self.followed_step is None and team_step > self._trainer.global_step:
            if not self.obstacle:
                self._take_over(self._trainer.global_step)
            elif not self._has_warned:
                self._has_warned = True
                warn_of_own_schedule(self.obstacle)
        if self.followed_step is not None:
            while self.followed_step < min(team_step, self.end):
                self._step_schedulers(self.followed_step)
                self.followed_step += 1
            if self.followed_step >= self.end:
                self._stop()

    def close(self) -> None:
        self._trainer.fit_loop.min_epochs = self._min_epochs
        self._trainer.fit_loop.epoch_loop.max_steps = self._max_steps

    def _obstacle(self) -> str:
        trainer = self._trainer
        if weight_averagings(trainer):
            return "StochasticWeightAveraging needs each of its epochs"
        if not trainer.lightning_module.automatic_optimization:
            if self._configs("step") or self._configs("epoch"):
                return "the module steps its schedulers itself"
            if len(trainer.optimizers) > 1 and trainer.max_steps >= 0:
                return "`max_steps` adds up the steps of several optimizers"
        return ""

    def _configs(self, interval: str) -> list[Any]:
        """The schedulers with this interval that follow no metric."""
        return [
            config
            for config in self._trainer.lr_scheduler_configs
            if config.interval == interval and not config.reduce_on_plateau
        ]

    def _take_over(self, step: int) -> None:
        if self._epochs.limit is None:
            self.followed_step = step
            epoch_configs = self._configs("epoch") if self._follows_epochs else []
            for config in (*self._configs("step"), *epoch_configs):
                config.frequency = NEVER

    def _step_schedulers(self, index: int) -> None:
        """Step those that Lightning steps after the optimizer's step with this index, from 0."""
        epochs = self._epochs
        batches_done = min((index % epochs.steps + 1) * epochs.accumulation, epochs.batches)
        epoch = int(index // epochs.steps)
        self._step_due(self._step_configs, int(batches_done), index, epoch)
        if self._follows_epochs and batches_done == epochs.batches:
            self._step_due(self._epoch_configs, epoch + 1, index, epoch)

    def _step_due(self, configs: list[Any], count: int, index: int, epoch: int) -> None:
        """count: of their intervals. index, epoch: of the optimizer's step before, from 0."""
        for config in configs:
            if count % config.frequency == 0:
                with self._counting(index + 1, epoch):
                    self._trainer.lightning_module.lr_scheduler_step(config.scheduler, None)

    @contextlib.contextmanager
    def _counting(self, global_step: int, epoch: int) -> Iterator[None]:
        """Inside, the trainer shows these numbers. `lr_scheduler_step` may pass them on."""
        steps = self._step_counter
        epochs = self._trainer.fit_loop.epoch_progress.current
        own = steps.completed, epochs.completed
        steps.completed, epochs.completed = global_step, epoch
        try:
            yield
        finally:
            steps.completed, epochs.completed = own

    def _stop(self) -> None:
        """Let `global_step` reach `max_steps`. `should_stop` adds a last log and validation."""
        self._trainer.fit_loop.epoch_loop.max_steps = int(self.end)
        set_count(self._step_counter, int(self.end))
        self._trainer.fit_loop.min_epochs = 0
        self._trainer.should_stop = True

    @property
    def _step_counter(self) -> Any:
        """The one behind `global_step`."""
        loop = self._trainer.fit_loop.epoch_loop
        if self._trainer.lightning_module.automatic_optimization:
            return loop.automatic_optimization.optim_progress.optimizer.step.total
        return loop.manual_optimization.optim_step_progress.total
