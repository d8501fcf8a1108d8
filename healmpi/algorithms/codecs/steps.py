"""The forms in which common_model.py sends changes: only the largest ones, or all with few bits."""

from typing import Protocol

import numpy as np

from healmpi.algorithms.codecs import few_bits, packing
from healmpi.algorithms.codecs.codec import ANSWER, FEW_BITS

DECAY = np.float32(0.95)
"""The share of a client's error that `topk` keeps in each round."""


class StepFormat(Protocol):
    """How changes and whole models are packed.

    - shape: of an array of changes. Flattened, it has the weights first, and then zeros
    - decay: the share of a client's error that is added to its next changes
    - most_words: the largest length of a hub's packed changes
    """

    shape: tuple[int, ...]
    decay: np.float32
    most_words: int

    def pack(self, change: np.ndarray, is_answer: bool) -> np.ndarray:
        """Pack float32 [shape]. is_answer: a hub sends it."""

    def words(self, packed: np.ndarray) -> int:
        """Return how many words the changes at the start of `packed` take."""

    def subtract(self, packed: np.ndarray, vector: np.ndarray) -> None:
        """Subtract the changes at the start of `packed` from a model, or from flattened changes."""

    def pack_whole(self, model: np.ndarray) -> np.ndarray:
        """Pack a model for a node that has no common one."""

    def unpack_whole(self, packed: np.ndarray) -> np.ndarray:
        """Return the model that `pack_whole` has packed."""


class LargestChanges:
    """The codec `topk`, after SparseLoCo (arXiv 2508.15706). Whole models travel as bfloat16.

    In the publication all nodes get the changes of each client. Here hubs answer with the largest
    changes of the average, so answers stay small for any number of clients.

    - size: number of floats in a model
    - share: fraction of each block that a client sends. A hub sends ANSWER times as many
    """

    decay = DECAY

    def __init__(self, size: int, share: float):
        self._size = size
        self._share = share
        self._answer_share = min(1.0, ANSWER * share)
        self.shape: tuple[int, ...] = packing.shape_of(size)
        self.most_words = packing.most_words_of_changes(size, self._answer_share)

    def pack(self, change: np.ndarray, is_answer: bool) -> np.ndarray:
        return packing.pack_changes(change, self._answer_share if is_answer else self._share)

    def words(self, packed: np.ndarray) -> int:
        return packing.words_of_changes(packed, self._size)

    def subtract(self, packed: np.ndarray, vector: np.ndarray) -> None:
        places, values = packing.unpack_changes(packed, self._size)
        vector[places] -= values

    def pack_whole(self, model: np.ndarray) -> np.ndarray:
        return packing.pack_bfloat16(model)

    def unpack_whole(self, packed: np.ndarray) -> np.ndarray:
        return packing.unpack_bfloat16(packed)


class RoundedChanges:
    """The codecs `int4` and `int2`, after DoubleSqueeze (Tang et al. 2019). Whole models have 8 bits.

    - size: number of floats in a model
    - buffers: how many of them, at its end, are no weights
    """

    decay = np.float32(1)

    def __init__(self, codec: str, size: int, buffers: int):
        self._codec = codec
        self._weights = size - buffers
        self._buffers = buffers
        self.shape: tuple[int, ...] = (self._weights,)
        self.most_words = packing.words_of_few_bits(FEW_BITS[codec], self._weights)

    def pack(self, change: np.ndarray, is_answer: bool) -> np.ndarray:
        return few_bits.pack(self._codec, change)

    def words(self, packed: np.ndarray) -> int:
        return self.most_words

    def subtract(self, packed: np.ndarray, vector: np.ndarray) -> None:
        change = few_bits.unpack(self._codec, packed[: self.words(packed)], self._weights)
        vector[: self._weights] -= change

    def pack_whole(self, model: np.ndarray) -> np.ndarray:
        return packing.pack_int8(model, self._buffers)

    def unpack_whole(self, packed: np.ndarray) -> np.ndarray:
        return packing.unpack_int8(packed)


class Steps:
    """Makes and applies steps. A step is the packed changes of a model's weights, then its buffers.

    - size: number of floats in a model
    - buffers: how many of them, at its end, are no weights

    most_words: the largest length of a hub's step
    """

    def __init__(self, step_format: StepFormat, size: int, buffers: int):
        self.format = step_format
        self.most_words = step_format.most_words + buffers
        self._weights = size - buffers
        self._buffers = buffers

    def difference(self, before: np.ndarray, after: np.ndarray) -> np.ndarray:
        """Return before - after as blocks, with zeros for the buffers and the padding."""
        blocks = np.zeros(self.format.shape, np.float32)
        weights = slice(self._weights)
        np.subtract(before[weights], after[weights], out=blocks.reshape(-1)[weights])
        return blocks

    def pack(self, change: np.ndarray, model: np.ndarray, is_answer: bool) -> np.ndarray:
        """Return a step with the buffers of this model. `change` keeps what is not sent."""
        packed = self.format.pack(change, is_answer)
        self.format.subtract(packed, change.reshape(-1))
        return np.concatenate([packed, model[self._weights :]])

    def after(self, model: np.ndarray, step: np.ndarray) -> np.ndarray:
        """Return the model after a step."""
        moved = model.copy()
        self.format.subtract(step, moved)
        moved[self._weights :] = step[self.format.words(step) :]
        return moved

    def split(self, packed: np.ndarray) -> list[np.ndarray]:
        """Return the steps of which a vector consists, in order."""
        steps = []
        while len(packed):
            words = self.format.words(packed) + self._buffers
            steps.append(packed[:words])
            packed = packed[words:]
        return steps
