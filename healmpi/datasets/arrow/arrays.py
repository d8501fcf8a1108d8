"""Supplies the columns whose cells are whole samples: images, tokens or arrays with several axes."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.datasets.arrow import flat, labels, values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.columns import X, Y
from healmpi.datasets.data import EXTRAS, MASK
from healmpi.datasets.images import decoding
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables.whole_samples import ARRAYS, IMAGES, WholeColumns
from healmpi.datasets.targets import FLAGS, IGNORED, TOKENS
from healmpi.datasets.user_files import UserFiles
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError

_TOKENS = "input_ids"

_MOST_AXES = 30
"""Of a sample or a target. Some functions of numpy take at most 32 axes."""


def sample_column(piece: Piece, settings: Any, label: str) -> str:
    """The name of the column with whole samples; '' if there is none. Raises TableError."""
    others = [*labels.chosen(piece, settings.drop), label]
    names = [
        name
        for name, kind in zip(piece.table.column_names, piece.table.schema.types, strict=True)
        if name not in others
        and (_has_images(kind) or _axes(kind) > 1 or (name == _TOKENS and _axes(kind)))
    ]
    if len(names) > 1:
        drop = json.dumps([*settings.drop, *names[1:]], ensure_ascii=False)
        raise TableError(
            f"one column with images, tokens or arrays; there are {' and '.join(names)}; "
            f"set data.drop = {drop} to use {names[0]}"
        )
    return next(iter(names), "")


def supplied(
    reading: Reading, files: UserFiles, pieces: Mapping[Path, Piece], samples: str, label: str
) -> WholeColumns:
    """The arrays of all files. Raises TableError and UsageError.

    - samples, label: what `sample_column` and `labels.declared` return
    """
    if reading.peers.is_local:
        allowed = f"expected false, since the column {samples} has images, tokens or arrays"
        raise UsageError("data.local", True, f"{allowed}; save them as npz files")

    def column(name: str) -> list[Any]:
        for file in files.files:
            if file.path not in pieces or pieces[file.path].table.column_names.count(name) != 1:
                raise TableError(f"one column called {name} with the same type in {file.path.name}")
        return [pieces[file.path].table[name] for file in files.files]

    cells = column(samples)
    if len({_has_images(part.type) for part in cells}) > 1:
        raise TableError(f"images in {samples} of all files, or of none")
    if empty := sum(part.null_count for part in cells):
        raise TableError(f"a sample in each cell of {samples}; {empty} are empty")
    first = pieces[files.files[0].path]
    dropped = labels.chosen(first, reading.settings.drop)
    others = [name for name in first.table.column_names if name not in (samples, *dropped)]
    arrays: dict[str, Any] = {}
    description = ""
    if _has_images(cells[0].type):
        kind = IMAGES
        arrays[X], description = _pixels(reading, files, cells)
    elif samples == _TOKENS:
        kind = TOKENS
        extras = {name: column(name) for name in EXTRAS if name in others}
        arrays = _tokens(cells, extras, reading.settings.pad_token)
        others = [name for name in others if name not in extras]
    else:
        kind = ARRAYS
        arrays[X] = _stacked(samples, cells)

    titles = {name: name for name in arrays} | {X: samples}
    if target := _arrays_to_predict(reading, first, others, label):
        titles[Y] = target
        if reading.wanted == TOKENS:
            arrays[Y] = _padded(target, column(target), _lengths(column(_TOKENS)), IGNORED)
        else:
            arrays[Y] = _stacked(target, column(target))
    elif reading.wanted == TOKENS:
        titles[Y] = samples
        arrays[Y] = arrays[X]
    fields = (field for piece in pieces.values() for field in piece.table.schema)
    texts = {
        field.name
        for field in fields
        if not (values.is_number(field.type) or str(field.type) == "null")
    }
    return WholeColumns(kind, arrays, titles, texts, description)


def _arrays_to_predict(reading: Reading, piece: Piece, others: Sequence[str], label: str) -> str:
    """The label column if it has lists of numbers; if none is declared, the only such column."""
    with_arrays = [
        name
        for name, column in zip(piece.table.column_names, piece.table.columns, strict=True)
        if name in others
        and _axes(column.type)
        and not (reading.wanted == FLAGS and flat.lists_labels(column, piece.classes(name)))
    ]
    if reading.settings.label or reading.wanted == TOKENS:
        return label if label in with_arrays else ""
    return with_arrays[0] if len(with_arrays) == 1 else ""


def _pixels(reading: Reading, files: UserFiles, columns: Sequence[Any]) -> tuple[Samples, str]:
    sources = []
    places = []
    for file, images in zip(files.files, columns, strict=True):
        for row, image in enumerate(images.to_pylist(), 1):
            sources.append(image["bytes"] or file.path.parent / (image["path"] or ""))
            places.append(f"row {row} of {file.path.name}")
    return decoding.pixels(
        sources, places.__getitem__, reading.settings.image_size, reading.refused
    )


def _tokens(
    columns: Sequence[Any], extras: Mapping[str, Any], pad_token: int
) -> dict[str, np.ndarray]:
    """Tokens and their extras, padded to one length."""
    sizes = _lengths(columns)
    arrays = {X: _padded(_TOKENS, columns, sizes, max(0, pad_token))}
    arrays |= {name: _padded(name, cells, sizes, 0) for name, cells in extras.items()}
    if MASK not in arrays and sizes.min() < sizes.max() and pad_token < 0:
        arrays[MASK] = np.arange(sizes.max()) < sizes[:, None]
    return arrays


def _lengths(columns: Sequence[Any]) -> np.ndarray:
    return np.concatenate([values.lengths(column) for column in columns])


def _has_images(kind: Any) -> bool:
    """Whether a type is that of Hugging Face's Image."""
    import pyarrow as pa

    return bool(pa.types.is_struct(kind)) and {field.name for field in kind} == {"bytes", "path"}


def _axes(kind: Any) -> int:
    """How deep lists of numbers are nested; 0 for other types."""
    depth = 0
    while values.is_list(kind):
        depth += 1
        kind = values.stored(kind).value_type
    return depth if values.is_number(kind) else 0


def _entries(name: str, array: Any) -> np.ndarray:
    if array.null_count or not values.is_number(array.type):
        raise TableError(f"only numbers in the lists of {name}")
    numbers = array.to_numpy(zero_copy_only=False)
    return numbers.astype(float) if numbers.dtype == object else numbers


def _stacked(name: str, columns: Sequence[Any]) -> np.ndarray:
    """Lists of one shape as an array [rows, ...]."""
    advice = f"set data.drop = {json.dumps([name], ensure_ascii=False)} to leave it out"
    if (axes := max(_axes(column.type) for column in columns)) > _MOST_AXES:
        raise TableError(f"lists of at most {_MOST_AXES} levels; {name} has {axes}; {advice}")
    parts = []
    for array in (values.plain(column) for column in columns if len(column)):
        shape = [len(array)]
        while values.is_list(array.type):
            sizes = np.unique(values.lengths(array))
            if len(sizes) != 1 or sizes[0] < 1:
                raise TableError(f"lists of one shape in {name}; {advice}")
            shape.append(sizes[0])
            array = values.plain(array.flatten())
        parts.append(_entries(name, array).reshape(shape))
    if len({part.shape[1:] for part in parts}) != 1:
        raise TableError(f"lists of one shape in {name} of all files")
    return np.concatenate(parts)


def _padded(name: str, columns: Sequence[Any], sizes: np.ndarray, pad: int) -> np.ndarray:
    """Lists of whole numbers, which must have these lengths, as int64 [rows, longest]."""
    are_lists = all(_axes(column.type) == 1 for column in columns)
    if not are_lists or not np.array_equal(_lengths(columns), sizes):
        raise TableError(f"a number in {name} for each of the {_TOKENS}")
    if not len(sizes) or sizes.min() < 1:
        raise TableError(f"at least one token in each cell of {name}")
    entries = np.concatenate([_entries(name, values.plain(column).flatten()) for column in columns])
    if entries.dtype.kind not in "biu":
        raise TableError(f"whole numbers in {name}; it has {entries.dtype}")
    padded = np.full((len(sizes), sizes.max()), pad, np.int64)
    padded[np.arange(padded.shape[1]) < sizes[:, None]] = entries
    return padded
