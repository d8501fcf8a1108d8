"""The options of tables and arrays. Their readers need them, and so does the configuration."""

from dataclasses import dataclass, fields
from typing import Any, ClassVar

from healmpi.datasets.data import test_fraction_option
from healmpi.datasets.sentences.options import context_option, text_option, tokenizer_option
from healmpi.datasets.user_files import (
    drop_option,
    file_option,
    folder_option,
    owner_option,
    test_file_option,
)
from healmpi.settings import Section, UsageError, option
from healmpi.state import record

USUAL_SIDE = 64
LONGEST_KEPT_SIDE = 256
"""Images get the usual side, unless all have one size that is not larger than this."""


SEPARATOR_NAMES = {"tab": "\t", "\\t": "\t", "space": " ", "comma": ",", "semicolon": ";"}
"""Values of `data.separator` that stand for a character."""


@record
class UnusableFile(UsageError):
    """A file that cannot be read as it is. The message gives the problem, then a remedy."""

    def __str__(self) -> str:
        _, file, problem = self.args
        return f"{file}: {problem}"


@dataclass(frozen=True, slots=True)
class CsvSettings(Section):
    """Options of 'csv'."""

    title: ClassVar[str] = "data"
    file: str = file_option()
    folder: str = folder_option()
    test_file: str = test_file_option()
    owner: str | int = owner_option()
    label: str | int | tuple[str | int, ...] = option(
        "",
        "Tables: column of the labels, by name or by number from 1; or a list of the columns that "
        "'regression' or 'multi-label' predicts, or that are one-hot. Empty: the only column called "
        "label, class, target or similar, else the only one that could be the label.",
    )
    text: str | int | tuple[str | int, ...] = text_option()
    context: int = context_option()
    tokenizer: str = tokenizer_option()
    drop: tuple[str | int, ...] = drop_option()
    keep: tuple[str | int, ...] = option(
        (),
        "Tables: columns (by name or number from 1) to use as features even if they look like "
        "sample ids, copies of the labels, train/test markers or client names, or have numbers in "
        "several units. In these columns and labels, texts that differ only in letter case "
        "stay different, and NA is a text.",
    )
    split: str | int = option(
        "",
        "Tables: column that assigns each sample to the training or test part, by words such as "
        "train and test, or by yes and no if it is named like is_test. With 'fold=3', the samples "
        "with that value are the test part. Empty: a column that clearly does so, if there is one.",
    )
    categories: tuple[str | int, ...] = option(
        (),
        "Tables: columns that hold categories, even if these are numbers or very many. The 100 most "
        "frequent ones that occur at least twice get a feature each; the others share one.",
    )
    dates: tuple[str | int, ...] = option(
        (),
        "Tables: columns that hold dates or times, even if these are few, or digits such as "
        "20240131, a spreadsheet's day numbers or seconds since 1970. Their features are the time in UTC, and month, weekday and "
        "hour where they vary.",
    )
    date_order: str = option(
        "",
        "Tables: order of day, month and year in a column whose dates, such as 01/02/2024, fit "
        "several orders. Empty: such a column is rejected.",
        choices=("", "dmy", "mdy", "ymd"),
    )
    missing: tuple[str | int | float, ...] = option(
        (),
        "Tables: further marks for gaps, in features and labels: -999 for all columns, or "
        "'glucose=0' for one.",
    )
    gaps: str = option(
        "drop",
        "Tables: what becomes of a sample that lacks a feature. One without a label is left out.",
        choices=("drop", "fill"),
        meanings={
            "drop": "it is left out",
            "fill": "a number becomes the mean of the training samples, a category one of its own",
        },
    )
    separator: str = option(
        "",
        "'csv': what separates the columns: 'tab', 'space' (any number of spaces and tabs), "
        "'comma', 'semicolon', or any single character. Empty: detected from the file.",
    )
    decimal: str = option(
        "",
        "Tables: decimal separator, '.' or ','. Empty: detected from the file.",
        choices=("", ".", ","),
    )
    test_fraction: float = test_fraction_option()

    def __post_init__(self) -> None:
        Section.__post_init__(self)
        letter = SEPARATOR_NAMES.get(self.separator, self.separator)
        if len(letter) > 1 or letter in ('"', "\r", "\n", "\0"):
            raise self.refusal(
                "separator",
                "expected 'tab', 'space', 'comma', 'semicolon', or one character other than a "
                "double quote or a line break",
            )

    def columns(self, name: str) -> tuple[str | int, ...]:
        """The columns in an option that takes one or several."""
        value = getattr(self, name)
        if isinstance(value, tuple):
            return value
        return () if value == "" else (value,)

    def named_columns(self) -> set[str | int]:
        """The columns that options name. A line that has one of them is a header."""
        options = ("label", "text", "drop", "keep", "categories", "dates")
        return {column for name in options for column in self.columns(name)} - {""}

    def unusable(self, problem: str) -> UnusableFile:
        """The error for a file that cannot be read as it is."""
        return UnusableFile("data.file", self.file or self.folder, problem)

    def require(self, holds: object, problem: str) -> None:
        """Raise `unusable(problem)` unless the condition holds."""
        if not holds:
            raise self.unusable(problem)


def image_size_option() -> Any:
    """The option `data.image_size`."""
    return option(
        (),
        "Size to which image files are cut and resized: [side] or [rows, columns]. Empty: their own "
        f"size if all have the same, up to {LONGEST_KEPT_SIDE} x {LONGEST_KEPT_SIDE}; otherwise "
        f"{USUAL_SIDE} x {USUAL_SIDE}.",
        low=1,
        high=4096,
    )


def _channels_option() -> Any:
    return option(
        "",
        "'npz': position of the channel axis of images: 'first' for [samples, channels,"
        " rows, columns], or 'last'. Empty: the axis with length 1, 3 or 4.",
        choices=("", "first", "last"),
    )


def _pad_token_option() -> Any:
    return option(
        -1,
        "'npz': the token with which texts are padded, if the file has no attention_mask. -1: "
        "that of the model's tokenizer or configuration, if any.",
        low=-1,
        high=2**31 - 1,
    )


@dataclass(frozen=True, slots=True)
class ArraySettings(Section):
    """Options of 'npz'."""

    title: ClassVar[str] = "data"
    file: str = file_option()
    folder: str = folder_option()
    test_file: str = test_file_option()
    owner: str | int = owner_option()
    drop: tuple[str | int, ...] = drop_option()
    channels: str = _channels_option()
    pad_token: int = _pad_token_option()
    test_fraction: float = test_fraction_option()


@dataclass(frozen=True, slots=True)
class ArrowSettings(CsvSettings):
    """Options of all tables with types."""

    unused: ClassVar[tuple[str, ...]] = ("separator",)
    train_split: str = option(
        "",
        "'table', 'huggingface': the split with the training samples. Empty: the one called train.",
    )
    test_split: str = option(
        "",
        "The split with the test samples. Empty: the one called test, or validation if that is "
        "absent or has no labels; none if `train_split` is set.",
    )
    image_size: tuple[int, ...] = image_size_option()
    channels: str = _channels_option()
    pad_token: int = _pad_token_option()
    partitioner: str = option(
        "",
        "'table', 'huggingface': a partitioner of Flower Datasets, such as Iid, Dirichlet or "
        "NaturalId. Each of its partitions of the training split is a node.",
    )
    partitioner_options: dict[str, Any] = option(
        {}, "The arguments of `partitioner`, such as num_partitions, partition_by and alpha."
    )
    partitioner_shuffle: int = option(
        42,
        "Seed with which the samples are shuffled before `partitioner` gets them, as by Flower's "
        "FederatedDataset. -1: they keep their order.",
        low=-1,
    )


@dataclass(frozen=True, slots=True)
class TableSettings(ArrowSettings):
    """Options of 'table'."""

    sheet: str | int = option(
        "",
        "'table': the sheet of a workbook, by name or by number from 1. Empty: the only one "
        "that is visible and has cells.",
    )

    @classmethod
    def of(cls, settings: Any) -> TableSettings:
        """The options of any source of tables, with defaults for those that it does not have."""
        names = [item.name for item in fields(cls) if hasattr(settings, item.name)]
        return cls(**{name: getattr(settings, name) for name in names})
