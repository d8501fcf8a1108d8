"""Reads data as an earlier version did, to rebuild a finished run of that version.

Its models fit only the features, the split, the scaling and the numbers of classes that they were
trained with, and its files must stay unchanged. So what is now corrected, left out or refused is
used, with a note. New runs never read data this way.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import NamedTuple

OVERLAPS = "test samples overlap training samples"
CLASS_NUMBERS = "the Datasets number their classes differently"


class _Reading(NamedTuple):
    """The arguments of `reading`, and the list that it yields."""

    is_of_first_version: bool
    faults: Collection[str]
    doubts: list[str]


_reading: ContextVar[_Reading | None] = ContextVar("reading", default=None)


@contextlib.contextmanager
def reading(is_of_first_version: bool, faults: Collection[str] = ()) -> Iterator[list[str]]:
    """Context manager: read data without corrections. Yields a list that `tolerates` fills.

    - is_of_first_version: correct nothing, like version 0.1
    - faults: what a later version has left uncorrected
    """
    doubts: list[str] = []
    before = _reading.set(_Reading(is_of_first_version, faults, doubts))
    try:
        yield doubts
    finally:
        _reading.reset(before)


def tolerates(fault: str) -> bool:
    """Whether this fault of the data must stay uncorrected. If so, it is recorded."""
    current = _reading.get()
    if current is None or not (current.is_of_first_version or fault in current.faults):
        return False
    if fault not in current.doubts:
        current.doubts.append(fault)
    return True
