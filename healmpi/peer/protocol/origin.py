"""Guesses whether a newcomer's model has been trained, if its user has not said so.

Two draws of the same initialization have tensors of about the same size, and the same constant ones.
A team remembers these sizes of its first model as its *origin*. Light training can go unnoticed.
"""

import math
from collections.abc import Sequence

import numpy as np

from healmpi.peer.protocol.layout import Layout

MOST_TENSORS = 64
MOST_VALUES = 2**16
"""An origin describes at most so many tensors, each by at most so many of its first values."""

FEWEST_VALUES = 32
"""A smaller tensor tells nothing."""

DEVIATIONS = 7
"""With n normal values, the root mean squares of two draws differ by about 1 / sqrt(n)."""

ROUNDING = 0.01
"""Allowed between constants, since a model may have 16 bits."""


def origin_of(layout: Layout, fragments: Sequence[np.ndarray]) -> str:
    """For some tensors, the root mean square and by how much that of another draw may differ."""
    places = [*layout.parameters.values()]
    stride = math.ceil(len(places) / MOST_TENSORS) or 1
    figures = []
    for start, stop, _ in places[::stride]:
        values = _first_values(layout, fragments, start, stop).astype(np.float64)
        if len(values) >= FEWEST_VALUES:
            size = math.sqrt(np.square(values).mean())
            is_constant = values.min() == values.max()
            leeway = 0 if is_constant else DEVIATIONS / math.sqrt(np.count_nonzero(values))
            figures += [size, size * (leeway + ROUNDING)]
    return " ".join(f"{figure:.4g}" for figure in figures)


def _first_values(
    layout: Layout, fragments: Sequence[np.ndarray], start: int, stop: int
) -> np.ndarray:
    for (first, last), fragment in zip(layout.fragments, fragments, strict=True):
        if first <= start < last:
            return fragment[start - first : stop - first][:MOST_VALUES]
    return fragments[0][:0]


def are_alike(origin: str, other: str) -> bool:
    """Whether two models may be draws of one initialization. It is true if either is unknown."""
    try:
        figures = np.array([origin.split(), other.split()], float).reshape(2, -1, 2)
    except ValueError:
        return True
    sizes = figures[..., 0]
    leeways = figures[..., 1]
    return not (abs(sizes[0] - sizes[1]) > leeways.mean(axis=0)).any()
