"""Reads the binary versions of CIFAR-10 and CIFAR-100 (Krizhevsky 2009).

A record is the class in one byte, or the coarse and the fine class in two, and then 32 x 32 red,
green and blue values, each row by row. The Python versions are pickles, and are never loaded.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset, dataset
from healmpi.datasets.images.base import ImageData
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.user_files import folder_option, in_order
from healmpi.settings import Section, UsageError, option

_SHAPE, _VALUES = (3, 32, 32), 3072

FINE, COARSE = "fine", "coarse"


class _Version(NamedTuple):
    """The files of a data set. labels: for each byte of a class, its kind, count and text file."""

    title: str
    train: str
    test: str
    labels: tuple[tuple[str, int, str], ...]


_TEN = _Version("CIFAR-10", "data_batch_*.bin", "test_batch.bin", ((FINE, 10, "batches.meta.txt"),))
_HUNDRED = _Version(
    "CIFAR-100",
    "train.bin",
    "test.bin",
    ((COARSE, 20, "coarse_label_names.txt"), (FINE, 100, "fine_label_names.txt")),
)


def is_cifar_folder(folder: Path) -> bool:
    """Whether a folder, or the one that CIFAR's archive has created in it, has CIFAR's files."""
    return bool(_binary(folder) or _pickled(folder))


def _places(folder: Path) -> list[Path]:
    return [folder, *sorted(one for one in folder.glob("cifar-*") if one.is_dir())]


def _binary(folder: Path) -> list[tuple[Path, _Version]]:
    found = []
    for place in _places(folder):
        if any(place.glob(_TEN.train)):
            found.append((place, _TEN))
        elif _is_hundred(place):
            found.append((place, _HUNDRED))
    return found


def _is_hundred(place: Path) -> bool:
    """Files of tokens have the same names, but hardly ever both a whole number of records."""
    files = place / _HUNDRED.train, place / _HUNDRED.test
    if files[0].is_file() and any((place / name).is_file() for *_, name in _HUNDRED.labels):
        return True
    sizes = [one.stat().st_size if one.is_file() else 0 for one in files]
    return all(size and size % (_VALUES + 2) == 0 for size in sizes)


def _pickled(folder: Path) -> _Version | None:
    for place in _places(folder):
        if (place / "data_batch_1").is_file():
            return _TEN
        if all((place / name).is_file() for name in ("train", "test", "meta")):
            return _HUNDRED
    return None


class Cifar(ImageData):
    """CIFAR-10 or CIFAR-100, from a folder with their binary files."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'cifar'."""

        title: ClassVar[str] = "data"
        folder: str = folder_option()
        cifar_labels: str = option(
            FINE,
            "'cifar': the 100 'fine' classes of CIFAR-100, or its 20 'coarse' ones.",
            choices=(FINE, COARSE),
        )

    name: ClassVar[str] = "cifar"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Map the images, uint8. The files have a test part, so the seed has no effect."""
        self.require_classes()
        version, train, test, names = self._found()
        byte = self._byte(version)
        classes = version.labels[byte][1]
        parts = [self._records(path, version, byte) for path in (*train, test)]
        train_x = lazy_rows.joined([x for x, _ in parts[:-1]])
        train_y = np.concatenate([y for _, y in parts[:-1]])
        test_x, test_y = parts[-1]
        labels = self._names(names, classes) if names else ()
        source = f"{version.title} from {', '.join(path.name for path in (*train, test))}"
        if train_x.size < lazy_rows.LEAST_MAPPED_BYTES:
            train_x, test_x = train_x[:], test_x[:]
        data = dataset(self.name, train_x, train_y, test_x, test_y, classes, labels, source)
        return data.with_scaling() if data.is_lazy else data

    def files(self) -> tuple[Path, ...]:
        """The files; none if the folder has others. `load` then reports the reason."""
        self.root()
        try:
            _, train, test, names = self._found()
        except UsageError:
            return ()
        return *train, test, *([names] if names else [])

    def samples(self) -> int:
        """The number of training samples of both data sets."""
        return 50_000

    def _found(self) -> tuple[_Version, list[Path], Path, Path | None]:
        """The data set, its training files, its test file, and the file with its classes' names."""
        folder = self.root()
        found = _binary(folder)
        if not found and (pickled := _pickled(folder)):
            raise self.refused(
                f"expected the binary version of {pickled.title}; this is the Python version, whose "
                "pickles are never loaded, since they can run code. Download "
                f"https://www.cs.toronto.edu/~kriz/{pickled.title.lower()}-binary.tar.gz and unpack "
                "it in this folder"
            )
        self.require(found, f"expected {_TEN.train} and {_TEN.test}, or train.bin and test.bin")
        several = " or ".join(str(place) for place, _ in found)
        self.require(len(found) == 1, f"expected one data set; name {several}")
        place, version = found[0]
        test, names = place / version.test, place / version.labels[self._byte(version)][2]
        self.require(test.is_file(), f"expected {version.test} beside {version.train}")
        train = sorted(place.glob(version.train), key=lambda path: in_order(path.name))
        return version, train, test, names if names.is_file() else None

    def _byte(self, version: _Version) -> int:
        """The position of the class in a record."""
        kinds = [kind for kind, *_ in version.labels]
        if self.settings.cifar_labels not in kinds:
            allowed = f"expected {FINE!r}, since {version.title} has no other classes"
            raise self.settings.refusal("cifar_labels", allowed)
        return kinds.index(self.settings.cifar_labels)

    def _records(self, path: Path, version: _Version, byte: int) -> tuple[Samples, np.ndarray]:
        """The images of a file, and their classes."""
        first, classes = len(version.labels), version.labels[byte][1]
        try:
            size = path.stat().st_size
            self.require(
                size and size % (first + _VALUES) == 0,
                f"expected records of {first + _VALUES} bytes in {path.name}; it has {size} bytes, "
                "so it may be incomplete",
            )
            records = np.asarray(np.memmap(path, np.uint8, "r")).reshape(-1, first + _VALUES)
        except OSError as error:
            raise self.refused(f"expected readable files ({error})") from error
        y = records[:, byte].astype(np.int64)
        self.require(
            y.max() < classes,
            f"expected classes below {classes} in {path.name}; record {y.argmax() + 1} has {y.max()}",
        )
        return lazy_rows.fixed(records[:, first:].reshape(-1, *_SHAPE)), y

    def _names(self, path: Path, classes: int) -> tuple[str, ...]:
        lines = path.read_text("utf-8-sig", "replace").splitlines()
        names = tuple(filter(None, map(str.strip, lines)))
        allowed = f"expected the names of {classes} classes in {path.name}; it has {len(names)}"
        self.require(len(names) == classes, allowed)
        return names
