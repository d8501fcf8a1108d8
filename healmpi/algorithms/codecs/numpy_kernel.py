"""The formats of packed changes (changes.py), and their arithmetic in numpy.

With 32 or 16 bits, packed changes are float32 or bfloat16 values, padded to whole 32-bit words.
With fewer bits, they are one word of scales for each block of 256 values, then the codes of each
block. The last block is padded with zeros.

    bits    word of scales                    a code means
    8, 4    a float32 step                    a signed number of steps
    2       two bfloat16: small, large        bit 0: the large magnitude; bit 1: negative

The codes of a block fill w = 8 * bits words. Value i is in word i % w, from bit i // w * bits. So
one vector instruction handles neighbouring values with the same shift.

With 2 bits, a block is split in two groups, and each gets its mean. That is a projection, so
it shrinks the error. In a sparse block the first group gets 0, so that zeros stay zeros.

c_kernel.c must give the same bits. So sums are taken in fixed point, where their order does not
matter, and every other operation is rounded to float32 in the order written here.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

BLOCK = 256
"""Number of values with common scales."""

CHUNK = 128 * BLOCK
"""Number of values that are handled at a time, so that temporary arrays stay in the cache."""

SPARSE_ZEROS = 16
"""A block with this many zeros, in fixed point, is sparse: one narrow row of an embedding."""

FIXED_PEAK = np.float32(2**15)
"""A block's peak, its largest magnitude, in fixed point. Sums of a block are exact in float32."""

SMALLEST_PEAK = np.float32(2.0**-80)
"""A block with a lower peak waits in the error, since its scales could be subnormal."""

PEAK_LIMIT = np.float32(2.0**126)
"""A block with this peak or more counts as infinite, since its error could overflow."""

UPPER_HALF = np.uint32(0xFFFF0000)
_FLOAT32 = np.finfo(np.float32)


def packed_bytes(bits: int, count: int) -> int:
    """Return the length of `count` packed values."""
    if bits >= 16:
        return (count * bits + 31) // 32 * 4
    return _block_count(count) * (4 + BLOCK * bits // 8)


def pack(
    bits: int,
    packed: np.ndarray,
    error: np.ndarray,
    values: np.ndarray | None,
    base: np.ndarray | None,
    share: float,
) -> None:
    """Fill `packed`; see `changes.pack`."""
    if values is not None and base is not None and values.dtype == np.uint16:
        values = _as_bfloat16(values)
        base = _as_bfloat16(base)
    _check_vectors(*([error] if values is None else [error, values, base]))
    _check_packed(bits, packed, len(error))
    packed[-4:] = 0
    with np.errstate(all="ignore"):
        for chunk in _chunks(len(error)):
            if values is not None and base is not None:
                change = values[chunk] - base[chunk]
                change *= np.float32(share)
                error[chunk] += change
            _pack_chunk(bits, packed, error, chunk)


def add_unpacked(bits: int, packed: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """See `changes.add_unpacked`."""
    _check_vectors(out, base)
    _check_packed(bits, packed, len(out))
    with np.errstate(all="ignore"):
        for chunk in _chunks(len(out)):
            np.add(base[chunk], _unpack_chunk(bits, packed, chunk), out=out[chunk])


def is_sound(bits: int, packed: np.ndarray, count: int) -> bool:
    """Whether all values are finite, whatever the codes are, and no scale is subnormal."""
    _check_packed(bits, packed, count)
    if bits == 32:
        return bool(np.isfinite(packed.view(np.float32)).all())
    if bits == 16:
        exponents = packed.view(np.uint16) & 0x7F80
        return bool(exponents.max(initial=0) < 0x7F80)

    scales = packed[: 4 * _block_count(count)]
    if bits >= 4:
        magnitudes = np.abs(scales.view(np.float32))
        limit = _FLOAT32.max / 2 ** (bits - 1)
    else:
        magnitudes = np.abs(_from_bfloat16(scales.view(np.uint16)))
        limit = _FLOAT32.max
    is_normal = (magnitudes >= _FLOAT32.smallest_normal) & (magnitudes <= limit)
    return bool((is_normal | (magnitudes.view(np.uint32) == 0)).all())


def rebased(values: np.ndarray, base: np.ndarray, offer: np.ndarray, out: np.ndarray) -> None:
    """See `changes.rebased`."""
    _check_vectors(out, values, base, offer)
    with np.errstate(all="ignore"):
        for chunk in _chunks(len(out)):
            np.add(values[chunk] - base[chunk], offer[chunk], out=out[chunk])


def rebase_halves(halves: np.ndarray, base: np.ndarray, offer: np.ndarray) -> None:
    """See `changes.rebase`."""
    with np.errstate(all="ignore"):
        for chunk in _chunks(len(halves)):
            change = _as_bfloat16(halves[chunk]) - _as_bfloat16(base[chunk])
            values = _as_bfloat16(change + _as_bfloat16(offer[chunk]))
            halves[chunk] = values.view(np.uint32) >> 16


def widen(values: np.ndarray, out: np.ndarray) -> None:
    """See `changes.widened`."""
    for chunk in _chunks(len(out)):
        out[chunk] = _as_bfloat16(values[chunk])


def squares_of_halves(halves: np.ndarray) -> float:
    """Their sum. Only here may the kernels differ, in the last digits."""
    chunks = (_from_bfloat16(halves[chunk]) for chunk in _chunks(len(halves)))
    return sum(float(np.vdot(chunk, chunk)) for chunk in chunks)


def allow_threads(count: int) -> None:
    """This kernel always has one."""


def _as_bfloat16(values: np.ndarray) -> np.ndarray:
    """The nearest values that bfloat16 has, as float32. A tie goes to the even one."""
    if values.dtype == np.uint16:
        return _from_bfloat16(values)
    words = values.view(np.uint32)
    rounded = ((words + 0x7FFF + (words >> 16 & 1)) & UPPER_HALF).view(np.float32)
    rounded[np.isnan(values)] = np.nan
    return rounded


def _check_vectors(*vectors: np.ndarray | None) -> None:
    shapes = set()
    for vector in vectors:
        if vector is None or vector.dtype != np.float32 or not _is_flat(vector):
            raise ValueError("expected a contiguous float32 vector")
        shapes.add(vector.shape)
    if len(shapes) > 1:
        raise ValueError("the vectors differ in length")


def _is_flat(array: np.ndarray) -> bool:
    return array.ndim == 1 and array.flags.c_contiguous


def _check_packed(bits: int, packed: np.ndarray, count: int) -> None:
    if packed.nbytes != packed_bytes(bits, count):
        raise ValueError("the packed changes have the wrong length")


def _block_count(count: int) -> int:
    return (count + BLOCK - 1) // BLOCK


def _chunks(count: int) -> Iterator[slice]:
    for start in range(0, count, CHUNK):
        yield slice(start, min(start + CHUNK, count))


def _scales_and_words(bits: int, packed: np.ndarray, chunk: slice) -> tuple[np.ndarray, np.ndarray]:
    """Return uint32 views of a chunk's scales [blocks, 1] and codes [blocks, 8 * bits]."""
    words = packed.view(np.uint32)
    block_count = len(words) // (1 + 8 * bits)
    blocks = slice(chunk.start // BLOCK, _block_count(chunk.stop))
    return words[blocks, None], words[block_count:].reshape(block_count, -1)[blocks]


def _pack_chunk(bits: int, packed: np.ndarray, error: np.ndarray, chunk: slice) -> None:
    count = chunk.stop - chunk.start
    blocks = np.zeros((_block_count(count), BLOCK), np.float32)
    changes = blocks.reshape(-1)[:count]
    changes[:] = error[chunk]

    # Magnitudes have the order of their bits, with NaN last.
    peaks = np.abs(blocks).view(np.int32).max(axis=1, keepdims=True).view(np.float32)
    is_broken = ~(peaks[:, 0] < PEAK_LIMIT)
    blocks[is_broken] = 0
    peaks[is_broken] = 0

    if bits == 32:
        packed.view(np.float32)[chunk] = changes
    elif bits == 16:
        packed.view(np.uint16)[chunk] = (changes.view(np.uint32) + 0x8000) >> 16
    else:
        scales, words = _scales_and_words(bits, packed, chunk)
        scales[:], codes = _quantize(bits, blocks, peaks, count)
        words[:] = join_codes(bits, codes)
        is_tiny = peaks[:, 0] < SMALLEST_PEAK
        scales[is_tiny] = 0
        words[is_tiny] = 0
    np.subtract(changes, _unpack_chunk(bits, packed, chunk), out=error[chunk])


def _unpack_chunk(bits: int, packed: np.ndarray, chunk: slice) -> np.ndarray:
    if bits == 32:
        return packed.view(np.float32)[chunk]
    if bits == 16:
        return _from_bfloat16(packed.view(np.uint16)[chunk])

    scales, words = _scales_and_words(bits, packed, chunk)
    codes = _split_words(bits, words)
    if bits >= 4:
        blocks = codes.astype(np.float32)
        blocks *= scales.view(np.float32)
    else:
        first = scales << 16
        second = scales & UPPER_HALF
        levels = codes.view(np.uint32) & 1
        levels *= first ^ second
        levels ^= first
        levels ^= codes.view(np.uint32) & 0x80000000
        blocks = levels.view(np.float32)
    return blocks.reshape(-1)[: chunk.stop - chunk.start]


def _from_bfloat16(halves: np.ndarray) -> np.ndarray:
    return (halves.astype(np.uint32) << 16).view(np.float32)


_SHIFTS = {bits: np.arange(BLOCK, dtype=np.uint32) // (8 * bits) * bits for bits in (8, 4, 2)}


def join_codes(bits: int, codes: np.ndarray) -> np.ndarray:
    """Return the words [blocks, 8 * bits] of unsigned codes [blocks, BLOCK]."""
    shifted = codes.astype(np.uint32)
    shifted <<= _SHIFTS[bits]
    return np.einsum("bsw->bw", shifted.reshape(len(codes), -1, 8 * bits))


def _split_words(bits: int, words: np.ndarray) -> np.ndarray:
    """Return the codes as signed numbers, int32 [blocks, BLOCK]."""
    repeated = words.repeat(32 // bits, axis=0).reshape(-1, BLOCK)
    repeated <<= 32 - bits - _SHIFTS[bits]
    codes = repeated.view(np.int32)
    codes >>= 32 - bits
    return codes


def _quantize(
    bits: int, blocks: np.ndarray, peaks: np.ndarray, count: int
) -> tuple[np.ndarray, np.ndarray]:
    """Return the scales [blocks, 1] and codes [blocks, BLOCK] of `count` values and padding."""
    if bits >= 4:
        return _round_to_steps(bits, blocks, peaks)

    fixed = blocks * (FIXED_PEAK / peaks)
    np.trunc(fixed, out=fixed)
    lengths = np.full_like(peaks, BLOCK)
    lengths[-1] -= blocks.size - count
    is_sparse = lengths - _sums(fixed != 0) >= SPARSE_ZEROS
    first, second, codes = _split_magnitudes(fixed, lengths, is_sparse)

    units = peaks / FIXED_PEAK
    first *= units
    second *= units
    first[is_sparse] = 0
    return first.view(np.uint32) >> 16 | second.view(np.uint32) & UPPER_HALF, codes


def _round_to_steps(
    bits: int, blocks: np.ndarray, peaks: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    largest_code = np.float32(2 ** (bits - 1) - 1)
    steps = peaks / largest_code
    multiples = blocks * (largest_code / peaks)
    codes = np.rint(multiples, out=multiples).astype(np.int32)
    codes &= 2**bits - 1
    return steps.view(np.uint32), codes


def _split_magnitudes(
    fixed: np.ndarray, lengths: np.ndarray, is_sparse: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the means of the small and of the large magnitudes, and codes of 2 bits."""
    magnitudes = np.abs(fixed)
    totals = _sums(magnitudes)
    # For Gaussian values this is near the best threshold: 1.0 deviations, or 0.6 with a level of 0.
    thresholds = FIXED_PEAK // 5 + np.where(is_sparse, 0, totals / (2 * lengths))
    is_large = magnitudes > thresholds.astype(np.float32)
    small, large = _group_means(magnitudes, is_large, totals, lengths)
    return small, large, (fixed < 0).view(np.uint8) * 2 + is_large


def _group_means(
    fixed: np.ndarray, is_second: np.ndarray, totals: np.ndarray, lengths: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the means of each block's two groups."""
    members = is_second.astype(np.float32)
    second_counts = _sums(members)
    second_sums = np.einsum("bv,bv->b", fixed, members)[:, None]
    first_sums = totals - second_sums
    first = first_sums / np.maximum(lengths - second_counts, 1)
    second = second_sums / second_counts
    return first, second


def _sums(blocks: np.ndarray) -> np.ndarray:
    """Return the sum of each block, float32 [blocks, 1]. einsum is faster than sum."""
    return np.einsum("bv->b", blocks.astype(np.float32, copy=False))[:, None]
