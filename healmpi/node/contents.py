"""Puts what a `MixingRule` sends into one message, and takes it out again.

A single float32 vector is the payload itself. Anything else becomes these 32-bit words:

    values     the float32 vectors, one after another. Only these are packed or attacked
    integers   the other vectors, each filled up to whole words
    ids        for each part its type, and its length or the two words of a number; then whether
               the parts form a tuple, and the number of words in `integers`

The message's number counts the ids in its lowest 30 bits. The others describe the `Sender`.
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from healmpi.messages import APPENDED_MASK, Message, appended_ids, kind, values_in

MIXING = kind("mixing", carries_model=True, appends_ids=True, holds_integers=True)
"""What a rule that derives from `MixingRule` sends in a round."""

Part = np.ndarray | float | int
Content = Part | tuple[Part, ...]

VECTOR_TYPES = tuple(
    np.dtype(name) for name in ("f4", "?", "i1", "u1", "i2", "u2", "i4", "u4", "i8", "u8")
)
NUMBER_TYPES = (np.dtype(np.int64), np.dtype(np.float64))

WORD_BYTES = 4

_RECEIVERS_SHIFT = APPENDED_MASK.bit_length()
_MOST_RECEIVERS = 2**16 - 1
_CYCLE_SHIFT = _RECEIVERS_SHIFT + _MOST_RECEIVERS.bit_length()
_CYCLES = 2 ** (63 - _CYCLE_SHIFT)


class Sender(NamedTuple):
    """What the number of a message says about its sender."""

    number: int

    @classmethod
    def of(cls, first_cycle: int, receivers: int) -> Sender:
        cycle_bits = (first_cycle % _CYCLES) << _CYCLE_SHIFT
        return cls(cycle_bits | min(receivers, _MOST_RECEIVERS) << _RECEIVERS_SHIFT)

    def with_receivers(self, receivers: int) -> Sender:
        return self.of(self.first_cycle, receivers)

    @property
    def receivers(self) -> int:
        """The number of nodes to which it has sent in this round."""
        return (self.number >> _RECEIVERS_SHIFT) & _MOST_RECEIVERS

    @property
    def first_cycle(self) -> int:
        """The last bits of the cycle in which it has joined. They tell it from a predecessor."""
        return self.number >> _CYCLE_SHIFT


def parts_of(content: Content) -> tuple[Part, ...]:
    """Return the vectors and numbers of a content."""
    return content if isinstance(content, tuple) else (content,)


def holds_values(part: Part) -> bool:
    """Whether a part is a float32 vector."""
    return isinstance(part, np.ndarray) and part.dtype == np.float32


def first_of_shape(content: Content, shape: tuple[int, ...]) -> np.ndarray | None:
    """Return the first part of a content if it is float32 of this shape, otherwise None."""
    for part in parts_of(content)[:1]:
        if isinstance(part, np.ndarray) and holds_values(part) and part.shape == shape:
            return part
    return None


def read_only(vector: np.ndarray) -> np.ndarray:
    """Return a contiguous array that never changes. Its owner may still change a writable one."""
    flags = vector.flags
    is_fixed = not (flags.writeable or _has_writable_base(vector))
    if is_fixed and flags.c_contiguous and type(vector) is np.ndarray:
        return vector
    copy = np.array(vector, order="C")
    copy.flags.writeable = False
    return copy


def _has_writable_base(vector: np.ndarray) -> bool:
    return isinstance(vector.base, np.ndarray) and vector.base.flags.writeable


def packed(content: Content) -> tuple[np.ndarray, int]:
    """Return the payload for a content, and the number of ids at its end."""
    if isinstance(content, np.ndarray) and holds_values(content):
        return content, 0
    values: list[np.ndarray] = []
    integers = bytearray()
    ids: list[int] = []
    for part in parts_of(content):
        if not isinstance(part, np.ndarray):
            number = np.array([part], np.int64 if isinstance(part, int) else np.float64)
            ids += [len(VECTOR_TYPES) + NUMBER_TYPES.index(number.dtype), *number.view(np.uint32)]
            continue
        ids += [VECTOR_TYPES.index(part.dtype), len(part)]
        if holds_values(part):
            values.append(part)
        else:
            integers += part.tobytes() + bytes(-part.nbytes % WORD_BYTES)
    ids += [isinstance(content, tuple), len(integers) // WORD_BYTES]
    exact = np.frombuffer(integers + np.array(ids, np.uint32).tobytes(), np.float32)
    payload = np.concatenate((*values, exact))
    payload.flags.writeable = False
    return payload, len(ids)


def unpacked(message: Message) -> Content:
    """Return the content of a message. Its vectors are read-only."""
    payload: np.ndarray = message.payload
    payload.flags.writeable = False
    count = appended_ids(message)
    if not count:
        return payload
    values = values_in(message)
    integers = payload[len(values) : -count].view(np.uint8)
    ids = payload[-count:].view(np.uint32)
    is_tuple = ids[-2]
    parts: list[Part] = []
    for described in _described(ids):
        if not isinstance(described, _Vector):
            parts.append(described)
        elif described.dtype == np.float32:
            parts.append(values[: described.length])
            values = values[described.length :]
        else:
            size = described.length * described.dtype.itemsize
            parts.append(integers[:size].view(described.dtype))
            integers = integers[size + -size % WORD_BYTES :]
    return tuple(parts) if is_tuple else parts[0]


def value_lengths(message: Message) -> list[int]:
    """Return the lengths of the float32 vectors in a tuple that was sent, but for empty ones.

    Any other message has none. Its values may be packed.
    """
    count = appended_ids(message) if message.kind == MIXING else 0
    if not count:
        return []
    parts = _described(message.payload[-count:].view(np.uint32))
    vectors = [part for part in parts if isinstance(part, _Vector) and part.dtype == np.float32]
    return [vector.length for vector in vectors if vector.length]


class _Vector(NamedTuple):
    dtype: np.dtype
    length: int


def _described(ids: np.ndarray) -> Iterator[_Vector | float | int]:
    """Yield what the ids of a payload say of each part: its type and length, or its number."""
    ids = ids[:-2]
    while len(ids):
        code = int(ids[0])
        if code < len(VECTOR_TYPES):
            yield _Vector(VECTOR_TYPES[code], int(ids[1]))
            ids = ids[2:]
        else:
            yield ids[1:3].view(NUMBER_TYPES[code - len(VECTOR_TYPES)]).item()
            ids = ids[3:]
