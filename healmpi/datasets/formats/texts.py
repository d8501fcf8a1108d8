"""Data sets for language models: Shakespeare's plays, a user's texts, and files of tokens."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from healmpi.datasets.data import Data, Dataset, test_fraction_option
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences.options import context_option, tokenizer_option
from healmpi.datasets.targets import TOKENS
from healmpi.datasets.user_files import (
    UserData,
    UserFiles,
    file_option,
    folder_option,
    test_file_option,
)
from healmpi.settings import Section, UsageError, option

BIN = ".bin"

TYPES = ("uint8", "uint16", "uint32", "int64")

TESTED_TOKENS = 2**16
"""Tokens of the test part that are scored, unless `data.test_samples` is set."""

_USUAL_TOKEN_BYTES = 2

_NO_LABELS = (
    "plain texts have no labels, even in folders, so they need task.name = 'next-token'; for "
    "this task, put texts and labels into a table, and name its columns in data.text and data.label"
)


class _Texts(Data):
    """Base class of data sets that consist of texts."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'shakespeare' and 'text'."""

        title: ClassVar[str] = "data"
        context: int = context_option()
        tokenizer: str = tokenizer_option()
        test_fraction: float = test_fraction_option()

    task: ClassVar[str] = "next-token"
    model: ClassVar[str] = "gpt"
    wanted: str = TOKENS
    settings: Any

    def files(self) -> tuple[Path, ...]:
        """The texts of a user, and the file of the tokenizer, if there is one."""
        from healmpi.datasets.texts.plain import tokenizer_file

        tokenizer = tokenizer_file(self.settings)
        return (*super().files(), tokenizer) if tokenizer else super().files()


class Shakespeare(_Texts):
    """The lines of 100 Shakespeare roles, for language models, shipped with healmpi."""

    name: ClassVar[str] = "shakespeare"

    def load(self, seed: int) -> Dataset:
        """Load the texts (data/README.md); each role is an owner. The seed has no effect."""
        from healmpi.datasets.texts import plain

        refused = partial(UsageError, "data.dataset", self.name)
        return plain.load_shakespeare(Reading.of(self, self.name, self.settings, refused))

    def samples(self) -> int:
        """The number of training samples with the default test set."""
        return 1_730_000 // self.settings.context


class Text(_Texts, UserData):
    """Texts for language models, from a file or a folder with a file for each owner."""

    @dataclass(frozen=True, slots=True)
    class Settings(_Texts.Settings):
        """Options of 'text'."""

        file: str = file_option()
        folder: str = folder_option()
        test_file: str = test_file_option()
        encoding: str = option(
            "",
            "'text': encoding of the files, such as 'cp1252'. Empty: UTF-8, or UTF-16 with a byte order mark.",
        )

    name: ClassVar[str] = "text"
    endings = (".txt", "")
    reads_locally: ClassVar[bool] = True

    def summary(self) -> str:
        """Empty. Raises UsageError if the task needs labels, wherever the files are."""
        self.reading().require(self.wanted in (TOKENS, ""), _NO_LABELS)
        return ""

    def load(self, seed: int) -> Dataset:
        """Read the texts. The seed has no effect."""
        from healmpi.datasets.texts import plain

        self.summary()
        return plain.load(self.reading(), self.files_to_read())

    def samples(self) -> int:
        """An estimate from the sizes of the files; 0 if one is missing."""
        try:
            size = sum(file.path.stat().st_size for file in self.found().here.values())
        except UsageError, OSError:
            return 0
        return size // self.settings.context


class Tokens(UserData):
    """Texts as token ids in bin or npy files, such as nanoGPT's train.bin and val.bin."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'tokens'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        context: int = context_option()
        token_type: str = option(
            "",
            "'tokens': type of the numbers in bin files. Empty: 'uint16', unless a header or the "
            "zeros in the upper bytes show a wider type.",
            choices=("", *TYPES),
        )
        vocabulary: int = option(
            0,
            "'tokens': number of different tokens that the model knows. 0: the largest token "
            "plus 1. A pretrained model keeps its own number.",
            low=0,
            high=2**31,
        )
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "tokens"
    suffixes: ClassVar[tuple[str, ...]] = (BIN,)
    endings = (BIN, ".npy")
    task: ClassVar[str] = "next-token"
    model: ClassVar[str] = "gpt"
    settings: Settings

    def found(self) -> UserFiles:
        """The files. A file such as train.bin gets test.bin or val.bin beside it as its test part."""
        from healmpi.datasets.texts import tokens

        files = super().found()
        return files if self.settings.folder else tokens.with_test_part(files.files[0].path)

    def load(self, seed: int) -> Dataset:
        """Map the files, and cut them into samples. The seed has no effect."""
        from healmpi.datasets.texts import tokens

        return tokens.load(self.reading(), self.found())

    def samples(self) -> int:
        """An estimate from the sizes of the files; 0 if one is missing."""
        try:
            size = sum(path.stat().st_size for path in self.files())
        except UsageError, OSError:
            return 0
        return size // (_USUAL_TOKEN_BYTES * self.settings.context)

    def test_samples(self) -> int:
        return max(1, TESTED_TOKENS // self.settings.context)
