"""Reuses the buffers into which a run receives and averages large models.

A buffer is lent as a new array, and comes back when that array no longer exists. Views, tensors
and open MPI requests all keep the array alive, so nobody can see a vector change.

The C library would also reuse freed memory (allocator.py), but at other addresses in each run. It
splits the blocks of models, so the heap grows now and then, and it aligns them to 16 bytes only.
Depending on these addresses, adding two vectors of 100 MB took between 25 and 56 ms.
"""

import weakref

import numpy as np

PAGE_BYTES = 4096

LINE_FLOATS = 16
"""The floats of a cache line. A sum is written fastest to a slice that begins with a line."""

SMALLEST_SHARE = 0.25
"""A vector that would fill less of a buffer gets memory of its own."""

_LENT = weakref.WeakValueDictionary[int, np.ndarray]()
"""The vectors that are in use, by their id."""


class _Pool:
    """Buffers of one size, of which there are never more than were in use at the same time."""

    def __init__(self, floats: int):
        self.floats = floats
        self._free: list[memoryview] = []

    def lend(self, floats: int) -> np.ndarray:
        buffer = self._free.pop() if self._free else self._new_buffer()
        # If the buffer were an array, numpy would let views refer to it instead of this vector.
        vector = np.frombuffer(buffer, np.float32, floats)
        _LENT[id(vector)] = vector
        weakref.finalize(vector, self._free.append, buffer).atexit = False
        return vector

    def _new_buffer(self) -> memoryview:
        block = np.empty(4 * self.floats + PAGE_BYTES, np.uint8)
        return block[-block.ctypes.data % PAGE_BYTES :].data


_pool: _Pool | None = None


def reuse(floats: int) -> None:
    """Reuse buffers of this many floats from now on, and let go of earlier ones. 0: reuse none."""
    global _pool
    _pool = _Pool(floats) if floats else None


def empty(floats: int) -> np.ndarray:
    """Return float32 [floats] with arbitrary values, whose memory nobody else holds."""
    if _pool is not None and SMALLEST_SHARE * _pool.floats <= floats <= _pool.floats:
        return _pool.lend(floats)
    return np.empty(floats, np.float32)


def owns_memory(vector: np.ndarray) -> bool:
    """Whether an array is no view of anything that somebody else could change."""
    return vector.flags.owndata or id(vector) in _LENT
