"""`rule.codec` for slices: differences are rounded, and the error is added to the next ones.

This is error feedback (Seide et al. 2014, 1-bit SGD), in both directions (Tang et al. 2019,
DoubleSqueeze). So a sum of many differences is off by one rounding, and not by one for each.

A packed slice has the differences in a format of codecs/packing.py or codecs/few_bits.py, then the
buffers as float32. Without error feedback a slice has at least 8 bits; its length tells which.
"""

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs import few_bits, packing
from healmpi.algorithms.codecs.codec import BF16, FEW_BITS, INT2, INT4, INT8, NONE, codec_of_values
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.state import Configured

SHRINKAGE = {NONE: 1, BF16: 2, INT8: 4, INT4: 8, INT2: 16}
"""The codecs for slices, and how many values each puts into the bytes of a float32."""


class SliceCodec(Configured):
    """name: any codec of SHRINKAGE but NONE. trained: the number of values before the buffers."""

    def __init__(self, name: str, trained: int):
        self._name = name
        self._trained = trained
        self.shrinkage = SHRINKAGE[name]

    def differences_in(self, span: Span) -> int:
        """How many values of a span are no buffers."""
        start, stop = span
        return max(0, min(stop, self._trained) - start)

    def words(self, span: Span) -> int:
        """The length of a packed slice of differences."""
        start, stop = span
        differences = self.differences_in(span)
        buffers = stop - start - differences
        return _words_of(self._name, differences) + buffers

    def pack_with_buffers(self, vector: np.ndarray, span: Span) -> np.ndarray:
        """Pack the values of a span, and forget the error. `unpacked` reads them."""
        count = self.differences_in(span)
        return joined(_pack(codec_of_values(self._name), vector[:count]), vector[count:])

    def rounded(self, differences: np.ndarray, error: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The differences plus the error so far: packed, and as they will be unpacked.

        - differences: float32 [size]; they are overwritten
        - error: see `no_error`; it becomes the error of this rounding
        """
        differences += widened(error)
        packed = _pack(self._name, differences)
        rounded = _unpack(self._name, packed, len(differences))
        with np.errstate(invalid="ignore"):
            differences -= rounded
        if is_finite(differences):
            np.right_shift(differences.view(np.uint32), 16, out=error, casting="unsafe")
        else:  # it would spoil all later differences
            error[:] = 0
        return packed, rounded

    def unpacked(self, payload: np.ndarray, span: Span) -> np.ndarray | None:
        """A new float32 vector with the differences and buffers; None if it does not fit the span."""
        start, stop = span
        count = self.differences_in(span)
        name = self._name if len(payload) == self.words(span) else codec_of_values(self._name)
        words = _words_of(name, count)
        if len(payload) - words != stop - start - count:
            return None
        if count and name not in FEW_BITS and payload.view(np.uint32)[0] != count:
            return None
        return joined(_unpack(name, payload[:words], count), payload[words:])


def _words_of(name: str, count: int) -> int:
    if not count:
        return 0
    if name in FEW_BITS:
        return packing.words_of_few_bits(FEW_BITS[name], count)
    return packing.words_of_int8(count) if name == INT8 else (count + 3) // 2


def _pack(name: str, values: np.ndarray) -> np.ndarray:
    if not len(values):
        return values
    if name in FEW_BITS:
        return few_bits.pack(name, values)
    return packing.pack_int8(values) if name == INT8 else packing.pack_bfloat16(values)


def _unpack(name: str, packed: np.ndarray, count: int) -> np.ndarray:
    if not count:
        return packed.copy()
    with np.errstate(over="ignore", invalid="ignore"):  # receivers look for infinity and NaN
        if name in FEW_BITS:
            return few_bits.unpack(name, packed, count)
        return packing.unpack_int8(packed) if name == INT8 else packing.unpack_bfloat16(packed)


def slice_codec(name: str, trained: int) -> SliceCodec | None:
    """The codec for a value of `rule.codec`; None if slices travel as float32."""
    return None if name == NONE else SliceCodec(name, trained)


def no_error(size: int) -> np.ndarray:
    """The rounding error before the first difference: bfloat16 as uint16 [size], to save memory."""
    return np.zeros(size, np.uint16)


def widened(error: np.ndarray) -> np.ndarray:
    """The values of a rounding error, float32 [size]."""
    return np.left_shift(error, 16, dtype=np.uint32).view(np.float32)


def joined(differences: np.ndarray, buffers: np.ndarray) -> np.ndarray:
    """One after the other. Without buffers nothing is copied."""
    return np.concatenate([differences, buffers]) if len(buffers) else differences
