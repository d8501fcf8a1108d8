"""Reads tables that the user's code hands over: from a custom class, or as `train` and `test`."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from healmpi.datasets.arrow import flower, libraries, values
from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.tables.sources import Source, piece_unless_text
from healmpi.datasets.user_files import Listing
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import error_text

_KINDS = (
    ("pyarrow", "Table"),
    ("pandas", "DataFrame"),
    ("polars", "DataFrame"),
    ("datasets", "Dataset"),
)

_FORMS = "a pyarrow Table, a DataFrame, a Dataset of Hugging Face or a dictionary of columns"


def source_of(pieces: Mapping[str, Piece], owner_column: str = "") -> Source:
    """Tables in memory, named like the files of a folder."""
    named = [(name, Path(name or "table")) for name in pieces]
    by_path = {path: pieces[name] for name, path in named}

    def piece(path: Path, settings: TableSettings) -> Piece | None:
        return by_path.get(path) or piece_unless_text(path, settings)  # data.test_file

    return Source(Listing(named), piece, owner_column)


def is_table(value: Any) -> bool:
    """Whether a value is a table of a library. None of them is imported."""
    kinds = (getattr(sys.modules.get(module), name, None) for module, name in _KINDS)
    return isinstance(value, tuple(filter(None, kinds)))


def are_tables(value: Any) -> bool:
    """Whether a value is a dictionary of tables."""
    if not isinstance(value, Mapping) or not value:
        return False
    return all(is_table(table) or isinstance(table, Mapping) for table in value.values())


def pieces_of(value: Any) -> dict[str, Piece]:
    """A table, or a dictionary of them, by name. Raises TableError."""
    if are_tables(value):
        return {str(name): piece_of(table) for name, table in value.items()}
    return {"": piece_of(value)}


def piece_of(value: Any) -> Piece:
    """A copy of a table of any library. Raises TableError."""
    with from_extra():
        import pyarrow as pa
    if not (is_table(value) or isinstance(value, Mapping)):
        raise TableError(f"{_FORMS}, not {type(value).__name__}")
    if isinstance(value, pa.Table):
        return Piece(value)
    if hasattr(value, "with_format"):
        if value.format["type"] == "custom":
            advice = "apply it with map, since a transform is not stored in the table"
            raise TableError(f"a Dataset without set_transform or with_transform; {advice}")
        with libraries.datasets():
            return flower.piece_of(value)
    try:
        if hasattr(value, "to_arrow"):
            return Piece(value.to_arrow())
        columns = [*value.items()]
        if not isinstance(value, Mapping):  # of the index of pandas, only named levels are data
            names = [name for name in value.index.names if name not in (None, *value.columns)]
            columns[:0] = [(name, value.index.get_level_values(name)) for name in names]
        table = pa.table(
            [_column(cells) for _, cells in columns], [str(name) for name, _ in columns]
        )
    except (pa.ArrowException, TypeError, ValueError) as error:
        raise TableError(f"columns of equal length ({error_text(error)})") from error
    return Piece(table)


def digest_of(pieces: Mapping[str, Piece]) -> str:
    """The SHA-256 of the names, values and classes of pieces, in hexadecimal."""
    contents = [
        (name, values.digest_of(piece.table), [*map(piece.classes, piece.table.column_names)])
        for name, piece in pieces.items()
    ]
    return hashlib.sha256(repr(contents).encode()).hexdigest()


def _column(cells: Any) -> Any:
    import pyarrow as pa

    if isinstance(cells, pa.Array | pa.ChunkedArray):
        return cells
    if isinstance(cells, str | bytes):
        raise TypeError("a column is a single text")
    if getattr(cells, "ndim", 1) > 1:
        return pa.array(cells.tolist())
    if str(getattr(cells, "dtype", "object")) != "object":
        return pa.array(cells, from_pandas=True)
    gaps = cells.isna() if hasattr(cells, "isna") else [False] * len(cells)
    return values.column_of([None if gap else cell for cell, gap in zip(cells, gaps, strict=True)])
