"""Turns a batch of the round's messages into bytes and back.

A batch has four bytes for the length of a JSON list, that list, and the arrays of the messages. In
the list, a message is the index of its class and its fields. An array stands there as its length,
and a mapping as its pairs. The annotations of the classes say what is accepted. A long list with a
view is compressed with zlib.
"""

import contextlib
import functools
import json
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, get_args, get_origin, get_type_hints

import numpy as np

from healmpi.files.nesting import parse_json
from healmpi.peer.round.messages import Handover, Message
from healmpi.peer.round.views import View

CLASSES = get_args(Message)

WORD_BYTES = 4
LONGEST_TEXT = 2**22
LARGEST = 2**60 - 1

LONGEST_PLAIN_VIEW = 1024
ZLIB_START = b"x"


def encode(messages: Sequence[Message]) -> tuple[Any, ...]:
    """A row of buffers. The arrays are among them, and are not copied."""
    arrays: list[np.ndarray] = []
    rows = [(CLASSES.index(type(message)), _plain(message, arrays)) for message in messages]
    text = json.dumps(rows, separators=(",", ":")).encode()
    has_view = any(isinstance(message, View | Handover) for message in messages)
    if has_view and len(text) > LONGEST_PLAIN_VIEW:
        text = zlib.compress(text)
    text += b" " * (-len(text) % WORD_BYTES)
    return len(text).to_bytes(WORD_BYTES, "little") + text, *filter(len, arrays)


def _plain(value: Any, arrays: list[np.ndarray]) -> Any:
    """A value as JSON can write it. Its arrays are appended to the list."""
    if type(value) is int:
        return min(value, LARGEST)  # counts go on from those of others
    if isinstance(value, tuple):
        return [
            item if type(item) is int and item <= LARGEST else _plain(item, arrays)
            for item in value
        ]
    if isinstance(value, dict):
        return [_plain(pair, arrays) for pair in value.items()]
    if isinstance(value, np.ndarray):
        arrays.append(value)
        return len(value)
    return value


def decode(data: Any) -> list[Message]:
    """Read any bytes. Arrays in the result are views of them. Raises ValueError."""
    rest = _Bytes(data)
    length = int.from_bytes(rest.take(WORD_BYTES).tobytes(), "little")
    _require(length <= LONGEST_TEXT)
    messages = []
    for row in _as_list(parse_json(_text_in(rest.take(length).tobytes()))):
        index, fields = _as_list(row)
        _require(_count(index, rest) < len(CLASSES))
        messages.append(_reader_of(CLASSES[index])(fields, rest))
    _require(not len(rest.left))
    return messages


def _text_in(data: bytes) -> str:
    if data.startswith(ZLIB_START):
        stream = zlib.decompressobj()
        with contextlib.suppress(zlib.error):
            data = stream.decompress(data, LONGEST_TEXT)
        _require(stream.eof)
    return data.decode("ascii")


class _Bytes:
    """The part of a batch that has not been read."""

    def __init__(self, data: Any):
        self.left = np.frombuffer(data, np.uint8)
        self.left.flags.writeable = False

    def take(self, length: int) -> np.ndarray:
        _require(length <= len(self.left) and length % WORD_BYTES == 0)
        taken = self.left[:length]
        self.left = self.left[length:]
        return taken


Reader = Callable[[Any, _Bytes], Any]


@functools.cache
def _reader_of(annotation: Any) -> Reader:
    """The function that checks a value from JSON, and gives it this type."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if annotation is int:
        return _count
    if annotation is bool:
        return functools.partial(_choice, (False, True))
    if origin is Literal:
        return functools.partial(_choice, arguments)
    if annotation is np.ndarray:
        return lambda value, rest: rest.take(_count(value, rest))
    if origin is tuple:
        read_item = _reader_of(arguments[0])
        return lambda value, rest: tuple(read_item(item, rest) for item in _as_list(value))
    if origin is Mapping:
        read_pair = [*map(_reader_of, arguments)]
        return lambda value, rest: dict(_fields(read_pair, pair, rest) for pair in _as_list(value))
    readers = [*map(_reader_of, get_type_hints(annotation).values())]
    return lambda value, rest: annotation(*_fields(readers, value, rest))


def _fields(readers: Sequence[Reader], value: Any, rest: _Bytes) -> Any:
    """Most fields are counts, which pass without a call."""
    return [
        field
        if read is _count and type(field) is int and 0 <= field <= LARGEST
        else read(field, rest)
        for read, field in zip(readers, _as_list(value), strict=True)
    ]


def _count(value: Any, rest: _Bytes) -> int:
    _require(type(value) is int and 0 <= value <= LARGEST)
    return value


def _choice(allowed: tuple[Any, ...], value: Any, rest: _Bytes) -> Any:
    _require(type(value) is type(allowed[0]) and value in allowed)
    return value


def _as_list(value: Any) -> list[Any]:
    _require(type(value) is list)
    return value


def _require(holds: bool) -> None:
    if not holds:
        raise ValueError("a message of the round has a field that is not allowed")
