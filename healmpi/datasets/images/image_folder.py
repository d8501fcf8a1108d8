"""Reads a folder of images, whose subfolders are the classes (layout.py)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import numpy as np

from healmpi.datasets.data import MOST_CLASSES, Dataset, split, test_fraction_option
from healmpi.datasets.images import decoding, layout
from healmpi.datasets.images.base import ImageData
from healmpi.datasets.user_files import folder_option, in_order
from healmpi.settings import Section, UsageError, option, plural

_SHOWN = 3  # number of files that are named as left out


class ImageFolder(ImageData):
    """Image files in a folder for each class."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'images'."""

        title: ClassVar[str] = "data"
        folder: str = folder_option()
        layout: str = option(
            "",
            "'images': what the levels of subfolders stand for, apart from train and test. Empty: "
            "'class'; several folders within a class are then rejected.",
            choices=("", *layout.LAYOUTS),
        )
        image_size: tuple[int, ...] = decoding.image_size_option()
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "images"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Decode the images, or check them if they are too many to keep."""
        self.require_classes()
        found, left = self._pictures()
        y, labels = _numbered([one.label for one in found])
        self.require(
            2 <= len(labels) <= MOST_CLASSES,
            f"expected a folder for each of 2 to {MOST_CLASSES} classes; it has "
            f"{f'only {labels[0]}' if len(labels) == 1 else len(labels)}",
        )
        owners, names = _numbered([one.owner for one in found])
        root = self.root()
        x, said = decoding.pixels(
            [root.joinpath(*one.path) for one in found],
            lambda index: "/".join(found[index].path),
            self.settings.image_size,
            self.refused,
        )
        is_test = np.array([one.part in ("test", "val") for one in found])
        more = f" and {plural(len(left) - _SHOWN, 'other file')}" if len(left) > _SHOWN else ""
        left_out = f"left out: {', '.join(left[:_SHOWN])}{more}" if left else ""
        data = split(
            *(self.name, x, y, len(labels), self.settings.test_fraction, seed, labels),
            source="; ".join(filter(None, (said, left_out))),
            owners=owners if any(names) else None,
            owner_names=names,
            is_test=is_test if is_test.any() else None,
        )
        return decoding.read_once(data)

    def files(self) -> tuple[Path, ...]:
        """The images; none if the folder has no usable layout. `load` then reports the reason."""
        root = self.root()
        try:
            return tuple(root.joinpath(*one.path) for one in self._pictures()[0])
        except UsageError:
            return ()

    def samples(self) -> int:
        """The number of images; 0 if the folder cannot be used. `load` then reports the reason."""
        try:
            return len(self._pictures()[0])
        except UsageError:
            return 0

    def _pictures(self) -> tuple[list[layout.Picture], list[str]]:
        root = self.root()
        try:
            return layout.pictures(root, self.settings.layout)
        except ValueError as error:
            raise self.refused(str(error)) from error
        except OSError as error:
            raise self.refused(f"expected readable folders ({error})") from error


def _numbered(names: Sequence[str]) -> tuple[np.ndarray, tuple[str, ...]]:
    """The number of each name, int64, and the distinct names in that order."""
    distinct = sorted({*names}, key=lambda name: (in_order(name), name))
    numbers = {name: number for number, name in enumerate(distinct)}
    return np.array([numbers[name] for name in names], np.int64), tuple(distinct)
