"""Reads data as version 0.1 did, to rebuild a finished run of that version.

Its models fit only the features, the split and the scaling that they were trained with, and its
files must stay unchanged. So what is now left out or refused is used, with a note. New runs never
read data this way.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar

OVERLAPS = "test samples overlap training samples"

_doubts: ContextVar[list[str] | None] = ContextVar("doubts", default=None)


@contextlib.contextmanager
def reading(is_wanted: bool) -> Iterator[list[str]]:
    """Context manager: read data without corrections. Yields a list that `tolerates` fills."""
    doubts: list[str] = []
    before = _doubts.set(doubts if is_wanted else None)
    try:
        yield doubts
    finally:
        _doubts.reset(before)


def tolerates(fault: str) -> bool:
    """Whether this fault of the data must stay uncorrected. If so, it is recorded."""
    if (doubts := _doubts.get()) is not None and fault not in doubts:
        doubts.append(fault)
    return doubts is not None
