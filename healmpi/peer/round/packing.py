"""Packs the trained values of a fragment with a codec, but those of small tensors as float32.

A codec gives 256 neighbouring values one scale. A tiny tensor with its own learning rate would be
shaken by the steps of its neighbours.
"""

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs import changes as codecs
from healmpi.peer.round.views import Codec

NO_PLACES = np.zeros(0, np.intp)


class Packer:
    """The functions of algorithms/codecs/changes.py, for `count` values.

    - precise: the places of those that follow the others as float32
    """

    def __init__(self, count: int, precise: np.ndarray = NO_PLACES):
        self._count = count
        self._precise = precise

    def _places(self, codec: Codec) -> np.ndarray:
        return NO_PLACES if codec in ("none", "bf16") else self._precise

    def packed_bytes(self, codec: Codec) -> int:
        precise_bytes = codecs.packed_bytes("none", len(self._places(codec)))
        return codecs.packed_bytes(codec, self._count) + precise_bytes

    def _split(self, codec: Codec, packed: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        length = codecs.packed_bytes(codec, self._count)
        return packed[:length], packed[length:].view(np.float32)

    def is_sound(self, codec: Codec, packed: np.ndarray) -> bool:
        if len(packed) != self.packed_bytes(codec):
            return False
        rounded, precise = self._split(codec, packed)
        return is_finite(precise) and codecs.is_sound(codec, rounded, self._count)

    def pack(
        self,
        codec: Codec,
        error: np.ndarray,
        values: np.ndarray | None = None,
        base: np.ndarray | None = None,
        share: float = 1.0,
    ) -> np.ndarray:
        places = self._places(codec)
        if not len(places):
            return codecs.pack(codec, error, values, base, share)
        change = np.zeros(len(places), np.float32)
        if values is not None and base is not None:
            change = codecs.difference(values[places], base[places]) * np.float32(share)
        precise = codecs.pack("none", error[places] + change)
        error[places] = -change  # so that they are zeros among their neighbours
        rounded = codecs.pack(codec, error, values, base, share)
        error[places] = 0
        return np.concatenate((rounded, precise))

    def add_unpacked(
        self, codec: Codec, packed: np.ndarray, base: np.ndarray, out: np.ndarray
    ) -> None:
        places = self._places(codec)
        rounded, precise = self._split(codec, packed)
        sums = base[places] + precise
        codecs.add_unpacked(codec, rounded, base, out)
        out[places] = sums

    def unpacked(self, codec: Codec, packed: np.ndarray) -> np.ndarray:
        values = np.zeros(self._count, np.float32)
        self.add_unpacked(codec, packed, values, values)
        return values
