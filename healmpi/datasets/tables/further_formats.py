"""Finds the owners whose tables have another format than a folder's first.

Such a file joins the others if it has a new name, the same columns and rows of its own; a copy or
a code book does not. Each rank judges its own files, so nothing of an unrelated file is sent.
"""

from __future__ import annotations

from pathlib import Path

from healmpi.datasets import corrections
from healmpi.datasets.arrow import folders, lakes, values
from healmpi.datasets.formats import endings
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.phrases import first_of
from healmpi.datasets.ranks import Peers
from healmpi.datasets.tables import dates, sources
from healmpi.datasets.tables.decisions import Undecided
from healmpi.datasets.tables.header import is_header
from healmpi.datasets.tables.joined import differing_columns
from healmpi.datasets.user_files import Listing, in_order, may_have_samples
from healmpi.files.text_tables import dialect
from healmpi.files.text_tables.dialect import TableError
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

_COMPARED_ROWS = 10

Start = dict[str | int, list[str]]
"""The first cells of each column of a table, by its name, or without a header by its place."""


def with_further_formats(
    listing: Listing, folder: Path, settings: TableSettings, peers: Peers
) -> Listing:
    """The listing with these owners, and with the reason for each other table. Raises UsageError."""
    accepted = (*endings.TEXT, *endings.TYPED_OR_JSON)
    stems = {
        name: sources.stem_of(Path(name), accepted)
        for name in listing.left
        if may_have_samples(name)
    }
    owners = {name: stem for name, stem in stems.items() if stem}
    if not owners:
        return listing
    with peers.together():
        judge = _Judge(listing, folder, settings, peers)
        own = {
            name: judge.why_not(folder / name, owner)
            for name, owner in owners.items()
            if (folder / name).is_file() and not judge.is_used_otherwise(folder / name, owner)
        }
        reasons = peers.merged("checks", own)

    joining: dict[str, str] = {}
    for name in [name for name in reasons if not reasons[name]]:
        if (rival := joining.setdefault(owners[name], name)) != name:
            reasons[name] = f"{rival} names the same owner"
    if not joining:
        return listing._replace(reasons=reasons)
    corrections.record(corrections.OTHER_FORMATS)
    named = [*listing.named, *((owner, folder / name) for owner, name in joining.items())]
    named.sort(key=lambda table: in_order(table[1].relative_to(folder).as_posix()))
    return Listing(named, [name for name in listing.left if name not in joining.values()], reasons)


class _Judge:
    """Compares files with those of a listing. All ranks create it together."""

    def __init__(self, listing: Listing, folder: Path, settings: TableSettings, peers: Peers):
        self._settings = settings
        self._used = dict(listing.named)
        self._first = listing.named[0][1]
        self._has_shards = not all(
            str(path).startswith(f"{folder / name}.") for name, path in listing.named
        )
        self._starts: dict[Path, Start] = {}
        own = [] if self._has_shards else list(self._start_of_used(self._first))
        self._columns = max(peers.gather("columns", own), key=len)

    def is_used_otherwise(self, path: Path, owner: str) -> bool:
        """Whether a file is `data.test_file`, or lies beside its table in the first format."""
        if (
            self._settings.test_file
            and path.resolve() == path_of(self._settings.test_file).resolve()
        ):
            return True
        return owner in self._used and self._used[owner].is_file()

    def why_not(self, path: Path, owner: str) -> str:
        """Why a table cannot join the others; '' if it can."""
        if owner in self._used:
            return f"{self._used[owner].name} on another rank names the same owner"
        if self._has_shards or folders.is_shard(owner) or lakes.has_tables(path.parent):
            return "tables in shards or partitions do not mix with other formats"
        try:
            start = _start_of(path, self._settings)
        except Undecided:
            return "it has several sheets; set data.dataset = 'table' and data.sheet"
        except TableError, UsageError:
            return "it cannot be read; to see why, name it in data.file"
        return self._about_columns(start) or self._about_rows(start)

    def _about_columns(self, start: Start) -> str:
        if 2 * len(start.keys() & self._columns) <= len(self._columns):
            return f"it has other columns than {self._first.name}"
        differing = differing_columns(
            [*map(str, self._columns)], [*map(str, start)], self._settings.drop
        )
        if not differing:
            return ""
        return f"it differs from {self._first.name} in the columns {first_of(differing)}; a column in data.drop may be missing"

    def _about_rows(self, start: Start) -> str:
        if not any(start.values()):
            return "it has no samples"
        for path in self._used.values():
            other = self._start_of_used(path)
            if any(other.values()) and all(
                all(map(_may_be_equal, start[name], other[name], strict=False))
                for name in start
                if name in other
            ):
                return f"it begins with the samples of {path.name}"
        return ""

    def _start_of_used(self, path: Path) -> Start:
        """Empty if another rank has the file, or if loading will refuse it."""
        if path not in self._starts:
            try:
                self._starts[path] = _start_of(path, self._settings) if path.is_file() else {}
            except TableError, UsageError:
                self._starts[path] = {}
        return self._starts[path]


def _start_of(path: Path, settings: TableSettings) -> Start:
    """Raises TableError and UsageError."""
    if (piece := sources.piece_by_ending(path, settings)) is not None:
        rows = sources.tidied(piece, settings).table.slice(0, _COMPARED_ROWS)
        names = rows.column_names
        has_names = piece.has_names
        columns = [[*map(values.text_of, column.to_pylist())] for column in rows.columns]
    else:
        table = sources.text_table(path, settings, decimal=".")
        if not table.head:
            return {}
        names = table.first_line()
        has_names = not settings.named_columns().isdisjoint(names) or is_header(table, names)
        columns = [
            table.first_cells(place, has_names)[:_COMPARED_ROWS] for place in range(len(names))
        ]
    return {names[place] if has_names else place: cells for place, cells in enumerate(columns)}


def _may_be_equal(cell: str, other: str) -> bool:
    """Whether two formats may have written the same value like this."""
    return not _meanings(cell).isdisjoint(_meanings(other))


def _meanings(cell: str) -> set[str]:
    if cell.casefold() in dialect.MISSING:
        return {""}
    numbers = {
        f"{dialect.number(cell, mark):.5g}" for mark in ".," if dialect.is_number(cell, mark)
    }
    return numbers or {"a date" if dates.is_date(cell) else cell.strip()}
