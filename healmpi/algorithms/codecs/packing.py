"""Packs float32 vectors into fewer bits: as bfloat16, as 8-bit integers, or only large changes.

A packed vector is a float32 array that holds other bits, so it travels like any vector. The same
vector always gives the same bits. In 32-bit words:

    bfloat16    length, then 16 bits for each number
    int8        length, a scale for each block of 1024, 8 bits for each number, then any exact ones
    changes     see `pack_changes`

Rounding is stochastic: up or down, so that it is unbiased. With rounding to the nearest value,
changes that are smaller than half a step would be lost in each message, and learning would slow
down: with 8 bits and a small learning rate, accuracy was halved. The noise is a fixed table; a
checksum of some of the numbers decides where in the table a vector's noise begins.
"""

import zlib
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs import block_format

BLOCK = 1024
"""Number of floats with a common scale."""

CHUNK = 64 * BLOCK
"""Number of floats that are packed at a time, so that temporary arrays stay in the cache."""

NOISE = np.random.PCG64(1).random_raw(CHUNK // 2).view(np.uint16).astype(np.uint32)
"""Random numbers of 16 bits, two for each float of a chunk."""

SHARES = (((NOISE >> 4) + 0.5) / 2**12 + 128).astype(np.float32)
"""NOISE as float32 numbers from 128 to 129. Their mean is 128.5."""

SMALLEST = 1e-30
"""Blocks whose numbers are all below this become zero."""


def _offset(bits: np.ndarray) -> int:
    """Where in the table the noise of a vector begins. bits: uint32 [size]"""
    return zlib.crc32(bits[:: len(bits) // 1024 + 1].tobytes()) % CHUNK


def uniform_noise(vector: np.ndarray, count: int) -> np.ndarray:
    """Float32 [count] between 0 and 1, with which this vector is rounded."""
    noise = SHARES[_offset(vector.view(np.uint32)) :][: min(count, CHUNK)]
    return np.resize(noise - np.float32(128), count)


def _packed(floats: int, words: int) -> np.ndarray:
    """Return a new packed vector: the length `floats`, followed by `words` zero words."""
    packed = np.zeros(1 + words, np.float32)
    packed.view(np.uint32)[0] = floats
    return packed


def words_of_bfloat16(size: int) -> int:
    """Number of words that `pack_bfloat16` needs for this many floats."""
    return 1 + -(-size // 2)


def pack_bfloat16(vector: np.ndarray) -> np.ndarray:
    """Pack float32 [size] into half the bytes. Infinity and NaN remain infinite or NaN."""
    bits, size = vector.view(np.uint32), len(vector)
    packed = _packed(size, (size + 1) // 2)
    halves, work = packed.view(np.uint16)[2:], np.empty(min(size, CHUNK), np.uint32)
    noise = NOISE[_offset(bits) :]
    with np.errstate(over="ignore", invalid="ignore"):
        if not np.isfinite(vector.dot(vector)):
            noise = np.zeros(CHUNK, np.uint32)  # noise could turn a NaN into a number
    for start in range(0, size, CHUNK):
        part = bits[start : start + CHUNK]
        found = work[: len(part)]
        np.add(part, noise[: len(part)], out=found)
        np.right_shift(found, 16, out=found)
        halves[start : start + len(part)] = found
    return packed


def unpack_bfloat16(packed: np.ndarray) -> np.ndarray:
    """Return the vector, float32 [size]."""
    size = int(packed.view(np.uint32)[0])
    bits, halves = np.empty(size, np.uint32), packed.view(np.uint16)[2:]
    for start in range(0, size, CHUNK):
        part = bits[start : start + CHUNK]
        part[:] = halves[start : start + len(part)]
        np.left_shift(part, 16, out=part)
    return bits.view(np.float32)


def _in_rows(size: int) -> Iterator[tuple[slice, int]]:
    """Chunks of a vector, with the length of their blocks: BLOCK, except for the last one."""
    whole = size // BLOCK * BLOCK
    for start in range(0, whole, CHUNK):
        yield slice(start, min(start + CHUNK, whole)), BLOCK
    if whole < size:
        yield slice(whole, size), size - whole


def words_of_int8(size: int) -> int:
    """Number of words that `pack_int8` needs for this many rounded floats."""
    return 1 + -(-size // BLOCK) + -(-size // 4)


def pack_int8(vector: np.ndarray, exact: int = 0) -> np.ndarray:
    """Pack float32 [size] into a quarter of the bytes.

    A step is 1/127 of the largest number of a block. A block with infinity or NaN becomes NaN.

    exact: number of floats at the end that stay as they are
    """
    size = len(vector) - exact
    starts, words = np.arange(0, size, BLOCK), words_of_int8(size)
    packed = _packed(size, words - 1 + exact)
    vector, packed[words:] = vector[:size], vector[size:]
    codes = packed[1 + len(starts) : words].view(np.uint8)
    largest = np.maximum(np.maximum.reduceat(vector, starts), -np.minimum.reduceat(vector, starts))
    largest[largest < SMALLEST] = 0
    finite = np.isfinite(largest)
    packed[1 : 1 + len(starts)] = np.where(finite, largest / 127, np.nan)
    steps = np.divide(127, largest, out=np.zeros_like(largest), where=finite & (largest > 0))
    noise, work = SHARES[_offset(vector.view(np.uint32)) :], np.empty(CHUNK, np.float32)
    with np.errstate(invalid="ignore"):
        for chunk, length in _in_rows(size):
            rows = vector[chunk].reshape(-1, length)
            found = work[: rows.size].reshape(rows.shape)
            np.multiply(rows, steps[chunk.start // BLOCK :][: len(rows), None], out=found)
            found += noise[: rows.size].reshape(rows.shape)
            codes[chunk] = found.ravel()  # positive numbers, which are rounded down
    codes ^= 128
    return packed


def unpack_int8(packed: np.ndarray) -> np.ndarray:
    """Return the vector, float32 [size]."""
    size = int(packed.view(np.uint32)[0])
    blocks = -(-size // BLOCK)
    scales, codes = packed[1 : 1 + blocks], packed[1 + blocks :].view(np.int8)
    exact = packed[words_of_int8(size) :]
    vector = np.empty(size + len(exact), np.float32)
    vector[size:] = exact
    for chunk, length in _in_rows(size):
        part = vector[chunk]
        part[:] = codes[chunk]
        rows = part.reshape(-1, length)
        rows *= scales[chunk.start // BLOCK :][: len(rows), None]
    return vector


def words_of_few_bits(bits: int, size: int) -> int:
    """Number of words that few_bits.py needs for this many differences."""
    return -(-size // block_format.BLOCK) + -(-size * bits // 32)


# Changes: the largest ones of each block, with their places.

MOST_PLACES = 4096
"""Largest length of a block, since an index within it has 12 bits."""

LEVELS = np.square(np.arange(8, dtype=np.float32) / np.float32(7))
"""The 8 magnitudes of a packed change: 0 is the smallest change of its block, 1 the largest."""


class Changes(NamedTuple):
    """Some elements of a vector. places: their indices, ascending. values: float32."""

    places: np.ndarray
    values: np.ndarray


def shape_of(size: int) -> tuple[int, int]:
    """Number of blocks of a vector of this size, and their length. The last can be shorter."""
    blocks = -(-size // MOST_PLACES)
    return blocks, -(-size // blocks)


def pack_changes(change: np.ndarray, share: float) -> np.ndarray:
    """Pack the largest changes of each block, with a sign and 3 bits for their sizes.

    - change: finite, float32 [blocks, length] as `shape_of` returns them, padded with zeros
    - share: fraction of each block's elements to keep

    32-bit words: number of changes; smallest and largest change of each block. Then 16 bits for the
    number of changes in each block, and for each change: 3 bits size, 1 bit sign, 12 bits place.
    """
    blocks, length = change.shape
    sizes, most = np.abs(change), max(1, round(share * length))
    # Positive floats sort like their bit patterns, and numpy partitions integers faster.
    largest = np.partition(sizes.view(np.int32), length - most, axis=1)[:, length - most :]
    low, high = (found.view(np.float32) for found in (largest[:, 0], largest.max(axis=1)))
    places = np.flatnonzero((sizes >= low[:, None]) & (sizes > 0))
    block = places // length
    counts = np.bincount(block, minlength=blocks)
    if counts.max() > most:
        # Several changes are as large as the smallest one: take the first of these.
        smallest = sizes.reshape(-1)[places] == low[block]
        equal = np.bincount(block, smallest, blocks)
        rank = np.cumsum(smallest) - (np.cumsum(equal) - equal)[block]
        taken = ~smallest | (rank <= (most - (counts - equal))[block])
        places, block = places[taken], block[taken]
        counts = np.bincount(block, minlength=blocks)
    values, span = change.ravel()[places], (high - low)[block]
    above = np.abs(values) - low[block]
    share_of_span = np.divide(above, span, out=np.zeros_like(span), where=span > 0)
    levels = np.rint(7 * np.sqrt(share_of_span)).astype(np.uint16)
    packed = np.zeros(1 + 2 * blocks + (blocks + len(places) + 1) // 2, np.float32)
    packed.view(np.uint32)[0] = len(places)
    packed[1 : 1 + blocks], packed[1 + blocks : 1 + 2 * blocks] = low, high
    codes = packed[1 + 2 * blocks :].view(np.uint16)
    codes[:blocks] = counts
    codes[blocks : blocks + len(places)] = (
        levels << 13 | (values < 0).astype(np.uint16) << 12 | (places % length).astype(np.uint16)
    )
    return packed


def words_of_changes(packed: np.ndarray, size: int) -> int:
    """Return how many words the changes at the start of `packed` take. size: unpacked length."""
    blocks = shape_of(size)[0]
    return 1 + 2 * blocks + (blocks + int(packed.view(np.uint32)[0]) + 1) // 2


def most_words_of_changes(size: int, share: float) -> int:
    """Return the largest length of what `pack_changes` returns. size: unpacked length."""
    blocks, length = shape_of(size)
    changes = blocks * max(1, round(share * length))
    return 1 + 2 * blocks + (blocks + changes + 1) // 2


def unpack_changes(packed: np.ndarray, size: int) -> Changes:
    """Return the changes of a vector of this size."""
    blocks, length = shape_of(size)
    count = int(packed.view(np.uint32)[0])
    low, high = packed[1 : 1 + blocks], packed[1 + blocks : 1 + 2 * blocks]
    codes = packed[1 + 2 * blocks :].view(np.uint16)
    block = np.repeat(np.arange(blocks), codes[:blocks])
    codes = codes[blocks : blocks + count]
    values = low[block] + (high - low)[block] * LEVELS[codes >> 13]
    np.negative(values, out=values, where=(codes & 4096) > 0)
    return Changes(block * length + (codes & 4095), values)
