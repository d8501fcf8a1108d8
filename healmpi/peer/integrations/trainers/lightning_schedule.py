"""Brings a Lightning trainer's schedule to the site's position, and keeps it at the team's progress.

Lightning is left alone until the team is ahead of it. From then on the schedulers that count steps
are stepped here. Lightning's counters stay the site's own, since its callbacks wait for exact values
of them. Only in the last step does `global_step` jump to the end, so that what is due there happens.
"""

from __future__ import annotations

import math
import sys
from dataclasses import replace
from typing import Any

from lightning.pytorch.callbacks import StochasticWeightAveraging

from healmpi.peer.integrations.trainers.lightning_data import epochs_of, set_count
from healmpi.peer.integrations.trainers.position import Position
from healmpi.peer.integrations.trainers.schedule import warn_of_own_schedule

NEVER = sys.maxsize
"""The `frequency` of a scheduler that Lightning shall not step."""


class LightningSchedule:
    """The schedule of one call of `fit`. `team_step` is the team's progress in that training.

    - followed_step: the team's step that the schedulers are at; None while Lightning steps them
    - obstacle: why this trainer can skip no steps, or ''
    """

    def __init__(self, trainer: Any, followed_step: int | None):
        self._trainer = trainer
        self._epochs = epochs_of(trainer)
        self._step_configs = [*map(replace, self._configs("step"))]
        self._end = trainer.max_steps if trainer.max_steps >= 0 else math.inf
        self._min_epochs = trainer.min_epochs
        self._has_warned = False
        self.obstacle = self._obstacle()
        self.followed_step: int | None = None
        if followed_step is not None and not self.obstacle:
            self._take_over(followed_step)

    def move(self, start: Position, goal: Position) -> None:
        """Step the schedulers and the counters over the site's own steps before a restart."""
        trainer = self._trainer
        step = trainer.global_step
        last_step = max(step, int(min(goal.steps, self._end)))
        for epoch in range(start.epoch, goal.epoch):
            step = self._repeat_steps(step, min(last_step, (epoch + 1) * self._epochs.steps))
            self._step_due(self._configs("epoch"), epoch + 1)
        self._repeat_steps(step, last_step)
        loop = trainer.fit_loop.epoch_loop
        skipped = last_step - trainer.global_step
        loop._batches_that_stepped += skipped  # the loggers' step
        loop.batch_progress.total.increment_by(skipped * self._epochs.accumulation)
        self._set_global_step(last_step)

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
            while self.followed_step < min(team_step, self._end):
                self._step_schedulers(self.followed_step)
                self.followed_step += 1
            if self.followed_step >= self._end:
                self._stop()

    def close(self) -> None:
        self._trainer.fit_loop.min_epochs = self._min_epochs

    def _obstacle(self) -> str:
        trainer = self._trainer
        if any(isinstance(other, StochasticWeightAveraging) for other in trainer.callbacks):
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
            for config in self._configs("step"):
                config.frequency = NEVER

    def _step_schedulers(self, index: int) -> None:
        """Step those that Lightning steps after the optimizer's step with this index, from 0."""
        epochs = self._epochs
        batches_done = min((index % epochs.steps + 1) * epochs.accumulation, epochs.batches)
        self._step_due(self._step_configs, int(batches_done))

    def _step_due(self, configs: list[Any], count: int) -> None:
        for config in configs:
            if count % config.frequency == 0:
                self._trainer.lightning_module.lr_scheduler_step(config.scheduler, None)

    def _stop(self) -> None:
        """Let `global_step` reach `max_steps`. `should_stop` adds a last log and validation."""
        self._set_global_step(self._trainer.max_steps)
        self._trainer.fit_loop.min_epochs = 0
        self._trainer.should_stop = True

    def _set_global_step(self, step: int) -> None:
        loop = self._trainer.fit_loop.epoch_loop
        if self._trainer.lightning_module.automatic_optimization:
            set_count(loop.automatic_optimization.optim_progress.optimizer.step.total, step)
        else:
            set_count(loop.manual_optimization.optim_step_progress.total, step)
