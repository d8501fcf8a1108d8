"""The data sets of the LEAF benchmark (Caldas et al. 2018), in which users own the samples."""

from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from healmpi.datasets.data import Dataset, test_fraction_option
from healmpi.datasets.formats.options import image_size_option
from healmpi.datasets.sentences.options import context_option, tokenizer_option
from healmpi.datasets.user_files import UserData, file_option, folder_option
from healmpi.settings import Section


class Leaf(UserData):
    """JSON files of the LEAF benchmark, such as FEMNIST and Shakespeare; one node per user."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'leaf'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        context: int = context_option()
        tokenizer: str = tokenizer_option()
        image_size: tuple[int, ...] = image_size_option()
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "leaf"
    suffixes: ClassVar[tuple[str, ...]] = (".json",)
    endings = suffixes
    images: ClassVar[bool] = True
    settings: Settings

    def tokenizer_files(self) -> tuple[Path, ...]:
        from healmpi.datasets.sentences import encoding

        return encoding.tokenizer_files(self.reading())

    def load(self, seed: int) -> Dataset:
        """Load the samples of all users: float32, tokens or pixels."""
        from healmpi.datasets import leaf

        return leaf.load(self.reading(), self.found(), seed)
