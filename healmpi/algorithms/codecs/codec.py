"""The base class of codecs, their options, and the sizes of packed models.

A model is packed when it leaves a node, after Byzantine behaviours have altered it, and unpacked
when another node handles the message. So rules see only whole float32 models, and everything
between two nodes, such as links, counters and MPI, sees only what is sent.

An average in a group of hubs is an MPI collective, which adds float32. With `EnterGroup.may_round`,
each member's vector is rounded before it, and the average after it, as if both had been packed.
Links and counters count the packed size. All members round the average to the same bits.

`Rounding` packs each number into fewer bits (whole_models.py). `CommonModel` sends only the changes
since the last global model (common_model.py).

Except with 'bf16', buffers such as BatchNorm's statistics travel as float32. A large variance
would round the weights beside it to zero, and a rounded change could make a variance negative.
For the same reason the vectors of a message are packed one by one.
"""

import weakref
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from healmpi.algorithms.codecs.packing import (
    shape_of,
    words_of_bfloat16,
    words_of_few_bits,
    words_of_int8,
)
from healmpi.messages import Message, numbered
from healmpi.node import Action, GroupAveraged
from healmpi.settings import option

NONE, BF16, INT8, INT4, INT2, TOPK = "none", "bf16", "int8", "int4", "int2", "topk"

FEW_BITS = {INT4: 4, INT2: 2}
"""The codecs that pack differences wherever nodes have a common model, and their bits per value."""

ANSWER = 4
"""With 'topk', how many times more changes an answer has than a client's message."""


def codec_option() -> Any:
    """Return the option `rule.codec`."""
    return option(
        NONE,
        "How models are packed for messages between nodes. 'none': float32. 'bf16': half the "
        "bytes. 'int8': a quarter. 'int4', 'int2': 4 or 2 bits for the changes since the last "
        "global model, or for the whole model if the rule has no global one. 'topk': only the "
        "largest changes, for rules with hubs or servers.",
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
    settings: Any, size: int, exact: int = 0, packs_itself: bool = False, common_model: bool = True
) -> tuple[int, int]:
    """Usual and largest length of a packed model, in floats.

    settings: has `codec` and `codec_share`
    size: number of floats in the model
    exact: see `exact_floats`
    packs_itself, common_model: see `Rule`
    """
    if settings.codec == BF16:
        usual = words_of_bfloat16(size)
    elif settings.codec == INT8:
        usual = words_of_int8(size - exact) + exact
    elif settings.codec in FEW_BITS:
        usual = words_of_few_bits(FEW_BITS[settings.codec], size - exact) + exact
        if packs_itself:
            return usual, words_of_int8(size - exact) + exact
        if common_model:
            return usual, size
        usual += 1  # a whole model begins with its length
    elif settings.codec == TOPK and size:
        blocks, length = shape_of(size)
        changes = blocks * max(1, round(min(1.0, ANSWER * settings.codec_share) * length))
        return min(size, 2 + 2 * blocks + (blocks + changes) // 2 + exact), size
    else:
        usual = size
    return usual, usual


def floats_of_rounded_model(codec: str, size: int, exact: int = 0) -> int:
    """Length of a whole model that a codec has packed, in floats. The arguments are as above."""
    if codec in (BF16, TOPK):
        return words_of_bfloat16(size)
    return words_of_int8(size - exact) + exact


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

    def averaged(self, node: int, event: GroupAveraged) -> GroupAveraged:
        """Return the outcome of a hub group with the average that would have reached the node."""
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
