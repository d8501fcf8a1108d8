"""Reads the binary versions of CIFAR-10 and CIFAR-100 (Krizhevsky 2009).

A record is the class in one byte, or the coarse and the fine class in two, and then 32 x 32 red,
green and blue values, each row by row. The Python versions are pickles, and are never loaded.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.assembly import assemble
from healmpi.datasets.columns import Columns, X, Y
from healmpi.datasets.data import Dataset
from healmpi.datasets.plan import Classes, Coding, Plan, Planned, WholeSamples
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import in_order

_SHAPE = (3, 32, 32)
_IMAGE_BYTES = math.prod(_SHAPE)

FINE = "fine"
COARSE = "coarse"


class _Label(NamedTuple):
    """A byte of each record, its number of classes, and the text file with their names."""

    byte: int
    classes: int
    names_file: str


class _Version(NamedTuple):
    """The files of a data set. labels: by the values of `data.cifar_labels`."""

    title: str
    train: str
    test: str
    labels: Mapping[str, _Label]

    @property
    def record_bytes(self) -> int:
        return len(self.labels) + _IMAGE_BYTES


_TEN = _Version(
    title="CIFAR-10",
    train="data_batch_*.bin",
    test="test_batch.bin",
    labels={FINE: _Label(byte=0, classes=10, names_file="batches.meta.txt")},
)
_HUNDRED = _Version(
    title="CIFAR-100",
    train="train.bin",
    test="test.bin",
    labels={
        COARSE: _Label(byte=0, classes=20, names_file="coarse_label_names.txt"),
        FINE: _Label(byte=1, classes=100, names_file="fine_label_names.txt"),
    },
)


class CifarFiles(NamedTuple):
    """The files in a folder. label: the chosen one; names: its text file, if that exists."""

    version: _Version
    label: _Label
    train: Sequence[Path]
    test: Path
    names: Path | None

    @property
    def paths(self) -> tuple[Path, ...]:
        """All files that are read."""
        return tuple(filter(None, (*self.train, self.test, self.names)))


# Find the files.


def is_cifar_folder(folder: Path) -> bool:
    """Whether a folder, or the one that CIFAR's archive has created in it, has CIFAR's files."""
    return bool(_binary(folder) or _pickled(folder))


def files_in(reading: Reading, folder: Path) -> CifarFiles:
    """The files of the one data set in a folder. Raises UsageError."""
    place, version = _only_binary(reading, folder)
    label = version.labels.get(reading.settings.cifar_labels)
    if label is None:
        allowed = f"expected {FINE!r}, since {version.title} has no other classes"
        raise reading.settings.refusal("cifar_labels", allowed)
    test = place / version.test
    reading.require(test.is_file(), f"expected {version.test} beside {version.train}")
    train = sorted(place.glob(version.train), key=lambda path: in_order(path.name))
    names = place / label.names_file
    return CifarFiles(version, label, train, test, names if names.is_file() else None)


def _only_binary(reading: Reading, folder: Path) -> tuple[Path, _Version]:
    versions = _binary(folder)
    if not versions and (pickled := _pickled(folder)):
        raise reading.refused(
            f"expected the binary version of {pickled.title}; this is the Python version, whose "
            "pickles are never loaded, since they can run code. Download "
            f"https://www.cs.toronto.edu/~kriz/{pickled.title.lower()}-binary.tar.gz and unpack "
            "it in this folder"
        )
    reading.require(versions, f"expected {_TEN.train} and {_TEN.test}, or train.bin and test.bin")
    places = " or ".join(str(place) for place, _ in versions)
    reading.require(len(versions) == 1, f"expected one data set; name {places}")
    return versions[0]


def _places(folder: Path) -> list[Path]:
    return [folder, *sorted(path for path in folder.glob("cifar-*") if path.is_dir())]


def _binary(folder: Path) -> list[tuple[Path, _Version]]:
    versions = []
    for place in _places(folder):
        if any(place.glob(_TEN.train)):
            versions.append((place, _TEN))
        elif _is_hundred(place):
            versions.append((place, _HUNDRED))
    return versions


def _is_hundred(place: Path) -> bool:
    """Files of tokens have the same names, but hardly ever both a whole number of records."""
    train = place / _HUNDRED.train
    test = place / _HUNDRED.test
    names_files = [place / label.names_file for label in _HUNDRED.labels.values()]
    if train.is_file() and any(path.is_file() for path in names_files):
        return True
    sizes = [path.stat().st_size if path.is_file() else 0 for path in (train, test)]
    return all(size and size % _HUNDRED.record_bytes == 0 for size in sizes)


def _pickled(folder: Path) -> _Version | None:
    for place in _places(folder):
        if (place / "data_batch_1").is_file():
            return _TEN
        if all((place / name).is_file() for name in ("train", "test", "meta")):
            return _HUNDRED
    return None


# Read them.


def load(reading: Reading, folder: Path, seed: int) -> Dataset:
    """The data set, with its images as uint8. Large files stay on disk. Raises UsageError."""
    files = files_in(reading, folder)
    train = _columns(reading, files, files.train)
    test = _columns(reading, files, [files.test])
    if train[X].size < lazy_rows.LEAST_MAPPED_BYTES:
        train = _in_memory(train)
        test = _in_memory(test)

    count = files.label.classes
    names = _class_names(reading, files.names, count) if files.names else ()
    sources = ", ".join(path.name for path in (*files.train, files.test))
    plan = Plan(
        inputs=WholeSamples(),
        targets=Classes(Coding.counting(Y, range(count)), count, names),
        split=None,
        description=(f"{files.version.title} from {sources}",),
    )
    return assemble(reading, Planned(plan, [train, test]), seed)


def _columns(reading: Reading, files: CifarFiles, paths: Sequence[Path]) -> Columns:
    """The lazy images of some of the files, and their classes."""
    label = files.label
    images = []
    classes = []
    for path in paths:
        records = _records(reading, path, files.version.record_bytes)
        y = records[:, label.byte].astype(np.int64)
        reading.require(
            y.max() < label.classes,
            f"expected classes below {label.classes} in {path.name}; record {y.argmax() + 1} has "
            f"{y.max()}",
        )
        images.append(lazy_rows.fixed(records[:, -_IMAGE_BYTES:].reshape(-1, *_SHAPE)))
        classes.append(y)
    return Columns({X: lazy_rows.joined(images), Y: np.concatenate(classes)})


def _in_memory(columns: Columns) -> Columns:
    return columns.adding({X: columns[X][:]})


def _records(reading: Reading, path: Path, record_bytes: int) -> np.ndarray:
    """A file as a memory map: uint8 [records, record_bytes]."""
    try:
        size = path.stat().st_size
        reading.require(
            size and size % record_bytes == 0,
            f"expected records of {record_bytes} bytes in {path.name}; it has {size} bytes, "
            "so it may be incomplete",
        )
        return np.asarray(np.memmap(path, np.uint8, "r")).reshape(-1, record_bytes)
    except OSError as error:
        raise reading.refused(f"expected readable files ({error})") from error


def _class_names(reading: Reading, path: Path, classes: int) -> tuple[str, ...]:
    lines = path.read_text("utf-8-sig", "replace").splitlines()
    names = tuple(filter(None, map(str.strip, lines)))
    allowed = f"expected the names of {classes} classes in {path.name}; it has {len(names)}"
    reading.require(len(names) == classes, allowed)
    return names
