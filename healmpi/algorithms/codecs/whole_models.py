"""The codecs that pack each model by itself, so that nodes need no common one."""

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from healmpi.algorithms.codecs import few_bits, packing
from healmpi.algorithms.codecs.codec import (
    BF16,
    FEW_BITS,
    Codec,
    Unpacked,
    carries_model,
    exact_floats,
)
from healmpi.messages import Message, values_in, with_values
from healmpi.node import Action


class Rounding(Codec):
    """Packs each number into fewer bits."""

    def __init__(
        self,
        pack: Callable[[np.ndarray], np.ndarray],
        unpack: Callable[[np.ndarray], np.ndarray],
    ):
        self._pack, self._unpack, self._unpacked = pack, unpack, Unpacked()

    def encode(self, node: int, actions: Sequence[Action]) -> list[Action]:
        packed: dict[int, np.ndarray] = {}
        found = []
        for action in actions:
            if carries_model(action):
                assert type(action) is Message
                model = action.payload
                if id(model) not in packed:
                    packed[id(model)] = with_values(action, self._pack(values_in(action))).payload
                    packed[id(model)].flags.writeable = False
                action = action._replace(payload=packed[id(model)])
            found.append(action)
        return found

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        return [self._decoded(one) if carries_model(one) else one for one in messages]

    def _decoded(self, message: Message) -> Message:
        def unpack(packed: np.ndarray) -> np.ndarray:
            return with_values(message, self._unpack(values_in(message))).payload

        return message._replace(payload=self._unpacked(message, None, unpack))

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        return [self.decode(node, [one])[0] if type(one) is Message else one for one in actions]


def rounding(name: str, model_size: int, buffers: int = 0, vectors: int = 1) -> Rounding:
    """Create any codec but 'topk' for models whose last `buffers` floats are buffers.

    vectors: number of named vectors in a message, see `Rule.message_vectors`
    """
    if name == BF16:
        return Rounding(packing.pack_bfloat16, packing.unpack_bfloat16)
    rounded = model_size - buffers
    pack_vector: Callable[[np.ndarray, int], np.ndarray] = packing.pack_int8
    unpack_vector: Callable[[np.ndarray], np.ndarray] = packing.unpack_int8
    words = packing.words_of_int8(rounded)
    if name in FEW_BITS:
        pack_vector = partial(_pack_few_bits, name)
        unpack_vector = partial(_unpack_few_bits, name)
        words = 1 + packing.words_of_few_bits(FEW_BITS[name], rounded)

    def pack(payload: np.ndarray) -> np.ndarray:
        if vectors > 1 and len(payload) == vectors * model_size:
            return np.concatenate([pack_vector(one, buffers) for one in np.split(payload, vectors)])
        return pack_vector(payload, exact_floats(len(payload), model_size, buffers))

    def unpack(packed: np.ndarray) -> np.ndarray:
        # The first word is the number of rounded floats in the first vector.
        if packed.view(np.uint32)[0] == rounded and len(packed) > words + buffers:
            return np.concatenate([unpack_vector(one) for one in np.split(packed, vectors)])
        return unpack_vector(packed)

    return Rounding(pack, unpack)


def _pack_few_bits(name: str, vector: np.ndarray, exact: int) -> np.ndarray:
    """The number of rounded floats, their codes, and then the last `exact` floats as they are."""
    count = len(vector) - exact
    head = np.array([count], np.uint32).view(np.float32)
    codes = few_bits.pack_unbiased(name, vector[:count]) if count else vector[:0]
    return np.concatenate([head, codes, vector[count:]])


def _unpack_few_bits(name: str, packed: np.ndarray) -> np.ndarray:
    count = int(packed.view(np.uint32)[0])
    end = 1 + packing.words_of_few_bits(FEW_BITS[name], count)
    values = few_bits.unpack(name, packed[1:end], count) if count else packed[:0]
    return np.concatenate([values, packed[end:]])
