"""The squared distance of each model from the mean of all, with the same bits on any ranks.

Models stay on their ranks. They are added as fixed-point numbers, whose sum does not depend on the
order, so a single reduction of the size of a model gives every rank the same mean.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy as np

from healmpi.faults.boundary import FaultBoundary

BLOCK_FLOATS = 2**16
"""Small models are processed together, up to this many floats at a time."""

LARGEST_SHIFT = 120
"""Scaling by more than this power of two would overflow in float32."""


def squared_distances(
    models: Sequence[np.ndarray], size: int, transport: FaultBoundary
) -> np.ndarray:
    """Return float64 [models]; all NaN if any model is not finite. Called on all ranks together.

    models: those of the live nodes of this rank, float32 [size] each
    """
    # Clients of a hub often hold the same array.
    unique = list({id(model): model for model in models}.values())
    place_of = {id(model): place for place, model in enumerate(unique)}
    places = np.array([place_of[id(model)] for model in models], np.int64)
    copies = np.bincount(places, minlength=len(unique))

    largest = np.max([0.0, *(max(one.max(), -one.min()) for _, one in _blocks(unique, size))])
    # The bits of floats without a sign are in the order of their values, with NaN above infinity.
    bits = transport.allreduce(int(np.abs(np.float64(largest)).view(np.int64)))
    largest = np.int64(bits).view(np.float64)
    count = int(transport.totals(np.array([len(models)], np.int64))[0])
    if not count or not np.isfinite(largest):
        return np.full(len(models), np.nan)

    shift = min(LARGEST_SHIFT, 62 - count.bit_length() - math.frexp(largest)[1])
    total = np.zeros(size, np.int64)
    for rows, block in _blocks(unique, size):
        whole = (block * np.float32(2.0**shift)).astype(np.int64)
        is_single = len(whole) == 1 and copies[rows.start] == 1
        total += whole[0] if is_single else np.einsum("i,ij->j", copies[rows], whole)
    mean = (transport.add_up(total) / count * 2.0**-shift).astype(np.float32)

    found = np.zeros(len(unique))
    for rows, block in _blocks(unique, size):
        apart = (block - mean).astype(np.float64)
        found[rows] = np.square(apart, out=apart).sum(axis=1)
    return found[places]


def _blocks(models: Sequence[np.ndarray], size: int) -> Iterator[tuple[slice, np.ndarray]]:
    step = max(1, BLOCK_FLOATS // size)
    for start in range(0, len(models), step):
        rows = slice(start, start + step)
        yield rows, np.array(models[rows]) if step > 1 else models[start][None]
