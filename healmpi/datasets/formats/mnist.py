"""MNIST and Fashion-MNIST: four files in MNIST's format, and the digits shipped with healmpi."""

import importlib.resources
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import ClassVar

import numpy as np

from healmpi.datasets.data import Data, Dataset, split, test_fraction_option
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import folder_option
from healmpi.plugins.finding import path_of
from healmpi.settings import Section, option

_DIGITS = 10
_NO_FOLDER = (
    "expected an existing folder with the four idx files; Debian's package dataset-fashion-mnist "
    "has those of 'fashion-mnist', and 'mnist10k' needs none"
)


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
        images, labels = _embedded_digits()
        fraction = self.settings.test_fraction
        return split(self.name, images, labels, _DIGITS, fraction, seed, is_benchmark=True)

    def samples(self) -> int:
        """The number of training samples with the default test set."""
        return 9_000


@cache
def _embedded_digits() -> tuple[np.ndarray, np.ndarray]:
    """Images and labels, 8 MB. They are kept, since unpacking them is much of a short run."""
    stored = importlib.resources.files("healmpi").joinpath("data", "mnist10k.npz")
    with stored.open("rb") as packed, np.load(packed) as arrays:
        images, labels = arrays["images"], arrays["labels"].astype(np.int64)
    images.flags.writeable = labels.flags.writeable = False
    return images, labels


class _IdxFolder(Data):
    """A data set in four idx files, plain or gzipped. It has a test set, so the seed is unused.

    - debian_folder: folder of Debian's package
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
    torchvision_folder: ClassVar[str]
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Load the images as uint8."""
        from healmpi.datasets.images import idx

        refused = partial(self.settings.refusal, "folder")
        return idx.load(Reading.of(self, self.name, self.settings, refused), self.files(), seed)

    def files(self) -> tuple[Path, ...]:
        """The four files."""
        from healmpi.datasets.images import idx

        folder = path_of(self.settings.folder or self.debian_folder)
        if not folder.is_dir():
            raise self.settings.refusal("folder", _NO_FOLDER)
        return idx.find(self.settings, folder, (f"{self.torchvision_folder}/raw", self.name))

    def samples(self) -> int:
        """The number of training samples; both data sets have 60,000."""
        return self.settings.train_samples or 60_000


class Mnist(_IdxFolder):
    """MNIST, handwritten digits, from its own four files in `folder`."""

    name: ClassVar[str] = "mnist"
    debian_folder: ClassVar[str] = "/usr/share/datasets/mnist"
    torchvision_folder: ClassVar[str] = "MNIST"


class FashionMnist(_IdxFolder):
    """Fashion-MNIST, pieces of clothing, from its four files in `folder`."""

    name: ClassVar[str] = "fashion-mnist"
    debian_folder: ClassVar[str] = "/usr/share/datasets/fashion-mnist"
    torchvision_folder: ClassVar[str] = "FashionMNIST"
