"""What the readers of images have in common."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserData
from healmpi.plugins.finding import path_of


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

    def require_classes(self) -> None:
        """Raise UsageError if the task needs other targets than classes."""
        self.require(
            self.wanted not in (NUMBERS, FLAGS, TOKENS),
            "expected task.name = 'classification', since each of these images has one class",
        )
