"""The files of a source of tables, and the format of each."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets.arrow import files as typed_files
from healmpi.datasets.arrow.piece import Piece, without_index, without_records
from healmpi.datasets.csv import blocks
from healmpi.datasets.formats import endings
from healmpi.datasets.formats.options import SEPARATOR_NAMES, TableSettings
from healmpi.datasets.tables.table import Table
from healmpi.datasets.user_files import (
    Listing,
    UserFile,
    UserFiles,
    bare,
    in_parts,
    noted,
    part_of,
)


class Source(NamedTuple):
    """Where tables come from.

    - files: a Listing if `data.train_split` and `data.test_split` may still choose among them
    - piece: reads a file whose columns have types; it returns None for a text table
    - owner_column: a column that is no feature, since the files are the partitions by it
    """

    files: UserFiles | Listing
    piece: Callable[[Path, TableSettings], Piece | None]
    owner_column: str = ""


def stem_of(name: Path, accepted: Sequence[str]) -> str:
    """A file's name without one of these endings; '' if it has another."""
    return next(filter(None, (bare(name, ending) for ending in accepted)), "")


def piece_by_ending(path: Path, settings: TableSettings) -> Piece | None:
    """`Source.piece` for a file whose name tells its format."""
    is_json = stem_of(path, (*endings.LINES, ".json"))
    # Some programs give their text tables the ending .xls.
    is_binary = stem_of(path, endings.TYPED) and typed_files.begins_with_types(path)
    return typed_files.read(path, settings) if is_json or is_binary else None


def piece_unless_text(path: Path, settings: TableSettings) -> Piece | None:
    """`Source.piece` for a file that has types, unless both its name and its start deny it."""
    is_text = stem_of(path, endings.TEXT) and not typed_files.begins_with_types(path)
    return None if is_text else typed_files.read(path, settings)


def tidied(piece: Piece, settings: TableSettings) -> Piece:
    """A piece without the index of pandas, and with a column for each field of a record."""
    return without_records(without_index(piece), settings.drop)


def text_table(path: Path, settings: TableSettings, decimal: str) -> Table:
    """A csv file. In a folder, `data.separator` is meant for the files that contain it."""
    separator = SEPARATOR_NAMES.get(settings.separator, settings.separator)
    table = blocks.table_of(path, decimal, separator, settings.drop)
    has_one_column = all(len(line.cells) == 1 for line in table.head)
    if separator and settings.folder and has_one_column and settings.text == "":
        return blocks.table_of(path, decimal, "", settings.drop)
    return table


def assigned(listing: Listing) -> UserFiles:
    """The owner and part of each file, by the names of their tables."""
    named = listing.named
    names = {name for name, _ in named}
    if len(names) > 1:
        folder = Path(os.path.commonpath([path.parent for _, path in named]))
        return in_parts(named, folder, listing.left, listing.reasons)
    (name,) = names
    owner = "" if part_of(name) or len(named) > 1 else name
    return noted([UserFile(path, owner) for _, path in named], listing.left, listing.reasons)


def chosen_splits(listing: Listing, settings: TableSettings) -> Listing:
    """The files of the splits that options name, as training and test files; else all."""
    if not (settings.train_split or settings.test_split):
        return listing
    splits = list(dict.fromkeys(name for name, _ in listing.named))
    allowed = f"expected a split of its own: {', '.join(filter(None, splits)) or 'there are none'}"
    parts = {settings.train_split or "train": "train"}
    if parts.keys().isdisjoint(splits):
        raise settings.refusal("train_split", allowed)
    if settings.test_split:
        if settings.test_split not in splits or settings.test_split in parts:
            raise settings.refusal("test_split", allowed)
        parts[settings.test_split] = "test"
    return listing._replace(
        named=[(parts[name], path) for name, path in listing.named if name in parts]
    )
