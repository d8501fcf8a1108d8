"""Writes the merged results file of a run from its parts, a block of cycles at a time.

`Group` creates datasets as `schema.TABLES` declares them, with dimensions, units, chunks and
compression.
"""

import hashlib
import io
import json
import math
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from h5py import h5a, h5d, h5ds, h5s

from healmpi.results import file_digest, integrity, verdict
from healmpi.results.blocks import of_all_nodes
from healmpi.results.hosting import as_index
from healmpi.results.integrity import add_attributes, value_text
from healmpi.results.joining import Joined, OfNodes, hub_groups, joined
from healmpi.results.new_group import NewGroup
from healmpi.results.parts import Run
from healmpi.results.reader import open_file
from healmpi.results.schema import (
    CLASS_ACCURACY,
    CLASS_HITS,
    DIGEST_BYTES,
    TABLES,
    Column,
    fact_column,
    figures_in,
    fixed,
)
from healmpi.results.scores import OWN_SAMPLES, TESTED_ON, scores_of
from healmpi.results.upgrade import Upgraded
from healmpi.results.writer import (
    BLOCK_BYTES,
    CHECKED,
    COMPRESSED,
    InMemory,
    close_trimmed,
    create_table,
    reason_array,
    reserve,
    row_ranges,
    text_array,
    write_rows,
)

LIBVER = ("v110", "v110")
"""From HDF5 1.10 on, all structures of a file can have checksums.

Parts use the older format, which remains readable after a kill.
"""


def write(path: Path, run: Run) -> None:
    """Write the merged file with its verdict and digests.

    Raises OSError. The file is then unusable.
    """
    if len(run.parts) == len(run.states) and all(part.file for part in run.parts):
        path.write_bytes(_small_file(run))
    else:
        _write_in_place(path, run)
    file_digest.complete(path)


def _write_in_place(path: Path, run: Run) -> None:
    file = open_file(path, "w", libver=LIBVER)
    try:
        reserve(file, 0)
        parts, root = joined(run), NewGroup(file.id)
        groups = {name: Group(file, name, root) for name in _REGULAR}
        _write_regular(groups, parts, run)
        _complete(file, root, groups, parts, run)
    finally:
        close_trimmed(file, path)


_REGULAR = ("ranks", "cycles", "overlay", "partition", "models")
"""The groups whose tables have the same shapes with any seed."""


def _write_regular(groups: Mapping[str, Tables], parts: Joined, run: Run) -> None:
    groups["ranks"].put_all(parts["ranks"])
    _write_cycles(groups["cycles"], parts, run)
    overlay = groups["overlay"]
    views = overlay.put_all(parts["overlay"])
    _fill(overlay, [overlay.create("views")], views)
    _write_partition(groups["partition"], run)
    _write_models(groups["models"], run)


def _complete(
    file: h5py.File, root: NewGroup, regular: Mapping[str, Group], parts: Joined, run: Run
) -> None:
    """Write the other groups, the verdict and the digests."""
    reserve(file, 4 * sum(len(text) for text in parts["config"].attrs.values()))
    _write_attributes(root, parts.attrs)
    others = ("config", "provenance", "faults", "groups", "summary")
    groups = {**regular, **{name: Group(file, name, root) for name in others}}
    for name in ("config", "provenance", "faults"):
        groups[name].put_all(parts[name])
    _write_groups(groups["groups"], run)
    reserve(file, 0)
    _write_summary(groups["summary"], root)
    reserve(file, 0)
    _seal(root, groups)
    file_digest.prepare(file)


def _write_attributes(group: NewGroup, attrs: Mapping[str, Any]) -> None:
    group.set(
        {name: text_array(one) if isinstance(one, tuple) else one for name, one in attrs.items()}
    )


def _seal(root: NewGroup, groups: Mapping[str, Group]) -> None:
    """Like `integrity.seal`, without reading back what is known."""
    total = hashlib.sha256(integrity.description("/", _value_texts(root)))
    for name in sorted(groups):
        total.update(b"".join(groups[name].descriptions()))
    root.set({integrity.ROOT_DIGEST: np.bytes_(total.hexdigest())})


def _value_texts(group: NewGroup) -> dict[str, str]:
    return {name: value_text(group, value) for name, value in group.attributes.items()}


# Cycles, views and hub groups.


def _write_cycles(group: Tables, root: Joined, run: Run) -> None:
    sources = group.put_all(root["cycles"])
    row_bytes = sum(
        math.prod(one.shape[1:]) * np.dtype(one.column.dtype).itemsize for one in sources
    )
    # A chunk must not be longer than a block, so that blocks consist of whole chunks and stay
    # small.
    most_rows = max(1, BLOCK_BYTES // max(1, row_bytes))
    loss = scores_of(root["cycles"])[0].loss_unit
    losses = "loss", "averaged_loss"
    made = {
        one.name: group.create(replace(one, unit=loss) if one.name in losses else one, most_rows)
        for one in (source.column for source in sources)
    }
    _fill(group, [*made.values()], sources)
    tested = run.file(run.first)["partition/test_counts"][:]
    if root["provenance"].attrs.get(TESTED_ON) == OWN_SAMPLES:
        tested = np.zeros_like(tested)  # nodes are asked different samples, so this stays NaN
    _fill_classes(group, made["accuracy"], tested, run)


def _fill_classes(group: Tables, accuracy: h5py.Dataset, tested: np.ndarray, run: Run) -> None:
    """Write the accuracy by class: correct predictions / all predictions of the evaluated nodes."""
    table = group.create(CLASS_ACCURACY)
    if not table.size:
        return
    for start, stop in row_ranges([table]):
        hits = np.zeros((stop - start, len(tested)), np.int64)
        for part in run.parts:
            file = run.file(part)
            hits += file[f"cycles/{CLASS_HITS.name}"][start:stop]
        evaluated = (~np.isnan(accuracy[start:stop])).sum(axis=1)
        asked = evaluated[:, None] * tested[None, :]
        block = np.divide(hits, asked, out=np.full(hits.shape, np.nan), where=asked > 0).astype(
            np.float32
        )
        group.reserve(block.nbytes)
        write_rows(table, start, block)


def _fill(group: Tables, made: Sequence[h5py.Dataset], sources: Sequence[OfNodes]) -> None:
    """Copy the rows of all parts, one block at a time."""
    digests = [integrity.begin(table) for table in made]
    ranges = list(row_ranges(made))
    names = [source.column.name for source in sources]
    small = {}
    for (start, _), blocks in zip(ranges, of_all_nodes(sources, ranges), strict=True):
        group.reserve(sum(block.nbytes for block in blocks))
        for name, table, block, digest in zip(names, made, blocks, digests, strict=True):
            if block.size:
                write_rows(table, start, block)
            digest.update(block.data)
            if len(ranges) == 1 and block.nbytes < LARGE_BYTES:
                small[name] = block
    for name, table, digest in zip(names, made, digests, strict=True):
        group.filled(name, table, digest.hexdigest(), small.get(name))


def _write_groups(group: Group, run: Run) -> None:
    reports, lists = hub_groups(run)
    group.put_all(reports)
    table = group.create("members")
    for start, stop in row_ranges([table]):
        block = np.full((stop - start, table.shape[1]), -1, np.int32)
        for row, members in zip(block, lists[start:stop], strict=True):
            row[: len(members)] = members
        group.reserve(block.nbytes)
        if block.size:
            write_rows(table, start, block)


# Data sets and models of the nodes.


def _write_partition(group: Tables, run: Run) -> None:
    sizes, tested = np.zeros(run.nodes, np.int64), run.file(run.first)["partition/test_counts"][:]
    classes = len(tested)
    for part in run.parts:
        sizes[part.nodes] = np.diff(run.file(part)["partition/node_offsets"][:])
    offsets = np.concatenate([[0], np.cumsum(sizes)])
    group.count("node", run.nodes)
    group.count("label", classes)
    group.count("boundary", run.nodes + 1)
    group.count("sample", int(offsets[-1]))
    group.put("node_offsets", offsets)
    group.put("test_counts", tested)
    counts, indices = group.create("label_counts"), group.create("sample_indices")
    for part in run.parts:
        if not part.count:
            continue
        source = run.file(part)
        found = source["partition/sample_indices"][:]
        group.reserve(2 * found.nbytes + 8 * part.count * classes)
        for nodes in _runs(part.hosted):
            start, stop = offsets[nodes.start], offsets[nodes.stop]
            indices[start:stop], found = found[: stop - start], found[stop - start :]
        if classes:
            counts[part.nodes] = source["partition/label_counts"][:]
    _fill_lost(group, counts, run, 0)


def _fill_lost(group: Tables, table: h5py.Dataset, run: Run, value: float) -> None:
    """Fill the rows of nodes whose part is missing.

    They must be written: otherwise the table would claim to be much longer than its data.
    """
    there = [nodes for part in run.parts for nodes in _runs(part.hosted)]
    there.sort(key=lambda nodes: nodes.start)
    starts = [0, *(nodes.stop for nodes in there)]
    for start, stop in zip(starts, [*(nodes.start for nodes in there), run.nodes], strict=True):
        if stop > start and table.size:
            group.reserve((stop - start) * (table.nbytes // run.nodes) // 64)
            table[start:stop] = value


def _runs(nodes: Sequence[int]) -> list[range]:
    """Ascending ids as ranges of consecutive ones."""
    return [nodes] if isinstance(nodes, range) else [range(node, node + 1) for node in nodes]


def _write_models(group: Tables, run: Run) -> None:
    group.count("node", run.nodes)
    group.reserve(room(np.dtype(f"S{DIGEST_BYTES}"), run.nodes))
    digests = np.zeros(run.nodes, f"S{DIGEST_BYTES}")
    for part in run.parts:
        if part.finished:
            digests[part.nodes] = run.file(part)["models/sha256"][:]
    group.put("sha256", digests)
    if size := max(part.model_size for part in run.parts):
        group.count("parameter", size)
        # One chunk per model, since the blocks of parts can end at any node.
        _fill_models(group, group.create("parameters", most_rows=1), run)


def _fill_models(group: Tables, table: h5py.Dataset, run: Run) -> None:
    step = max(1, BLOCK_BYTES // (4 * table.shape[1]))
    for part in run.parts:
        if not part.model_size:
            table[part.nodes] = np.nan
            continue
        source = run.file(part)
        for start in range(0, part.count, step):
            block = source["models/parameters"][start : start + step]
            group.reserve(block.nbytes)
            table[as_index(part.hosted[start : start + step])] = block
    _fill_lost(group, table, run, np.nan)


def _write_summary(group: Group, root: NewGroup) -> None:
    found = verdict.conclude(root)
    group.stored.set({"verdict": "INVALID" if found.reasons else "VALID"})
    group.stored.set({"reasons": reason_array(found.reasons)})
    if found.notes:
        group.stored.set({"notes": reason_array(found.notes)})
    file = Upgraded(root)
    declared = figures_in(file)
    for figure in found.figures:
        group.put(declared[figure.name], np.array(figure.value))


# Create datasets.

CHUNK_BYTES = 512 * 1024
LARGE_BYTES = 64 * 1024
"""Datasets of this size and larger are compressed. Smaller ones are a single chunk."""

BESIDE_TEXT_BYTES = 48
"""Storage overhead of a variable-length text.

It covers 16 bytes for the reference, 16 for the header, up to 8 for alignment, and the unused rest
of a heap.
"""

_ANY = 2**31


@dataclass(slots=True)
class _Written:
    """What the digest of the root needs of a table.

    - form: see `integrity.form_of`
    - attributes: the `integrity.value_text` of each
    - sha256: empty until the table has its digest
    - users: for a dimension, the paths of the tables that have it, until `attributes` lists them
    """

    form: str
    attributes: dict[str, str]
    sha256: str = ""
    users: list[str] = field(default_factory=list)


class Tables(ABC):
    """The tables of a group. Create the dimensions first, since they determine the lengths."""

    def __init__(self, name: str):
        self._declared = {column.name: column for column in TABLES.get(name, ())}

    @abstractmethod
    def create(self, column: str | Column, most_rows: int = _ANY) -> Any:
        """Create an empty table.

        - column: its name, or its declaration
        - most_rows: largest number of rows in a chunk
        """

    @abstractmethod
    def add(self, column: Column, values: np.ndarray, most_rows: int = _ANY) -> None:
        """Create a dimension or table with values of the type in which it is stored."""

    @abstractmethod
    def set(self, attrs: Mapping[str, Any]) -> None:
        """Add attributes to the group."""

    @abstractmethod
    def reserve(self, growth_bytes: int) -> None:
        """See `writer.reserve`."""

    @abstractmethod
    def filled(self, name: str, table: Any, sha256: str, values: np.ndarray | None) -> None:
        """Note that a table has all its values, which are given if they are still in memory."""

    def count(self, name: str, length: int) -> None:
        """Create a dimension with the values 0 to length - 1."""
        self.put(name, np.arange(length))

    def put(self, column: str | Column, values: np.ndarray | Sequence[str]) -> None:
        """Create a table, or a dimension (xarray and netCDF call it a coordinate). Raises OSError."""
        column = self._column(column)
        values = values if isinstance(values, np.ndarray) else _texts(values, column)
        # The dimension `sample` is int64 if it is very long.
        is_long = column.name == "sample" and len(values) > 2**31
        self.add(column, np.asarray(values, np.int64 if is_long else column.dtype, order="C"))

    def put_all(self, members: Joined) -> list[OfNodes]:
        """Write the attributes and tables of a group. Returns those that are left, for their size."""
        self.set(members.attrs)
        for name, values in members.items():
            if not isinstance(values, OfNodes):
                self.put(self._declared.get(name) or fact_column(name, values.tolist()), values)
        return [one for one in members.values() if isinstance(one, OfNodes)]

    def _column(self, column: str | Column) -> Column:
        return self._declared[column] if isinstance(column, str) else column


class Group(Tables):
    """A group of the file.

    - root: that of the file, through which the verdict reads the group
    - written: the tables of a group that exists already, see `overwrite`
    """

    def __init__(
        self,
        file: h5py.File,
        name: str,
        root: NewGroup | None = None,
        written: Mapping[str, _Written] | None = None,
    ):
        super().__init__(name)
        self._file, self._path = file, f"/{name}"
        root = NewGroup(file.id) if root is None else root
        self.stored = root.add_group(name) if written is None else root.open_group(name)
        # Other tables are closed as soon as they are written, so that HDF5 stores them in order.
        self._scales: dict[str, h5py.Dataset] = {}
        self.written = dict(written or {})

    def set(self, attrs: Mapping[str, Any]) -> None:
        _write_attributes(self.stored, attrs)

    def reserve(self, growth_bytes: int) -> None:
        reserve(self._file, growth_bytes)

    def add(self, column: Column, values: np.ndarray, most_rows: int = _ANY) -> None:
        self.reserve(room(values.dtype, values.size))
        if column.is_scale:
            name = column.name
            table = self._scales[name] = self._table(name, values.shape, values.dtype)
            h5ds.set_scale(table.id, name.encode())
            marks = {"CLASS": np.bytes_("DIMENSION_SCALE"), "NAME": np.bytes_(name)}
            self._describe(table, column, {key: value_text(table, marks[key]) for key in marks})
        else:
            table = self.create(column, most_rows)
        values = _as_read(values)
        table.id.write(h5s.ALL, h5s.ALL, values, integrity.types_of(values.dtype)[1])
        self.filled(column.name, table, integrity.digest(values), values)

    def overwrite(self, name: str, values: np.ndarray) -> None:
        """Give an existing table other values, and their digest."""
        values = _as_read(values)
        sha256 = integrity.digest(values)
        if sha256 != self.written[name].sha256:
            table = h5d.open(self.stored.id, name.encode())
            table.write(h5s.ALL, h5s.ALL, values, integrity.types_of(values.dtype)[1])
            text = np.array(sha256.encode())
            h5a.open(table, integrity.DIGEST.encode()).write(
                text, integrity.types_of(text.dtype)[1]
            )
            self.written[name] = replace(self.written[name], sha256=sha256)
        self.stored.remember(name, values)

    def create(self, column: str | Column, most_rows: int = _ANY) -> h5py.Dataset:
        column = self._column(column)
        shape = tuple(self._scales[dim].shape[0] for dim in column.dims)
        dtype = np.dtype(column.dtype)
        table = self._table(column.name, shape, dtype, column.missing, most_rows)
        for index, dim in enumerate(column.dims):
            h5ds.attach_scale(table.id, self._scales[dim].id, index)
            self.written[dim].users.append(f"{self._path}/{column.name}")
        dims = json.dumps([[f"{self._path}/{dim}"] for dim in column.dims])
        self._describe(table, column, {"DIMENSION_LIST": dims} if column.dims else {})
        return table

    def _describe(self, table: h5py.Dataset, column: Column, others: Mapping[str, str]) -> None:
        """Write the unit and meaning. others: the `value_text` of the attributes that HDF5 adds."""
        texts = {"unit": column.unit, "long_name": column.doc}
        texts |= {"dtype": "bool"} if column.unit == "bool" else {}
        add_attributes(table, texts)
        attributes = {name: json.dumps(text) for name, text in texts.items()}
        self.written[column.name] = _Written(integrity.form_of(table), {**attributes, **others})
        self.stored.remember(column.name, None)

    def filled(self, name: str, table: Any, sha256: str, values: np.ndarray | None) -> None:
        add_attributes(table, {integrity.DIGEST: np.bytes_(sha256)})
        self.written[name].sha256 = sha256
        if values is not None and values.nbytes < LARGE_BYTES:
            self.stored.remember(name, values.copy())

    def descriptions(self) -> Iterator[bytes]:
        """The `integrity.description` of the group and its tables. Missing digests are added."""
        yield integrity.description(self._path, _value_texts(self.stored))
        for name, known in sorted(self.written.items()):
            if not known.sha256:
                table = self.stored.member(name)
                self.filled(name, table, integrity.digest(table), None)
            if known.users:
                known.attributes["REFERENCE_LIST"] = self._reference_list(name)
                known.users.clear()
            table_text = f"{known.form} {known.sha256}"
            yield integrity.description(f"{self._path}/{name}", known.attributes, table_text)

    def _reference_list(self, name: str) -> str:
        """The `value_text` of a dimension's list of tables, without following the references."""
        scale = self._scales[name]
        axes = integrity.attribute_of(scale, b"REFERENCE_LIST")["dimension"]
        pairs = zip(self.written[name].users, axes, strict=True)
        return f"[{', '.join(value_text(scale, item) for pair in pairs for item in pair)}]"

    def _table(
        self,
        name: str,
        shape: tuple[int, ...],
        dtype: np.dtype,
        missing: float | bytes | None = None,
        most_rows: int = _ANY,
    ) -> h5py.Dataset:
        """Create a table in chunks with a checksum, compressed if it is large.

        Texts and single numbers are not stored in chunks, and have no value for missing data.
        """
        size = math.prod(shape) * dtype.itemsize
        if dtype.kind == "S" or not shape:
            # netCDF does not support texts of fixed length, and its tools crash on them.
            stored = h5py.string_dtype() if dtype.kind == "S" else dtype
            return create_table(self.stored, name, stored, shape)
        if not size:
            return create_table(
                self.stored, name, dtype, shape, (1,) * len(shape), missing, CHECKED
            )
        if size < LARGE_BYTES:
            return create_table(self.stored, name, dtype, shape, shape, missing, CHECKED)
        chunk = chunk_shape(shape, dtype.itemsize, most_rows)
        return create_table(self.stored, name, dtype, shape, chunk, missing, CHECKED | COMPRESSED)


def _as_read(values: np.ndarray) -> np.ndarray:
    return values.astype(object) if values.dtype.kind == "S" else values


def room(dtype: np.dtype, count: int) -> int:
    """Largest uncompressed size of `count` values, in bytes.

    - dtype: type in the schema
    """
    return count * (dtype.itemsize + (BESIDE_TEXT_BYTES if dtype.kind == "S" else 0))


def _texts(values: Sequence[str], column: Column) -> np.ndarray:
    return np.array([fixed(value, int(column.dtype[1:])) for value in values], column.dtype)


def chunk_shape(shape: tuple[int, ...], item: int, most_rows: int) -> tuple[int, ...]:
    """The shape of a chunk of at most CHUNK_BYTES.

    A chunk consists of whole rows, and their number is a power of two. If a single row is too
    large, a chunk is a piece of a row.
    """
    bytes_of_row = max(1, int(np.prod(shape[1:])) * item)
    rows = max(1, min(shape[0], CHUNK_BYTES // bytes_of_row, most_rows))
    rows = 1 << (rows.bit_length() - 1)
    if bytes_of_row <= CHUNK_BYTES or len(shape) == 1:
        return (rows, *shape[1:])
    inner = max(1, CHUNK_BYTES // (int(np.prod(shape[2:])) * item))
    return (1, min(shape[1], inner), *shape[2:])


# A small file. HDF5 takes several times as long to create a table as to overwrite it, and as a tiny
# run takes to compute it. So runs with the same tables, as in a suite, fill copies of one blank file.

MOST_BLANKS = 64

_Blank = tuple[bytes, dict[str, dict[str, _Written]]]
"""A file whose regular groups have no data, and their tables."""

_blanks: dict[str, _Blank] = {}


class _Collected(Tables):
    """A group in memory. tables: by name, the arguments of `add`."""

    def __init__(self, name: str):
        super().__init__(name)
        self.attrs: dict[str, Any] = {}
        self.tables: dict[str, tuple[Column, np.ndarray, int]] = {}

    def create(self, column: str | Column, most_rows: int = _ANY) -> np.ndarray:
        column = self._column(column)
        shape = [len(self.tables[dim][1]) for dim in column.dims]
        values = np.full(shape, column.missing, column.dtype)
        self.add(column, values, most_rows)
        return values

    def add(self, column: Column, values: np.ndarray, most_rows: int = _ANY) -> None:
        self.tables[column.name] = column, values, most_rows

    def set(self, attrs: Mapping[str, Any]) -> None:
        self.attrs |= attrs

    def reserve(self, growth_bytes: int) -> None:
        pass

    def filled(self, name: str, table: Any, sha256: str, values: np.ndarray | None) -> None:
        pass


def _small_file(run: Run) -> bytes:
    """The merged file of parts that are in memory."""
    parts, collected = joined(run), {name: _Collected(name) for name in _REGULAR}
    _write_regular(collected, parts, run)
    blank, written = _blank(collected)
    content = io.BytesIO(blank)
    with InMemory(content, "r+", libver=LIBVER) as file:
        root = NewGroup(file.id)
        groups = {name: Group(file, name, root, written[name]) for name in _REGULAR}
        for name, group in groups.items():
            group.set(collected[name].attrs)
            for column, values, _ in collected[name].tables.values():
                group.overwrite(column.name, values)
        _complete(file, root, groups, parts, run)
    return content.getvalue()


def _blank(collected: Mapping[str, _Collected]) -> _Blank:
    """It depends only on the declarations and shapes, so nothing of one run gets into another."""
    tables = [table for group in collected.values() for table in group.tables.values()]
    key = repr([(column, values.shape, most_rows) for column, values, most_rows in tables])
    if key not in _blanks:
        if len(_blanks) >= MOST_BLANKS:
            _blanks.popitem()  # a suite takes its combinations in turn, so the first ones stay useful
        content, written = io.BytesIO(), {}
        with InMemory(content, "w", libver=LIBVER) as file:
            for name, source in collected.items():
                group = Group(file, name)
                for column, values, most_rows in source.tables.values():
                    group.add(column, _usual_values(column, values.shape), most_rows)
                list(group.descriptions())  # this completes `written`
                written[name] = group.written
        _blanks[key] = content.getvalue(), written
    return _blanks[key]


def _usual_values(column: Column, shape: tuple[int, ...]) -> np.ndarray:
    """What a table is most likely to contain. It then need not be written again."""
    if column.dtype.startswith("S"):
        return np.zeros(shape, column.dtype)
    if column.is_scale:
        return np.arange(shape[0], dtype=column.dtype)
    return np.full(shape, column.missing, column.dtype)
