"""The files of a source of tables, and the format of each.

The files of a folder's first format are all used. One in another format joins them if it names a
further owner and has the same columns; a copy of a table, or a code book, does not.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets import uncorrected_data
from healmpi.datasets.arrow import files as typed_files
from healmpi.datasets.arrow.piece import Piece, without_index, without_records
from healmpi.datasets.csv import blocks
from healmpi.datasets.formats import endings
from healmpi.datasets.formats.options import SEPARATOR_NAMES, TableSettings
from healmpi.datasets.phrases import first_of
from healmpi.datasets.ranks import Peers
from healmpi.datasets.tables.decisions import Undecided
from healmpi.datasets.tables.header import is_header
from healmpi.datasets.tables.joined import differing_columns
from healmpi.datasets.tables.table import Table
from healmpi.datasets.user_files import (
    Listing,
    UserFile,
    UserFiles,
    bare,
    in_order,
    in_parts,
    noted,
    part_of,
)
from healmpi.settings import UsageError
from healmpi.text_tables.dialect import TableError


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
    return typed_files.read(path, settings) if stem_of(path, endings.TYPED_OR_JSON) else None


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


def with_other_formats(
    listing: Listing, folder: Path, settings: TableSettings, peers: Peers
) -> Listing:
    """The listing with the owners whose tables have another format. Raises UsageError."""
    candidates = _of_further_owners(listing, folder)
    if not candidates:
        return listing
    first = str(listing.named[0][1].relative_to(folder))
    with peers.together():
        here = [name for name in (first, *candidates) if (folder / name).is_file()]
        headers = peers.merged("columns", {name: _header(folder / name, settings) for name in here})
    reasons = {
        name: _why_not(headers[name], headers[first], first, settings) for name in candidates
    }
    joining: dict[str, str] = {}
    for name, owner in candidates.items():
        if not reasons[name]:
            joining.setdefault(owner, name)
    if joining and uncorrected_data.tolerates(uncorrected_data.OTHER_FORMATS):
        return listing
    named = [*listing.named, *((owner, folder / name) for owner, name in joining.items())]
    named.sort(key=lambda table: in_order(table[1].relative_to(folder).as_posix()))
    return Listing(named, [name for name in listing.left if name not in joining.values()], reasons)


def _of_further_owners(listing: Listing, folder: Path) -> dict[str, str]:
    """The tables that are left out and have a new name, each with that name. None beside shards."""
    if not all(str(path).startswith(f"{folder / name}.") for name, path in listing.named):
        return {}
    taken = {"", *(name for name, _ in listing.named)}
    owners = {
        name: stem_of(Path(name), (*endings.TEXT, *endings.TYPED_OR_JSON)) for name in listing.left
    }
    return {name: owner for name, owner in owners.items() if owner not in taken}


def _header(path: Path, settings: TableSettings) -> list[str] | str:
    """The names of a table's columns, which are '' without a header; or why it cannot be read."""
    try:
        if (piece := piece_by_ending(path, settings)) is not None:
            return tidied(piece, settings).table.column_names
        table = text_table(path, settings, decimal=".")
        cells = table.first_line() if table.head else []
        has_names = len(table.head) > 1 and (
            settings.named_columns().intersection(cells) or is_header(table, cells)
        )
    except Undecided:
        return "it has several sheets; set data.dataset = 'table' and data.sheet"
    except (TableError, UsageError):
        return "it cannot be read; to see why, name it in data.file"
    return cells if has_names else [""] * len(cells)


def _why_not(
    header: list[str] | str, first: list[str] | str, first_file: str, settings: TableSettings
) -> str:
    """Why a table cannot join the first one; '' if it can. The arguments come from `_header`."""
    if isinstance(header, str):
        return header
    if isinstance(first, str):
        return f"it cannot be compared with {first_file}"
    if not (any(header) and any(first)):
        return "" if header == first else f"it has other columns than {first_file}"
    if differing := differing_columns(first, header, settings.drop):
        return f"it differs from {first_file} in the columns {first_of(differing)}; a column in data.drop may be missing"
    return ""
