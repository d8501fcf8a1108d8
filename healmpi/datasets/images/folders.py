"""Reads a folder of images, whose subfolders are the classes (layout.py)."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import MOST_CLASSES, Dataset
from healmpi.datasets.images import decoding, layout
from healmpi.datasets.reading import Reading
from healmpi.datasets.summaries import left_out
from healmpi.datasets.user_files import numbered


def pictures_in(reading: Reading, root: Path) -> tuple[list[layout.Picture], Sequence[str]]:
    """The images that are used, and the names of all other files. Raises UsageError."""
    try:
        return layout.pictures(root, reading.settings.layout)
    except ValueError as error:
        raise reading.refused(str(error)) from error
    except OSError as error:
        raise reading.refused(f"expected readable folders ({error})") from error


def load(reading: Reading, root: Path, seed: int) -> Dataset:
    """The data set of the images below a folder. Raises UsageError."""
    pictures, left = pictures_in(reading, root)
    labels, y = numbered([picture.label for picture in pictures])
    count = f"only {labels[0]}" if len(labels) == 1 else len(labels)
    allowed = f"expected a folder for each of 2 to {MOST_CLASSES} classes; it has {count}"
    reading.require(2 <= len(labels) <= MOST_CLASSES, allowed)
    names, owners = numbered([picture.owner for picture in pictures])
    is_test = np.array([picture.part in ("test", "val") for picture in pictures])
    pixels, changes = decoding.pixels(
        [root.joinpath(*picture.path) for picture in pictures],
        lambda index: "/".join(pictures[index].path),
        reading.settings.image_size,
        reading.refused,
    )
    part = Part(pixels, y, is_test=is_test if is_test.any() else None)
    meaning = Meaning(len(labels), labels, source=(changes, left_out(left, 3)))
    if any(names):
        part = part._replace(owners=owners)
        meaning = replace(meaning, owners=names)
    return assemble(reading, [part], meaning, seed)
