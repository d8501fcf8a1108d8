"""Reads tables in which one column has whole samples: images, tokens or arrays with several axes.

That column, the labels and the owners are read like the arrays of an npz file. The other columns
are left out.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrow import flat, labels, values
from healmpi.datasets.arrow.piece import Piece
from healmpi.datasets.data import EXTRAS, MASK, Dataset
from healmpi.datasets.images import decoding
from healmpi.datasets.npz_file import FIRST, Names, Npz, Read
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.table import Coded
from healmpi.datasets.targets import FLAGS, IGNORED, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserData, UserFiles
from healmpi.settings import UsageError, plural
from healmpi.text_tables.dialect import TableError

_TOKENS = "input_ids"

_PUBLIC = "/"
"""Stands for the owner of a test file that is for all owners. No file has this name."""

_MOST_AXES = 30
"""Of a sample or a target. The arrays of numpy 1 have at most 32 axes."""


def sample_column(piece: Piece, settings: Any, label: str) -> str:
    """The name of the column with whole samples; '' if there is none. Raises TableError."""
    others = [*labels.chosen(piece, settings.drop), label]
    found = [
        name
        for name, kind in zip(piece.table.column_names, piece.table.schema.types, strict=True)
        if name not in others
        and (_has_images(kind) or _axes(kind) > 1 or (name == _TOKENS and _axes(kind)))
    ]
    if len(found) > 1:
        drop = json.dumps([*settings.drop, *found[1:]], ensure_ascii=False)
        raise TableError(
            f"one column with images, tokens or arrays; there are {' and '.join(found)}; "
            f"set data.drop = {drop} to use {found[0]}"
        )
    return next(iter(found), "")


class ArrayReader(Npz):
    """Converts such tables for a data set, whose settings and task it takes over."""

    name: ClassVar[str] = ""

    def __init__(self, data: UserData, found: UserFiles, pieces: Mapping[Path, Piece]):
        vars(self).update(vars(data))
        self._data, self._found = data, found
        self._pieces = [pieces[one.path] for one in found.files]
        self._first, self._given = self._pieces[0], data.settings

    def refused(self, allowed: str) -> UsageError:
        return self._data.refused(allowed)

    def dataset(self, name: str, column: str, label: str, seed: int) -> Dataset:
        """The data set with the samples in this column. Raises TableError and UsageError.

        - label: what `labels.declared` returns
        """
        given, are_images = self._given, _has_images(self._first.table[column].type)
        channels = FIRST if are_images else given.channels
        self.settings = Npz.Settings(
            channels=channels, pad_token=given.pad_token, test_fraction=given.test_fraction
        )
        owner, (marker, parts) = self._owner(), self._parts()
        owners = self._owner_of_rows(owner)
        extras = [kind for kind in EXTRAS if column == _TOKENS and kind in self._free()]
        others = [one for one in self._free() if one not in (column, owner, marker, *extras)]
        targets = self._target_columns(label, others, column)
        x, more, said = self._inputs(column, extras, are_images)
        y: Any
        y, flags = self._outputs(targets, x) if targets else (x, ())

        left = [*self._found.left, *(one for one in others if one not in targets)]
        used = parts >= 0
        for lacks, why in (
            (_lacking(y) if targets else False, "without a label"),
            (owners is not None and owners == "", "without an owner"),
        ):
            if count := int((used & lacks).sum()):
                left.append(f"{plural(count, 'sample')} {why}")
            used &= ~np.asarray(lacks)
        self.require(used.sum() > 1, f"expected at least 2 samples; left out: {', '.join(left)}")

        pairs, arrays = [], dict[str, Any]()
        for part in range(parts.max() + 1):
            rows, end = used & (parts == part), " (test)" * part
            keys = {"x": column, "y": ", ".join(targets) or column} | {one: one for one in more}
            is_owned = owners is not None and _PUBLIC not in owners[rows]
            keys |= {"owner": "owners"} if is_owned else {}
            pairs.append(Names(**{key: one + end for key, one in keys.items()}))
            whole: dict[str, Any] = {"y": y, "owner": owners, "x": x, **more}
            for key, array in whole.items():
                if array is not None and key in keys:
                    arrays[keys[key] + end] = lazy_rows.selected(array, rows)
        self.keeps_tokens |= column == _TOKENS
        data = self._from_arrays(name, Read(pairs, arrays, left, ()), seed)
        source = "; ".join(filter(None, (data.source, said)))
        data = replace(data, source=source, labels=flags or data.labels)
        return decoding.read_once(data) if are_images else data

    def _channels_last(self, name: str, x: Any) -> bool:
        return self.settings.channels != FIRST and super()._channels_last(name, x)

    def _free(self) -> list[str]:
        """The columns that are not dropped."""
        dropped = self._named("drop", self._given.drop)
        return [name for name in self._first.table.column_names if name not in dropped]

    def _named(self, option: str, given: Sequence[Any]) -> list[str]:
        found = labels.chosen(self._first, given)
        if len(found) < len(given):
            listed = ", ".join(self._first.table.column_names)
            raise self._given.refusal(option, f"expected names or numbers of the columns {listed}")
        return found

    def _columns(self, name: str) -> list[Any]:
        """A column of each piece."""
        for one, piece in zip(self._found.files, self._pieces, strict=True):
            if piece.table.column_names.count(name) != 1:
                raise TableError(f"one column called {name} in {one.path.name}")
        return [piece.table[name] for piece in self._pieces]

    def _cells(self, name: str, are_named: bool = True) -> list[np.ndarray | Coded]:
        columns, classes = self._columns(name), self._first.classes(name)
        if not all(values.is_single(one.type) for one in columns):
            raise TableError(f"a number or a text in each cell of {name}")
        if classes and not are_named:
            return [flat.class_numbers(name, values.cells(one), classes) for one in columns]
        return [flat.named(name, one, classes) for one in columns]

    def _texts(self, name: str) -> np.ndarray:
        return np.array([text for one in self._cells(name) for text in values.texts(one)], str)

    def _of_files(self, of_each: Sequence[Any]) -> np.ndarray:
        return np.repeat(of_each, [len(piece.table) for piece in self._pieces])

    def _owner(self) -> str:
        if self._given.owner == "":
            return ""
        if self._found.owners:
            allowed = "the folder already has one file per owner; leave this option empty"
            raise self._given.refusal("owner", allowed)
        return self._named("owner", [self._given.owner])[0]

    def _owner_of_rows(self, column: str) -> np.ndarray | None:
        if self._found.owners:
            return self._of_files([one.owner or _PUBLIC for one in self._found.files])
        return self._texts(column) if column else None

    def _parts(self) -> tuple[str, np.ndarray]:
        """The column with the parts or '', and each row's: 0 training, 1 test, -1 neither."""
        files = self._found.files
        if self._given.split != "":
            return self._named_parts()
        for name in self._free() if files[0].is_test is None else ():
            column = self._first.table[name]
            if values.is_single(column.type) and len(column.unique()) < 5:
                cells = self._texts(name).tolist()
                if parts := roles.parts(name, {*cells} - {""}):
                    return name, _numbered(cells, parts)
        return "", self._of_files([int(bool(one.is_test)) for one in files])

    def _named_parts(self) -> tuple[str, np.ndarray]:
        """Like `_parts`, with the column that `data.split` names."""
        given, names = self._given.split, self._first.table.column_names
        value = ""
        if given not in names and "=" in str(given):
            given, _, value = given.rpartition("=")
        (name,) = self._named("split", [given])
        cells = self._texts(name).tolist()
        parts = roles.parts(name, {*cells} - {""})
        if value:
            parts = {one: "test" if one == value else "train" for one in {*cells} - {""}}
        if len({*parts.values()}) < 2 or self._found.files[0].is_test is not None:
            allowed = "expected a column with train and test, or such as 'fold=3', and no test file"
            raise self._given.refusal("split", allowed)
        return name, _numbered(cells, parts)

    def _target_columns(self, label: str, others: Sequence[str], column: str) -> list[str]:
        given = self._given.label
        if given not in ("", ()):
            found = self._named("label", given if isinstance(given, tuple) else [given])
            if len(found) > 1 and self.wanted not in (NUMBERS, FLAGS):
                raise self._given.refusal("label", "expected one column with the classes")
            return found
        if self.wanted == TOKENS:
            return [label] if label and _axes(self._first.table[label].type) else []
        if not label and len(others) != 1:
            there = ", ".join(others) or "none"
            raise self._given.refusal(
                "label", f"expected one of the columns beside {column}: {there}"
            )
        return [label or others[0]]

    def _inputs(
        self, column: str, extras: Sequence[str], are_images: bool
    ) -> tuple[lazy_rows.Samples, dict[str, np.ndarray], str]:
        """The samples, the arrays that come with tokens, and what was done to images."""
        columns = self._columns(column)
        if missing := sum(one.null_count for one in columns):
            raise TableError(f"a sample in each cell of {column}; {missing} are empty")
        if are_images:
            rows = [
                (one.path, number, cell)
                for one, images in zip(self._found.files, columns, strict=True)
                for number, cell in enumerate(images.to_pylist(), 1)
            ]
            sources = [
                cell["bytes"] or path.parent / (cell["path"] or "") for path, _, cell in rows
            ]
            x, said = decoding.pixels(
                sources,
                lambda at: f"row {rows[at][1]} of {rows[at][0].name}",
                self._given.image_size,
                self.refused,
            )
            return x, {}, said
        if column != _TOKENS:
            return _stacked(column, columns), {}, ""
        sizes = np.concatenate([*map(values.lengths, columns)])
        x = _padded(column, columns, sizes, max(0, self._given.pad_token))
        more = {name: _padded(name, self._columns(name), sizes, 0) for name in extras}
        if MASK not in more and sizes.min() < sizes.max() and self._given.pad_token < 0:
            more[MASK] = np.arange(x.shape[1]) < sizes[:, None]
        return x, more, ""

    def _outputs(self, names: Sequence[str], x: Any) -> tuple[np.ndarray, tuple[str, ...]]:
        """The targets, with NaN or '' for empty cells, and their names if they are no classes."""
        name, columns = names[0], self._columns(names[0])
        classes, are_several = self._first.classes(name), self.wanted in (NUMBERS, FLAGS)
        if self.wanted == FLAGS and any(flat.lists_labels(one, classes) for one in columns):
            lists = [cell for one in columns for cell in flat.listed_labels(name, one, classes)]
            known = sorted({label for cell in lists for label in cell or ()})
            rows = [[np.nan if cell is None else one in cell for one in known] for cell in lists]
            return np.array(rows, float), tuple(known)
        if self.wanted == TOKENS:
            sizes = np.concatenate([*map(values.lengths, self._columns(_TOKENS))])
            return _padded(name, columns, sizes, IGNORED), ()
        if values.is_list(columns[0].type):
            return _stacked(name, columns), ()
        found = []
        for one in names:
            cells = self._cells(one, are_named=False)
            numbers = [part for part in cells if not isinstance(part, Coded)]
            found.append(
                np.concatenate(numbers) if len(numbers) == len(cells) else self._texts(one)
            )
        return (np.column_stack(found), tuple(names)) if are_several else (found[0], ())


def _has_images(kind: Any) -> bool:
    """Whether a type is that of Hugging Face's Image."""
    import pyarrow as pa

    return bool(pa.types.is_struct(kind)) and {one.name for one in kind} == {"bytes", "path"}


def _axes(kind: Any) -> int:
    """How deep lists of numbers are nested; 0 for other types."""
    depth = 0
    while values.is_list(kind):
        depth, kind = depth + 1, values.stored(kind).value_type
    return depth if values.is_number(kind) else 0


def _numbered(cells: Sequence[str], parts: Mapping[str, str]) -> np.ndarray:
    """0 for training, 1 for test, -1 for neither. parts: as `roles.parts` returns them."""
    numbers = {"train": 0, "test" if "test" in parts.values() else "val": 1}
    return np.array([numbers.get(parts.get(one, ""), -1) for one in cells])


def _lacking(y: np.ndarray) -> np.ndarray:
    """Whether each sample has an empty target."""
    return (y == "" if y.dtype.kind == "U" else np.isnan(y)).reshape(len(y), -1).any(axis=1)


def _entries(name: str, array: Any) -> np.ndarray:
    if array.null_count or not values.is_number(array.type):
        raise TableError(f"only numbers in the lists of {name}")
    found = array.to_numpy(zero_copy_only=False)
    return found.astype(float) if found.dtype == object else found


def _stacked(name: str, columns: Sequence[Any]) -> np.ndarray:
    """Lists of one shape as an array [rows, ...]."""
    how = f"set data.drop = {json.dumps([name], ensure_ascii=False)} to leave it out"
    if (axes := max(_axes(column.type) for column in columns)) > _MOST_AXES:
        raise TableError(f"lists of at most {_MOST_AXES} levels; {name} has {axes}; {how}")
    parts = []
    for array in (values.plain(one) for one in columns if len(one)):
        shape = [len(array)]
        while values.is_list(array.type):
            sizes = np.unique(values.lengths(array))
            if len(sizes) != 1 or sizes[0] < 1:
                raise TableError(f"lists of one shape in {name}; {how}")
            shape.append(sizes[0])
            array = values.plain(array.flatten())
        parts.append(_entries(name, array).reshape(shape))
    if len({part.shape[1:] for part in parts}) != 1:
        raise TableError(f"lists of one shape in {name} of all files")
    return np.concatenate(parts)


def _padded(name: str, columns: Sequence[Any], sizes: np.ndarray, pad: int) -> np.ndarray:
    """Lists of whole numbers, which must have these lengths, as int64 [rows, longest]."""
    are_lists = all(_axes(one.type) == 1 for one in columns)
    if not are_lists or not np.array_equal(np.concatenate([*map(values.lengths, columns)]), sizes):
        raise TableError(f"a number in {name} for each of the {_TOKENS}")
    if not len(sizes) or sizes.min() < 1:
        raise TableError(f"at least one token in each cell of {name}")
    entries = np.concatenate([_entries(name, values.plain(one).flatten()) for one in columns])
    if entries.dtype.kind not in "biu":
        raise TableError(f"whole numbers in {name}; it has {entries.dtype}")
    found = np.full((len(sizes), sizes.max()), pad, np.int64)
    found[np.arange(found.shape[1]) < sizes[:, None]] = entries
    return found
