"""The weighted mean, which the publications of all shipped algorithms use."""

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import (
    MOST_AT_ONCE,
    Average,
    is_finite,
    note_finite,
    sum_in_order,
)
from healmpi.machine import model_buffers

BLOCK_VALUES = 2**17
"""A long mean is added, divided and checked in such blocks, which stay in the cache."""


class Mean(Average):
    """The weighted mean."""

    name: ClassVar[str] = "mean"
    propagates_nan: ClassVar[bool] = True

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        if len(vectors[0]) > MOST_AT_ONCE:
            result = np.empty_like(vectors[0])
            _write_mean(vectors, weights, result)
            return result
        result = sum_in_order(vectors, weights)
        result /= np.float32(sum(weights))
        return result

    def _made(
        self, vectors: Sequence[np.ndarray], weights: Sequence[int], own: np.ndarray | None
    ) -> np.ndarray:
        if len(vectors[0]) <= MOST_AT_ONCE or type(self) is not Mean:
            return super()._made(vectors, weights, own)
        # This result is read-only, unlike that of `average`. So it need be neither new nor checked
        # again.
        if [*weights] == [1] and not vectors[0].flags.writeable:
            result, is_sound = vectors[0], is_finite(vectors[0])
        else:
            result = model_buffers.empty(len(vectors[0])) if self._out is None else self._out.view()
            is_sound = _write_mean(vectors, weights, result)
            result.setflags(write=False)
        if is_sound:
            note_finite(result)
        return result

    def serial(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray | None:
        # Independent of `average`, to check it: a plain loop that begins with zeros.
        if sum(weights) == 0:
            return None
        weights = [
            weight if np.isfinite(vector).all() else 0
            for vector, weight in zip(vectors, weights, strict=True)
        ]
        total = sum(weights)
        if total == 0:
            return vectors[0]
        result: np.ndarray = np.zeros(len(vectors[0]), np.float32)
        for vector, weight in zip(vectors, weights, strict=True):
            if weight:
                result = result + np.float32(weight) * vector
        return result / np.float32(total)


def _write_mean(vectors: Sequence[np.ndarray], weights: Sequence[int], out: np.ndarray) -> bool:
    """Compute the mean with one pass over memory. Returns whether it is finite."""
    total_weight, is_sound = int(sum(weights)), True
    for start in range(0, len(out), BLOCK_VALUES):
        block = slice(start, start + BLOCK_VALUES)
        total = sum_in_order([vector[block] for vector in vectors], weights, out[block])
        if total_weight.bit_count() == 1:
            total *= np.float32(1 / total_weight)  # the bits of the division, in half its time
        else:
            total /= np.float32(total_weight)
        is_sound = is_sound and is_finite(total)
    return is_sound
