"""The weighted mean, which the publications of all shipped algorithms use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import CACHED_VALUES, Average, sum_in_order

MOST_AT_ONCE = 2**20
"""Longer vectors are averaged in blocks, whose sums stay in the cache. The bits are the same."""


class Mean(Average):
    """The weighted mean."""

    name: ClassVar[str] = "mean"
    propagates_nan: ClassVar[bool] = True

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        total_weight = np.float32(sum(weights))
        if len(vectors[0]) <= MOST_AT_ONCE:
            result = sum_in_order(vectors, weights)
            result /= total_weight
            return result
        result = np.empty_like(vectors[0])
        for start in range(0, len(result), CACHED_VALUES):
            block = slice(start, start + CACHED_VALUES)
            total = sum_in_order([vector[block] for vector in vectors], weights)
            np.divide(total, total_weight, out=result[block])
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
