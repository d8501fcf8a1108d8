"""Reads data as an earlier version did, to rebuild a finished run of that version.

Its models fit only the features, the split, the scaling and the numbers of classes that they were
trained with, and its files must stay unchanged. So what is now corrected, left out or refused is
used, with a note. New runs never read data this way.

A reader asks `tolerates` where a correction makes a difference, and only there. So the same
question shows which corrections concern a run that resumes (`corrections`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import NamedTuple

OVERLAPS = "test samples overlap training samples"
CLASS_NUMBERS = "the Datasets number their classes differently"
OTHER_FORMATS = "files in another format than the folder's first are left out"
CATEGORIES = "categories that consist of digits are read as numbers"
TABLE_OPTIONS = "options of a table are ignored, or its notation is taken from other files"
TABLE_LOG = "the log that says which files belong to a table is ignored"
KEY_ORDER = "keys that the first record lacks are the last columns"
DEEP_COLOUR = "images with 16 bits are cut to 8"
IMAGE_FOLDERS = "folders of images are left out, or mistaken for training and test parts"
ROW_NUMBERS = "a column of row numbers is a feature, because some rows do not count on"


class Remedy(NamedTuple):
    """The correction of a fault.

    - since: the first version of the computation that has it, see runs/computation.py
    - text: what is different from then on
    """

    since: int
    text: str


REMEDIES = {
    CLASS_NUMBERS: Remedy(4, "classes are matched by their names"),
    OTHER_FORMATS: Remedy(6, "the files of all owners are read, whatever their format"),
    CATEGORIES: Remedy(6, "categories that consist of digits stay categories"),
    TABLE_OPTIONS: Remedy(6, "all options of a table apply, and each file has its own notation"),
    TABLE_LOG: Remedy(6, "the log of a table says which files belong to it"),
    KEY_ORDER: Remedy(6, "the columns have the order of the keys in the records"),
    DEEP_COLOUR: Remedy(6, "images keep all 16 bits"),
    IMAGE_FOLDERS: Remedy(6, "folders of images that are named like parts are classes or owners"),
    ROW_NUMBERS: Remedy(9, "a column of row numbers is left out"),
}
"""The faults that versions after 0.1 still had."""


class MatchedClasses(str):
    """The note on data whose CLASS_NUMBERS were corrected.

    That happens when Datasets are given, before a run loads them, so `corrections` can miss it.
    """

    __slots__ = ()


class _Reading(NamedTuple):
    """The arguments of `reading`, and the list that it yields."""

    is_of_first_version: bool
    faults: Collection[str]
    doubts: list[str]


_reading: ContextVar[_Reading | None] = ContextVar("reading", default=None)
_corrected: ContextVar[set[str]] = ContextVar("corrected")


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


def as_in(version: int | None) -> contextlib.AbstractContextManager[list[str]]:
    """`reading` for the version of the computation that results record; None if they have none."""
    if version is None:
        return reading(is_of_first_version=True)
    faults = [fault for fault, remedy in REMEDIES.items() if version < remedy.since]
    return reading(is_of_first_version=False, faults=faults)


@contextlib.contextmanager
def corrections() -> Iterator[set[str]]:
    """Context manager: yield a set that gets the faults which readers meet and correct."""
    faults: set[str] = set()
    before = _corrected.set(faults)
    try:
        yield faults
    finally:
        _corrected.reset(before)


def tolerates(fault: str) -> bool:
    """Whether this fault, which the data have, must stay uncorrected. The answer is recorded."""
    current = _reading.get()
    if current is None or not (current.is_of_first_version or fault in current.faults):
        _corrected.get(set()).add(fault)
        return False
    if fault not in current.doubts:
        current.doubts.append(fault)
    return True
