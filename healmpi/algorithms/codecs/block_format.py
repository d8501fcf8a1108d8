"""The formats of packed changes (changes.py), and of a call of their kernel (kernel.py).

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
"""

import numpy as np

BLOCK = 256
"""Number of values with common scales."""

SPARSE_ZEROS = 16
"""A block with this many zeros, in fixed point, is sparse: one narrow row of an embedding."""

FIXED_PEAK = np.float32(2**15)
"""A block's peak, its largest magnitude, in fixed point. Sums of a block are exact in float32."""

SMALLEST_PEAK = np.float32(2.0**-80)
"""A block with a lower peak waits in the error, since its scales could be subnormal."""

PEAK_LIMIT = np.float32(2.0**126)
"""A block with this peak or more counts as infinite, since its error could overflow."""

UPPER_HALF = np.uint32(0xFFFF0000)

PACK, ADD_UNPACKED, IS_SOUND, REBASE, WIDEN, SUM_SQUARES = range(6)

JOB = np.dtype(
    [
        ("operation", np.int64),
        ("bits", np.int64),
        ("share", np.float64),
        ("count", np.int64),  # of values in each vector
        ("first", np.int64),  # where the work begins: a multiple of BLOCK
        ("threads", np.int64),
        ("entry", np.int64),  # the address of the kernel, at which further threads start
        # The `id` of each array. `values` and `base` have 4 or 2 bytes for a value, or 0 if absent.
        ("out", np.int64),
        ("packed", np.int64),
        ("values", np.int64),
        ("value_bytes", np.int64),
        ("base", np.int64),
        ("base_bytes", np.int64),
    ]
)
"""The one argument of the kernel."""
