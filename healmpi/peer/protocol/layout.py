"""How a model lies in a vector, and how that is cut into fragments that take turns.

Only a few fragments are under way at a time, so no round copies the whole model at once (Streaming
DiLoCo: Douillard et al. 2025, arXiv 2501.18512).
"""

import itertools
import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

Span = tuple[int, int]
Places = Mapping[str, tuple[int, int, tuple[int, ...]]]

FEWEST_FRAGMENT_VALUES = 2**14
MOST_FRAGMENT_VALUES = 2**22
"""Values in a fragment, unless the whole model has fewer."""

LARGEST_FRAGMENT = 2**31 - 1
"""The limit for a model that must be one fragment."""

USUAL_COUNT = 32

WINDOW_SHARE = 3 / 16
"""The share of the fragments that may be under way as float32."""

SMALLEST_WINDOW_VALUES = 2**22
"""The number of values that always may."""

SMALL_TENSOR_VALUES = 1024
PRECISE_SHARE = 1 / 128
LEAST_PRECISE_VALUES = 256
"""Small tensors are not quantized. The smallest go first, up to this share or so many values."""


class Layout(NamedTuple):
    """The places of a model's values in its vector.

    - size, buffers: the number of values, and how many at the end are buffers
    - parameters: start, stop and shape of each tensor, by name
    - fragments: their places in the vector, in order
    - window: how many of them may be under way as float32
    - scale: the values for which each value stands; 1 unless a simulation has shrunk the model
    """

    size: int
    buffers: int
    parameters: Places
    fragments: tuple[Span, ...]
    window: int
    scale: float = 1

    @staticmethod
    def of(size: int, buffers: int, parameters: Places, count: int | None = None) -> Layout:
        """Cut a vector into `count` fragments. By default that follows from the size."""
        if count is None:
            count = max(
                min(USUAL_COUNT, size // FEWEST_FRAGMENT_VALUES),
                math.ceil(size / MOST_FRAGMENT_VALUES),
            )
        ends = (size * index // count for index in range(count + 1))
        window = max(
            math.ceil(WINDOW_SHARE * count), min(count, SMALLEST_WINDOW_VALUES * count // size)
        )
        return Layout(size, buffers, parameters, tuple(itertools.pairwise(ends)), window)

    @property
    def longest(self) -> int:
        """The number of values in the longest fragment."""
        return max(stop - start for start, stop in self.fragments)

    @property
    def window_bytes(self) -> int:
        """The bytes that may be under way, with any codec."""
        return self.window * self.longest * np.float32().itemsize

    def cut_anew(self, parts: Sequence[np.ndarray]) -> list[np.ndarray]:
        """The fragments of a vector that may have been cut into another number of them."""
        if len(parts) == len(self.fragments):
            return [*parts]
        vector = np.concatenate(parts)
        vector.flags.writeable = False
        return [vector[start:stop] for start, stop in self.fragments]

    def precise_places(self) -> list[np.ndarray]:
        """For each fragment, the places of its values that are not quantized."""
        trained = self.size - self.buffers
        room = max(LEAST_PRECISE_VALUES / self.scale, PRECISE_SHARE * trained)
        tensors = [range(start, stop) for start, stop, _ in self.parameters.values()]
        chosen: list[int] = []
        for tensor in sorted(tensors, key=len):
            if tensor.stop <= trained and len(tensor) <= min(
                SMALL_TENSOR_VALUES, room - len(chosen)
            ):
                chosen += tensor
        places = np.array(sorted(chosen), np.intp)
        return [
            places[(start <= places) & (places < stop)] - start for start, stop in self.fragments
        ]

    def trained_in(self, index: int) -> int:
        """The number of values of a fragment before the buffers."""
        start, stop = self.fragments[index]
        return max(0, min(stop, self.size - self.buffers) - start)
