"""A message may be handed over in parts, so that a large vector need not be copied behind its head."""

from collections.abc import Iterable
from typing import Any


def parts_of(data: Any) -> list[memoryview]:
    """Views of the bytes of a bytes-like object, or of each one in a tuple."""
    parts = data if isinstance(data, tuple) else (data,)
    return [memoryview(part).cast("B") for part in parts]


def cut(parts: Iterable[memoryview], most_bytes: int) -> list[memoryview]:
    """The same bytes as views of at most this length. None is empty."""
    return [
        part[start : start + most_bytes]
        for part in parts
        for start in range(0, len(part), most_bytes)
    ]
