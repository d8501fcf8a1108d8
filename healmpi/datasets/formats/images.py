"""Data sets of images that have one class each: folders of classes, and CIFAR."""

from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from healmpi.datasets.data import Dataset, test_fraction_option
from healmpi.datasets.formats.options import image_size_option
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserData, folder_option
from healmpi.plugins.finding import path_of
from healmpi.settings import Section, UsageError, option


class ImageData(UserData):
    """Base class of data sets in which each image has one class."""

    images: ClassVar[bool] = True
    model: ClassVar[str] = "cnn"

    def root(self) -> Path:
        """The folder. Raises UsageError if it does not exist."""
        folder = path_of(self.settings.folder)
        if not self.settings.folder or not folder.is_dir():
            raise self.settings.refusal("folder", "expected an existing folder")
        return folder

    def reading(self) -> Reading:
        """Raises UsageError if the task needs other targets than classes."""
        if self.wanted in (NUMBERS, FLAGS, TOKENS):
            why = "since each of these images has one class"
            raise self.refused(f"expected task.name = 'classification', {why}")
        return super().reading()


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
            choices=("", "class", "owner/class", "class/owner"),
        )
        image_size: tuple[int, ...] = image_size_option()
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "images"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Decode the images, or check them if they are too many to keep."""
        from healmpi.datasets.images import folders

        return folders.load(self.reading(), self.root(), seed)

    def files(self) -> tuple[Path, ...]:
        """The images; none if the folder has no usable layout. `load` then reports the reason."""
        from healmpi.datasets.images import folders

        root = self.root()
        try:
            pictures, _ = folders.pictures_in(self.reading(), root)
        except UsageError:
            return ()
        return tuple(root.joinpath(*picture.path) for picture in pictures)

    def samples(self) -> int:
        """The number of images; 0 if the folder cannot be used."""
        exists = self.settings.folder and path_of(self.settings.folder).is_dir()
        return len(self.files()) if exists else 0


class Cifar(ImageData):
    """CIFAR-10 or CIFAR-100, from a folder with their binary files."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'cifar'."""

        title: ClassVar[str] = "data"
        folder: str = folder_option()
        cifar_labels: str = option(
            "fine",
            "'cifar': the 100 'fine' classes of CIFAR-100, or its 20 'coarse' ones.",
            choices=("fine", "coarse"),
        )

    name: ClassVar[str] = "cifar"
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Map the images, uint8. The files have a test part, so the seed has no effect."""
        from healmpi.datasets.images import cifar

        return cifar.load(self.reading(), self.root(), seed)

    def files(self) -> tuple[Path, ...]:
        """The files; none if the folder has others. `load` then reports the reason."""
        from healmpi.datasets.images import cifar

        root = self.root()
        try:
            _, train, test, names = cifar.files_in(self.reading(), root)
        except UsageError:
            return ()
        return *train, test, *names

    def samples(self) -> int:
        """The number of training samples of both data sets."""
        return 50_000
