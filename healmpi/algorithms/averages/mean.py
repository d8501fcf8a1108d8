"""The weighted mean, which the publications of all shipped algorithms use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import Average, sum_in_order


class Mean(Average):
    """The weighted mean."""

    name: ClassVar[str] = "mean"
    propagates_nan: ClassVar[bool] = True

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        result = sum_in_order(vectors, weights)
        result /= np.float32(sum(weights))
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
