"""Reads a folder of images, whose subfolders are the classes (layout.py)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from healmpi.datasets.assembly import assemble
from healmpi.datasets.columns import OWNER, PART, Columns, X, Y
from healmpi.datasets.data import MOST_CLASSES, Dataset
from healmpi.datasets.images import decoding, layout
from healmpi.datasets.images.layout import Picture
from healmpi.datasets.phrases import left_out
from healmpi.datasets.plan import TEST, TRAIN, Classes, Coding, Owners, Plan, Planned, WholeSamples
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import in_order
from healmpi.settings import plural

_SHOWN = 3  # number of files that are named as left out

_PARTS = Coding.of(PART, {False: TRAIN, True: TEST})


def pictures_in(reading: Reading, root: Path) -> tuple[list[Picture], list[str]]:
    """The images that are used, and the names of all other files. Raises UsageError."""
    try:
        return layout.pictures(root, reading.settings.layout)
    except ValueError as error:
        raise reading.refused(str(error)) from error
    except OSError as error:
        raise reading.refused(f"expected readable folders ({error})") from error


def load(reading: Reading, root: Path, seed: int) -> Dataset:
    """The data set of the images below a folder. Raises UsageError."""
    return decoding.read_once(assemble(reading, _planned(reading, root), seed))


def _planned(reading: Reading, root: Path) -> Planned:
    pictures, left = pictures_in(reading, root)
    labels = [picture.label for picture in pictures]
    owners = [picture.owner for picture in pictures]
    is_test = np.array([picture.part in ("test", "val") for picture in pictures])
    classes = _classes(reading, labels)
    pixels, changes = decoding.pixels(
        [root.joinpath(*picture.path) for picture in pictures],
        lambda index: "/".join(pictures[index].path),
        reading.settings.image_size,
        reading.refused,
    )
    plan = Plan(
        inputs=WholeSamples(),
        targets=classes,
        split=_PARTS if is_test.any() else reading.settings.test_fraction,
        owners=_owners(owners),
        description=(changes, _first_left_out(left)),
    )
    columns = Columns({X: pixels, Y: np.array(labels), OWNER: np.array(owners), PART: is_test})
    return Planned(plan, [columns])


def _classes(reading: Reading, labels: Sequence[str]) -> Classes:
    """Each folder is a class, however few images it has."""
    names = _distinct(labels)
    count = f"only {names[0]}" if len(names) == 1 else len(names)
    reading.require(
        2 <= len(names) <= MOST_CLASSES,
        f"expected a folder for each of 2 to {MOST_CLASSES} classes; it has {count}",
    )
    return Classes(Coding.counting(Y, names), len(names), names)


def _owners(owners: Sequence[str]) -> Owners | None:
    names = _distinct(owners)
    return Owners(Coding.counting(OWNER, names), names) if any(names) else None


def _distinct(names: Sequence[str]) -> tuple[str, ...]:
    """The different names, sorted as people do."""
    return tuple(sorted(set(names), key=lambda name: (in_order(name), name)))


def _first_left_out(names: Sequence[str]) -> str:
    shown = left_out(names[:_SHOWN])
    others = len(names) - _SHOWN
    return f"{shown} and {plural(others, 'other file')}" if others > 0 else shown
