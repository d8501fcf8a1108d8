"""Packs the changes of a model into 32 to 2 bits for each value, with error feedback.

What rounding loses stays in the sender's vector `error`, and is sent with later changes. Each codec
shrinks the error of each block of 256 values, so the error stays bounded.

block_format.py defines the formats, and kernel.py does the arithmetic. The first call in a process
loads the kernel. It may have to be compiled, so code with deadlines calls `load_kernel` before.

Vectors are contiguous float32 [count]. Packed changes are uint8, aligned to 4 bytes. Wrong types or
lengths raise ValueError. No scale is subnormal, so `torch.set_flush_denormal` affects what is
unpacked only where a value, a change or their sum is below 1.2e-38.
"""

import ctypes
import functools
import math
import struct
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs.block_format import (
    ADD_UNPACKED,
    BLOCK,
    IS_SOUND,
    JOB,
    PACK,
    REBASE,
    SUM_SQUARES,
    WIDEN,
)
from healmpi.algorithms.codecs.codec import BF16, FEW_BITS, INT8, NONE
from healmpi.machine import machine_code

BITS = {NONE: 32, BF16: 16, INT8: 8, **FEW_BITS}
"""Bits for each value, without the scales."""

CODECS = tuple(BITS)
"""The names of the codecs, the finest first."""

IS_COMPILED = True
"""Every installation has the compiled kernel."""

FLOAT32 = np.dtype(np.float32)

BFLOAT16 = np.dtype(np.uint16)
"""numpy lacks that type, so an array has its bits as uint16. Where `values` are bfloat16, `base` is
either that, or float32 that counts as rounded to it.
"""

LARGE_CALL = 2**16
"""Calls with fewer values keep the GIL: getting it back can take much longer than they do."""

THREAD_VALUES = 2**18
MOST_THREADS = 4
"""A thread takes at least so many values, and a few threads exhaust the memory's bandwidth."""

SOURCES = [Path(__file__).with_name(name) for name in ("kernel.py", "block_format.py")]

_job = struct.Struct("".join(JOB[name].char for name in JOB.names or ())).pack
_allowed_threads = 1


class Kernel(NamedTuple):
    """The compiled `kernel.run`."""

    address: int
    with_gil: Callable[[bytes], float]
    without_gil: Callable[[bytes], float]


@functools.cache
def load_kernel() -> Kernel:
    """This takes about 10 s for the first process of a user, and 0.05 s for later ones."""
    address = machine_code.load(SOURCES)
    return Kernel(
        address,
        with_gil=ctypes.PYFUNCTYPE(ctypes.c_double, ctypes.c_char_p)(address),
        without_gil=ctypes.CFUNCTYPE(ctypes.c_double, ctypes.c_char_p)(address),
    )


def allow_threads(count: int) -> None:
    """Let each long call in this process use up to so many. That changes no bit."""
    global _allowed_threads
    _allowed_threads = min(count, MOST_THREADS)


def packed_bytes(codec: str, count: int) -> int:
    """Return the length of `count` packed values, a multiple of 4."""
    bits = BITS[codec]
    if bits >= 16:
        return (count * bits + 31) // 32 * 4
    return (count + BLOCK - 1) // BLOCK * (4 + BLOCK * bits // 8)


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
    count = len(error)
    _check(error, count, is_written=True)
    value_bytes = base_bytes = 0
    if values is not None:
        value_bytes = _check(values, count, may_be_bfloat16=True)
        base_bytes = _check(base, count, may_be_bfloat16=value_bytes == 2)
    packed = np.empty(packed_bytes(codec, count), np.uint8)
    _run(PACK, count, error, values, value_bytes, base, base_bytes, packed, BITS[codec], share)
    packed.setflags(write=False)
    return packed


def add_unpacked(codec: str, packed: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Set `out`, which may be `base`, to `base` plus the packed changes."""
    count = len(out)
    _check(out, count, is_written=True)
    if base is not out:
        _check(base, count)
    if packed.nbytes != packed_bytes(codec, count):
        raise ValueError("the packed changes have the wrong length")
    _run(ADD_UNPACKED, count, out, base=base, packed=_words(packed), bits=BITS[codec])


def is_sound(codec: str, packed: np.ndarray, count: int) -> bool:
    """Whether bytes from the network are `count` finite values in a known codec."""
    if codec not in BITS or count < 0 or packed.nbytes != packed_bytes(codec, count):
        return False
    return bool(_run(IS_SOUND, count, packed=_words(packed), bits=BITS[codec]))


def rebase(values: np.ndarray, base: np.ndarray, offer: np.ndarray) -> None:
    """Set `values` to `(values - base) + offer`. For bfloat16, `offer` counts as rounded too."""
    count = len(values)
    value_bytes = _check(values, count, may_be_bfloat16=True, is_written=True)
    base_bytes = _check(base, count, may_be_bfloat16=value_bytes == 2)
    _check(offer, count)
    _run(REBASE, count, values, offer, value_bytes, base, base_bytes)


def widened(values: np.ndarray) -> np.ndarray:
    """bfloat16 as read-only float32. Values that are float32 already are rounded to bfloat16."""
    values = np.ascontiguousarray(values)
    count = len(values)
    out = np.empty(count, np.float32)
    _run(WIDEN, count, out, values, _check(values, count, may_be_bfloat16=True))
    out.setflags(write=False)
    return out


def as_float32(values: np.ndarray, base: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    return (widened(values), widened(base)) if values.dtype == BFLOAT16 else (values, base)


def difference(values: np.ndarray, base: np.ndarray) -> np.ndarray:
    return np.subtract(*as_float32(values, base))


def norm_of_bfloat16(bits: np.ndarray) -> float:
    if _check(bits, len(bits), may_be_bfloat16=True) != 2:
        raise ValueError("expected a contiguous bfloat16 vector")
    return math.sqrt(_run(SUM_SQUARES, len(bits), values=bits))


# The kernel checks nothing. Each array must pass one of these two, or be new.


def _check(
    vector: np.ndarray | None, count: int, may_be_bfloat16: bool = False, is_written: bool = False
) -> int:
    """Return the bytes of one value."""
    if not isinstance(vector, np.ndarray) or vector.shape != (count,):
        raise ValueError(f"expected a vector of length {count}")
    flags = vector.flags
    has_type = vector.dtype == FLOAT32 or (may_be_bfloat16 and vector.dtype == BFLOAT16)
    if not (has_type and flags.c_contiguous and flags.aligned):
        raise ValueError("expected a contiguous float32 vector, or one of bfloat16 where allowed")
    if is_written and not flags.writeable:
        raise ValueError("the vector for the result is read-only")
    return vector.itemsize


def _words(packed: np.ndarray) -> np.ndarray:
    words = np.frombuffer(packed, FLOAT32)
    if not words.flags.aligned:
        raise ValueError("expected packed changes that are aligned to 4 bytes")
    return words


def _run(
    operation: int,
    count: int,
    out: np.ndarray | None = None,
    values: np.ndarray | None = None,
    value_bytes: int = 0,
    base: np.ndarray | None = None,
    base_bytes: int = 0,
    packed: np.ndarray | None = None,
    bits: int = 32,
    share: float = 1.0,
) -> float:
    address, call, without_gil = load_kernel()
    threads = 1
    # With fewer than 16 bits, `is_sound` reads only the scales.
    if count >= LARGE_CALL and (operation != IS_SOUND or bits >= 16):
        call = without_gil
        threads = max(1, min(_allowed_threads, count // THREAD_VALUES))
    return call(
        _job(
            operation, bits, share, count, 0, threads, address,
            id(out), id(packed), id(values), value_bytes, id(base), base_bytes,
        )
    )  # fmt: skip
