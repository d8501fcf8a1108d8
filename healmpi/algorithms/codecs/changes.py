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
