"""Writes the merged results file of a run from its parts, a block of cycles at a time.

`Group` creates datasets as `schema.TABLES` declares them, with dimensions, units, chunks and
compression.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from h5py import h5ds, h5s

from healmpi.results import file_digest, integrity, verdict
from healmpi.results.blocks import of_all_nodes
from healmpi.results.hosting import as_index
from healmpi.results.integrity import set_attributes
from healmpi.results.joining import Joined, OfNodes, hub_groups, joined
from healmpi.results.parts import Run
from healmpi.results.reader import open_file
from healmpi.results.schema import (
    CLASS_ACCURACY,
    CLASS_HITS,
    DIGEST_BYTES,
    TABLES,
    Column,
    fact_column,
    figures_of,
    fixed,
)
from healmpi.results.scores import OWN_SAMPLES, TESTED_ON, goals_of, scores_of
from healmpi.results.writer import (
    BLOCK_BYTES,
    CHECKED,
    COMPRESSED,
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
    file = open_file(path, "w", libver=LIBVER)
    try:
        reserve(file, 0)
        root = joined(run)
        _write_root(file, root)
        written: dict[str, integrity.Written] = {}
        Group(file, "ranks", written).put_all(root["ranks"])
        _write_cycles(Group(file, "cycles", written), root, run)
        _write_overlay(Group(file, "overlay", written), root["overlay"])
        _write_groups(Group(file, "groups", written), run)
        Group(file, "faults", written).put_all(root["faults"])
        _write_partition(Group(file, "partition", written), run)
        _write_models(Group(file, "models", written), run)
        reserve(file, 0)
        _write_summary(Group(file, "summary", written), verdict.conclude(file))
        reserve(file, 0)
        integrity.seal(file, written)
        file_digest.prepare(file)
    finally:
        run.file.close()
        close_trimmed(file, path)
    file_digest.complete(path)


def _write_root(file: h5py.File, root: Joined) -> None:
    config = root["config"].attrs
    reserve(file, 4 * sum(len(text) for text in config.values()))
    for name in ("config", "provenance"):
        _write_attributes(file.create_group(name), root[name].attrs)
    _write_attributes(file, root.attrs)


def _write_attributes(group: h5py.Group, attrs: Mapping[str, Any]) -> None:
    for name, value in attrs.items():
        set_attributes(group, {name: text_array(value) if isinstance(value, tuple) else value})


# Cycles, views and hub groups.


def _write_cycles(group: Group, root: Joined, run: Run) -> None:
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
    _fill_classes(group.create(CLASS_ACCURACY), made["accuracy"], tested, run)


def _fill_classes(
    table: h5py.Dataset, accuracy: h5py.Dataset, tested: np.ndarray, run: Run
) -> None:
    """Write the accuracy by class: correct predictions / all predictions of the evaluated nodes."""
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
        reserve(table.file, block.nbytes)
        table[start:stop] = block


def _write_overlay(group: Group, overlay: Joined) -> None:
    sources = group.put_all(overlay)
    _fill(group, [group.create("views")], sources)


def _fill(group: Group, made: Sequence[h5py.Dataset], sources: Sequence[OfNodes]) -> None:
    """Copy the rows of all parts, one block at a time."""
    digests = [integrity.begin(table) for table in made]
    ranges, folder = list(row_ranges(made)), Path(group.file.filename).parent
    for (start, _), blocks in zip(ranges, of_all_nodes(sources, ranges, folder), strict=True):
        reserve(made[0].file, sum(block.nbytes for block in blocks))
        for table, block, digest in zip(made, blocks, digests, strict=True):
            if block.size:
                write_rows(table, start, block)
            digest.update(block.data)
    for source, digest in zip(sources, digests, strict=True):
        group.known(source.column.name).sha256 = digest.hexdigest()


def _write_groups(group: Group, run: Run) -> None:
    reports, lists = hub_groups(run)
    group.put_all(reports)
    table = group.create("members")
    for start, stop in row_ranges([table]):
        block = np.full((stop - start, table.shape[1]), -1, np.int32)
        for row, members in zip(block, lists[start:stop], strict=True):
            row[: len(members)] = members
        reserve(group.file, block.nbytes)
        table[start:stop] = block


# Data sets and models of the nodes.


def _write_partition(group: Group, run: Run) -> None:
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
        reserve(group.file, 2 * found.nbytes + 8 * part.count * classes)
        for nodes in _runs(part.hosted):
            start, stop = offsets[nodes.start], offsets[nodes.stop]
            indices[start:stop], found = found[: stop - start], found[stop - start :]
        if classes:
            counts[part.nodes] = source["partition/label_counts"][:]
    _fill_lost(counts, run, 0)


def _fill_lost(table: h5py.Dataset, run: Run, value: float) -> None:
    """Fill the rows of nodes whose part is missing.

    They must be written: otherwise the table would claim to be much longer than its data.
    """
    there = [nodes for part in run.parts for nodes in _runs(part.hosted)]
    there.sort(key=lambda nodes: nodes.start)
    starts = [0, *(nodes.stop for nodes in there)]
    for start, stop in zip(starts, [*(nodes.start for nodes in there), run.nodes], strict=True):
        if stop > start and table.size:
            reserve(table.file, (stop - start) * (table.nbytes // run.nodes) // 64)
            table[start:stop] = value


def _runs(nodes: Sequence[int]) -> list[range]:
    """Ascending ids as ranges of consecutive ones."""
    return [nodes] if isinstance(nodes, range) else [range(node, node + 1) for node in nodes]


def _write_models(group: Group, run: Run) -> None:
    group.count("node", run.nodes)
    reserve(group.file, room(np.dtype(f"S{DIGEST_BYTES}"), run.nodes))
    digests = np.zeros(run.nodes, f"S{DIGEST_BYTES}")
    for part in run.parts:
        if part.finished:
            digests[part.nodes] = run.file(part)["models/sha256"][:]
    group.put("sha256", digests)
    if size := max(part.model_size for part in run.parts):
        group.count("parameter", size)
        # One chunk per model, since the blocks of parts can end at any node.
        _fill_models(group.create("parameters", most_rows=1), run)


def _fill_models(table: h5py.Dataset, run: Run) -> None:
    step = max(1, BLOCK_BYTES // (4 * table.shape[1]))
    for part in run.parts:
        if not part.model_size:
            table[part.nodes] = np.nan
            continue
        source = run.file(part)
        for start in range(0, part.count, step):
            block = source["models/parameters"][start : start + step]
            reserve(table.file, block.nbytes)
            table[as_index(part.hosted[start : start + step])] = block
    _fill_lost(table, run, np.nan)


def _write_summary(group: Group, found: verdict.Conclusion) -> None:
    group.attrs["verdict"] = "INVALID" if found.reasons else "VALID"
    group.attrs["reasons"] = reason_array(found.reasons)
    if found.notes:
        group.attrs["notes"] = reason_array(found.notes)
    declared = figures_of(scores_of(group.file["cycles"]), goals_of(group.file))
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


class Group:
    """A group of the file with its tables.

    Create the dimensions first, since they determine the lengths.

    - written: collects the digest and attributes of each table, by path, for `integrity.seal`
    """

    def __init__(
        self, file: h5py.File, name: str, written: dict[str, integrity.Written] | None = None
    ):
        self.file, self._h5 = file, file.create_group(name)
        self._path = self._h5.name
        self.attrs = self._h5.attrs
        self._declared = {column.name: column for column in TABLES[name]}
        # Other tables are closed as soon as they are written, so that HDF5 stores them in order.
        self._scales: dict[str, h5py.Dataset] = {}
        self._written = {} if written is None else written

    def scale(self, name: str, values: np.ndarray | Sequence[str]) -> None:
        """Create a dimension (xarray and netCDF call it a coordinate).

        - values: int [length], or texts
        """
        column = self._declared[name]
        assert column.is_scale, f"{name} is not a dimension"
        values = values if isinstance(values, np.ndarray) else _texts(values, column)
        # The dimension `sample` is int64 if it is very long.
        fits = (
            values.dtype.kind != "i" or not values.size or values[-1] <= np.iinfo(column.dtype).max
        )
        values = values.astype(column.dtype if fits else np.int64)
        reserve(self.file, room(values.dtype, values.size))
        scale = self._scales[name] = self._table(name, values.shape, values.dtype)
        self._write(scale, name, values)
        h5ds.set_scale(scale.id, name.encode())
        self._describe(scale, column)

    def count(self, name: str, length: int) -> None:
        """Create a dimension with the values 0 to length - 1."""
        self.scale(name, np.arange(length))

    def create(self, column: str | Column, most_rows: int = _ANY) -> h5py.Dataset:
        """Create an empty table.

        - column: its name, or its declaration
        - most_rows: largest number of rows in a chunk
        """
        column = self._declared[column] if isinstance(column, str) else column
        shape = tuple(self._scales[dim].shape[0] for dim in column.dims)
        dtype = np.dtype(column.dtype)
        table = self._table(column.name, shape, dtype, column.missing, most_rows)
        for index, dim in enumerate(column.dims):
            h5ds.attach_scale(table.id, self._scales[dim].id, index)
        texts = self._describe(table, column)
        known = {name: json.dumps(text) for name, text in texts.items()}
        if column.dims:
            dims = (f"[{json.dumps(f'{self._path}/{dim}')}]" for dim in column.dims)
            known["DIMENSION_LIST"] = f"[{', '.join(dims)}]"
        self.known(column.name).attributes = known
        return table

    def known(self, name: str) -> integrity.Written:
        """The entry of a table in `written`, created if necessary."""
        return self._written.setdefault(f"{self._path}/{name}", integrity.Written())

    @staticmethod
    def _describe(table: h5py.Dataset, column: Column) -> dict[str, str]:
        texts = {"unit": column.unit, "long_name": column.doc}
        texts |= {"dtype": "bool"} if column.unit == "bool" else {}
        set_attributes(table, texts)
        return texts

    def _write(self, table: h5py.Dataset, name: str, values: np.ndarray) -> None:
        if values.dtype.kind == "S":
            values = values.astype(object)
        table.id.write(h5s.ALL, h5s.ALL, values, integrity.types_of(values.dtype)[1])
        self.known(name).sha256 = integrity.digest(values)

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
            return create_table(self._h5, name, stored, shape)
        if not size:
            return self._h5.create_dataset(
                name, shape, dtype, fletcher32=True, chunks=True, fillvalue=missing
            )
        if size < LARGE_BYTES:
            return create_table(self._h5, name, dtype, shape, shape, missing, CHECKED)
        chunk = chunk_shape(shape, dtype.itemsize, most_rows)
        return create_table(self._h5, name, dtype, shape, chunk, missing, CHECKED | COMPRESSED)

    def put_all(self, members: Joined) -> list[OfNodes]:
        """Write the attributes and tables of a group. Returns those that are left, for their size."""
        _write_attributes(self._h5, members.attrs)
        for name, values in members.items():
            column = self._declared.get(name) or fact_column(name, values.tolist())
            if column.is_scale:
                self.scale(name, values)
            elif not isinstance(values, OfNodes):
                self.put(column, values)
        return [one for one in members.values() if isinstance(one, OfNodes)]

    def put(self, column: str | Column, values: np.ndarray | Sequence[str]) -> None:
        """Create a table with these values. Raises OSError."""
        column = self._declared[column] if isinstance(column, str) else column
        values = values if isinstance(values, np.ndarray) else _texts(values, column)
        reserve(self.file, room(values.dtype, values.size))
        self._write(self.create(column), column.name, np.asarray(values, column.dtype, order="C"))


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
