"""Data sets that are tables. Each says where its columns come from; tables/ does the rest."""

from __future__ import annotations

import functools
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from healmpi.datasets.data import Data, Dataset, existing_file
from healmpi.datasets.formats import endings
from healmpi.datasets.formats.options import ArrowSettings, CsvSettings, TableSettings
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import (
    Listing,
    UserData,
    UserFiles,
    folder_of,
    in_parts,
    listing_of,
    part_of,
    too_deep,
)
from healmpi.plugins.finding import path_of
from healmpi.settings import Section, UsageError, error_text, option

if TYPE_CHECKING:
    from healmpi.datasets.arrow import given, hub
    from healmpi.datasets.arrow.piece import Piece
    from healmpi.datasets.tables.sources import Source


class TableData(UserData):
    """Base class of tables in files, with one row for each sample. A format implements `piece`."""

    reads_locally: ClassVar[bool] = True

    def piece(self, path: Path, settings: TableSettings) -> Piece | None:
        """The columns of a file with types; None for a csv file. Raises TableError and UsageError."""
        raise NotImplementedError

    def source(self) -> Source:
        """Its files, and how each is read. Raises UsageError."""
        from healmpi.datasets.tables.sources import Source

        return Source(self.found(), self.piece)

    @classmethod
    def among(cls, settings: Any, folder: Path, names: Collection[Path], peers: Peers) -> UserFiles:
        """Each owner may use another format."""
        from healmpi.datasets.tables.further_formats import with_further_formats

        listing = listing_of(settings, folder, names, cls.endings)
        listing = with_further_formats(listing, folder, TableSettings.of(settings), peers)
        return in_parts(listing.named, folder, listing.left, listing.reasons)

    def reading(self) -> Reading:
        return replace(super().reading(), settings=TableSettings.of(self.settings))

    def load(self, seed: int) -> Dataset:
        """Load features as float32, images as uint8 and tokens as int64."""
        from healmpi.datasets.tables import loading

        return loading.load(self.reading(), self.source(), seed)

    def tokenizer_files(self) -> tuple[Path, ...]:
        from healmpi.datasets.sentences import encoding

        return encoding.tokenizer_files(self.reading())

    def samples(self) -> int:
        """The number of rows, estimated from the first file; 0 if `load` will refuse it."""
        from healmpi.datasets.csv.blocks import estimated_lines
        from healmpi.files.text_tables.dialect import TableError

        try:
            if not (paths := self.files()):
                return 0
            first = self.piece(paths[0], self.reading().settings)
        except UsageError, TableError:
            return 0
        return estimated_lines(paths) if first is None else len(first.table) * len(paths)


class Csv(TableData):
    """Custom data in a csv file, plain or compressed, with one line per sample."""

    Settings: ClassVar[type[Section]] = CsvSettings
    name: ClassVar[str] = "csv"
    suffixes: ClassVar[tuple[str, ...]] = ("",)
    endings: ClassVar[Sequence[str]] = (*endings.TEXT, "")

    def piece(self, path: Path, settings: TableSettings) -> Piece | None:
        from healmpi.datasets.tables.sources import piece_by_ending

        return None if path == path_of(settings.file) else piece_by_ending(path, settings)

    def lacks_sentences(self) -> bool:
        """Whether the first lines show that a model for numbers would learn from no sentences."""
        from healmpi.datasets.tables import loading

        try:
            return loading.lacks_sentences(self.reading(), self.source())
        except UsageError:
            return False  # `load` reports it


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

    @classmethod
    def among(cls, settings: Any, folder: Path, names: Collection[Path], peers: Peers) -> UserFiles:
        listing = listing_of(settings, folder, names, cls.endings)
        return in_parts(listing.named, folder, listing.left)

    def piece(self, path: Path, settings: TableSettings) -> Piece | None:
        from healmpi.datasets.arrow.custom import piece_of

        try:
            columns = self.columns(path)
        except UsageError, MemoryError:
            raise
        except Exception as error:  # custom code can raise anything
            raise self.refused(
                f"{type(self).__name__} cannot read {path.name} ({error_text(error)})"
            ) from error
        return piece_of(columns)


class SplitTables(TableData):
    """Base class of tables with types, whose files can be the shards of named splits."""

    images: ClassVar[bool] = True

    def _listing(self) -> Listing:
        """The files of all splits. Raises TableError and UsageError."""
        raise NotImplementedError

    def source(self) -> Source:
        from healmpi.datasets.tables import loading, sources

        with loading.refusing(self.reading()):
            return sources.Source(self.of_all_ranks or self._listing(), self.piece)

    def piece(self, path: Path, settings: TableSettings) -> Piece | None:
        from healmpi.datasets.arrow import files
        from healmpi.datasets.tables.sources import piece_unless_text

        read = files.read if path == path_of(settings.file) else piece_unless_text
        return read(path, settings)

    def found(self) -> UserFiles:
        from healmpi.datasets.tables import sources

        return self.of_all_ranks or sources.assigned(self._chosen_splits())

    def files(self) -> tuple[Path, ...]:
        """With the validation files, since these are used if the test files have no labels."""
        used = super().files()
        named = () if self.of_all_ranks else self._chosen_splits().named
        spare = (path for name, path in named if "val" in map(part_of, re.split(r"[\W_]+", name)))
        return tuple(dict.fromkeys((*used, *spare)))

    def _chosen_splits(self) -> Listing:
        from healmpi.datasets.tables import loading, sources

        reading = self.reading()
        with loading.refusing(reading):
            return sources.chosen_splits(self._listing(), reading.settings)


class Tables(SplitTables):
    """Custom data in Parquet, Arrow, JSON Lines or a workbook, or saved by Hugging Face."""

    @dataclass(frozen=True, slots=True)
    class Settings(TableSettings):
        """Options of 'table'."""

    name: ClassVar[str] = "table"
    suffixes: ClassVar[tuple[str, ...]] = (*endings.TYPED, ".jsonl.gz", ".ndjson.gz")
    endings: ClassVar[Sequence[str]] = endings.TYPED_OR_JSON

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
        from healmpi.datasets.tables.further_formats import with_further_formats

        folder = folder_of(self.settings) if self.settings.folder else self._folder()
        if folder is None:
            return Listing([("", existing_file(self.settings))])
        listing = with_further_formats(
            Listing(*folders.tables_in(folder)), folder, self.settings, ALONE
        )
        seen = [*(path.relative_to(folder) for _, path in listing.named), *map(Path, listing.left)]
        return listing._replace(reasons={**listing.reasons, **too_deep(folder, seen)})

    def piece(self, path: Path, settings: TableSettings) -> Piece | None:
        from healmpi.datasets.arrow import folders

        piece = super().piece(path, settings)
        folder = self._folder()
        if piece is None or folder is None or folder not in path.parents:
            return piece
        return folders.with_keys(piece, path.relative_to(folder))

    def _folder(self) -> Path | None:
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

        return encoding.tokenizer_files(_reading_in_memory(self, ""))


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
        from healmpi.datasets.arrow import custom
        from healmpi.datasets.tables import loading
        from healmpi.files.text_tables.dialect import TableError

        name = type(self).__name__
        try:
            pieces = custom.pieces_of(self.table())
        except TableError as error:
            raise UsageError("data.factory", name, f"expected {error}") from error
        data = loading.load(_reading_in_memory(self, name), custom.source_of(pieces), seed)
        return replace(data, digest=custom.digest_of(pieces))


class GivenTables(TablesInMemory):
    """Base class of the classes that hold the tables in an experiment's `train` and `test`."""

    tables: given.Tables

    def samples(self) -> int:
        return sum(len(piece.table) for piece in self.tables.pieces.values())

    def load(self, seed: int) -> Dataset:
        from healmpi.datasets.arrow import custom
        from healmpi.datasets.tables import loading

        source = custom.source_of(self.tables.pieces, self.tables.owner_column)
        data = loading.load(_reading_in_memory(self, self.tables.kind), source, seed)
        return replace(data, digest=self.tables.digest)


def _reading_in_memory(data: TablesInMemory, name: str) -> Reading:
    refused = functools.partial(UsageError, "data", name)
    return Reading.of(data, Tables.name, _called(name, data.table_settings), refused)


def _called(name: str, settings: ArrowSettings) -> TableSettings:
    """The options of a source without a path, with what messages call it in place of the file."""
    return replace(TableSettings.of(settings), file=name)
