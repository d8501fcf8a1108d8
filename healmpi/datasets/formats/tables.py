"""Data sets that are tables. Each says where its columns come from; tables/ does the rest."""

import functools
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from healmpi.datasets.data import Data, Dataset, existing_file
from healmpi.datasets.formats import endings
from healmpi.datasets.formats.options import ArrowSettings, CsvSettings, TableSettings
from healmpi.datasets.ranks import Peers
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import Listing, UserData, UserFiles, folder_of, part_of
from healmpi.plugins.finding import path_of
from healmpi.settings import Section, UsageError, error_text, option

if TYPE_CHECKING:
    from healmpi.datasets.arrow import given, hub
    from healmpi.datasets.arrow.piece import Piece

_ALL_ENDINGS = (*endings.TEXT, *endings.TYPED_OR_JSON)
"""Each owner in a folder may use another of these formats."""


class TableData(UserData):
    """Base class of tables in files, with one row for each sample."""

    reads_locally: ClassVar[bool] = True

    def piece(self, path: Path, settings: TableSettings) -> Piece:
        """The table in a file. Raises TableError and UsageError."""
        from healmpi.datasets.arrow import files

        return files.read(path, settings)

    def listed(self) -> UserFiles | Listing:
        """`Source.files`. Raises UsageError."""
        return self.found()

    def reading(self) -> Reading:
        return replace(super().reading(), settings=TableSettings.of(self.settings))

    def load(self, seed: int) -> Dataset:
        """Load features as float32, images as uint8 and tokens as int64."""
        from healmpi.datasets.tables import loading, sources

        return loading.load(self.reading(), sources.Source(self.listed(), self.piece), seed)

    def tokenizer_files(self) -> tuple[Path, ...]:
        from healmpi.datasets.sentences import encoding

        return encoding.tokenizer_files(self.reading())

    def samples(self) -> int:
        """The number of rows, estimated from the first file; 0 if `load` will refuse it."""
        from healmpi.datasets.arrow import files, text

        try:
            paths = self.files()
            if not isinstance(self, TableFormat) and files.format_of(paths[0]) == "text":
                return text.estimated_lines(paths)
            return len(self.piece(paths[0], self.reading().settings).table) * len(paths)
        except ValueError, OSError, IndexError:
            return 0


class Csv(TableData):
    """Custom data in a csv file, plain or compressed, with one line per sample."""

    Settings: ClassVar[type[Section]] = CsvSettings
    name: ClassVar[str] = "csv"
    suffixes: ClassVar[tuple[str, ...]] = ("",)
    endings: ClassVar[Sequence[str]] = (*endings.TEXT, ".txt", ".data", "")
    further_endings: ClassVar[Sequence[str]] = _ALL_ENDINGS


class TableFormat(TableData):
    """Base class of custom formats of tables. It implements `load`; you implement `columns`.

    `data.file`, `data.folder`, `data.local` and all options of tables apply as to Parquet files.

    - endings: the endings of its files in a folder; '' matches any
    """

    endings: ClassVar[Sequence[str]] = ("",)
    images: ClassVar[bool] = True

    def columns(self, path: Path) -> Any:
        """The table in one file: a dictionary of columns, a DataFrame or a pyarrow Table."""
        raise NotImplementedError

    def piece(self, path: Path, settings: TableSettings) -> Piece:
        from healmpi.datasets.arrow.given import piece_of

        try:
            columns = self.columns(path)
        except UsageError, MemoryError:
            raise
        except Exception as error:  # custom code can raise anything
            problem = f"{type(self).__name__} cannot read {path.name} ({error_text(error)})"
            raise self.refused(problem) from error
        return piece_of(columns)


class SplitTables(TableData):
    """Base class of tables with types, whose files can be the shards of named splits."""

    images: ClassVar[bool] = True

    def _listing(self) -> Listing:
        """The files of all splits. Raises TableError and UsageError."""
        raise NotImplementedError

    def listed(self) -> UserFiles | Listing:
        from healmpi.datasets.tables import loading

        with loading.refusing(self.reading()):
            return self.of_all_ranks or self._listing()

    def found(self) -> UserFiles:
        files = self.listed()
        return files if isinstance(files, UserFiles) else files.chosen(self.settings).assigned()

    def files(self) -> tuple[Path, ...]:
        """With the validation files, since these are used if the test files have no labels."""
        files = self.listed()
        named = () if isinstance(files, UserFiles) else files.chosen(self.settings).named
        spare = (path for name, path in named if "val" in map(part_of, re.split(r"[\W_]+", name)))
        return tuple(dict.fromkeys((*super().files(), *spare)))


class Tables(SplitTables):
    """Custom data in Parquet, Arrow, JSON Lines or a workbook, or saved by Hugging Face."""

    @dataclass(frozen=True, slots=True)
    class Settings(TableSettings):
        """Options of 'table'."""

    name: ClassVar[str] = "table"
    suffixes: ClassVar[tuple[str, ...]] = (*endings.TYPED, ".jsonl.gz", ".ndjson.gz")
    endings: ClassVar[Sequence[str]] = endings.TYPED_OR_JSON
    further_endings: ClassVar[Sequence[str]] = _ALL_ENDINGS

    @classmethod
    def among(cls, settings: Any, folder: Path, names: Collection[Path], peers: Peers) -> UserFiles:
        """Under `data.local` each file is a node, so no log can choose among them."""
        from healmpi.datasets.arrow import lakes

        with peers.together():
            if lakes.has_tables(folder):
                allowed = f"expected false, since {folder} has a table with a log, as of Delta Lake"
                raise UsageError("data.local", True, f"{allowed}; save it as one Parquet file")
        return super().among(settings, folder, names, peers)

    def _listing(self) -> Listing:
        from healmpi.datasets.arrow import folders

        folder = folder_of(self.settings) if self.settings.folder else self._folder()
        if folder:
            return folders.tables_in(folder)
        return Listing([("", existing_file(self.settings))])

    def piece(self, path: Path, settings: TableSettings) -> Piece:
        """The keys of Hive's partitions become its first columns."""
        import pyarrow as pa

        from healmpi.datasets.arrow import folders

        piece = super().piece(path, settings)
        table = piece.table
        folder = self._folder()
        keys = folders.keys_of(path.relative_to(folder)) if folder in path.parents else {}
        for key in reversed([key for key in keys if key not in table.column_names]):
            column = pa.repeat(pa.scalar(keys[key], pa.string()), len(table))
            table = table.add_column(0, key, column)
        return piece._replace(table=table)

    def _folder(self) -> Any:
        """The folder, if an option names one. Spark gives folders names such as sales.parquet."""
        text = self.settings.file or self.settings.folder
        return path_of(text) if text and path_of(text).is_dir() else None


class Hub(SplitTables):
    """A data set of Hugging Face's hub, which `name` names."""

    @dataclass(frozen=True, slots=True)
    class Settings(ArrowSettings):
        """Options of 'huggingface'."""

        unused: ClassVar[tuple[str, ...]] = ("separator", "file", "folder")
        name: str = option(
            "",
            "'huggingface': the data set's name on huggingface.co, such as 'ylecun/mnist', from "
            "where it is downloaded once.",
        )
        subset: str = option("", "'huggingface': its subset (configuration). Empty: the default.")
        revision: str = option(
            "",
            "'huggingface': its branch, tag or commit. Empty: the newest when it is downloaded.",
        )

    name: ClassVar[str] = "huggingface"
    reads_locally: ClassVar[bool] = False

    @functools.cached_property
    def _download(self) -> hub.Download:
        from healmpi.datasets.arrow.hub import Download

        return Download(self.settings)

    def _listing(self) -> Listing:
        return Listing(self._download.files())

    def reading(self) -> Reading:
        return Reading.of(self, self.name, _called(self.settings.name, self.settings), self.refused)

    def refused(self, allowed: str) -> UsageError:
        return self.settings.refusal("name", allowed)

    def samples(self) -> int:
        """A guess, since the number must not cost a download."""
        return 10_000


class TablesInMemory(Data):
    """Base class of tables that code hands over.

    - table_settings: the options of tables; set before `load`
    """

    images: ClassVar[bool] = True
    table_settings: ArrowSettings = ArrowSettings()

    def tokenizer_files(self) -> tuple[Path, ...]:
        from healmpi.datasets.sentences import encoding

        return encoding.tokenizer_files(self._reading(""))

    def _reading(self, name: str) -> Reading:
        refused = functools.partial(UsageError, "data", name)
        return Reading.of(self, Tables.name, _called(name, self.table_settings), refused)

    def _loaded(self, tables: given.Tables, seed: int) -> Dataset:
        from healmpi.datasets.arrow import files
        from healmpi.datasets.tables import loading, sources

        named = [(name, Path(name or "table")) for name in tables.pieces]
        pieces = {path: tables.pieces[name] for name, path in named}

        def piece(path: Path, settings: TableSettings) -> Piece:
            return pieces.get(path) or files.read(path, settings)  # data.test_file

        source = sources.Source(Listing(named), piece, tables.owner_column)
        return replace(loading.load(self._reading(tables.kind), source, seed), digest=tables.digest)


class CustomTable(TablesInMemory):
    """Base class of custom data sets that are tables. It implements `load`; you implement `table`.

    The table is read like a Parquet file, so `data.label`, `data.owner`, `data.drop` and the other
    options of tables apply. The options of its own `Settings` are in `data.options`.
    """

    def table(self) -> Any:
        """The samples, one in each row and the same on every rank.

        Returns a pyarrow Table, a DataFrame of pandas or polars, a Dataset of Hugging Face or a
        dictionary of columns; or a dictionary of such tables, named like the files of a folder:
        `train` and `test`, or the owners.
        """
        raise NotImplementedError

    def load(self, seed: int) -> Dataset:
        from healmpi.datasets.arrow import given
        from healmpi.files.text_tables.dialect import TableError

        name = type(self).__name__
        try:
            pieces = given.pieces_of(self.table())
        except TableError as error:
            raise UsageError("data.factory", name, f"expected {error}") from error
        return self._loaded(given.Tables(pieces, name, given.digest_of(pieces)), seed)


class GivenTables(TablesInMemory):
    """Base class of the classes that hold the tables in an experiment's `train` and `test`."""

    tables: given.Tables

    def samples(self) -> int:
        return sum(len(piece.table) for piece in self.tables.pieces.values())

    def load(self, seed: int) -> Dataset:
        return self._loaded(self.tables, seed)


def _called(name: str, settings: ArrowSettings) -> TableSettings:
    """The options of a source without a path, with what messages call it in place of the file."""
    return replace(TableSettings.of(settings), file=name)
