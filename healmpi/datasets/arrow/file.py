"""Reads tables from Parquet, Arrow and JSON Lines files, workbooks, and folders of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from healmpi.datasets.arrow import folders, formats
from healmpi.datasets.arrow.base import ArrowData, ArrowSettings, Named
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.data import Dataset, existing_file
from healmpi.datasets.tables.columns import listed
from healmpi.datasets.tables.decisions import Undecided, decided
from healmpi.plugins.finding import path_of
from healmpi.settings import option


class Tables(ArrowData):
    """Custom data in Parquet, Arrow, JSON Lines or a workbook, or saved by Hugging Face."""

    @dataclass(frozen=True, slots=True)
    class Settings(ArrowSettings):
        """Options of 'table'."""

        sheet: str | int = option(
            "",
            "'table': the sheet of a workbook, by name or by number from 1. Empty: the only one "
            "that is visible and has cells.",
        )

    name: ClassVar[str] = "table"
    suffixes: ClassVar[tuple[str, ...]] = (*formats.ENDINGS, ".jsonl.gz", ".ndjson.gz")
    endings = (*formats.ENDINGS, ".json")
    settings: Settings

    def named(self) -> tuple[Named, Sequence[str]]:
        settings = self.settings
        if settings.file and settings.folder:
            raise settings.refusal("folder", "set either data.file or data.folder, not both")
        if (folder := self._folder()) is not None:
            return folders.tables_in(folder)
        if settings.folder:
            raise settings.refusal("folder", "expected an existing folder")
        return [("", existing_file(settings))], ()

    def load(self, seed: int) -> Dataset:
        """Load the data. If a sheet must be chosen, the refusal covers its columns too."""
        try:
            return super().load(seed)
        except Undecided:
            with self._refusing():
                return decided(self, lambda data: ArrowData.load(data, seed))

    def piece(self, path: Path) -> Piece:
        settings, folder = self.settings, self._folder()
        named = *listed(settings.label), *settings.drop, *settings.keep
        piece = formats.read(path, settings.sheet, named, settings.decimal)
        is_inside = folder is not None and folder in path.parents
        return folders.with_keys(piece, path.relative_to(folder or "")) if is_inside else piece

    def _folder(self) -> Path | None:
        """The folder, if an option names one. Spark gives folders names such as sales.parquet."""
        path = path_of(self.origin())
        return path if self.origin() and path.is_dir() else None
