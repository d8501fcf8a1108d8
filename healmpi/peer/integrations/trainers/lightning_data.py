"""A site's passes over Lightning's loader.

A pass is an epoch unless the epochs follow a team. Then it goes on over an epoch's end, so that a
slow site too gets to its last samples. After a restart, it goes on at the site's position.
"""

import itertools
import math
from operator import itemgetter
from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from healmpi.peer.integrations.trainers.lightning_names import is_instance
from healmpi.peer.integrations.trainers.position import Epochs, warn_of_lost_position
from healmpi.peer.integrations.trainers.training import Training
from healmpi.peer.training.division import Division
from healmpi.peer.training.reseeding import is_shuffled


def loaders_of(trainer: Any) -> list[Any]:
    combined = trainer.fit_loop._combined_loader
    return [] if combined is None else [*combined.flattened]


def epochs_of(trainer: Any, follows_fastest: bool) -> Epochs:
    """follows_fastest: epochs of a known length then stand for their steps."""
    batches = math.inf if _draws_own_batches(trainer) else trainer.num_training_batches
    are_steps = follows_fastest and math.isfinite(batches)
    counts_epochs = trainer.max_steps < 0 <= trainer.max_epochs and not are_steps
    return Epochs(
        batches=batches,
        accumulation=trainer.accumulate_grad_batches,
        limit=trainer.max_epochs if counts_epochs else None,
        is_shuffled=is_shuffled(loaders_of(trainer)),
    )


class Passes:
    """The passes of one call of `fit`.

    - states: those of the generators before Lightning made its first iterator
    - loader_resumes: Lightning has restored the loader itself, at the site's position
    """

    def __init__(self, trainer: Any, training: Training, states: str, loader_resumes: bool):
        self._trainer = trainer
        self._training = training
        self._states = states
        self._loader_resumes = loader_resumes
        self._fetcher: Any = None
        self._loaders: list[Any] = []
        self.division = self._new_division()

    def _new_division(self) -> Division:
        self._loaders = loaders_of(self._trainer)
        epochs = epochs_of(self._trainer, self._training.follows_fastest)
        return self._training.division_of(self._loaders, epochs)

    def __next__(self) -> Any:
        """With `done`, this stands in for Lightning's fetcher."""
        batches = map(itemgetter(0), iter(self._fetcher.__next__, None))
        return self.division.take(batches), 0, 0  # Lightning reads neither index

    @property
    def done(self) -> bool:
        return self._fetcher.done

    @property
    def source(self) -> Any:
        """From which Lightning shall draw. A module that draws its own batches needs the fetcher."""
        return self._fetcher if _draws_own_batches(self._trainer) else self

    @property
    def has_ended(self) -> bool:
        """Whether the next batch needs a new pass. A reloaded loader has a new fetcher."""
        return self._fetcher is not self._trainer.fit_loop._data_fetcher or self._fetcher.done

    @property
    def batches(self) -> int:
        """How many the site has had in this pass."""
        if self._fetcher is None:
            return 0
        return self._fetcher.fetched - len(getattr(self._fetcher, "batches", ()))

    def end(self) -> None:
        if self._fetcher is not None:
            self._fetcher.done = True

    def begin(self) -> int:
        """Begin a pass, and return how many of its batches the site has had before a restart."""
        done = self._open()
        if [*map(id, loaders_of(self._trainer))] != [*map(id, self._loaders)]:
            self.division = self._new_division()
        position = self._training.position
        self.division.begin_pass(position.epoch, done, position.marks)
        return done

    def _open(self) -> int:
        trainer, training = self._trainer, self._training
        is_first = self._fetcher is None
        is_new = self._fetcher is not trainer.fit_loop._data_fetcher
        self._fetcher = fetcher = trainer.fit_loop._data_fetcher
        number = training.position.epoch + (not is_first and training.position.batches > 0)
        loaders = loaders_of(trainer)
        for loader in loaders:
            _set_epoch(loader, number)
        sizes = " and ".join(str(getattr(loader, "batch_size", None)) for loader in loaders)
        epochs = epochs_of(trainer, training.follows_fastest)
        loop = trainer.fit_loop.epoch_loop
        is_resuming = self._loader_resumes or trainer.fit_loop.is_resuming or loop.restarting
        resumes = is_new and is_resuming
        has_iterator = resumes or (is_first and trainer.current_epoch == 0)  # as in Lightning
        read = training.position.batches if self._loader_resumes else loop.batch_idx + 1
        self._loader_resumes = False
        states = self._states if has_iterator and is_first else ""
        done = training.begin_epoch(number, epochs, loaders, sizes, states)
        if resumes:
            fetcher.fetched += read
            return read
        is_reseeded = done > 0 or not training.course.keeps_generators
        if is_first and is_reseeded and all(map(_can_restart, loaders)):
            fetcher.teardown()  # its workers have drawn from the old seeds
            has_iterator = False
        if not has_iterator:
            iter(fetcher)
        return self._skip(done)

    def _skip(self, batches: int) -> int:
        if batches and _draws_own_batches(self._trainer):
            cause = "`training_step` draws its own batches"
            warn_of_lost_position(cause, "it begins this epoch again")
            return 0
        return sum(1 for _ in itertools.islice(iter(self._fetcher.__next__, None), batches))


def _set_epoch(loader: Any, epoch: int) -> None:
    """As Lightning does with its own epoch."""
    batch_sampler = getattr(loader, "batch_sampler", None)
    for sampler in getattr(loader, "sampler", None), getattr(batch_sampler, "sampler", None):
        if sampler is not None and hasattr(sampler, "set_epoch"):
            sampler.set_epoch(epoch)


def _draws_own_batches(trainer: Any) -> bool:
    return is_instance(trainer.fit_loop._data_fetcher, "_DataLoaderIterDataFetcher")


def _can_restart(loader: Any) -> bool:
    """A stream may lose what was prefetched."""
    return isinstance(loader, DataLoader) and not isinstance(loader.dataset, IterableDataset)
