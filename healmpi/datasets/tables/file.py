"""The base class of data sets that are tables in a file, or in the files of a folder."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

from healmpi.datasets.data import Dataset
from healmpi.datasets.sentences import encoding
from healmpi.datasets.tables.columns import CsvSettings, listed
from healmpi.datasets.tables.decisions import Question, decided, undecided
from healmpi.datasets.tables.joined import JoinedTables
from healmpi.datasets.tables.reader import dataset_of
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.table import Table
from healmpi.datasets.user_files import UserData
from healmpi.settings import Section
from healmpi.text_tables.dialect import DoubtfulNumbers, TableError


class TableData(UserData):
    """A table with one row per sample. A format implements `table`."""

    Settings: ClassVar[type[Section]] = CsvSettings
    reads_locally: ClassVar[bool] = True

    settings: CsvSettings

    def table(self, path: Path, decimal: str) -> Table:
        """The table in one file.

        - decimal: the decimal mark of numbers in texts; empty: detect it

        Raises TableError.
        """
        raise NotImplementedError

    def tokenizer_files(self) -> tuple[Path, ...]:
        return encoding.tokenizer_files(self)

    def load(self, seed: int) -> Dataset:
        """Load the features as float32."""
        return decided(self, lambda data: data._load(seed))

    def _load(self, seed: int) -> Dataset:
        # All ranks must get the same question, since they read again with its answer.
        with self.peers.together():
            return self._read(seed)

    def _read(self, seed: int) -> Dataset:
        try:
            table, joined = self._opened()
            samples = Samples(self, table, joined)
            return dataset_of(samples, self.name, seed, self.sites(joined.found))
        except DoubtfulNumbers as error:
            problem = f"the decimal mark is ambiguous: {error}"
            # Where semicolons separate the columns, 1.234 is mostly a thousand, too.
            mark = "," if "." in str(error).partition(" can mean")[0] else "."
            effect = f"{mark!r} as the decimal mark"
            question = Question(problem, "use '.' or ','", {"decimal": mark}, effect, "decimal")
            raise undecided(self.settings, question) from error
        except TableError as error:
            raise self.refused(f"expected {error}") from error

    def _opened(self) -> tuple[Table, JoinedTables]:
        """The table of all files, and its files. Raises TableError and UsageError."""
        found, settings = self.files_to_read(), self.settings
        labels = listed(settings.label)
        named = *labels, *settings.drop, *settings.keep, *settings.categories, *settings.dates
        joined = JoinedTables(found, self.table, self.peers, named)
        if settings.folder or found.files[1:]:
            return joined.table(settings.decimal), joined
        return self.table(found.files[0].path, settings.decimal), joined
