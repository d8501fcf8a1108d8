"""Packs the columns of a part that have the same rows into one table of bytes.

    layout = layouts_of(lengths)["cycles"]
    rows = layout.pack(blocks)                      # uint8 [rows, layout.width]
    layout.unpack(rows, "cycles/loss")              # float32 [rows, nodes]

HDF5 needs some kilobytes for each table, and takes longer to open one than to read a small part. So
a part has six tables for its seventy columns. A row has the values of one column after another.
"""

import functools
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from .integrity import BLOCK_BYTES, row_bytes, shape_text
from .schema import COMMITTED, GROWING

PACKED = {kind: f"rows_of_{kind}" for kind in COMMITTED}
"""The path of the table for each kind of rows."""

PARTITION = "partition"
"""The table whose only row has the columns of the group `partition`."""

_COLUMN = re.compile(r"(\w+/\w+) ([<>|][iufS]\d+) (scalar|\d+(?:x\d+)*)")


class Field(NamedTuple):
    """A column in a row: its type, the shape of its values, and the bytes that it takes."""

    dtype: np.dtype
    shape: tuple[int, ...]
    place: slice

    def values(self, raw: np.ndarray) -> np.ndarray:
        """A view of the field's bytes, uint8 [..., bytes], as its values."""
        return raw.view(self.dtype).reshape(*raw.shape[:-1], *self.shape)


class Layout:
    """The columns in a row. Raises ValueError and TypeError.

    - text: a line `PATH TYPE SHAPE` for each column, such as `cycles/seconds <f8 4x6`
    - fields: the columns by path
    - width: the bytes of a row
    """

    def __init__(self, text: str):
        self.text, self.width = text, 0
        self.fields: dict[str, Field] = {}
        for line in text.splitlines():
            if not (words := _COLUMN.fullmatch(line)):
                raise ValueError(f"{line!r:.60} does not describe a column")
            dtype, shape = np.dtype(words[2]), tuple(map(int, re.findall(r"\d+", words[3])))
            start, self.width = self.width, self.width + math.prod(shape) * dtype.itemsize
            self.fields[words[1]] = Field(dtype, shape, slice(start, self.width))

    def pack(self, count: int, blocks: Mapping[str, np.ndarray]) -> np.ndarray:
        """`count` rows, uint8 [count, width]. blocks: the values of each column, by path."""
        rows = np.empty((count, self.width), np.uint8)
        for path in self.fields:
            self.unpack(rows, path)[...] = blocks[path]
        return rows

    def unpack(self, rows: np.ndarray, path: str) -> np.ndarray:
        """A view of one column of rows, uint8 [..., width]."""
        field = self.fields[path]
        return field.values(rows[..., field.place])


parsed = functools.lru_cache(maxsize=64)(Layout)
"""The `Layout` of a text. The parts of a run share a few."""

_DIMENSIONS = sorted({dim for column in GROWING.values() for dim in column.dims[1:]})


def layouts_of(lengths: Mapping[str, int]) -> Mapping[str, Layout]:
    """The layout that this version writes, for each entry of COMMITTED.

    - lengths: of the dimensions within a row. Columns without values are left out
    """
    return _layouts_of(tuple(lengths[dim] for dim in _DIMENSIONS))


@functools.lru_cache(maxsize=64)
def _layouts_of(lengths: tuple[int, ...]) -> Mapping[str, Layout]:
    length_of = dict(zip(_DIMENSIONS, lengths, strict=True))
    lines: dict[str, list[str]] = {kind: [] for kind in COMMITTED}
    for path, column in GROWING.items():
        shape = [length_of[dim] for dim in column.dims[1:]]
        if 0 not in shape:
            lines[column.in_parts].append(_line(path, np.dtype(column.dtype), shape))
    return {kind: parsed("\n".join(some)) for kind, some in lines.items()}


def single_row(arrays: Mapping[str, np.ndarray]) -> tuple[Layout, np.ndarray]:
    """The layout and the table of one row that has these arrays, by path."""
    layout = Layout("\n".join(_line(path, one.dtype, one.shape) for path, one in arrays.items()))
    return layout, layout.pack(1, arrays)


def _line(path: str, dtype: np.dtype, shape: Sequence[int]) -> str:
    return f"{path} {dtype.str} {shape_text(shape)}"


def pieces(start: int, stop: int, bytes_of_row: int) -> Iterator[slice]:
    """Split a range of rows into pieces of about BLOCK_BYTES; at least one row each."""
    step = max(1, BLOCK_BYTES // max(1, bytes_of_row))
    return (slice(first, min(stop, first + step)) for first in range(start, stop, step))


class PackedColumn:
    """A column of a packed table, to be read like a dataset. Rows are a number or a range."""

    def __init__(self, table: Any, field: Field):
        self._table, self._field = table, field
        self.dtype, self.shape = field.dtype, (table.shape[0], *field.shape)
        self.ndim = len(self.shape)

    def __len__(self) -> int:
        return int(self.shape[0])

    def __getitem__(self, index: Any) -> Any:
        rows, *others = index if isinstance(index, tuple) else (index,)
        wanted = range(len(self))[rows]
        if isinstance(wanted, int):
            return self._read(slice(wanted, wanted + 1), others)[0]
        # Whole rows can be much larger than what is asked of them.
        some = (
            pieces(wanted.start, wanted.stop, row_bytes(self._table)) if wanted else [slice(0, 0)]
        )
        return np.concatenate([self._read(piece, others) for piece in some])

    def _read(self, rows: slice, others: Sequence[Any]) -> np.ndarray:
        return self._field.values(self._table[rows, self._field.place])[:, *others].copy()
