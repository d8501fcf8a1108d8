"""The table of one file, and what its metadata say about its columns."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import installing

INDEX = "the index of pandas"

_UNNAMED_INDEX = re.compile(r"__index_level_\d+__")


class Piece(NamedTuple):
    """The table of one file, owner or part.

    - table: a pyarrow Table
    - rows: the number of each row, for messages; None: they count from 1
    - has_names: whether the names of the columns are the user's
    - left: what was left out, for the description of the data
    """

    table: Any
    rows: Sequence[int] | None = None
    has_names: bool = True
    left: tuple[str, ...] = ()

    def feature(self, name: str) -> dict[str, Any]:
        """How Hugging Face describes a column, or the entries of its lists; empty if it does not."""
        entry = _metadata(self.table, b"huggingface")
        for key in ("info", "features", name):
            entry = entry.get(key) if isinstance(entry, dict) else None
        entry = entry[0] if isinstance(entry, list) and entry else entry
        entry = entry.get("feature", entry) if isinstance(entry, dict) else None
        return entry if isinstance(entry, dict) else {}

    def classes(self, name: str) -> list[str]:
        """The names that the numbers of a ClassLabel column stand for; else empty."""
        import pyarrow as pa

        feature = self.feature(name)
        if feature.get("_type") != "ClassLabel":
            return []
        kind = self.table.schema.types[self.table.column_names.index(name)]
        is_numbered = pa.types.is_integer(getattr(kind, "value_type", kind))
        return [*map(str, feature.get("names") or ())] if is_numbered else []


@contextlib.contextmanager
def from_extra(extra: str = "tables") -> Iterator[None]:
    """Context manager for imports: a missing package is a TableError."""
    try:
        yield
    except ImportError as error:
        package = str(error.name).partition(".")[0].replace("_", "-")
        raise TableError(f"the package {package} for these data; {installing(extra)}") from error


def without_index(piece: Piece) -> Piece:
    """A piece without the unnamed index of pandas, and with a named one in front.

    pandas stores its index behind the columns, where it would be taken for the labels.
    """
    table = piece.table
    names = piece.table.column_names
    stated = _metadata(table, b"pandas")
    index = stated.get("index_columns", ()) if isinstance(stated, dict) else ()
    kept = [at for at, name in enumerate(names) if not _UNNAMED_INDEX.fullmatch(name)]
    kept.sort(key=lambda at: names[at] not in index)
    left = (INDEX,) if len(kept) < len(names) else ()
    return piece._replace(table=table.select(kept), left=(*piece.left, *left))


def without_records(piece: Piece, whole: Collection[str | int]) -> Piece:
    """A piece in which each field of a record is a column, with a name such as `size.width`.

    Records with bytes, such as images, stay as they are, and so do the columns named in `whole`.
    """
    import pyarrow as pa

    table = piece.table
    at = 0
    while at < table.num_columns:
        name = table.field(at).name
        kind = table.field(at).type
        fields = [field.name for field in kind] if pa.types.is_struct(kind) else []
        if not fields or "bytes" in fields or name in whole:
            at += 1
            continue
        columns = table.column(at).flatten()
        table = table.remove_column(at)
        for place, (field, column) in enumerate(zip(fields, columns, strict=True), at):
            table = table.add_column(place, f"{name}.{field}", column)
    return piece._replace(table=table)


def _metadata(table: Any, key: bytes) -> Any:
    try:
        return parse_json((table.schema.metadata or {}).get(key, b"{}"))
    except ValueError:
        return {}  # the columns can be read without
