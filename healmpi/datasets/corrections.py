"""The corrections of how data are read, and which of them some data need.

A reader calls `record` where a correction makes a difference, and only there. A run from before
that correction has trained on other features, classes or samples than the readers give now.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import NamedTuple


class Correction(NamedTuple):
    """A change of how data are read.

    - since: the first version of the computation that has it, see runs/computation.py
    - text: what is different from then on
    """

    since: int
    text: str


OVERLAPS = Correction(3, "test samples do not overlap training samples")
IGNORED_LABEL = Correction(3, "the label -100 is no class")
EXTRAS = Correction(3, "masks, token types and positions are read")
END_TOKEN = Correction(3, "the end token is no padding")
DIFFERENT_TEXTS = Correction(3, "a column whose texts nearly all differ is left out")
SENTENCES = Correction(3, "a column of sentences is tokenized")
CLASS_NUMBERS = Correction(4, "classes are matched by their names")
OTHER_FORMATS = Correction(6, "the files of all owners are read, whatever their format")
CATEGORIES = Correction(6, "categories that consist of digits stay categories")
TABLE_OPTIONS = Correction(6, "all options of a table apply, and each file has its own notation")
TABLE_LOG = Correction(6, "the log of a table says which files belong to it")
KEY_ORDER = Correction(6, "the columns have the order of the keys in the records")
DEEP_COLOUR = Correction(6, "images keep all 16 bits")
IMAGE_FOLDERS = Correction(6, "folders of images that are named like parts are classes or owners")
ROW_NUMBERS = Correction(9, "a column of row numbers is left out")


class MatchedClasses(str):
    """The note on data that have needed CLASS_NUMBERS.

    Datasets are aligned when they are given, which can be before a recording starts.
    """

    __slots__ = ()


_recordings: ContextVar[tuple[set[Correction], ...]] = ContextVar("recordings", default=())


@contextlib.contextmanager
def recording() -> Iterator[set[Correction]]:
    """Context manager: yield a set that gets the corrections which readers make."""
    made: set[Correction] = set()
    before = _recordings.set((*_recordings.get(), made))
    try:
        yield made
    finally:
        _recordings.reset(before)


def record(correction: Correction) -> None:
    """Record that the data which are being read need this correction."""
    for made in _recordings.get():
        made.add(correction)
