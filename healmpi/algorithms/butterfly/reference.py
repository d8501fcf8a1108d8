"""With `int4` and `int2`, slices are differences from the last means that a member has received.

Members tell the coordinator a *mark* of that model, and the group learns who has the most usual one.

- If all givers and over two thirds of the possible reducers have it, parts are differences, and
  only members that have it are reducers.
- If all members have it, means are differences too.
- Other slices have the values, with 8 bits. After such means all members have the same model again.
"""

import zlib

import numpy as np

from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec
from healmpi.state import Stateful


class Reference(Stateful):
    """One member's reference. model: its initial one, float32 [size].

    - codec: packs the differences
    - mark: a checksum of 31 bits
    - kinds: the kinds of messages that have differences in the member's group
    """

    def __init__(self, codec: SliceCodec, model: np.ndarray):
        self.codec = codec
        self.kinds: set[int] = set()
        self._adopt(model)

    def _adopt(self, model: np.ndarray) -> None:
        self._model = model
        self.mark = zlib.crc32(model.data) >> 1

    def weights_in(self, span: Span) -> np.ndarray:
        """The values of a span, without its buffers."""
        start, _ = span
        return self._model[start : start + self.codec.differences_in(span)]

    def take(self, model: np.ndarray, averaged: list[Span]) -> None:
        """Adopt the spans of a model for which means have arrived."""
        merged = self._model.copy()
        for start, stop in averaged:
            merged[start:stop] = model[start:stop]
        self._adopt(merged)
