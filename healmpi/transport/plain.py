"""Values as bytes for the network. Unlike a pickle, these bytes cannot run code.

They hold the plain data of healmpi/state.py, a few more of Python's and numpy's values, and objects of
the classes that are marked with `state.record`: the length of a JSON text, that text, and then the
bytes of the arrays.
"""

import dataclasses
import json
import math
import re
import struct
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np

from healmpi import state
from healmpi.settings import Misuse, UsageError
from healmpi.transport.interface import WireFault

LENGTH = struct.Struct("<Q")

LARGEST_TEXT_BYTES = 2**28
"""Limit of all that is not an array."""

DATA_TYPE = re.compile(r"[<>|][biufcSUMm][0-9]{1,9}(\[\w{1,3}\])?")


def pack(value: Any) -> bytes:
    """Raises Misuse if the value cannot be sent."""
    try:
        tree, arrays = state.encode(value, _parts)
    except state.NotPlain as error:
        allowed = "numbers, texts, numpy arrays, and lists, tuples, sets and dicts of them"
        found = f"not {type(error.args[0]).__qualname__}"
        raise Misuse(f"with --hosts, ranks exchange only {allowed}; {found}") from None
    text = json.dumps(tree, separators=(",", ":")).encode()
    return b"".join([LENGTH.pack(len(text)), text, *(one.tobytes("A") for one in arrays)])


def unpack(data: Any) -> Any:
    """The value in these bytes. Raises WireFault if `pack` has not made them."""
    rest = memoryview(data).cast("B")

    def next_bytes(count: int) -> memoryview:
        nonlocal rest
        if count > len(rest):
            raise ValueError("it is too short")
        found, rest = rest[:count], rest[count:]
        return found

    def take(kind: np.dtype, shape: tuple[int, ...], order: Any) -> np.ndarray:
        flat = np.frombuffer(bytearray(next_bytes(kind.itemsize * math.prod(shape))), kind)
        return flat.reshape(shape, order=order)

    try:
        (length,) = LENGTH.unpack(next_bytes(LENGTH.size))
        if length > LARGEST_TEXT_BYTES:
            raise ValueError("it is too long")
        value = state.decode(json.loads(bytes(next_bytes(length))), take, _made)
        if len(rest):
            raise ValueError("it is too long")
    except Exception as error:  # the checks of a record may raise anything
        raise WireFault(f"a value from another rank cannot be read: {error!r:.200}") from error
    return value


def _parts(value: Any) -> tuple[Any, ...] | None:
    """A name for the type of a value that is not plain, and the parts of the value."""
    kind = type(value)
    if kind is Counter:
        return "Counter", dict(value)
    if kind is range:
        return "range", value.start, value.stop, value.step
    if isinstance(value, Path):
        return "Path", str(value)
    if isinstance(value, np.dtype) and DATA_TYPE.fullmatch(value.str):
        return "dtype", value.str
    if kind is np.str_:
        return "str", str(value)
    if kind is np.ndarray and DATA_TYPE.fullmatch(value.dtype.str):
        return "ndarray", value.dtype.str, value.shape, np.frombuffer(value.tobytes(), np.uint8)
    name = state.name_of_record(kind)
    if isinstance(value, UsageError):
        if name is not None or kind is UsageError:
            try:
                state.encode(value.args, _parts)
                return name or "UsageError", *value.args
            except state.NotPlain:
                pass  # its message says all that the others need
        return "UsageError", str(value)
    if name is None:
        return None
    if dataclasses.is_dataclass(value):
        return name, *(getattr(value, one.name) for one in dataclasses.fields(value))
    return name, *(value if isinstance(value, tuple) else ())


def _made(name: str, *parts: Any) -> Any:
    """The reverse of `_parts`."""
    match name, *parts:
        case "Counter", dict(counts):
            return Counter(counts)
        case "range", int(start), int(stop), int(step):
            return range(start, stop, step)
        case "Path", str(text):
            return Path(text)
        case "dtype", str(text) if DATA_TYPE.fullmatch(text):
            return np.dtype(text)
        case "str", str(text):
            return np.str_(text)
        case "ndarray", str(text), tuple(shape), np.ndarray() as raw if DATA_TYPE.fullmatch(text):
            return np.frombuffer(raw, text).reshape(shape)
        case "UsageError", *_:
            return UsageError(*parts)
    return state.RECORDS[name](*parts)
