"""The arithmetic of packed changes (block_format.py), which numba compiles to machine code.

Only the compiler's process runs this file (machine/machine_code.py). changes.py checks the arrays,
and calls `run`. Every processor must give the same bits. So sums are taken in fixed point, where
their order does not matter, and every other operation is rounded to float32 in the order written.

Each block is finished while it is in the first-level cache, by loops without branches, which LLVM
vectorizes. numba widens integers to 64 bits; each `int32` lets a vector hold twice as many.
"""

from typing import Any

import numba
import numpy as np
from numpy import float32, int32, uint16

from healmpi.algorithms.codecs.block_format import (
    ADD_UNPACKED,
    BLOCK,
    FIXED_PEAK,
    IS_SOUND,
    JOB,
    PACK,
    PEAK_LIMIT,
    REBASE,
    SMALLEST_PEAK,
    SPARSE_ZEROS,
    SUM_SQUARES,
    UPPER_HALF,
    WIDEN,
)
from healmpi.machine.compiler import (
    address_of,
    advanced,
    copied,
    data_of,
    inlined,
    on_stack,
    pthread_create,
    pthread_join,
    signed_bits,
    write_machine_code,
)

type Pointer = Any
type Job = Any

SIGN = 0x80000000
MAGNITUDE = 0x7FFFFFFF
INFINITY = 0x7F800000
NAN = 0x7FC00000
SMALLEST_NORMAL = 0x00800000
LARGEST = np.finfo(float32).max

ROUNDER = float32(1.5 * 2**23)
"""Adding this rounds to a whole number, which is then in the lowest bits."""


# Numbers.


@inlined
def bits_of(value: float32) -> int32:
    return float32(value).view(int32)


@inlined
def float_of(word: int) -> float32:
    return int32(word).view(float32)


@inlined
def rounded_to_half(value: float32) -> float32:
    """The nearest bfloat16, and in a tie the even one, as in torch."""
    word = bits_of(value)
    rounded = int32((word + 0x7FFF + (word >> 16 & 1)) & UPPER_HALF)
    return float_of(int32(NAN) if np.isnan(value) else rounded)


@inlined
def half_at(halves: Pointer, i: int) -> float32:
    return float_of(halves[i] << 16)


@inlined
def peak_of(values: Pointer, count: int) -> float32:
    """The largest magnitude, or NaN. Magnitudes have the order of their bits, with NaN last."""
    peak = int32(0)
    for i in range(count):
        peak = max(peak, int32(bits_of(values[i]) & MAGNITUDE))
    return float_of(peak)


@inlined
def clear(values: Pointer, count: int) -> None:
    for i in range(count):
        values[i] = 0


@inlined
def copy(source: Pointer, target: Pointer, count: int) -> None:
    for i in range(count):
        target[i] = source[i]


@inlined
def pad(values: Pointer, block: Pointer, length: int) -> None:
    clear(block, BLOCK)
    copy(values, block, length)


@inlined
def block_count(count: int) -> int:
    return (count + BLOCK - 1) // BLOCK


@inlined
def codes_at(bits: int, job: Job, start: int) -> Pointer:
    """The words of the block that begins with value `start`."""
    scale_words = block_count(job.count) if bits < 16 else 0
    return advanced(data_of(job.packed, int32), scale_words + start // 32 * bits)


# The codes of one block. Each quantizer fills `codes`, and returns the word of scales.


@inlined
def round_to_steps(bits: int, block: Pointer, peak: float32, codes: Pointer) -> int32:
    largest_code = float32((1 << (bits - 1)) - 1)
    factor = largest_code / peak
    for i in range(BLOCK):
        codes[i] = bits_of(block[i] * factor + ROUNDER) - bits_of(ROUNDER)
    return bits_of(peak / largest_code)


@inlined
def split_magnitudes(block: Pointer, length: int, peak: float32, codes: Pointer) -> int32:
    """Two bits: a sign, and whether a value gets the mean of the small or the large magnitudes."""
    factor = FIXED_PEAK / peak
    fixed = on_stack(int32, BLOCK)
    total = int32(0)
    zeros = int32(length - BLOCK)
    for i in range(BLOCK):
        fixed[i] = int32(block[i] * factor)
        total = int32(total + abs(fixed[i]))
        zeros = int32(zeros + (fixed[i] == 0))
    is_sparse = zeros >= SPARSE_ZEROS

    # For Gaussian values this is near the best threshold: 1.0 deviations, or 0.6 with a level of 0.
    half_mean = float32(0) if is_sparse else float32(total) / float32(2 * length)
    threshold = int32(float32(int32(FIXED_PEAK) // 5) + half_mean)
    large_sum = int32(0)
    large_count = int32(0)
    for i in range(BLOCK):
        is_large = abs(fixed[i]) > threshold
        large_sum = int32(large_sum + abs(fixed[i]) * is_large)
        large_count = int32(large_count + is_large)
        codes[i] = (fixed[i] >> 31) * 2 + is_large

    unit = peak / FIXED_PEAK
    small_mean = float32(total - large_sum) / float32(max(length - int(large_count), 1))
    small = float32(0) if is_sparse else small_mean * unit
    large = float32(large_sum) / float32(large_count) * unit
    return int32(bits_of(small) >> 16 | bits_of(large) & UPPER_HALF)


@inlined
def decoded(bits: int, scales: int32, code: int32) -> float32:
    """The value of a code, which is given as a signed number."""
    if bits >= 4:
        return float32(code) * float_of(scales)
    level = int32(scales & UPPER_HALF) if code & 1 else int32(scales << 16)
    return float_of(level ^ (code & SIGN))


# Packing.


@inlined
def quantize(bits: int, block: Pointer, length: int, peak: float32, words: Pointer) -> int32:
    """Fill 8 * bits words, leave the error in the block, and return the word of scales.

    The block has BLOCK values, of which `length` are not padding.
    """
    width = 8 * bits
    if peak < SMALLEST_PEAK:
        clear(words, width)
        return int32(0)
    codes = on_stack(int32, BLOCK)
    if bits == 2:  # noqa: SIM108
        scales = split_magnitudes(block, length, peak, codes)
    else:
        scales = round_to_steps(bits, block, peak, codes)
    for i in range(BLOCK):
        block[i] -= decoded(bits, scales, codes[i])
    for column in range(width):
        word = int32(0)
        for row in range(32 // bits):
            code = codes[row * width + column] & ((1 << bits) - 1)
            word = int32(word | code << (row * bits))
        words[column] = word
    return scales


@inlined
def add_change(job: Job, start: int, length: int, error: Pointer) -> None:
    """Add `share * (values - base)` to the error of one block."""
    share = float32(job.share)
    if job.value_bytes == 4:
        values = advanced(data_of(job.values, float32), start)
        base = advanced(data_of(job.base, float32), start)
        for i in range(length):
            error[i] += (values[i] - base[i]) * share
    elif job.base_bytes == 4:
        halves = advanced(data_of(job.values, uint16), start)
        base = advanced(data_of(job.base, float32), start)
        for i in range(length):
            error[i] += (half_at(halves, i) - rounded_to_half(base[i])) * share
    elif job.base_bytes == 2:
        halves = advanced(data_of(job.values, uint16), start)
        base_halves = advanced(data_of(job.base, uint16), start)
        for i in range(length):
            error[i] += (half_at(halves, i) - half_at(base_halves, i)) * share


@inlined
def pack_block(bits: int, job: Job, start: int, length: int) -> None:
    error = advanced(data_of(job.out, float32), start)
    add_change(job, start, length, error)
    peak = peak_of(error, length)
    if not peak < PEAK_LIMIT:
        clear(error, length)
        peak = float32(0)

    if bits == 32:
        copy(error, advanced(data_of(job.packed, float32), start), length)
        clear(error, length)
    elif bits == 16:
        halves = advanced(data_of(job.packed, uint16), start)
        for i in range(length):
            rounded = int32((bits_of(error[i]) + 0x8000) & UPPER_HALF)
            halves[i] = rounded >> 16
            error[i] -= float_of(rounded)
        if length % 2:
            halves[length] = 0
    else:
        block = error
        if length < BLOCK:
            block = on_stack(float32, BLOCK)
            pad(error, block, length)
        scales = quantize(bits, block, length, peak, codes_at(bits, job, start))
        data_of(job.packed, int32)[start // BLOCK] = scales
        if length < BLOCK:
            copy(block, error, length)


# Unpacking.


@inlined
def add_codes(bits: int, scales: int32, words: Pointer, base: Pointer, out: Pointer) -> None:
    """All of `base` is read before `out` is written, so vector code is right even if they are one."""
    width = 8 * bits
    sums = on_stack(float32, BLOCK)
    for column in range(width):
        for row in range(32 // bits):
            i = row * width + column
            code = signed_bits(words[column], row * bits, bits)
            sums[i] = base[i] + decoded(bits, scales, code)
    copy(sums, out, BLOCK)


@inlined
def add_block(bits: int, job: Job, start: int, length: int) -> None:
    scales = data_of(job.packed, int32)[start // BLOCK]
    words = codes_at(bits, job, start)
    base = advanced(data_of(job.base, float32), start)
    out = advanced(data_of(job.out, float32), start)
    if length == BLOCK:
        add_codes(bits, scales, words, base, out)
    else:
        block = on_stack(float32, BLOCK)
        pad(base, block, length)
        add_codes(bits, scales, words, block, block)
        copy(block, out, length)


@inlined
def add_floats(job: Job, start: int, length: int) -> None:
    changes = advanced(data_of(job.packed, float32), start)
    base = advanced(data_of(job.base, float32), start)
    out = advanced(data_of(job.out, float32), start)
    # LLVM's vector code is only for pointers that are apart, so equal ones need their own loop.
    if address_of(out) == address_of(base):
        for i in range(length):
            out[i] += changes[i]
    else:
        for i in range(length):
            out[i] = base[i] + changes[i]


@inlined
def add_halves(job: Job, start: int, length: int) -> None:
    halves = advanced(data_of(job.packed, uint16), start)
    base = advanced(data_of(job.base, float32), start)
    out = advanced(data_of(job.out, float32), start)
    if address_of(out) == address_of(base):
        for i in range(length):
            out[i] += half_at(halves, i)
    else:
        for i in range(length):
            out[i] = base[i] + half_at(halves, i)


@inlined
def is_bad_scale(word: int, limit: float32) -> bool:
    magnitude = int32(word & MAGNITUDE)
    return (magnitude != 0) & ((magnitude < SMALLEST_NORMAL) | (magnitude > bits_of(limit)))


@inlined
def is_sound(job: Job) -> bool:
    """Whether all values are finite, whatever the codes are, and no scale is subnormal."""
    if job.bits == 32:
        return peak_of(data_of(job.packed, float32), job.count) <= LARGEST
    halves = data_of(job.packed, uint16)
    is_bad = False
    if job.bits == 16:
        for i in range(job.count + job.count % 2):
            is_bad |= halves[i] & (INFINITY >> 16) == INFINITY >> 16
    elif job.bits == 2:
        for i in range(2 * block_count(job.count)):
            is_bad |= is_bad_scale(int32(halves[i] << 16), LARGEST)
    else:
        steps = data_of(job.packed, int32)
        limit = LARGEST / float32(1 << (job.bits - 1))
        for i in range(block_count(job.count)):
            is_bad |= is_bad_scale(steps[i], limit)
    return not is_bad


# The passes of a training loop over its model.


@inlined
def rebase(job: Job, start: int, length: int) -> None:
    """Set `out` to `(out - base) + values`. `value_bytes` is that of `out`."""
    offer = advanced(data_of(job.values, float32), start)
    floats = advanced(data_of(job.out, float32), start)
    halves = advanced(data_of(job.out, uint16), start)
    base = advanced(data_of(job.base, float32), start)
    base_halves = advanced(data_of(job.base, uint16), start)
    if job.value_bytes == 4:
        for i in range(length):
            floats[i] = (floats[i] - base[i]) + offer[i]
    elif job.base_bytes == 4:
        for i in range(length):
            halves[i] = rebased_half(half_at(halves, i) - rounded_to_half(base[i]), offer[i])
    else:
        for i in range(length):
            halves[i] = rebased_half(half_at(halves, i) - half_at(base_halves, i), offer[i])


@inlined
def rebased_half(change: float32, offer: float32) -> uint16:
    return uint16(bits_of(rounded_to_half(change + rounded_to_half(offer))) >> 16)


@inlined
def widen(job: Job, start: int, length: int) -> None:
    out = advanced(data_of(job.out, float32), start)
    if job.value_bytes == 4:
        values = advanced(data_of(job.values, float32), start)
        for i in range(length):
            out[i] = rounded_to_half(values[i])
    else:
        halves = advanced(data_of(job.values, uint16), start)
        for i in range(length):
            out[i] = half_at(halves, i)


@inlined
def sum_squares(halves: Pointer, count: int) -> float:
    """Each place in a block has its own sum, so the order does not depend on the processor."""
    sums = on_stack(float32, BLOCK)
    clear(sums, BLOCK)
    for start in range(0, count, BLOCK):
        for i in range(min(count - start, BLOCK)):
            value = half_at(halves, start + i)
            sums[i] += value * value
    total = 0.0
    for i in range(BLOCK):
        total += sums[i]
    return total


# A whole call.


@inlined
def work_in_blocks(bits: int, job: Job, stop: int) -> None:
    for start in range(job.first, stop, BLOCK):
        length = min(stop - start, BLOCK)
        if job.operation == PACK:
            pack_block(bits, job, start, length)
        elif bits < 16:
            add_block(bits, job, start, length)


@inlined
def work(job: Job, stop: int) -> None:
    """Handle the values from `job.first` to `stop`. Each width gets its own machine code."""
    start = job.first
    if job.operation == REBASE:
        rebase(job, start, stop - start)
    elif job.operation == WIDEN:
        widen(job, start, stop - start)
    elif job.operation == ADD_UNPACKED and job.bits == 32:
        add_floats(job, start, stop - start)
    elif job.operation == ADD_UNPACKED and job.bits == 16:
        add_halves(job, start, stop - start)
    elif job.bits == 32:
        work_in_blocks(np.int64(32), job, stop)
    elif job.bits == 16:
        work_in_blocks(np.int64(16), job, stop)
    elif job.bits == 8:
        work_in_blocks(np.int64(8), job, stop)
    elif job.bits == 4:
        work_in_blocks(np.int64(4), job, stop)
    else:
        work_in_blocks(np.int64(2), job, stop)


def run(job: Job) -> float:
    """Do a job. With several threads, do its first part, and give the rest to a new thread.

    Threads last for one call, so a fork finds none missing, and they never wait for the GIL.
    """
    if job.operation == IS_SOUND:
        return is_sound(job)
    if job.operation == SUM_SQUARES:
        return sum_squares(data_of(job.values, uint16), job.count)

    thread = on_stack(np.intp, 1)
    rest = copied(job)
    rest.first += block_count(job.count - job.first) // job.threads * BLOCK
    rest.threads -= 1
    has_helper = False
    if job.threads > 1:
        has_helper = pthread_create(address_of(thread), 0, job.entry, address_of(rest)) == 0
    work(job, rest.first if has_helper else job.count)
    if has_helper:
        pthread_join(thread[0], 0)
    return 0.0


if __name__ == "__main__":
    write_machine_code(run, numba.from_dtype(JOB))
