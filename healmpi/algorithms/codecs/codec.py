"""The base class of codecs, and those that pack each model by itself.

A model is packed when it leaves a node, after Byzantine behaviours have altered it, and unpacked
when another node handles the message. So rules see only whole float32 models, and everything
between two nodes, such as links, counters and MPI, sees only what is sent. An average in an MPI
communicator of hubs is not a message and stays float32.

`Rounding` packs each number into fewer bits. `CommonModel` sends only the changes since the last
global model (common_model.py).

Except with 'bf16', buffers such as BatchNorm's statistics travel as float32. A large variance
would round the weights beside it to zero, and a rounded change could make a variance negative.
For the same reason 'int8' packs the named vectors of a message one by one.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from healmpi.algorithms.codecs.packing import (
    pack_bfloat16,
    pack_int8,
    shape_of,
    unpack_bfloat16,
    unpack_int8,
    words_of_few_bits,
    words_of_int8,
)
from healmpi.messages import Message, numbered
from healmpi.node import Action
from healmpi.settings import option

NONE, BF16, INT8, INT4, INT2, TOPK = "none", "bf16", "int8", "int4", "int2", "topk"

FEW_BITS = {INT4: 4, INT2: 2}
"""The codecs that are too coarse for anything but differences, and their bits for each value."""

ANSWER = 4
"""With 'topk', how many times more changes an answer has than a client's message."""


def codec_option() -> Any:
    """Return the option `rule.codec`."""
    return option(
        NONE,
        "How models are packed for messages between nodes. 'none': float32. 'bf16': half the "
        "bytes. 'int8': a quarter. 'int4', 'int2': the changes since the last global model with 4 "
        "or 2 bits, for all-reduces and rules with hubs or servers. 'topk': only the largest of "
        "these changes, for rules with hubs or servers.",
        choices=(NONE, BF16, INT8, INT4, INT2, TOPK),
    )


def share_option() -> Any:
    """Return the option `rule.codec_share`."""
    return option(
        0.02,
        "rule.codec 'topk': share of the model's entries that a client sends. A hub replies with "
        "four times as many.",
        above=0.0,
        high=0.25,
    )


def codec_of_values(codec: str) -> str:
    """Return the codec for values that are no differences, such as a whole model."""
    return INT8 if codec in FEW_BITS else codec


def exact_floats(length: int, model_size: int, buffers: int) -> int:
    """Number of floats at the end of a vector that are not packed, because they may be buffers.

    length: number of floats in the vector. If the vector is not a model, the places of the buffers
    are unknown, and nothing is packed.
    """
    return buffers if length == model_size or not buffers else length


def floats_sent(
    settings: Any, size: int, exact: int = 0, packs_itself: bool = False
) -> tuple[int, int]:
    """Usual and largest length of a packed model, in floats.

    settings: has `codec` and `codec_share`
    size: number of floats in the model
    exact: see `exact_floats`
    packs_itself: see `Rule`
    """
    if settings.codec == BF16:
        usual = 1 + -(-size // 2)
    elif settings.codec == INT8:
        usual = words_of_int8(size - exact) + exact
    elif settings.codec in FEW_BITS:
        usual = words_of_few_bits(FEW_BITS[settings.codec], size - exact) + exact
        return usual, words_of_int8(size - exact) + exact if packs_itself else size
    elif settings.codec == TOPK and size:
        blocks, length = shape_of(size)
        changes = blocks * max(1, round(min(1.0, ANSWER * settings.codec_share) * length))
        return min(size, 2 + 2 * blocks + (blocks + changes) // 2 + exact), size
    else:
        usual = size
    return usual, usual


def carries_model(action: Action) -> bool:
    """Whether an action is a message with a vector that is packed."""
    return (
        type(action) is Message
        and type(action.payload) is np.ndarray
        and numbered(action.kind).carries_model
    )


class Codec:
    """Packs and unpacks the models of the nodes of one rank."""

    def encode(self, node: int, actions: Sequence[Action]) -> list[Action]:
        """Return the actions of a node with packed models."""
        raise NotImplementedError

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        """Return messages for a node with whole models."""
        raise NotImplementedError

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        """Unpack the actions that `encode` has just returned, as their receivers will."""
        raise NotImplementedError

    # For codecs that keep a state for each node.

    def join(self, node: int, model: np.ndarray) -> None:
        """Begin a run in which all nodes have this initial model."""

    def forget(self, node: int) -> None:
        """Forget a node, because a newcomer replaces it."""

    def state(self) -> Any:
        """Return the state for a checkpoint."""

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""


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
                    packed[id(model)] = self._pack(model)
                    packed[id(model)].flags.writeable = False
                action = action._replace(payload=packed[id(model)])
            found.append(action)
        return found

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        return [
            one._replace(payload=self._unpacked(one, None, self._unpack))
            if carries_model(one)
            else one
            for one in messages
        ]

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        return [self.decode(node, [one])[0] if type(one) is Message else one for one in actions]


def rounding(name: str, model_size: int, buffers: int = 0, vectors: int = 1) -> Rounding:
    """Create the codec 'bf16' or 'int8' for models whose last `buffers` floats are buffers.

    vectors: number of named vectors in a message, see `Rule.message_vectors`
    """
    if name == BF16:
        return Rounding(pack_bfloat16, unpack_bfloat16)
    rounded = model_size - buffers

    def pack(payload: np.ndarray) -> np.ndarray:
        if vectors > 1 and len(payload) == vectors * model_size:
            return np.concatenate([pack_int8(one, buffers) for one in np.split(payload, vectors)])
        return pack_int8(payload, exact_floats(len(payload), model_size, buffers))

    def unpack(packed: np.ndarray) -> np.ndarray:
        # The first word is the number of rounded floats in the first vector.
        if packed.view(np.uint32)[0] == rounded and len(packed) > words_of_int8(rounded) + buffers:
            return np.concatenate([unpack_int8(one) for one in np.split(packed, vectors)])
        return unpack_int8(packed)

    return Rounding(pack, unpack)


class Unpacked:
    """Cache of unpacked vectors, since many nodes can receive the same one.

    An entry lasts as long as a node holds the vector.
    """

    def __init__(self) -> None:
        # (source, tick) -> packed vector, what it refers to, and the vector
        self._known: dict[tuple[int, int], tuple[np.ndarray, Any, weakref.ref[np.ndarray]]] = {}

    def __call__(
        self, message: Message, base: Any, unpack: Callable[[np.ndarray], np.ndarray]
    ) -> np.ndarray:
        """Return the read-only vector of a message.

        base: the vector to which the packed one refers; None if it refers to none
        """
        key, packed = (message.source, message.tick), message.payload
        if key in self._known:
            before, its_base, reference = self._known[key]
            vector = reference()
            same = before is packed or np.array_equal(
                before.view(np.uint32), packed.view(np.uint32)
            )
            if vector is not None and base is its_base and same:
                return vector
        vector = unpack(packed)
        vector.flags.writeable = False
        self._known[key] = (
            packed,
            base,
            weakref.ref(vector, lambda _: self._known.pop(key, None)),
        )
        return vector
