"""Keeps the learning rates and the end of a Lightning trainer at the team's progress.

Lightning is left alone until the team is ahead of it. From then on the schedulers are stepped here.
Lightning's counters stay the site's own, since its callbacks wait for exact values of them. Only in
the last step do they jump to the end, so that what is due there happens.
"""

from __future__ import annotations

import math
import sys
from dataclasses import replace
from typing import Any

from lightning.pytorch.callbacks import StochasticWeightAveraging

from healmpi.peer.integrations.trainers.schedule import (
    before_first_step,
    warn_of_finished_team,
    warn_of_own_schedule,
)

NEVER = sys.maxsize
"""The `frequency` of a scheduler that Lightning shall not step."""


class LightningSchedule:
    """The schedule of one call of `fit`. `team_step` is the team's progress in that training.

    - followed_step: the team's step that the schedulers are at; None while Lightning steps them
    """

    def __init__(self, trainer: Any, followed_step: int | None):
        self._trainer = trainer
        self._configs: list[Any] = []
        self._limits: tuple[int, int | None] | None = None  # the user's, while others are set
        self._has_warned = False
        self.followed_step: int | None = None
        if followed_step is not None and not self._obstacle():
            self._take_over(followed_step)

    def join(self, team_step: int) -> None:
        with before_first_step():
            self._follow(team_step)
        if self.has_ended:
            warn_of_finished_team(team_step, int(self._end))

    def after_step(self, team_step: int) -> None:
        self._follow(team_step)
        if self.has_ended:
            self._jump_to_last_epoch()

    def _follow(self, team_step: int) -> None:
        if self.followed_step is None and team_step > self._trainer.global_step:
            obstacle = self._obstacle()
            if not obstacle:
                self._take_over(self._trainer.global_step)
            elif not self._has_warned:
                self._has_warned = True
                warn_of_own_schedule(obstacle)
        if self.followed_step is not None:
            goal = min(team_step, self._end)
            while self.followed_step < goal:
                self._step_schedulers(self.followed_step)
                self.followed_step += 1
        if self.has_ended:
            self._stop()

    @property
    def has_ended(self) -> bool:
        return self.followed_step is not None and self.followed_step >= self._end

    def restore_limits(self) -> None:
        if self._limits is not None:
            loop = self._trainer.fit_loop
            loop.epoch_loop.max_steps, loop.min_epochs = self._limits
            self._limits = None

    @property
    def _epoch_steps(self) -> float:
        """The steps of one epoch. Infinite for a stream."""
        steps = self._trainer.num_training_batches / self._trainer.accumulate_grad_batches
        return math.ceil(steps) if math.isfinite(steps) else math.inf

    @property
    def _end(self) -> float:
        trainer = self._trainer
        limits = trainer.max_steps, trainer.max_epochs * self._epoch_steps
        return min((limit for limit in limits if limit >= 0), default=math.inf)

    def _obstacle(self) -> str:
        """Why this trainer cannot follow the team, or ''."""
        trainer = self._trainer
        if any(isinstance(other, StochasticWeightAveraging) for other in trainer.callbacks):
            return "StochasticWeightAveraging needs each of its epochs"
        if not trainer.lightning_module.automatic_optimization:
            if self._timed_configs():
                return "the module steps its schedulers itself"
            if len(trainer.optimizers) > 1 and trainer.max_steps >= 0:
                return "`max_steps` adds up the steps of several optimizers"
        ends_by_epoch = trainer.max_steps < 0 <= trainer.max_epochs
        steps_by_epoch = any(config.interval == "epoch" for config in self._timed_configs())
        if (ends_by_epoch or steps_by_epoch) and math.isinf(self._epoch_steps):
            return "it counts epochs, and its loader has no length"
        return ""

    def _timed_configs(self) -> list[Any]:
        """The schedulers that follow steps or epochs, and no metric."""
        configs = self._trainer.lr_scheduler_configs
        return [config for config in configs if not config.reduce_on_plateau]

    def _take_over(self, step: int) -> None:
        self.followed_step = step
        for config in self._timed_configs():
            self._configs.append(replace(config))
            config.frequency = NEVER

    def _step_schedulers(self, index: int) -> None:
        """Step those that Lightning steps after the optimizer's step with this index, from 0."""
        trainer = self._trainer
        batches = trainer.num_training_batches
        epoch, index_in_epoch = divmod(index, self._epoch_steps)
        batches_done = min((index_in_epoch + 1) * trainer.accumulate_grad_batches, batches)
        for config in self._configs:
            if config.interval == "step":
                is_due = batches_done % config.frequency == 0
            else:
                is_due = batches_done == batches and (epoch + 1) % config.frequency == 0
            if is_due:
                trainer.lightning_module.lr_scheduler_step(config.scheduler, None)

    def _stop(self) -> None:
        """Let `global_step` reach `max_steps`. `should_stop` adds a last log and validation."""
        trainer = self._trainer
        loop = trainer.fit_loop.epoch_loop
        end = int(self._end)
        if trainer.lightning_module.automatic_optimization:
            steps = loop.automatic_optimization.optim_progress.optimizer.step.total
        else:
            steps = loop.manual_optimization.optim_step_progress.total
        _advance(steps, end - trainer.global_step)
        self._limits = trainer.max_steps, trainer.min_epochs
        loop.max_steps = end
        trainer.fit_loop.min_epochs = 0
        trainer.should_stop = True

    def _jump_to_last_epoch(self) -> None:
        trainer = self._trainer
        skipped = math.ceil(self._end / self._epoch_steps) - 1 - trainer.current_epoch
        _advance(trainer.fit_loop.epoch_progress.total, skipped)
        _advance(trainer.fit_loop.epoch_progress.current, skipped)


def _advance(tracker: Any, count: int) -> None:
    """Add to each stage of one of Lightning's counters, such as `ready` and `completed`."""
    for stage, value in tracker.state_dict().items():
        setattr(tracker, stage, value + max(0, count))
