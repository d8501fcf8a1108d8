"""Reads a data set from a text file with one line per sample.

dialect.py detects separators and number formats. The package `tables` does the rest.
"""

from __future__ import annotations

import zlib
from typing import ClassVar

from healmpi.learning.data import (
    Dataset,
)
from healmpi.learning.datasets.csv import dialect
from healmpi.learning.datasets.csv.folder import JoinedTables
from healmpi.learning.datasets.tables.columns import (
    CsvSettings,
)
from healmpi.learning.datasets.tables.reader import dataset_of
from healmpi.learning.datasets.tables.samples import Samples
from healmpi.learning.datasets.user_files import UserData
from healmpi.settings import Section, UsageError

_HEAD_BYTES = 2**20  # read to estimate the number of lines


class Csv(UserData):
    """Custom data in a csv file, plain or gzipped, with one line per sample."""

    Settings: ClassVar[type[Section]] = CsvSettings

    name: ClassVar[str] = "csv"
    suffixes: ClassVar[tuple[str, ...]] = ("",)
    endings = (".csv", ".tsv", ".txt", ".data", "")
    settings: CsvSettings

    def load(self, seed: int) -> Dataset:
        """Load the features as float32."""
        found = self.found()
        joined = JoinedTables([one.path for one in found.files])
        decimal, is_one = self.settings.decimal, not self.settings.folder
        try:
            with (
                dialect.opened(found.files[0].path, decimal)
                if is_one
                else joined.opened(decimal) as table
            ):
                return dataset_of(Samples(self, table), Csv.name, seed, found, joined.rows)
        except dialect.DoubtfulNumbers as error:
            raise self.settings.refusal(
                "decimal", f"the decimal mark is ambiguous: {error}; use '.' or ','"
            ) from error
        except dialect.TableError as error:
            raise self.refused(f"expected {error}") from error

    def samples(self) -> int:
        """Estimate the number of lines from the first ones.

        Returns 0 if the file cannot be read. `load` then reports the reason.
        """
        try:
            paths = self.files()
            with paths[0].open("rb") as raw, dialect.unpacked(raw) as stream:
                lines = stream.read(_HEAD_BYTES).count(b"\n")
                read = raw.tell()
            return lines * sum(path.stat().st_size for path in paths) // max(1, read)
        except (UsageError, OSError, EOFError, zlib.error):
            return 0
