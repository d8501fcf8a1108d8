"""Reads the four idx files of MNIST or Fashion-MNIST.

Source: the idx format as described by MNIST's authors: big-endian, a magic number 0x0000 08
<dimensions>, the sizes as 32-bit numbers, then the bytes. Both common names of the files are
accepted, train-images-idx3-ubyte and train-images.idx3-ubyte. The files may also be in
torchvision's folder ROOT/MNIST/raw.
"""

from __future__ import annotations

import gzip
import math
import struct
import zlib
from pathlib import Path
from typing import NamedTuple

import numpy as np

from healmpi.datasets.assembly import assemble
from healmpi.datasets.columns import Columns, X, Y
from healmpi.datasets.data import Dataset
from healmpi.datasets.phrases import first_of
from healmpi.datasets.plan import Classes, Coding, Plan, Planned, WholeSamples
from healmpi.datasets.reading import Reading
from healmpi.settings import Section, UsageError

IDX_NAMES = (
    "train-images-idx3-ubyte",
    "train-labels-idx1-ubyte",
    "t10k-images-idx3-ubyte",
    "t10k-labels-idx1-ubyte",
)

_CLASSES = 10

_SHOWN = 8  # number of file names in an error message


class IdxFiles(NamedTuple):
    """The files with the IDX_NAMES."""

    train_images: Path
    train_labels: Path
    test_images: Path
    test_labels: Path


def files_in(settings: Section, folder: Path, torchvision_folder: str) -> IdxFiles:
    """The files in a folder, or where torchvision puts them below it. Raises UsageError."""
    return IdxFiles(*(_find(settings, folder, torchvision_folder, name) for name in IDX_NAMES))


def _find(settings: Section, folder: Path, torchvision_folder: str, name: str) -> Path:
    for place in (folder, folder / "raw", folder / torchvision_folder / "raw"):
        for spelling in (name, name.replace("-idx", ".idx")):
            for path in (place / f"{spelling}.gz", place / spelling):
                if path.is_file():
                    return path
    allowed = (
        f"expected a folder that contains {name} or {name}.gz, directly or in "
        f"{torchvision_folder}/raw; {_seen(folder)}"
    )
    raise settings.refusal("folder", allowed, str(folder))


def _seen(folder: Path) -> str:
    """Describe the contents of a folder that does not contain the files.

    Raises UsageError if the folder cannot be read.
    """
    try:
        names = sorted(f"{path.name}/" if path.is_dir() else path.name for path in folder.iterdir())
    except OSError as error:
        raise _file_error(
            folder, f"expected a folder that can be read ({error.strerror})"
        ) from error
    return f"it contains {first_of(names, _SHOWN)}" if names else "it is empty"


def load(reading: Reading, files: IdxFiles, seed: int) -> Dataset:
    """The data set, with its images as uint8. Raises UsageError."""
    train = _columns(files.train_images, files.train_labels)
    test = _columns(files.test_images, files.test_labels)
    train_size = train[X].shape[1:]
    test_size = test[X].shape[1:]
    if test_size != train_size:
        allowed = f"expected images of the same size as in {files.train_images.name}, {train_size}"
        raise _file_error(files.test_images, f"{allowed}, not {test_size}")

    taken = reading.settings.train_samples or len(train)
    if taken > len(train):
        allowed = f"at most {len(train)}, the number of training samples"
        raise reading.settings.refusal("train_samples", allowed)
    train = Columns({X: train[X][:taken], Y: train[Y][:taken]})

    classes = Classes(Coding.counting(Y, range(_CLASSES)), _CLASSES)
    plan = Plan(inputs=WholeSamples(), targets=classes, split=None)
    return assemble(reading, Planned(plan, [train, test]), seed)


def _columns(images_file: Path, labels_file: Path) -> Columns:
    """The images of a part, [samples, rows, columns], and their labels."""
    images = _read_idx(images_file, dimensions=3)
    labels = _read_idx(labels_file, dimensions=1)
    if len(images) != len(labels):
        allowed = f"expected {len(images)} labels (one per image in {images_file.name})"
        raise _file_error(labels_file, f"{allowed}, not {len(labels)}")
    if images.size == 0:
        allowed = "expected at least one image of at least one pixel"
        raise _file_error(images_file, f"{allowed}, not the shape {images.shape}")
    if labels.max() >= _CLASSES:
        raise _file_error(
            labels_file, f"expected labels from 0 to {_CLASSES - 1}, not {labels.max()}"
        )
    return Columns({X: images, Y: labels})


def _read_idx(path: Path, dimensions: int) -> np.ndarray:
    """Read an idx file of unsigned bytes: read-only uint8 array with `dimensions` axes."""
    content = _content(path)
    header_bytes = 4 + 4 * dimensions
    magic = bytes((0, 0, 8, dimensions)).hex()
    if (begin := content[:4].hex()) != magic:
        allowed = f"expected an idx file that begins with the bytes {magic}, not with {begin or 'nothing'}"
        raise _file_error(path, allowed)
    if len(content) < header_bytes:
        allowed = (
            f"expected an idx header of {header_bytes} bytes, but the file has only {len(content)}"
        )
        raise _file_error(path, allowed)
    shape = struct.unpack_from(f">{dimensions}I", content, 4)
    if len(content) - header_bytes != math.prod(shape):
        allowed = f"expected {math.prod(shape)} bytes after the header (for the shape {shape})"
        raise _file_error(path, f"{allowed}, not {len(content) - header_bytes}")
    return np.frombuffer(content, np.uint8, offset=header_bytes).reshape(shape)


def _content(path: Path) -> bytes:
    try:
        content = path.read_bytes()
        return gzip.decompress(content) if path.suffix == ".gz" else content
    except (OSError, EOFError, zlib.error) as error:
        raise _file_error(path, f"expected a readable, complete file ({error})") from error


def _file_error(path: Path, allowed: str) -> UsageError:
    return UsageError("data file", str(path), allowed)
