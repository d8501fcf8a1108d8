"""The file format of a state: plain data and arrays (state.py), with a digest that detects changes.

    magic       16 bytes, "healmpi state 3\\n"
    lengths     bytes of the JSON and bytes of the arrays: two uint64, little-endian
    JSON        the data, ASCII
    arrays      their bytes, in the order of the JSON
    digest      SHA-256 of everything before, 32 bytes

A reader checks the digest before it uses anything else, and allocates no more memory than the file
has bytes. Reading creates only numbers, strings, containers, arrays and the values of
other_types.py; it never runs code from the file.
"""

import contextlib
import errno
import hashlib
import json
import math
import mmap
import os
import stat
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import numpy as np

from healmpi import state
from healmpi.engine.checkpoints import other_types
from healmpi.files.atomic import write_whole
from healmpi.results.folder import OWN_FILE
from healmpi.settings import Misuse

MAGIC = b"healmpi state 3\n"
HEAD = struct.Struct("<16sQQ")
DIGEST_BYTES = hashlib.sha256().digest_size
BLOCK_BYTES = 2**20


class Damaged(ValueError):
    """The file is not what was written. The text says what is wrong."""


def encode(value: Any) -> tuple[Any, list[np.ndarray]]:
    """Return the JSON value and the arrays of a state. Raises as state.encode does."""
    return state.encode(value, other_types.taken_apart, keeps_views=True)


def decode_copy(tree: Any, arrays: list[np.ndarray]) -> Any:
    """Return the state that `encode` has converted, as if it had been written and read."""
    copies = (array.copy("K") if array.flags.writeable else array.view() for array in arrays)
    return state.decode(tree, lambda *layout: next(copies), other_types.put_together)


@contextlib.contextmanager
def explaining() -> Iterator[None]:
    """Context manager: if a state cannot be encoded, raise Misuse that says what to do."""
    try:
        yield
    except (state.NotPlain, RecursionError) as error:  # custom classes can hold anything
        what = str(error) if isinstance(error, state.NotPlain) else "it is nested too deeply"
        raise Misuse(
            f"the state of nodes cannot be saved: {what}; expected numbers, containers, arrays, "
            "CPU tensors without gradients, or random generators. Name the attribute in `unsaved`; "
            "if it changes, also define state() and restore() in the class"
        ) from None


def write(path: Path, value: Any, room_bytes: float = math.inf) -> str:
    """Write the file completely or not at all. Returns its digest as hexadecimal digits.

    - room_bytes: a larger file is not begun

    Raises OSError, and NotPlain or RecursionError as state.encode does.
    """
    tree, arrays = encode(value)
    text = json.dumps(tree, separators=(",", ":"), allow_nan=False).encode("ascii")
    array_bytes = sum(array.nbytes for array in arrays)
    if len(text) + array_bytes > room_bytes:
        raise OSError(errno.ENOSPC, "The disk has too little space")
    head = HEAD.pack(MAGIC, len(text), array_bytes)
    digest = hashlib.sha256()

    def pieces() -> Iterator[bytes | memoryview]:
        yield from (head, text)
        for array in arrays:
            yield _bytes_of(array)

    def whole() -> Iterator[bytes | memoryview]:
        for piece in pieces():
            digest.update(piece)
            yield piece
        yield digest.digest()

    write_whole(path, whole())
    return digest.hexdigest()


def read(path: Path, digest: str | None = None, mapped: bool = False) -> Any:
    """Read a file.

    - digest: the expected digest, as `write` returned it; None accepts any
    - mapped: arrays are read only when they are used; they may be unaligned

    Raises OSError or Damaged.
    """
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | OWN_FILE)) as file:
        place = os.fstat(file.fileno())
        if not stat.S_ISREG(place.st_mode):
            raise Damaged("it is not a regular file")
        size = place.st_size
        text_bytes, array_bytes = _lengths(file, size)
        found = _checked_digest(file, size)
        if digest not in (None, found):
            raise Damaged("it does not match its digest in checkpoint.json")
        file.seek(HEAD.size)
        try:
            return _value(file, text_bytes, array_bytes, mapped)
        except (ValueError, TypeError, LookupError, RecursionError, OverflowError) as error:
            raise Damaged(f"its content is not a valid state ({error})") from None


def _lengths(file: IO[bytes], size: int) -> tuple[int, int]:
    head = file.read(HEAD.size)
    if head[: len(MAGIC)] != MAGIC:
        raise Damaged("it does not have the header of a state file")
    if size < HEAD.size + DIGEST_BYTES:
        raise Damaged(f"it ends after {size} bytes")
    _, text_bytes, array_bytes = HEAD.unpack(head)
    expected = HEAD.size + text_bytes + array_bytes + DIGEST_BYTES
    if expected != size:
        raise Damaged(f"it has {size} bytes, but its header says {expected}")
    return text_bytes, array_bytes


def _checked_digest(file: IO[bytes], size: int) -> str:
    file.seek(0)
    digest, left = hashlib.sha256(), size - DIGEST_BYTES
    while left > 0 and (block := file.read(min(left, BLOCK_BYTES))):
        digest.update(block)
        left -= len(block)
    if file.read(DIGEST_BYTES) != digest.digest():
        raise Damaged("its SHA-256 does not match its content")
    return digest.hexdigest()


def _value(file: IO[bytes], text_bytes: int, array_bytes: int, mapped: bool) -> Any:
    """Read the value after the header.

    The digest has been checked, so an error here means that another program wrote the file.
    """
    tree, left = json.loads(file.read(text_bytes)), array_bytes
    memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) if mapped else None

    def take(kind: np.dtype, shape: tuple[int, ...], order: Any) -> np.ndarray:
        nonlocal left
        needed = math.prod(shape) * kind.itemsize
        if needed > left:
            raise ValueError(f"an array needs {needed} bytes, but only {left} are left")
        start, left = HEAD.size + text_bytes + array_bytes - left, left - needed
        if memory is not None:
            return np.ndarray(shape, kind, memory, start, order=order)
        array = np.empty(shape, kind, order=order)
        # Buffered files have `readinto`.
        if needed and file.readinto(_bytes_of(array)) != needed:  # type: ignore[attr-defined]
            raise ValueError("the file became shorter while it was read")
        return array

    value = state.decode(tree, take, other_types.put_together)
    if left:
        raise ValueError(f"{left} bytes follow the last array")
    return value


def _bytes_of(array: np.ndarray) -> memoryview:
    """The bytes of an array, without a copy if it is contiguous in C or Fortran order."""
    inner = array.T if array.flags.f_contiguous else np.ascontiguousarray(array)
    return inner.reshape(-1).view(np.uint8).data
