"""The sampler of `Peer.sampler`: torch's DistributedSampler, for a team whose members come and go.

All peers put the samples into the same random *slots*. Of n processes, each takes every n-th slot,
in an order of its own. After each epoch a peer moves on to the next peer's slots, so no sample is
left to a slow peer for good.
"""

import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
from torch.utils.data import IterableDataset, Sampler

from healmpi.peer.shared_state import Place
from healmpi.settings import UsageError


class TeamSampler(Sampler[int]):
    """Draws this process's part of a data set. Raises UsageError.

    - in_team: returns the peer's present place among those that train
    - in_site: this process's place among the ranks of its peer
    """

    def __init__(self, dataset: Any, seed: int, in_team: Callable[[], Place], in_site: Place):
        self._size = _size_of(dataset)
        self._in_team = in_team
        self._in_site = in_site
        self._rng = np.random.default_rng(seed)
        # Only this generator gives the same numbers in all versions of numpy.
        self._sample_in_slot = np.random.RandomState(0).permutation(self._size)
        self._place = in_team()
        self._epochs = 0  # those finished in that place

    def __len__(self) -> int:
        """The length of an epoch in which no peer comes or goes."""
        return math.ceil(self._size / self._part().size)

    def __iter__(self) -> Iterator[int]:
        is_drawn = np.zeros(self._size, bool)
        drawn_by_team = 0  # if all are equally fast
        part = None
        while drawn_by_team < self._size:
            if (present := self._part()) != part:
                part = present
                slots = self._slots_of(part, is_drawn)
            slot = next(slots)
            is_drawn[slot] = True
            drawn_by_team += present.size
            yield int(self._sample_in_slot[slot])
        self._epochs += 1

    def set_epoch(self, epoch: int) -> None:
        """For loops that were written for a DistributedSampler. Epochs differ without it."""

    def _part(self) -> Place:
        """Which slots are this process's now."""
        place = self._in_team()
        if place != self._place:
            self._place = place
            self._epochs = 0  # as in a newcomer
        of_peer = (place.rank + self._epochs) % place.size
        return Place(of_peer, place.size).divided(self._in_site)

    def _slots_of(self, part: Place, is_drawn: np.ndarray) -> Iterator[int]:
        """A part's slots without end, first those that this epoch has not had."""
        slots = np.arange(part.rank % self._size, self._size, part.size)
        self._rng.shuffle(slots)
        return itertools.chain(slots[~is_drawn[slots]], itertools.cycle(slots))


def _size_of(dataset: Any) -> int:
    name = type(dataset).__name__
    has_indices = hasattr(dataset, "__len__") and hasattr(dataset, "__getitem__")
    if isinstance(dataset, IterableDataset | str) or not has_indices:
        why = "expected a data set with a length and indices; shuffle a stream with peer.seed"
        raise UsageError("dataset", name, why)
    if not len(dataset):
        raise UsageError("dataset", name, "it is empty; expected at least one sample")
    return len(dataset)
