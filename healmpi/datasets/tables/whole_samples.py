"""Reads the column of a table whose cells are whole samples: images, tokens or arrays with axes.

They are then treated like the arrays of an npz file. All functions raise TableError and UsageError.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from healmpi.datasets.arrow import values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.assembly import Part
from healmpi.datasets.data import EXTRAS, MASK
from healmpi.datasets.images import decoding
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.summary import without_marks
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import IGNORED, TOKENS
from healmpi.files.text_tables.dialect import TableError

TOKEN_IDS = "input_ids"
_MOST_AXES = 30
"""Of a sample or a target. Some functions of numpy take at most 32 axes."""


def name_in(piece: Piece, settings: Any) -> str:
    """The name of the column with whole samples; '' if there is none."""
    if piece.lines or settings.text != "":
        return ""
    others = {*map(folded, settings.drop), *map(folded, settings.columns("label") or LABELS)}
    names = []
    for number, field in enumerate(piece.table.schema, 1):
        fewest_axes = 1 if field.name == TOKEN_IDS else 2
        has_samples = has_images(field.type) or values.axes(field.type) >= fewest_axes
        if has_samples and others.isdisjoint([folded(field.name), str(number)]):
            names.append(field.name)
    if len(names) > 1:
        allowed = f"one column with images, tokens or arrays; there are {' and '.join(names)}"
        raise TableError(f"{allowed}; add the others to data.drop")
    return names[0] if names else ""


def has_images(kind: Any) -> bool:
    """Whether a type is that of Hugging Face's Image."""
    return bool(pa.types.is_struct(kind)) and {field.name for field in kind} == {"bytes", "path"}


def samples_of(table: Table, column: Column) -> tuple[Part, str]:
    """The samples with their extras as x, and again as y; and what was done to images."""
    cells = _cells(table, column.name)
    if empty := sum(part.null_count for part in cells):
        raise TableError(f"a sample in each cell of {column.name}; {empty} are empty")
    extras = {}
    changes = ""
    if all(has_images(part.type) for part in cells):
        x, changes = _pixels(table, cells)
    elif column.name == TOKEN_IDS:
        sizes = np.concatenate([*map(values.lengths, cells)])
        x = _padded(table, TOKEN_IDS, max(0, table.settings.pad_token))
        extras = {
            other.name: _padded(table, other.name, 0)
            for other in table.columns
            if other.name in EXTRAS
        }
        if MASK not in extras and sizes.min() < sizes.max() and table.settings.pad_token < 0:
            extras[MASK] = np.arange(sizes.max()) < sizes[:, None]
    else:
        x = _stacked(table, column)
    return Part(x, x, extras=extras, x_name=column.name, y_name=column.name), changes


def _pixels(table: Table, cells: Sequence[Any]) -> tuple[Any, str]:
    """The images in the cells of each file, as `decoding.pixels` returns them."""
    sources = []
    places = []
    for index, images in zip(table.pieces, cells, strict=True):
        path = table.files.files[index].path
        for row, image in enumerate(images.to_pylist(), 1):
            sources.append(image["bytes"] or path.parent / (image["path"] or ""))
            places.append(f"row {row} of {path.name}")
    size = table.settings.image_size
    return decoding.pixels(sources, places.__getitem__, size, table.reading.refused)


def arrays_to_predict(table: Table, column: Column) -> np.ndarray:
    """The targets in a column of lists."""
    is_padded = table.reading.wanted == TOKENS
    return _padded(table, column.name, IGNORED) if is_padded else _stacked(table, column)


def _cells(table: Table, name: str) -> list[Any]:
    tables = [piece.table for piece in table.pieces.values()]
    if any(own.column_names.count(name) != 1 for own in tables):
        raise TableError(f"one column called {name} in each file")
    return [values.plain(own[name]) for own in tables]


def _entries(name: str, array: Any) -> np.ndarray:
    if array.null_count or not values.is_number(array.type):
        raise TableError(f"only numbers in the lists of {name}")
    numbers = array.to_numpy(zero_copy_only=False)
    return numbers.astype(float) if numbers.dtype == object else numbers


def _stacked(table: Table, column: Column) -> np.ndarray:
    """Lists of one shape as an array [rows, ...], with NaN for the marks of `data.missing`."""
    parts = []
    for array in filter(len, _cells(table, column.name)):
        shape = [len(array)]
        while values.is_list(array.type):
            sizes = np.unique(values.lengths(array))
            if len(sizes) != 1 or sizes[0] < 1 or len(shape) > _MOST_AXES:
                allowed = f"lists of one shape and at most {_MOST_AXES} levels in {column.name}"
                raise TableError(f"{allowed}; data.drop leaves it out")
            shape.append(sizes[0])
            array = values.plain(array.flatten())
        parts.append(_entries(column.name, array).reshape(shape))
    if len({part.shape[1:] for part in parts}) != 1:
        raise TableError(f"lists of one shape in {column.name} of all files")
    stacked = np.concatenate(parts)
    counts: Counter[str] = Counter()
    marked = without_marks(stacked, table.missing[column], counts)
    return marked if counts else stacked


def _padded(table: Table, name: str, pad: int) -> np.ndarray:
    """Lists of whole numbers with the lengths of the tokens, as int64 [rows, longest]."""
    columns: Sequence[Any] = _cells(table, name)
    if TOKEN_IDS not in (column.name for column in table.columns):
        raise TableError(f"the tokens in a column called {TOKEN_IDS}")
    sizes = np.concatenate([*map(values.lengths, _cells(table, TOKEN_IDS))])
    are_lists = all(values.axes(column.type) == 1 for column in columns)
    if not are_lists or not np.array_equal(np.concatenate([*map(values.lengths, columns)]), sizes):
        raise TableError(f"a number in {name} for each of the {TOKEN_IDS}")
    entries = np.concatenate([_entries(name, column.flatten()) for column in columns])
    if sizes.min() < 1 or entries.dtype.kind not in "biu":
        raise TableError(f"at least one token in each cell of {name}, and only whole numbers")
    padded = np.full((len(sizes), sizes.max()), pad, np.int64)
    padded[np.arange(padded.shape[1]) < sizes[:, None]] = entries
    return padded
