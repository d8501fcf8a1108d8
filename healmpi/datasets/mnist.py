"""MNIST and Fashion-MNIST: four files in MNIST's format, and the digits shipped with healmpi.

Source: the idx format as described by MNIST's authors: big-endian, a magic number 0x0000 08
<dimensions>, the sizes as 32-bit numbers, then the bytes. Both common names of the files are
accepted, train-images-idx3-ubyte and train-images.idx3-ubyte. The files may also be in
torchvision's folder ROOT/MNIST/raw.
"""

from __future__ import annotations

import gzip
import importlib.resources
import math
import struct
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import numpy as np

from healmpi.datasets.data import (
    Data,
    Dataset,
    dataset,
    path_of,
    split,
    test_fraction_option,
)
from healmpi.datasets.user_files import folder_option
from healmpi.settings import Section, UsageError, option

IDX_NAMES = (
    "train-images-idx3-ubyte",
    "train-labels-idx1-ubyte",
    "t10k-images-idx3-ubyte",
    "t10k-labels-idx1-ubyte",
)

_CLASSES = 10

_SHOWN = 8  # number of file names in an error message


class Mnist10k(Data):
    """10,000 of MNIST's handwritten digits, shipped with healmpi."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'mnist10k'."""

        title: ClassVar[str] = "data"
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "mnist10k"
    images: ClassVar[bool] = True
    model: ClassVar[str] = "lenet5"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Load the first images of the training set (data/README.md) as uint8."""
        stored = importlib.resources.files("healmpi").joinpath("data", "mnist10k.npz")
        with stored.open("rb") as packed, np.load(packed) as arrays:
            images, labels = arrays["images"], arrays["labels"].astype(np.int64)
        return split(self.name, images, labels, _CLASSES, self.settings.test_fraction, seed)

    def samples(self) -> int:
        """The number of training samples with the default test set."""
        return 9_000


class _IdxFolder(Data):
    """A data set in four idx files, plain or gzipped. It has a test set, so the seed is unused.

    - debian_folder: folder of Debian's package
    - advice: what the user can do if that folder does not exist
    - torchvision_folder: name of the folder that torchvision creates
    """

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'mnist' and 'fashion-mnist'."""

        title: ClassVar[str] = "data"
        folder: str = folder_option()
        train_samples: int = option(
            0,
            "'mnist', 'fashion-mnist': use only this number of training samples, from the "
            "start of the file. 0: all.",
            low=0,
            high=10_000_000,
        )

    images: ClassVar[bool] = True
    model: ClassVar[str] = "lenet5"
    debian_folder: ClassVar[str]
    advice: ClassVar[str]
    torchvision_folder: ClassVar[str]
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Load the images as uint8."""
        folder = self._folder()
        train_x, train_y, train_file = self._part(folder, *IDX_NAMES[:2])
        test_x, test_y, test_file = self._part(folder, *IDX_NAMES[2:])
        (_, *size), (_, *wanted) = test_x.shape, train_x.shape
        if size != wanted:
            allowed = f"expected images of the same size as in {train_file.name}, {(*wanted,)}"
            raise _file_error(test_file, f"{allowed}, not {(*size,)}")
        taken = self.settings.train_samples or len(train_y)
        if taken > len(train_y):
            raise self.settings.refusal(
                "train_samples", f"at most {len(train_y)}, the number of training samples"
            )
        return dataset(self.name, train_x[:taken], train_y[:taken], test_x, test_y, _CLASSES)

    def files(self) -> tuple[Path, ...]:
        """The four files."""
        folder = self._folder()
        return tuple(self._find(folder, name) for name in IDX_NAMES)

    def samples(self) -> int:
        """The number of training samples; both data sets have 60,000."""
        return self.settings.train_samples or 60_000

    def _folder(self) -> Path:
        if self.settings.folder:
            folder = path_of(self.settings.folder)
            if not folder.is_dir():
                raise self.settings.refusal(
                    "folder", "expected an existing folder with the four idx files"
                )
            return folder
        folder = Path(self.debian_folder)
        if not folder.is_dir():
            raise self.settings.refusal(
                "folder",
                f"the default folder {folder} does not exist; {self.advice}",
            )
        return folder

    def _part(
        self, folder: Path, images_name: str, labels_name: str
    ) -> tuple[np.ndarray, np.ndarray, Path]:
        """Images, uint8 [n, rows, columns]; labels, int64 [n]; and the path of the images."""
        images_file, labels_file = self._find(folder, images_name), self._find(folder, labels_name)
        images, labels = _read_idx(images_file, 3), _read_idx(labels_file, 1)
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
        return images, labels.astype(np.int64), images_file

    def _find(self, folder: Path, name: str) -> Path:
        for place in (folder, folder / "raw", folder / self.torchvision_folder / "raw"):
            for spelling in (name, name.replace("-idx", ".idx")):
                for path in (place / f"{spelling}.gz", place / spelling):
                    if path.is_file():
                        return path
        allowed = (
            f"expected a folder that contains {name} or {name}.gz, directly or in "
            f"{self.torchvision_folder}/raw; {_seen(folder)}"
        )
        raise self.settings.refusal("folder", allowed, str(folder))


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
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return f"it contains {', '.join(names[:_SHOWN])}{more}" if names else "it is empty"


class Mnist(_IdxFolder):
    """MNIST, handwritten digits, from its own four files in `folder`."""

    name: ClassVar[str] = "mnist"
    debian_folder: ClassVar[str] = "/usr/share/datasets/mnist"
    torchvision_folder: ClassVar[str] = "MNIST"
    advice: ClassVar[str] = (
        "set data.folder to the folder with the four idx files of MNIST, or use the built-in 'mnist10k' "
        "or 'fashion-mnist' (from Debian's package dataset-fashion-mnist)"
    )


class FashionMnist(_IdxFolder):
    """Fashion-MNIST, pieces of clothing, from its four files in `folder`."""

    name: ClassVar[str] = "fashion-mnist"
    debian_folder: ClassVar[str] = "/usr/share/datasets/fashion-mnist"
    torchvision_folder: ClassVar[str] = "FashionMNIST"
    advice: ClassVar[str] = (
        "install Debian's package dataset-fashion-mnist, or set data.folder to the folder with the four idx files"
    )


def _read_idx(path: Path, dimensions: int) -> np.ndarray:
    """Read an idx file of unsigned bytes: read-only uint8 array with `dimensions` axes."""
    content = _content(path)
    head, magic = 4 + 4 * dimensions, bytes((0, 0, 8, dimensions)).hex()
    if (begin := content[:4].hex()) != magic:
        allowed = f"expected an idx file that begins with the bytes {magic}, not with {begin or 'nothing'}"
        raise _file_error(path, allowed)
    if len(content) < head:
        allowed = f"expected an idx header of {head} bytes, but the file has only {len(content)}"
        raise _file_error(path, allowed)
    shape = struct.unpack_from(f">{dimensions}I", content, 4)
    if len(content) - head != math.prod(shape):
        allowed = f"expected {math.prod(shape)} bytes after the header (for the shape {shape})"
        raise _file_error(path, f"{allowed}, not {len(content) - head}")
    return np.frombuffer(content, np.uint8, offset=head).reshape(shape)


def _content(path: Path) -> bytes:
    try:
        content = path.read_bytes()
        return gzip.decompress(content) if path.suffix == ".gz" else content
    except (OSError, EOFError, zlib.error) as error:
        raise _file_error(path, f"expected a readable, complete file ({error})") from error


def _file_error(path: Path, allowed: str) -> UsageError:
    return UsageError("data file", str(path), allowed)
