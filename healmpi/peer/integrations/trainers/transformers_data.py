"""Runs the epochs of a Hugging Face Trainer from the site's position.

The Trainer would compute that position from its `global_step`, which may count the whole team.
"""

import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

from transformers import TrainerState, TrainingArguments
from transformers.trainer_utils import has_length

from healmpi.peer.integrations.trainers.position import Epochs, Position
from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.training.reseeding import generator_states, is_shuffled

STATE_KEY = "healmpi"
"""Of the position, among the states of callbacks in trainer_state.json."""


def saved_position(state: TrainerState) -> Position | None:
    return Position.parse(_callback_states(state).get(STATE_KEY))


def _callback_states(state: TrainerState) -> dict[str, Any]:
    return getattr(state, "stateful_callbacks", {})  # since transformers 4.41


def epochs_of(args: TrainingArguments, loader: Any, follows_fastest: bool) -> Epochs:
    counts_epochs = args.max_steps < 0 and not follows_fastest
    return Epochs(
        batches=len(loader) if has_length(loader) else math.inf,
        accumulation=args.gradient_accumulation_steps,
        limit=math.ceil(args.num_train_epochs) if counts_epochs else None,
        is_shuffled=is_shuffled([loader]),
    )


class TrainerData:
    """Counts the passes over the loader, and their batches, in one call of `train`.

    - batch_size: the samples of a batch. `auto_find_batch_size` makes it less than `args` says
    """

    def __init__(self, training: Training, args: TrainingArguments, loader: Any, batch_size: int):
        self.batch_size = batch_size
        self.loader = loader
        self.epochs = epochs_of(args, loader, training.follows_fastest)
        self.epoch = -1
        self.has_stepped = False
        self._training = training
        self._args = args
        self._loss: Any = 0.0  # of the present step
        self.division = training.division_of([loader], self.epochs)

    @property
    def samples(self) -> int | None:
        """The argument of the peer's step."""
        samples = self.batch_size * self.epochs.accumulation
        return samples if self._training.peer.needs_samples else None

    def restore(self, state: TrainerState) -> int:
        """Go to the site's position. Returns the `global_step` at which it goes on."""
        training = self._training
        epochs = self.epochs
        training.restore(epochs)
        epoch = training.position.epoch
        state.epoch = epoch + training.position.batches / epochs.batches
        if epochs.limit is None:
            return training.team_step
        return int(epoch * epochs.steps + self._prepare(epoch) // epochs.accumulation)

    def begin_epoch(self) -> None:
        self.epoch = max(self.epoch + 1, self._training.position.epoch)
        done = self._prepare(self.epoch)
        skipped = 0 if self._args.ignore_data_skip else done
        self.division.begin_pass(self.epoch, skipped, self._training.position.marks)

    def _prepare(self, epoch: int) -> int:
        sizes = f"{self.batch_size} ({self.epochs.accumulation} in a step)"
        # A founder that resumes the Trainer's checkpoint draws what the Trainer alone would.
        states = generator_states([self.loader])
        return self._training.begin_epoch(epoch, self.epochs, [self.loader], sizes, states)

    def get_batch_samples(
        self, get: Callable[..., Any], epoch_iterator: Iterator[Any], *given: Any, **more: Any
    ) -> Any:
        """This and the next stand in for the Trainer's methods."""
        return get(map(self.division.take, itertools.repeat(epoch_iterator)), *given, **more)

    def training_step(self, step: Callable[..., Any], *given: Any, **more: Any) -> Any:
        loss = step(*given, **more)  # its share of the step's
        self._loss = self._loss + loss.detach()
        return loss

    def step(self, state: TrainerState) -> None:
        training = self._training
        self.has_stepped = True
        training.course.note_loss(self._loss)
        self._loss = 0.0
        batches = self.division.batches
        steps = training.position.steps + 1
        ends_epoch = batches == self.epochs.batches
        training.step(self.samples, steps, batches, self.division.marks, ends_epoch)
        _callback_states(state)[STATE_KEY] = training.position._asdict()

    def arguments_of_epoch(self, given: dict[str, Any], checkpoint: str | None) -> dict[str, Any]:
        """Those of the Trainer's `_run_epoch`. checkpoint: whose random state it shall load."""
        if hasattr(self.loader, "set_epoch"):  # a loader that skips may hide its sampler
            self.loader.set_epoch(self.epoch)
        read = self.division.batches
        accumulation = self.epochs.accumulation
        # A stream's pass ends after `max_steps`, among which the Trainer counts those of other sites.
        of_others = max(0, read // accumulation - self._training.position.steps)
        extension = of_others if math.isinf(self.epochs.batches) else 0
        return given | {
            "epoch": self.epoch,
            "epochs_trained": self.epoch,
            "steps_in_epoch": given["steps_in_epoch"] + extension * accumulation,
            "num_update_steps_per_epoch": given["num_update_steps_per_epoch"] + extension,
            "steps_trained_in_current_epoch": read,
            "resume_from_checkpoint": checkpoint or ("" if read else None),
        }
