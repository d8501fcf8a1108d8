"""The codecs that pack each model by itself, so that nodes need no common one."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import NamedTuple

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
from healmpi.messages import GROUP_REDUCTION, Message, values_in, with_values
from healmpi.node import Action, EnterGroup, GroupAveraged, contents


class Rounding(Codec):
    """Packs each number into fewer bits. pack, unpack: return the new values of a message."""

    def __init__(
        self,
        pack: Callable[[Message], np.ndarray],
        unpack: Callable[[Message], np.ndarray],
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
                    packed[id(model)] = with_values(action, self._pack(action)).payload
                    packed[id(model)].flags.writeable = False
                action = action._replace(payload=packed[id(model)])
            elif type(action) is EnterGroup and action.may_round:
                vector, words = self._rounded(action.vector)
                action = action._replace(vector=vector, packed=words)
            found.append(action)
        return found

    def averaged(self, node: int, event: GroupAveraged) -> GroupAveraged:
        if not event.packed or event.vector is None:
            return event
        vector, _ = self._rounded(event.vector)
        return event._replace(vector=vector, unrounded=event.vector)

    def _rounded(self, vector: np.ndarray) -> tuple[np.ndarray, int]:
        """Return a vector of a hub group as it arrives in a message, and its packed length."""
        message = Message(GROUP_REDUCTION, source=0, target=0, cycle=0, tick=0, payload=vector)
        packed = self._pack(message)
        rounded = self._unpack(message._replace(payload=packed))
        rounded.flags.writeable = False
        return rounded, len(packed)

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        return [self._decoded(one) if carries_model(one) else one for one in messages]

    def _decoded(self, message: Message) -> Message:
        def unpack(packed: np.ndarray) -> np.ndarray:
            return with_values(message, self._unpack(message)).payload

        return message._replace(payload=self._unpacked(message, None, unpack))

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        return [self.decode(node, [one])[0] if type(one) is Message else one for one in actions]


def rounding(name: str, model_size: int, buffers: int = 0, vectors: int = 1) -> Rounding:
    """Create any codec but 'topk' for models whose last `buffers` floats are buffers.

    vectors: number of named vectors in a message, see `Rule.message_vectors`
    """
    if name == BF16:
        return Rounding(
            lambda message: packing.pack_bfloat16(values_in(message)),
            lambda message: packing.unpack_bfloat16(values_in(message)),
        )
    blocks = _Blocks(name, model_size, buffers, vectors)
    return Rounding(blocks.pack, blocks.unpack)


class _Format(NamedTuple):
    """How one vector of a message is packed.

    - length: its number of floats
    - rounded: how many of these are rounded, which is the first word of the packed vector
    - words: the length of the packed vector
    """

    length: int
    rounded: int
    words: int
    pack: Callable[[np.ndarray], np.ndarray]
    unpack: Callable[[np.ndarray], np.ndarray]


class _Blocks:
    """Packs values with 8, 4 or 2 bits. The arguments are those of `rounding`.

    The values of a block share a scale, so the vectors of a message are packed one by one.
    """

    def __init__(self, name: str, model_size: int, buffers: int, vectors: int):
        self._name = name
        self._model_size = model_size
        self._buffers = buffers
        self._of_model = self._format(model_size, buffers)
        self._of_named_vectors = [self._of_model] * vectors

    def pack(self, message: Message) -> np.ndarray:
        """Return the packed values of a message."""
        values = values_in(message)
        for formats in self._layouts(message):
            lengths = [format_.length for format_ in formats]
            if sum(lengths) == len(values):
                pairs = zip(formats, _split(values, lengths), strict=True)
                return _joined([format_.pack(vector) for format_, vector in pairs])
        exact = exact_floats(len(values), self._model_size, self._buffers)
        return self._format(len(values), exact).pack(values)

    def unpack(self, message: Message) -> np.ndarray:
        """Return the values of a message that `pack` has packed."""
        packed = values_in(message)
        for formats in self._layouts(message):
            words = [format_.words for format_ in formats]
            if sum(words) == len(packed) and packed.view(np.uint32)[0] == formats[0].rounded:
                pairs = zip(formats, _split(packed, words), strict=True)
                return _joined([format_.unpack(vector) for format_, vector in pairs])
        return self._of_model.unpack(packed)  # it reads the length from the first word

    def _layouts(self, message: Message) -> Iterator[list[_Format]]:
        """Yield each way in which the values of a message may consist of vectors."""
        if lengths := contents.value_lengths(message):
            yield self._of_tuple(lengths)
        yield self._of_named_vectors

    def _of_tuple(self, lengths: Sequence[int]) -> list[_Format]:
        """The formats of the float32 vectors in a tuple that a `MixingRule` sends."""
        formats = []
        if sum(lengths) == self._model_size:  # a model in pieces
            trained = self._model_size - self._buffers
            for length, stop in zip(lengths, accumulate(lengths), strict=True):
                formats.append(self._format(length, min(length, max(0, stop - trained))))
            return formats
        for length in lengths:
            if length % self._model_size == 0:
                formats += [self._of_model] * (length // self._model_size)
            elif self._buffers:  # any value may be a buffer, so they must not share a scale
                formats.append(_bfloat16(length))
            else:
                formats.append(self._format(length, 0))
        return formats

    def _format(self, length: int, exact: int) -> _Format:
        """The format of a vector whose last `exact` floats stay as they are."""
        rounded = length - exact
        if self._name in FEW_BITS:
            words = 1 + packing.words_of_few_bits(FEW_BITS[self._name], rounded)
            pack = partial(_pack_few_bits, self._name, exact=exact)
            unpack = partial(_unpack_few_bits, self._name)
            return _Format(length, rounded, words + exact, pack, unpack)
        words = packing.words_of_int8(rounded)
        pack = partial(packing.pack_int8, exact=exact)
        return _Format(length, rounded, words + exact, pack, packing.unpack_int8)


def _bfloat16(length: int) -> _Format:
    words = packing.words_of_bfloat16(length)
    return _Format(length, length, words, packing.pack_bfloat16, packing.unpack_bfloat16)


def _split(vector: np.ndarray, lengths: Sequence[int]) -> list[np.ndarray]:
    stops = accumulate(lengths)
    return [vector[stop - length : stop] for length, stop in zip(lengths, stops, strict=True)]


def _joined(vectors: Sequence[np.ndarray]) -> np.ndarray:
    """Concatenate vectors, without a copy of a single one."""
    return vectors[0] if len(vectors) == 1 else np.concatenate(vectors)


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
