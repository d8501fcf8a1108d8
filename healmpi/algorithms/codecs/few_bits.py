"""Packs differences into 4 or 2 bits for the messages of a run, with a Peer's quantizer (changes.py).

A packed vector is a float32 array that holds other bits, as in packing.py. It has the format of
numpy_kernel.py, except that the codes of the last block fill only the words that they need. With
its padding, a slice of 30 values would be longer than in float32.

Rounding is biased and coarse, so a caller that sends differences adds each error to later ones.
"""

from __future__ import annotations

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs import changes
from healmpi.algorithms.codecs.codec import FEW_BITS
from healmpi.algorithms.codecs.numpy_kernel import BLOCK
from healmpi.algorithms.codecs.packing import words_of_few_bits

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
