"""Reads a data set from a text file with one line per sample.

dialect.py detects separators and number formats. The package `tables` does the rest.
"""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

from healmpi.datasets.csv.blocks import table_of
from healmpi.datasets.tables.columns import SEPARATOR_NAMES
from healmpi.datasets.tables.file import TableData
from healmpi.datasets.tables.sentence_columns import columns_of
from healmpi.datasets.tables.table import Table
from healmpi.settings import UsageError
from healmpi.text_tables import packed
from healmpi.text_tables.dialect import TableError

_HEAD_BYTES = 2**20  # read to estimate the number of lines


class Csv(TableData):
    """Custom data in a csv file, plain or compressed, with one line per sample."""

    name: ClassVar[str] = "csv"
    suffixes: ClassVar[tuple[str, ...]] = ("",)
    endings = (".csv", ".tsv", ".csv.zip", ".csv.bz2", ".csv.xz", ".txt", ".data", ".arff", "")

    def table(self, path: Path, decimal: str) -> Table:
        separator = SEPARATOR_NAMES.get(self.settings.separator, self.settings.separator)
        return table_of(path, decimal, separator, self.settings.drop)

    def lacks_sentences(self) -> bool:
        """Whether the first lines show that a model for numbers would learn from no sentences."""
        try:
            return self.settings.text == "" and not columns_of(self, self._opened()[0]).sentences
        except (UsageError, TableError):
            return False  # `load` reports it

    def samples(self) -> int:
        """Estimate the number of lines from the first ones.

        Returns 0 if the file cannot be read. `load` then reports the reason.
        """
        try:
            paths = self.files()
            with paths[0].open("rb") as raw, packed.unpacked(raw) as stream:
                lines = stream.read(_HEAD_BYTES).count(b"\n")
                read = raw.tell()
            return lines * sum(path.stat().st_size for path in paths) // max(1, read)
        except (UsageError, OSError, packed.ArchiveError):
            return 0
