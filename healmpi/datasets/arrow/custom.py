"""Reads tables that the user's code hands over: from a custom class, or as `train` and `test`."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

from healmpi.datasets.arrow import flower, formats, libraries, values
from healmpi.datasets.arrow.base import ArrowData, ArrowSettings, Named
from healmpi.datasets.arrow.piece import Piece, from_extra
from healmpi.datasets.data import Data, Dataset
from healmpi.settings import UsageError, error_text
from healmpi.text_tables.dialect import TableError

_KINDS = (
    ("pyarrow", "Table"),
    ("pandas", "DataFrame"),
    ("polars", "DataFrame"),
    ("datasets", "Dataset"),
)

_FORMS = "a pyarrow Table, a DataFrame, a Dataset of Hugging Face or a dictionary of columns"


class CustomTable(Data):
    """Base class of custom data sets that are tables. It implements `load`; you implement `table`.

    The table is read like a Parquet file, so `data.label`, `data.owner`, `data.drop` and the other
    options of tables apply. The options of its own `Settings` are in `data.options`.

    - table_settings: the options of tables; set before `load`
    """

    images: ClassVar[bool] = True
    table_settings: ArrowSettings = ArrowSettings()

    def table(self) -> Any:
        """The samples, one in each row and the same on every rank.

        Returns a pyarrow Table, a DataFrame of pandas or polars, a Dataset of Hugging Face or a
        dictionary of columns; or a dictionary of such tables, named like the files of a folder:
        `train` and `test`, or the owners.
        """
        raise NotImplementedError

    def tokenizer_files(self) -> tuple[Path, ...]:
        return InMemory(self, {}, "").tokenizer_files()

    def load(self, seed: int) -> Dataset:
        try:
            pieces = pieces_of(self.table())
        except TableError as error:
            raise UsageError("data.factory", type(self).__name__, f"expected {error}") from error
        return replace(
            InMemory(self, pieces, type(self).__name__).load(seed), digest=digest_of(pieces)
        )


class InMemory(ArrowData):
    """Reads pieces for a custom data set, whose task and other attributes it takes over."""

    def __init__(self, data: CustomTable, pieces: Mapping[str, Piece], origin: str):
        vars(self).update(vars(data), name="table")
        self.settings, self._pieces, self._origin = data.table_settings, pieces, origin

    def origin(self) -> str:
        return self._origin

    def refused(self, allowed: str) -> UsageError:
        return UsageError("data", self._origin, allowed)

    def named(self) -> tuple[Named, Sequence[str]]:
        return [(name, Path(name or "table")) for name in self._pieces], ()

    def piece(self, path: Path) -> Piece:
        found = (one for name, one in self._pieces.items() if Path(name or "table") == path)
        return next(found, None) or formats.read(path)  # data.test_file


def is_table(value: Any) -> bool:
    """Whether a value is a table of a library. None of them is imported."""
    kinds = (getattr(sys.modules.get(module), name, None) for module, name in _KINDS)
    return isinstance(value, tuple(filter(None, kinds)))


def are_tables(value: Any) -> bool:
    """Whether a value is a dictionary of tables."""
    if not isinstance(value, Mapping) or not value:
        return False
    return all(is_table(one) or isinstance(one, Mapping) for one in value.values())


def pieces_of(value: Any) -> dict[str, Piece]:
    """A table, or a dictionary of them, by name. Raises TableError."""
    if are_tables(value):
        return {str(name): piece_of(one) for name, one in value.items()}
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
            how = "apply it with map, since a transform is not stored in the table"
            raise TableError(f"a Dataset without set_transform or with_transform; {how}")
        with libraries.datasets():
            return flower.piece_of(value)
    try:
        if hasattr(value, "to_arrow"):
            return Piece(value.to_arrow())
        columns = [*value.items()]
        if not isinstance(value, Mapping):  # of the index of pandas, only named levels are data
            names = [name for name in value.index.names if name not in (None, *value.columns)]
            columns[:0] = [(name, value.index.get_level_values(name)) for name in names]
        table = pa.table([_column(one) for _, one in columns], [str(name) for name, _ in columns])
    except (pa.ArrowException, TypeError, ValueError) as error:
        raise TableError(f"columns of equal length ({error_text(error)})") from error
    return Piece(table)


def digest_of(pieces: Mapping[str, Piece]) -> str:
    """The SHA-256 of the names, values and classes of pieces, in hexadecimal."""
    found = [
        (name, values.digest_of(one.table), [*map(one.classes, one.table.column_names)])
        for name, one in pieces.items()
    ]
    return hashlib.sha256(repr(found).encode()).hexdigest()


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
    return values.column_of([None if gap else one for one, gap in zip(cells, gaps, strict=True)])
