"""Runs the epochs of a Hugging Face Trainer from the site's position.

The Trainer would compute that position from its `global_step`, which may count the whole team.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from transformers import TrainerState, TrainingArguments
from transformers.trainer_utils import has_length

from healmpi.peer.integrations.trainers.position import Epochs, Position
from healmpi.peer.integrations.trainers.reseeding import is_shuffled
from healmpi.peer.integrations.trainers.trainings import Trainings

STATE_KEY = "healmpi"
"""Of the position, among the states of callbacks in trainer_state.json."""


def saved_position(state: TrainerState) -> Position | None:
    return Position.parse(_callback_states(state).get(STATE_KEY))


def _callback_states(state: TrainerState) -> dict[str, Any]:
    return getattr(state, "stateful_callbacks", {})  # since transformers 4.41


class TrainerData:
    """Counts the epochs and batches of one call of `train`.

    - batch_size: the samples of a batch. `auto_find_batch_size` makes it less than `args` says
    """

    def __init__(self, trainings: Trainings, args: TrainingArguments, loader: Any, batch_size: int):
        counts_epochs = args.max_steps < 0 and not trainings.follows_fastest
        self.batch_size = batch_size
        self._trainings = trainings
        self._args = args
        self._loader = loader
        self.epochs = Epochs(
            batches=len(loader) if has_length(loader) else math.inf,
            accumulation=args.gradient_accumulation_steps,
            limit=math.ceil(args.num_train_epochs) if counts_epochs else None,
            is_shuffled=is_shuffled([loader]),
        )
        self._epoch = -1
        self._batches = 0

    def own_step(self) -> int:
        """The `global_step` at which the site goes on, if epochs end the training."""
        epoch = self._trainings.position.epoch
        return int(epoch * self.epochs.steps + self._prepare(epoch) // self.epochs.accumulation)

    def begin_epoch(self) -> None:
        self._epoch = max(self._epoch + 1, self._trainings.position.epoch)
        done = self._prepare(self._epoch)
        self._batches = 0 if self._args.ignore_data_skip else done

    def _prepare(self, epoch: int) -> int:
        sizes = f"{self.batch_size} ({self.epochs.accumulation} in a step)"
        return self._trainings.begin_epoch(epoch, self.epochs, [self._loader], sizes)

    def count_batch(self) -> None:
        self._batches += 1

    def step(self, samples: int | None, state: TrainerState) -> None:
        trainings = self._trainings
        self.count_batch()
        ends_epoch = self._batches == self.epochs.batches
        trainings.step(samples, trainings.position.steps + 1, self._batches, ends_epoch)
        _callback_states(state)[STATE_KEY] = trainings.position._asdict()

    def run_epochs(self, trainer: Any, run_epoch: Callable[..., None], **given: Any) -> None:
        """Stands in for the Trainer's `_run_epoch`, and runs all epochs that are left."""
        while not trainer.control.should_training_stop:
            if hasattr(self._loader, "set_epoch"):  # a loader that skips may hide its sampler
                self._loader.set_epoch(self._epoch)
            own = {
                "epoch": self._epoch,
                "epochs_trained": self._epoch,
                "steps_trained_in_current_epoch": self._batches,
                "resume_from_checkpoint": "" if self._batches else None,
            }
            run_epoch(**given | own)
            if self._epoch + 1 >= trainer.state.num_train_epochs:
                trainer.control.should_training_stop = True
            if not trainer.control.should_training_stop:
                handler = trainer.callback_handler
                trainer.control = handler.on_epoch_begin(self._args, trainer.state, trainer.control)
