"""Packs differences into 4 or 2 bits for the messages of a run, with a Peer's quantizer (changes.py).

A packed vector is a float32 array that holds other bits, as in packing.py. It has the format of
block_format.py, except that the codes of the last block fill only the words that they need. With
its padding, a slice of 30 values would be longer than in float32.

Rounding is biased and coarse, so a caller that sends differences adds each error to later ones.
A whole model has no later one to take its error, so it is rounded up or down at random.
"""

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs import changes
from healmpi.algorithms.codecs.block_format import BLOCK, PEAK_LIMIT, SMALLEST_PEAK, UPPER_HALF
from healmpi.algorithms.codecs.codec import FEW_BITS
from healmpi.algorithms.codecs.packing import uniform_noise, words_of_few_bits

NAN_SCALES = 0xFFFFFFFF
"""A word that is NaN as float32, and as two bfloat16."""


def pack(codec: str, differences: np.ndarray) -> np.ndarray:
    """Pack float32 [count], with count > 0. With any infinity or NaN, all values become NaN."""
    bits = FEW_BITS[codec]
    length = words_of_few_bits(bits, len(differences))
    if not is_finite(differences):
        return np.full(length, NAN_SCALES, np.uint32).view(np.float32)
    padded = changes.pack(codec, differences.copy()).view(np.uint32)
    return _with_length(padded, length, bits, len(differences)).view(np.float32)


def pack_unbiased(codec: str, values: np.ndarray) -> np.ndarray:
    """Like `pack`, but the expectation of each unpacked value is the value itself."""
    bits = FEW_BITS[codec]
    length = words_of_few_bits(bits, len(values))
    if not np.abs(values).max() < PEAK_LIMIT:
        return np.full(length, NAN_SCALES, np.uint32).view(np.float32)
    blocks = np.pad(values, (0, -len(values) % BLOCK)).reshape(-1, BLOCK)
    peaks = np.maximum(np.abs(blocks).max(axis=1, keepdims=True), SMALLEST_PEAK)
    noise = uniform_noise(values, blocks.size).reshape(blocks.shape)
    scales, codes = (_random_steps if bits == 4 else _random_levels)(blocks, peaks, noise)
    rows = codes.astype(np.uint32).reshape(len(codes), -1, 8 * bits)
    rows <<= np.arange(0, 32, bits, dtype=np.uint32)[:, None]
    words = np.einsum("brw->bw", rows)  # faster than sum
    padded = np.concatenate([scales.ravel(), words.ravel()])
    return _with_length(padded, length, bits, len(values)).view(np.float32)


def _random_steps(
    blocks: np.ndarray, peaks: np.ndarray, noise: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """The scales [blocks, 1] and the codes of 4 bits: -7 to 7 steps."""
    steps = peaks / np.float32(7)
    codes = np.floor(blocks / steps + noise).clip(-7, 7).astype(np.int32)
    return steps.view(np.uint32), codes & 15


def _random_levels(
    blocks: np.ndarray, peaks: np.ndarray, noise: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """The scales [blocks, 1] and the codes of 2 bits: the peak or a third of it, with a sign."""
    large_bits = (peaks.view(np.uint32) + 0xFFFF) & UPPER_HALF  # rounded up to bfloat16
    small_bits = (peaks / np.float32(3)).view(np.uint32) & UPPER_HALF
    large = large_bits.view(np.float32)
    small = small_bits.view(np.float32)
    is_large = np.abs(blocks) > small + noise * (large - small)
    is_negative = blocks < (2 * noise - 1) * small
    return small_bits >> 16 | large_bits, 2 * is_negative + is_large


def unpack(codec: str, packed: np.ndarray, count: int) -> np.ndarray:
    """Return the differences, float32 [count]."""
    length = changes.packed_bytes(codec, count) // 4
    padded = _with_length(packed.view(np.uint32), length, FEW_BITS[codec], count)
    differences = np.zeros(count, np.float32)
    changes.add_unpacked(codec, padded.view(np.uint8), differences, differences)
    return differences


def _with_length(words: np.ndarray, length: int, bits: int, count: int) -> np.ndarray:
    """Return `length` words, in which the codes of the last block are spread over all that remain."""
    blocks = -(-count // BLOCK)
    last_block_at = blocks + (blocks - 1) * BLOCK * bits // 32
    shifts = np.arange(0, 32, bits, dtype=np.uint32)[:, None]
    codes = (words[last_block_at:] >> shifts).ravel() & (2**bits - 1)
    spread = np.zeros((len(shifts), length - last_block_at), np.uint32)
    kept = min(codes.size, spread.size)
    spread.ravel()[:kept] = codes[:kept]
    return np.concatenate([words[:last_block_at], np.bitwise_or.reduce(spread << shifts)])
