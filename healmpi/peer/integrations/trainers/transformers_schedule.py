"""Keeps the `global_step` of a Hugging Face Trainer at the team's progress.

The Trainer is led through the others' steps as if it had made them. So its scheduler, intervals,
end, progress bar and checkpoints all count the team's steps. Without such steps nothing changes.
"""

from __future__ import annotations

import math
from typing import Any

from torch.optim.lr_scheduler import ReduceLROnPlateau
from transformers import TrainerControl
from transformers.optimization import GreedyLR
from transformers.trainer_callback import DefaultFlowCallback
from transformers.trainer_utils import has_length

from healmpi.peer.integrations.trainers.schedule import before_first_step


class TrainerSchedule:
    """The schedule of one call of `train`. `team_step` is the team's progress in that training."""

    def __init__(self, trainer: Any, loader: Any):
        self._trainer = trainer
        self._state = trainer.state
        self._flow = DefaultFlowCallback()
        self._has_skipped = False
        self._epoch_steps = 0  # unknown
        if has_length(loader):
            self._epoch_steps = math.ceil(len(loader) / trainer.args.gradient_accumulation_steps)

    def join(self, team_step: int) -> None:
        """Skip to the team's step. What was due on the way is not made up for."""
        with before_first_step():
            self._skip_to(team_step, TrainerControl())

    def after_step(self, team_step: int, control: TrainerControl) -> None:
        """Skip the others' steps, and ask for the logs, evaluations and saves that were due."""
        before = self._state.global_step - 1
        self._skip_to(team_step, control)
        if self._counts_epochs and not control.should_training_stop:
            epoch_end = (before // self._epoch_steps + 1) * self._epoch_steps
            if self._state.global_step >= epoch_end:
                self._flow.on_epoch_end(self._trainer.args, self._state, control)

    def after_own_epoch(self, control: TrainerControl) -> None:
        """Drop what the Trainer does after each epoch, if the team's epochs have taken over."""
        if self._counts_epochs and not control.should_training_stop:
            control.should_log = False
            control.should_evaluate = False
            control.should_save = False

    @property
    def _counts_epochs(self) -> bool:
        return self._has_skipped and self._epoch_steps > 0

    def _skip_to(self, team_step: int, control: TrainerControl) -> None:
        trainer = self._trainer
        state = self._state
        needs_metric = isinstance(trainer.lr_scheduler, ReduceLROnPlateau | GreedyLR)
        skipped = max(0, min(team_step, state.max_steps) - state.global_step)
        for _ in range(skipped):
            state.global_step += 1
            self._flow.on_step_end(trainer.args, state, control)
            if not needs_metric:
                trainer.lr_scheduler.step()

        # The Trainer divides its sums of losses by the steps since these two.
        trainer._globalstep_last_logged += skipped
        trainer._initial_global_step += skipped

        self._has_skipped |= skipped > 0
        if self._counts_epochs:
            state.epoch = state.global_step / self._epoch_steps
