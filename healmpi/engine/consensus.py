"""The mean of all models and the squared distance of each from it, with the same bits on any ranks.

Models stay on their ranks. They are added as fixed-point numbers, whose sum does not depend on the
order, so every rank gets the same mean. Large models are added piece by piece, which needs no copy
of a model, and not at all if their checksums show that all nodes hold the same one.
"""

import math
import zlib
from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from healmpi.faults.boundary import FaultBoundary

BLOCK_FLOATS = 2**16
"""Small models are processed together, up to this many floats at a time."""

PIECE_FLOATS = 2**18
"""Larger models are cut into pieces of this many floats, with one reduction for each."""

LARGEST_SHIFT = 120
"""Scaling by more than this power of two would overflow in float32."""

WHOLE_FROM = 2.0**23
"""Every float32 of at least this magnitude is a whole number."""

ABOVE_CHECKSUMS = 2**32


def squared_distances(
    models: Sequence[np.ndarray],
    size: int,
    transport: FaultBoundary,
    checksums: Mapping[int, int] | None = None,
) -> np.ndarray:
    """Return float64 [models]; all NaN if any model is not finite. Called on all ranks together.

    - models: those of the live nodes of this rank, float32 [size] each
    - checksums: id of an array -> its CRC-32, as far as it is known already
    """
    unique, places, copies = _distinct(models)
    count, scale = _count_and_scale(unique, len(models), size, transport)
    if not scale:
        return np.full(len(models), np.nan)
    if size > PIECE_FLOATS and _are_all_equal(unique, checksums or {}, transport):
        return np.full(len(models), _rounding_error(unique[0], scale) if unique else 0.0)

    distances = np.zeros(len(unique))
    for start in range(0, size, PIECE_FLOATS):
        length = min(PIECE_FLOATS, size - start)
        pieces = [model[start : start + length] for model in unique]
        total = transport.add_up(_fixed_point_sum(pieces, copies, length, scale))
        mean = (total / (count * scale)).astype(np.float32)
        for rows, block in _blocks(pieces, length):
            apart = (block - mean).astype(np.float64)
            distances[rows] += np.square(apart, out=apart).sum(axis=1)
    return distances[places]


def mean_model(models: Sequence[np.ndarray], size: int, transport: FaultBoundary) -> np.ndarray:
    """Return the mean of the models of all ranks: float32 [size]. Called on all ranks together.

    It is NaN if there are no models, or any is not finite.

    - models: those of this rank, float32 [size] each
    """
    unique, _, copies = _distinct(models)
    _, scale = _count_and_scale(unique, len(models), size, transport)
    mean = np.full(size, np.nan, np.float32)
    for start in range(0, size, PIECE_FLOATS) if scale else ():
        length = min(PIECE_FLOATS, size - start)
        pieces = [model[start : start + length] for model in unique]
        local_sum = _fixed_point_sum(pieces, copies, length, scale)
        # In real time a rank can die between two sums, so each has its own count.
        total = transport.add_up(np.append(local_sum, len(models)))
        mean[start : start + length] = total[:-1] / (max(1, total[-1]) * scale)
    return mean


def _distinct(models: Sequence[np.ndarray]) -> tuple[list[np.ndarray], np.ndarray, np.ndarray]:
    """The different arrays, the place of each model among them, and how often each occurs.

    Clients of a hub often hold the same array.
    """
    unique = list({id(model): model for model in models}.values())
    place_of = {id(model): place for place, model in enumerate(unique)}
    places = np.array([place_of[id(model)] for model in models], np.int64)
    return unique, places, np.bincount(places, minlength=len(unique))


def _count_and_scale(
    unique: Sequence[np.ndarray], local_count: int, size: int, transport: FaultBoundary
) -> tuple[int, float]:
    """The number of models on all ranks, and the factor that makes them fixed-point numbers.

    The factor is 0 if there are no models, or any is not finite. Called on all ranks together.
    """
    largest = np.max([0.0, *(max(one.max(), -one.min()) for _, one in _blocks(unique, size))])
    # The bits of floats without a sign are in the order of their values, with NaN above infinity.
    bits = transport.allreduce(int(np.abs(np.float64(largest)).view(np.int64)))
    largest = np.int64(bits).view(np.float64)
    count = int(transport.totals(np.array([local_count], np.int64))[0])
    if not count or not np.isfinite(largest):
        return count, 0.0
    return count, 2.0 ** min(LARGEST_SHIFT, 62 - count.bit_length() - math.frexp(largest)[1])


def _fixed_point_sum(
    pieces: Sequence[np.ndarray], copies: np.ndarray, length: int, scale: float
) -> np.ndarray:
    """The sum of the scaled pieces: int64 [length]. copies: how often each piece counts."""
    total = np.zeros(length, np.int64)
    for rows, block in _blocks(pieces, length):
        whole = (block * np.float32(scale)).astype(np.int64)
        is_single = len(whole) == 1 and copies[rows.start] == 1
        total += whole[0] if is_single else np.einsum("i,ij->j", copies[rows], whole)
    return total


def _are_all_equal(
    models: Sequence[np.ndarray], checksums: Mapping[int, int], transport: FaultBoundary
) -> bool:
    """Whether the models of all ranks have the same CRC-32. Called on all ranks together."""
    seen: set[int] = set()
    for model in models:
        seen.add(checksums.get(id(model)) or zlib.crc32(np.ascontiguousarray(model).data))
        if len(seen) > 1:
            break
    highest = transport.allreduce(max(seen, default=0))
    lowest = -transport.allreduce(-min(seen, default=ABOVE_CHECKSUMS))
    return lowest == highest


def _rounding_error(model: np.ndarray, scale: float) -> float:
    """The squared distance of a model from its fixed-point form, which is the mean of its copies."""
    error = 0.0
    for start in range(0, len(model), BLOCK_FLOATS):
        magnitudes = np.abs(model[start : start + BLOCK_FLOATS])
        if magnitudes.min() < WHOLE_FROM / scale:
            scaled = magnitudes * np.float32(scale)
            lost = (scaled - np.trunc(scaled)).astype(np.float64)
            error += np.square(lost, out=lost).sum()
    return error / scale**2


def _blocks(models: Sequence[np.ndarray], size: int) -> Iterator[tuple[slice, np.ndarray]]:
    step = max(1, BLOCK_FLOATS // size)
    for start in range(0, len(models), step):
        rows = slice(start, start + step)
        yield rows, np.array(models[rows]) if step > 1 else models[start][None]
