"""Reads the binary versions of CIFAR-10 and CIFAR-100 (Krizhevsky 2009).

A record is the class in one byte, or the coarse and the fine class in two, and then 32 x 32 red,
green and blue values, each row by row. The Python versions are pickles, and are never loaded.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import Dataset
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import in_order

_IMAGE_BYTES = 3 * 32 * 32


class _Version(NamedTuple):
    """A data set with one choice of labels.

    - names: the text file with the names of the classes
    - label_bytes, label: how many bytes come before an image, and which of them has the class
    """

    title: str
    train: str
    test: str
    names: str
    classes: int
    label_bytes: int
    label: int


_TEN = _Version("CIFAR-10", "data_batch_*.bin", "test_batch.bin", "batches.meta.txt", 10, 1, 0)
_FINE = _Version("CIFAR-100", "train.bin", "test.bin", "fine_label_names.txt", 100, 2, 1)
_COARSE = _FINE._replace(names="coarse_label_names.txt", classes=20, label=0)


def is_cifar_folder(folder: Path) -> bool:
    """Whether a folder, or the one that CIFAR's archive has created in it, has CIFAR's files."""
    return bool(_binary(folder) or _pickled(folder))


def files_in(reading: Reading, folder: Path) -> tuple[_Version, list[Path], Path, list[Path]]:
    """The data set in a folder: its training files, test file and any names. Raises UsageError."""
    versions = _binary(folder)
    if not versions and (title := _pickled(folder)):
        raise reading.refused(
            f"expected the binary version of {title}; this is the Python version, whose pickles "
            "are never loaded, since they can run code. Download "
            f"https://www.cs.toronto.edu/~kriz/{title.lower()}-binary.tar.gz and unpack it here"
        )
    reading.require(versions, f"expected {_TEN.train} and {_TEN.test}, or train.bin and test.bin")
    places = " or ".join(map(str, versions))
    reading.require(len(versions) == 1, f"expected one data set; name {places}")
    ((place, version),) = versions.items()
    if reading.settings.cifar_labels == "coarse":
        if version == _TEN:
            allowed = "expected 'fine', since CIFAR-10 has no other classes"
            raise reading.settings.refusal("cifar_labels", allowed)
        version = _COARSE
    test = place / version.test
    reading.require(test.is_file(), f"expected {version.test} beside {version.train}")
    train = sorted(place.glob(version.train), key=lambda path: in_order(path.name))
    return version, train, test, list(place.glob(version.names))


def load(reading: Reading, folder: Path, seed: int) -> Dataset:
    """The data set, with its images as uint8. Large files stay on disk. Raises UsageError."""
    version, train, test, named = files_in(reading, folder)
    parts = [_part(reading, version, train), _part(reading, version, [test])]
    if parts[0].x.size < lazy_rows.LEAST_MAPPED_BYTES:
        parts = [part._replace(x=part.x[:]) for part in parts]
    lines = [line for path in named for line in path.read_text("utf-8-sig", "replace").splitlines()]
    names = [*filter(None, map(str.strip, lines))]
    allowed = f"expected the names of {version.classes} classes in {version.names}"
    reading.require(not named or len(names) == version.classes, f"{allowed}; it has {len(names)}")
    source = f"{version.title} from {', '.join(path.name for path in (*train, test))}"
    meaning = Meaning(version.classes, names, source=[source], further={"is_benchmark": True})
    return assemble(reading, parts, meaning, seed)


def _places(folder: Path) -> list[Path]:
    return [folder, *sorted(folder.glob("cifar-*/"))]


def _binary(folder: Path) -> dict[Path, _Version]:
    versions = {}
    for place in _places(folder):
        if any(place.glob(_TEN.train)):
            versions[place] = _TEN
        elif (place / _FINE.train).is_file() and _has_hundred(place):
            versions[place] = _FINE
    return versions


def _has_hundred(place: Path) -> bool:
    """Files of tokens have the same names, but hardly ever both a whole number of records."""
    paths = place / _FINE.train, place / _FINE.test
    sizes = [path.stat().st_size if path.is_file() else 0 for path in paths]
    have_records = all(size and not size % (_FINE.label_bytes + _IMAGE_BYTES) for size in sizes)
    return have_records or any(place.glob("*_label_names.txt"))


def _pickled(folder: Path) -> str:
    """The title of the data set whose Python version is in a folder; '' if there is none."""
    for place in _places(folder):
        if (place / "data_batch_1").is_file():
            return _TEN.title
        if all((place / name).is_file() for name in ("train", "test", "meta")):
            return _FINE.title
    return ""


def _part(reading: Reading, version: _Version, paths: Sequence[Path]) -> Part:
    """The lazy images of some files, and their classes."""
    record_bytes = version.label_bytes + _IMAGE_BYTES
    images = []
    classes = []
    for path in paths:
        try:
            records = np.asarray(np.memmap(path, np.uint8, "r")).reshape(-1, record_bytes)
        except (OSError, ValueError) as error:
            allowed = f"expected whole records of {record_bytes} bytes in {path.name}"
            raise reading.refused(f"{allowed} ({error})") from error
        y = records[:, version.label].astype(np.int64)
        largest = f"record {y.argmax() + 1} has {y.max()}"
        allowed = f"expected classes below {version.classes} in {path.name}; {largest}"
        reading.require(y.max() < version.classes, allowed)
        images.append(lazy_rows.fixed(records[:, -_IMAGE_BYTES:].reshape(-1, 3, 32, 32)))
        classes.append(y)
    return Part(lazy_rows.joined(images), np.concatenate(classes))
