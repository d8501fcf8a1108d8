"""Packs the changes of a model into 32 to 2 bits for each value, with error feedback.

What rounding loses stays in the sender's vector `error`, and is sent with later changes. Each codec
shrinks the error of each block of 256 values, so the error stays bounded.

A kernel does the arithmetic. numpy_kernel.py defines the formats. c_kernel.c gives the same bits in
less time, and is used if the installation has compiled it.

Vectors are contiguous float32 [count]. Packed changes are uint8, aligned to 4 bytes. Wrong types or
lengths raise ValueError. No scale is subnormal, so `torch.set_flush_denormal` affects what is
unpacked only where a value, a change or their sum is below 1.2e-38.
"""

from __future__ import annotations

import math
from types import ModuleType

import numpy as np

from healmpi.algorithms.codecs import numpy_kernel
from healmpi.algorithms.codecs.codec import BF16, FEW_BITS, INT8, NONE

BITS = {NONE: 32, BF16: 16, INT8: 8, **FEW_BITS}
"""Bits for each value, without the scales."""

CODECS = tuple(BITS)
"""The names of the codecs, the finest first."""


def _fastest_kernel() -> ModuleType:
    try:
        from healmpi.algorithms.codecs import c_kernel
    except ImportError:
        return numpy_kernel
    return c_kernel


_kernel = _fastest_kernel()

IS_COMPILED = _kernel is not numpy_kernel
"""Whether this installation has the C kernel."""


def packed_bytes(codec: str, count: int) -> int:
    """Return the length of `count` packed values, a multiple of 4."""
    return numpy_kernel.packed_bytes(BITS[codec], count)


def pack(
    codec: str,
    error: np.ndarray,
    values: np.ndarray | None = None,
    base: np.ndarray | None = None,
    share: float = 1.0,
) -> np.ndarray:
    """Pack `error + share * (values - base)`, and leave in `error` what rounding loses.

    Without `values`, pack `error` alone. The result is read-only and always sound: a block with NaN
    or a magnitude of 2**126 or more is packed as zeros, and its error is cleared.
    """
    packed = np.empty(packed_bytes(codec, len(error)), np.uint8)
    _kernel.pack(BITS[codec], packed, error, values, base, share)
    packed.setflags(write=False)
    return packed


def add_unpacked(codec: str, packed: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Set `out`, which may be `base`, to `base` plus the packed changes."""
    _kernel.add_unpacked(BITS[codec], packed, base, out)


def is_sound(codec: str, packed: np.ndarray, count: int) -> bool:
    """Whether bytes from the network are `count` finite values in a known codec."""
    if codec not in BITS or count < 0 or packed.nbytes != packed_bytes(codec, count):
        return False
    return _kernel.is_sound(BITS[codec], packed, count)


def rebased(values: np.ndarray, base: np.ndarray, offer: np.ndarray, out: np.ndarray) -> None:
    """Set `out`, which may be `values`, to `(values - base) + offer`."""
    _kernel.rebased(values, base, offer, out)


def allow_threads(count: int) -> None:
    """Let each long call in this process use up to so many. That changes no bit."""
    _kernel.allow_threads(count)


# Models in bfloat16. numpy lacks that type, so an array has its bits as uint16. If `values`
# are bfloat16, here or in `pack`, `base` is either that, or float32 that counts as rounded to it.

BFLOAT16 = np.dtype(np.uint16)


def rebase(values: np.ndarray, base: np.ndarray, offer: np.ndarray) -> None:
    """`rebased` in place. For bfloat16, `offer` counts as rounded too."""
    if values.dtype == BFLOAT16:
        _kernel.rebase_halves(values, base, offer)
    else:
        rebased(values, base, offer, values)


def widened(values: np.ndarray) -> np.ndarray:
    """bfloat16 as read-only float32. Values that are float32 already are rounded to bfloat16."""
    out = np.empty(len(values), np.float32)
    _kernel.widen(np.ascontiguousarray(values), out)
    out.setflags(write=False)
    return out


def as_float32(values: np.ndarray, base: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    return (widened(values), widened(base)) if values.dtype == BFLOAT16 else (values, base)


def difference(values: np.ndarray, base: np.ndarray) -> np.ndarray:
    return np.subtract(*as_float32(values, base))


def norm_of_bfloat16(bits: np.ndarray) -> float:
    return math.sqrt(_kernel.squares_of_halves(bits))
