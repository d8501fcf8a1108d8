"""Begins the epochs of a Lightning trainer at the site's position.

After a restart Lightning keeps its count of batches, but reads its loader from the beginning.
"""

from __future__ import annotations

import itertools
import math
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from healmpi.peer.integrations.trainers.lightning_names import is_instance
from healmpi.peer.integrations.trainers.position import Epochs, Position, warn_of_lost_position
from healmpi.peer.integrations.trainers.reseeding import is_shuffled
from healmpi.peer.integrations.trainers.training import Training


def epochs_of(trainer: Any, follows_fastest: bool) -> Epochs:
    """follows_fastest: epochs of a known length then stand for their steps."""
    are_steps = follows_fastest and math.isfinite(trainer.num_training_batches)
    counts_epochs = trainer.max_steps < 0 <= trainer.max_epochs and not are_steps
    return Epochs(
        batches=trainer.num_training_batches,
        accumulation=trainer.accumulate_grad_batches,
        limit=trainer.max_epochs if counts_epochs else None,
        is_shuffled=is_shuffled(_loaders_of(trainer)),
    )


def max_steps_of(trainer: Any) -> float:
    """Infinite where Lightning has -1."""
    return trainer.max_steps if trainer.max_steps >= 0 else math.inf


def counted_position(trainer: Any, last: Position) -> Position:
    """The position by Lightning's own counters."""
    epochs = trainer.fit_loop.epoch_progress.current
    batches = trainer.fit_loop.epoch_loop.batch_progress
    if batches.is_last_batch or epochs.processed >= epochs.started:
        return last.at(trainer.global_step, epochs.started)
    return last.at(trainer.global_step, epochs.processed, batches.current.processed)


class LightningData:
    """Seeds and skips the batches of one call of `fit`, until `close`.

    - has_moved: the site's position is further than the trainer's checkpoint
    """

    def __init__(self, trainer: Any, trainings: Training, has_moved: bool):
        self._trainer = trainer
        self._trainings = trainings
        self._is_first_epoch = True
        has_state = any(hasattr(loader, "load_state_dict") for loader in _loaders_of(trainer))
        self._loader_resumes = has_state and trainer.ckpt_path is not None and not has_moved
        if trainings.position.reach > (0, 0, 0) and not self._loader_resumes:
            self._stand_before(trainings.position.epoch)
        self._loop = trainer.fit_loop.epoch_loop
        self._on_run_start = self._loop.on_run_start
        self._loop.on_run_start = self._begin_epoch

    def close(self) -> None:
        del self._loop.on_run_start

    def _stand_before(self, epoch: int) -> None:
        """Let Lightning begin this epoch as if it had never stopped."""
        fit_loop = self._trainer.fit_loop
        for loop in fit_loop, fit_loop.epoch_loop, fit_loop.epoch_loop.val_loop:
            loop.on_iteration_done()
        batches = fit_loop.epoch_loop.batch_progress.total
        if batches.completed < batches.processed:  # it was saved before the loggers' step had risen
            fit_loop.epoch_loop._batches_that_stepped += 1
        set_count(batches, batches.processed)
        set_count(fit_loop.epoch_progress.total, epoch)
        set_count(fit_loop.epoch_progress.current, epoch)

    def _begin_epoch(self, fetcher: Any) -> None:
        trainer = self._trainer
        loaders = _loaders_of(trainer)
        sizes = " and ".join(str(getattr(loader, "batch_size", None)) for loader in loaders)
        epochs = epochs_of(trainer, self._trainings.follows_fastest)
        done = self._trainings.begin_epoch(trainer.current_epoch, epochs, loaders, sizes)
        starts_loaders = self._is_first_epoch and not self._loader_resumes
        self._is_first_epoch = False
        if starts_loaders and all(map(_can_restart, loaders)):
            fetcher.teardown()  # its workers have drawn from the old seeds
            if trainer.current_epoch == 0:  # in later ones, Lightning does this
                iter(fetcher)
        self._on_run_start(fetcher)
        if starts_loaders and done:
            self._skip(done, fetcher)

    def _skip(self, batches: int, fetcher: Any) -> None:
        if is_instance(fetcher, "_DataLoaderIterDataFetcher"):
            cause = "`training_step` draws its own batches"
            warn_of_lost_position(cause, "it begins this epoch again")
            return
        skipped = sum(1 for _ in itertools.islice(iter(fetcher.__next__, None), batches))
        set_count(self._loop.batch_progress.current, skipped)


def set_count(tracker: Any, count: int) -> None:
    """Set each stage of one of Lightning's counters, such as `ready` and `completed`."""
    for stage in tracker.state_dict():
        setattr(tracker, stage, count)


def _loaders_of(trainer: Any) -> list[Any]:
    return [*trainer.fit_loop._combined_loader.flattened]


def _can_restart(loader: Any) -> bool:
    """A stream may lose what was prefetched."""
    return isinstance(loader, DataLoader) and not isinstance(loader.dataset, IterableDataset)
