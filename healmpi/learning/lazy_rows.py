"""Samples that are read when they are needed, by their indices. Uses only numpy.

A source may draw from the global generators, as random transforms do. So each read has a seed, and
leaves the generators as they were.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, NoReturn

import numpy as np

from healmpi.plugins import global_generators

BLOCK_VALUES = 2**21
"""Number of values that a pass over all samples holds at a time."""

MOST_HELD_VALUES = 2**26
"""Largest number of values that are read at once for work that cannot be done by blocks."""


@dataclass(frozen=True, eq=False)
class LazyRows:
    """Stands for an array [samples, ...] that is not in memory.

    Indexing reads samples, with the same random numbers each time. numpy's functions refuse it, so
    that none of them reads all samples by accident.

    - source: returns a new array with the samples that have these indices, int64 [samples]
    - indices: int64 [samples], the index of each row in the source
    - sample_shape, dtype: of the samples that the source returns
    """

    source: Callable[[np.ndarray], np.ndarray]
    indices: np.ndarray
    sample_shape: tuple[int, ...]
    dtype: np.dtype[Any]

    def __len__(self) -> int:
        return len(self.indices)

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of the array."""
        return len(self), *self.sample_shape

    @property
    def ndim(self) -> int:
        """The number of its axes."""
        return len(self.shape)

    @property
    def size(self) -> int:
        """The number of its values."""
        return math.prod(self.shape)

    def __array__(self, *arguments: Any, **named: Any) -> NoReturn:
        raise TypeError("these samples are read lazily; select some of them, as in x[:100]")

    def __getitem__(self, rows: int | slice | np.ndarray) -> np.ndarray:
        return self.read(np.array([rows]), 0)[0] if isinstance(rows, int) else self.read(rows, 0)

    def read(self, rows: slice | np.ndarray, seed: int) -> np.ndarray:
        """Some samples, as a new array. seed: of the global generators, 0 to 2^63 - 1."""
        if not len(indices := self.indices[rows]):
            return np.empty((0, *self.sample_shape), self.dtype)
        with global_generators.isolated():
            global_generators.seed_all(seed)
            return self.source(indices)

    @functools.cached_property
    def maxima(self) -> np.ndarray:
        """The largest value of each feature, as one sample. It takes a pass over all samples."""
        found = (block.max(axis=0, keepdims=True) for block in blocks(self, len(self)))
        return functools.reduce(np.maximum, found)

    def mapped(self, change: Callable[[np.ndarray], np.ndarray]) -> LazyRows:
        """The samples after a change, which takes and returns an array of any number of them."""
        source, like = self.source, change(np.zeros((1, *self.sample_shape), self.dtype))
        return LazyRows(lambda rows: change(source(rows)), self.indices, like.shape[1:], like.dtype)


Samples = np.ndarray | LazyRows
"""Samples [samples, ...], in memory or not."""


def selected(x: Samples, rows: np.ndarray) -> Samples:
    """Some of the samples. Lazy ones stay lazy. rows: indices, or a boolean for each sample."""
    return replace(x, indices=x.indices[rows]) if isinstance(x, LazyRows) else x[rows]


def changed(x: Samples, change: Callable[[np.ndarray], np.ndarray]) -> Samples:
    """The samples after a change that treats each by itself. Lazy ones stay lazy."""
    return x.mapped(change) if isinstance(x, LazyRows) else change(x)


def blocks(x: Samples, rows: int) -> Iterator[np.ndarray]:
    """All samples, `rows` at a time. Blocks of large lazy samples have fewer."""
    if isinstance(x, LazyRows):
        rows = max(1, min(rows, BLOCK_VALUES // math.prod(x.sample_shape)))
    for first in range(0, len(x), rows):
        part = slice(first, first + rows)
        yield x.read(part, first) if isinstance(x, LazyRows) else x[part]


def can_be_held(*parts: Samples) -> bool:
    """Whether the lazy ones among these samples are few enough to be read at once."""
    return sum(x.size for x in parts if isinstance(x, LazyRows)) <= MOST_HELD_VALUES


def joined(parts: Sequence[Samples]) -> Samples:
    """Samples of one shape, one part after another. They are lazy if a part is."""
    if len(parts) == 1:
        return parts[0]
    arrays = [x for x in parts if isinstance(x, np.ndarray)]
    if len(arrays) == len(parts):
        return np.concatenate(arrays)
    firsts = np.cumsum([0, *map(len, parts)])
    shape, dtype = parts[0].shape[1:], np.result_type(*(x.dtype for x in parts))

    def source(indices: np.ndarray) -> np.ndarray:
        found = np.empty((len(indices), *shape), dtype)
        places = np.searchsorted(firsts, indices, side="right") - 1
        for place in np.unique(places):
            x, rows = parts[place], indices[places == place] - firsts[place]
            found[places == place] = (
                x.source(x.indices[rows]) if isinstance(x, LazyRows) else x[rows]
            )
        return found

    return LazyRows(source, np.arange(firsts[-1]), shape, dtype)
