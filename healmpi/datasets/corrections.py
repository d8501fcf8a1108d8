"""The corrections of how data are read, and which of them some data need.

Most changes show in the numbers of samples, features and classes, which each run records. These
do not, so a reader calls `record` where one makes a difference.
"""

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
CLASS_NUMBERS = Correction(4, "classes are matched by their names")
DEEP_COLOUR = Correction(6, "images keep all 16 bits")
COPIES = Correction(11, "copies of a sample lie on one side of the split")
LATE_KEYS = Correction(11, "keys that the first record lacks are the last columns")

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


def record(correction: Correction, is_needed: object = True) -> None:
    """Record that the data which are being read need this correction."""
    for made in _recordings.get() if is_needed else ():
        made.add(correction)
