"""Samples that are read when they are needed, by their indices. Uses only numpy.

A source may draw from the global generators, as random transforms do. So each read has a seed, and
leaves the generators as they were. `FixedRows`, such as those of a memory map, draw nothing.
"""

import functools
import math
import mmap
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin

from healmpi.plugins import global_generators

BLOCK_VALUES = 2**21
"""Number of values that a pass over all samples holds at a time."""

MOST_HELD_VALUES = 2**26
"""Largest number of values that are read at once for work that cannot be done by blocks."""

_CACHED_VALUES = 2**17
"""Number of values that fit into the processor's cache, where several steps on them are fastest."""

LEAST_MAPPED_BYTES = 2**24
"""Smaller data are read into memory, where learners are faster."""


@dataclass(frozen=True, eq=False)
class LazyRows:
    """Stands for an array [samples, ...] that is not in memory.

    Indexing reads samples, with the same random numbers each time. numpy's functions refuse it, so
    that none of them reads all samples by accident.

    - source: returns a new array with the samples that have these indices, int64 [samples]
    - indices: int64 [samples] or a range, the index of each row in the source
    - sample_shape, dtype: of the samples that the source returns
    - hashes: like `source`, but returns a few uint32 for each sample, which only its copies share;
      None if that would take as long
    """

    source: Callable[[np.ndarray], np.ndarray]
    indices: np.ndarray | range
    sample_shape: tuple[int, ...]
    dtype: np.dtype[Any]
    hashes: Callable[[np.ndarray], np.ndarray] | None = field(default=None, kw_only=True)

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

    def __array__(self, *arguments: Any, **named: Any) -> np.ndarray:
        raise TypeError("these samples are read lazily; select some of them, as in x[:100]")

    def __getitem__(self, rows: int | slice | np.ndarray) -> np.ndarray:
        return self.read(np.array([rows]), 0)[0] if isinstance(rows, int) else self.read(rows, 0)

    def in_source(self, rows: slice | np.ndarray) -> np.ndarray:
        """The indices of some rows in the source."""
        every = self.indices
        if not isinstance(every, range):
            return every[rows]
        if isinstance(rows, slice):
            return np.arange(every[rows].start, every[rows].stop, every[rows].step)
        rows = np.asarray(rows)
        rows = np.flatnonzero(rows) if rows.dtype == bool else rows.astype(np.int64, copy=False)
        least = rows.min(initial=0)
        most = rows.max(initial=-1)
        if least < -len(every) or most >= len(every):
            raise IndexError(f"the rows {least} to {most} are not all among {len(every)} samples")
        rows = rows % len(every) if least < 0 else rows
        return rows if every == range(len(every)) else every.start + every.step * rows

    def read(self, rows: slice | np.ndarray, seed: int) -> np.ndarray:
        """Some samples, as a new array. seed: of the global generators, 0 to 2^63 - 1."""
        if not len(indices := self.in_source(rows)):
            return np.empty((0, *self.sample_shape), self.dtype)
        if isinstance(self, FixedRows):
            return self.source(indices)
        with global_generators.isolated():
            global_generators.seed_all(seed)
            return self.source(indices)

    @functools.cached_property
    def maxima(self) -> np.ndarray:
        """The largest value of each feature, as one sample. It takes a pass over all samples."""
        of_blocks = (block.max(axis=0, keepdims=True) for block in blocks(self, len(self)))
        return functools.reduce(np.maximum, of_blocks)

    def mapped(self, change: Callable[[np.ndarray], np.ndarray]) -> LazyRows:
        """The samples after a change, which takes and returns an array of any number of them."""
        like = change(np.zeros((1, *self.sample_shape), self.dtype))

        def source(rows: np.ndarray) -> np.ndarray:
            return change(self.source(rows))

        return type(self)(source, self.indices, like.shape[1:], like.dtype, hashes=self.hashes)

    def part(self, rows: slice | np.ndarray) -> LazyRows:
        """Some of the samples, without reading them."""
        indices = self.indices[rows] if isinstance(rows, slice) else self.in_source(rows)
        return type(self)(self.source, indices, self.sample_shape, self.dtype, hashes=self.hashes)


@dataclass(frozen=True, eq=False)
class FixedRows(LazyRows, NDArrayOperatorsMixin):
    """Lazy samples that are the same in each read. A run has the bits that the array would give.

    Custom code may treat them as a read-only array; most of numpy's functions then read them all.

    - known: `extremes`, if they need not be computed
    """

    known: np.ndarray | None = None

    def __getitem__(self, key: Any) -> np.ndarray:
        rows, *rest = key if isinstance(key, tuple) else (key,)
        if isinstance(rows, int | np.integer):
            return self.read(np.array([rows]), 0)[(0, *rest)]
        if not rest and (isinstance(rows, slice) or np.ndim(rows) == 1):
            return self.read(rows, 0)
        if isinstance(rows, slice) and all(isinstance(index, int | slice) for index in rest):
            return gathered(lambda block: block[(slice(None), *rest)], self.part(rows))
        return self[:][key]

    def __array__(self, dtype: Any = None, copy: Any = None) -> np.ndarray:
        return np.asarray(self[:], dtype)

    def __array_ufunc__(self, ufunc: Any, method: str, *inputs: Any, **named: Any) -> Any:
        if any(isinstance(operand, LazyRows) for operand in named.get("out", ())):
            raise TypeError("these samples are read-only; change a copy, such as x[:]")
        arrays = (operand[:] if isinstance(operand, FixedRows) else operand for operand in inputs)
        return getattr(ufunc, method)(*arrays, **named)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(np.ndarray, name):
            raise AttributeError(name)
        return getattr(self[:], name)

    @functools.cached_property
    def extremes(self) -> np.ndarray:
        """The least and the largest value of each feature, as two samples."""
        return extremes(self) if self.known is None else self.known

    @functools.cached_property
    def maxima(self) -> np.ndarray:
        return self.extremes[1:]

    def min(self, *arguments: Any, **named: Any) -> Any:
        """As for an array. The least of all values is sought by blocks, once."""
        return (self[:] if arguments or "axis" in named else self.extremes).min(*arguments, **named)

    def max(self, *arguments: Any, **named: Any) -> Any:
        """As for an array. The largest of all values is sought by blocks, once."""
        return (self[:] if arguments or "axis" in named else self.extremes).max(*arguments, **named)


Samples = np.ndarray | LazyRows
"""Samples [samples, ...], in memory or not."""


def fixed(array: np.ndarray) -> FixedRows:
    """The rows of an array, such as a memory map, which is not copied."""
    plain = np.asarray(array)
    return FixedRows(plain.__getitem__, range(len(plain)), plain.shape[1:], plain.dtype)


def unread(x: Any) -> Any:
    """`fixed(x)` if x is a view of a large memory map with several axes; else x."""
    if not isinstance(x, np.ndarray) or x.ndim < 2 or x.nbytes < LEAST_MAPPED_BYTES:
        return x
    base: Any = x
    while getattr(base, "base", None) is not None:
        base = base.base
    return fixed(x) if isinstance(getattr(base, "obj", base), mmap.mmap) else x


def may_vary(x: Samples) -> bool:
    """Whether samples are lazy and may differ from read to read."""
    return isinstance(x, LazyRows) and not isinstance(x, FixedRows)


def selected(x: Any, rows: slice | np.ndarray) -> Any:
    """Some of the samples or targets. Lazy ones and large memory maps are not read.

    - rows: indices, or a boolean for each sample
    """
    x = unread(x)
    return x.part(rows) if isinstance(x, LazyRows) else x[rows]


def extremes(x: Samples) -> np.ndarray:
    """The least and the largest value of each feature, as two samples."""
    bounds = x[:1].repeat(2, axis=0)
    for block in by_blocks(np.asarray, x):
        bounds[0] = np.minimum(bounds[0], block.min(axis=0))
        bounds[1] = np.maximum(bounds[1], block.max(axis=0))
    return bounds


def changed(x: Samples, change: Callable[[np.ndarray], np.ndarray]) -> Samples:
    """The samples after a change that treats each by itself. Lazy ones stay lazy."""
    return x.mapped(change) if isinstance(x, LazyRows) else change(x)


def blocks(x: Samples, rows: int) -> Iterator[np.ndarray]:
    """All samples, `rows` at a time. Blocks of large lazy samples have fewer."""
    if isinstance(x, LazyRows):
        rows = max(1, min(rows, BLOCK_VALUES // math.prod(x.sample_shape)))
    for first in range(0, len(x), max(1, rows)):
        part = slice(first, first + rows)
        yield x.read(part, first) if isinstance(x, LazyRows) else x[part]


def rowwise(change: Callable[..., np.ndarray], *parts: Any) -> Any:
    """What a function makes of arrays or FixedRows of one length; it treats each row by itself."""
    if not any(isinstance(x, LazyRows) for x in parts):
        return change(*parts)
    like = change(*(x[:1] for x in parts))

    def source(rows: np.ndarray) -> np.ndarray:
        return change(*(x[rows] for x in parts))

    return FixedRows(source, range(len(parts[0])), like.shape[1:], like.dtype)


def by_blocks[Value](work: Callable[..., Value], *parts: Any) -> Iterator[Value]:
    """The result of a function for each block of rows of arrays or lazy rows of one length."""
    step = max(1, _CACHED_VALUES // max(1, *(math.prod(x.shape[1:]) for x in parts)))
    for first in range(0, max(1, len(parts[0])), step):
        yield work(*(x[first : first + step] for x in parts))


def gathered(work: Callable[..., np.ndarray], *parts: Any) -> np.ndarray:
    """The results of `by_blocks` as one array."""
    return np.concatenate([*by_blocks(lambda *block: work(*block).copy(), *parts)])


def can_be_held(*parts: Samples) -> bool:
    """Whether these samples may be read at once: fixed ones always, other lazy ones if few."""
    return sum(x.size for x in parts if may_vary(x)) <= MOST_HELD_VALUES


def joined(parts: Sequence[Samples]) -> Samples:
    """Samples of one shape, one part after another. They are lazy if a part is."""
    if len(parts) == 1:
        return parts[0]
    arrays = [x for x in parts if isinstance(x, np.ndarray)]
    if len(arrays) == len(parts):
        return np.concatenate(arrays)
    firsts = np.cumsum([0, *map(len, parts)])
    shape = parts[0].shape[1:]
    dtype = np.result_type(*(x.dtype for x in parts))

    def source(indices: np.ndarray) -> np.ndarray:
        samples = np.empty((len(indices), *shape), dtype)
        places = np.searchsorted(firsts, indices, side="right") - 1
        for place in np.unique(places):
            x = parts[place]
            rows = indices[places == place] - firsts[place]
            samples[places == place] = (
                x.source(x.in_source(rows)) if isinstance(x, LazyRows) else x[rows]
            )
        return samples

    kind = LazyRows if any(map(may_vary, parts)) else FixedRows
    return kind(source, range(firsts[-1]), shape, dtype)
