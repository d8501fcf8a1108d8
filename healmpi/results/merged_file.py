"""Writes the merged results file of a run from its parts, a block of cycles at a time.

`Group` creates datasets as `schema.TABLES` declares them, with dimensions, units, chunks and
compression.
"""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from h5py import h5ds, h5s

from healmpi.results import integrity, verdict
from healmpi.results.blocks import of_all_nodes
from healmpi.results.hosting import as_index
from healmpi.results.integrity import member_of, set_attributes
from healmpi.results.parts import FINISHED, Part, Run
from healmpi.results.reader import open_file
from healmpi.results.schema import (
    CLASS_ACCURACY,
    CLASS_HITS,
    CYCLE_COLUMNS,
    DIGEST_BYTES,
    FAULT_COLUMNS,
    GROUP_COLUMNS,
    GROUP_OUTCOMES,
    OF_ALL,
    PHASES,
    RANK_STATES,
    SCHEMA,
    SCHEMA_VERSION,
    TABLES,
    VIEWS,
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
        _write_root(file, run)
        written: dict[str, integrity.Written] = {}
        _write_ranks(Group(file, "ranks", written), run)
        _write_cycles(Group(file, "cycles", written), run)
        _write_overlay(Group(file, "overlay", written), run)
        _write_groups(Group(file, "groups", written), run)
        _write_faults(Group(file, "faults", written), run)
        _write_partition(Group(file, "partition", written), run)
        _write_models(Group(file, "models", written), run)
        reserve(file, 0)
        _write_summary(Group(file, "summary", written), verdict.conclude(file))
        reserve(file, 0)
        integrity.seal(file, written)
    finally:
        run.file.close()
        close_trimmed(file, path)


def _write_root(file: h5py.File, run: Run) -> None:
    attrs = run.attrs
    first = integrity.Opened(run.file(run.first))
    config = first["config"].attrs
    reserve(file, 4 * sum(len(text) for text in config.values()))
    set_attributes(file.create_group("config"), config | {"hash": attrs["config_hash"]})
    set_attributes(file.create_group("provenance"), first["provenance"].attrs)
    # The result of the audit is in the part of rank 0.
    audit = attrs if run.first.rank == 0 else {}
    found = {
        "schema": SCHEMA,
        "schema_version": SCHEMA_VERSION,
        "title": attrs["title"],
        "run_id": attrs["run_id"],
        "complete": int(_complete(run, config["json"])),
        "nodes": run.nodes,
        "ranks": len(run.states),
        "view_size": attrs["view_size"],
        "hub_count": attrs["hub_count"],
        "audited": int(audit.get("audited", 0)),
        "audit_reasons": reason_array(audit.get("audit", ())),
    }
    set_attributes(file, found)


def _complete(run: Run, config_json: str) -> bool:
    """Whether every rank has finished and recorded all configured cycles."""
    wanted = json.loads(config_json).get("run", {})
    expected = wanted.get("cycles", len(run.cycles)) + wanted.get("warmup_cycles", 0)
    if wanted.get("seconds") or wanted.get("megabytes") or wanted.get("until_goal"):
        expected = len(run.cycles)  # a rank finishes only at the budget or the goal
    lengths = {len(run.cycles), *(part.committed["cycles"] for part in run.parts)}
    return bool((run.states == FINISHED).all()) and lengths == {expected}


# Facts about ranks.


def _write_ranks(group: Group, run: Run) -> None:
    group.attrs["states"] = list(RANK_STATES)
    group.count("rank", len(run.states))
    group.put("state", run.states)
    facts = {part.rank: part.facts | _own_facts(part) for part in run.parts}
    for rank, (_, what) in run.damage.items():
        facts.setdefault(rank, {})["damage"] = what
    known = list(_own_facts(run.first))
    others = {name for one in facts.values() for name in one} - {*known, "rank", "state"}
    for name in [*known, *sorted(others)]:
        column = fact_column(name, [one.get(name) for one in facts.values()])
        values = np.full(len(run.states), column.missing, column.dtype)
        for rank, one in facts.items():
            values[rank] = _fact(one.get(name), column)
        group.put(column, values)


def _own_facts(part: Part) -> dict[str, Any]:
    """Facts about a rank that come from the attributes and row counts of its part."""
    return {
        "survivors_finished": int(part.attrs.get("survivors_finished", 0)),
        "first_node": part.first,
        "node_count": part.count,
        "cycles": part.committed["cycles"],
    }


def _fact(value: str | int | float | None, column: Column) -> str | int | float | bytes:
    if value is None:
        return column.missing
    return fixed(str(value), int(column.dtype[1:])) if column.dtype.startswith("S") else value


# Cycles and views: copy the nodes of each part to their place.


def _write_cycles(group: Group, run: Run) -> None:
    kinds, carrying = run.attrs["kinds"], run.attrs["kinds_carrying_models"]
    group.scale("cycle", run.cycles)
    group.count("node", run.nodes)
    group.scale("kind", kinds)
    group.scale("phase", PHASES)
    tested = _test_counts(run)
    group.count("label", len(tested))
    scores = run.attrs["scores"]
    group.scale("score", scores)
    group.put("score_unit", run.attrs["score_units"])
    maximized = run.attrs["scores_to_maximize"]
    group.put("higher_is_better", np.array([name in maximized for name in scores], np.int8))
    group.put("carries_model", np.array([kind in carrying for kind in kinds], np.int8))
    first = run.file(run.first)
    for name in OF_ALL:
        group.put(name, first[f"cycles/{name}"][: len(run.cycles)])
    widths = {"node": run.nodes, "kind": len(kinds), "phase": len(PHASES), "score": len(scores)}
    row_bytes = sum(
        math.prod(widths[dim] for dim in column.dims[1:]) * np.dtype(column.dtype).itemsize
        for column in CYCLE_COLUMNS
    )
    # A chunk must not be longer than a block, so that blocks consist of whole chunks and stay
    # small.
    most_rows = max(1, BLOCK_BYTES // max(1, row_bytes))
    loss = scores_of(group.file["cycles"])[0].loss_unit
    losses = "loss", "averaged_loss"
    made = [
        group.create(replace(column, unit=loss) if column.name in losses else column, most_rows)
        for column in CYCLE_COLUMNS
    ]
    _fill(group, made, run, CYCLE_COLUMNS)
    accuracy = made[[column.name for column in CYCLE_COLUMNS].index("accuracy")]
    if first["provenance"].attrs.get(TESTED_ON) == OWN_SAMPLES:
        tested = np.zeros_like(tested)  # nodes are asked different samples, so this stays NaN
    _fill_classes(group.create(CLASS_ACCURACY), accuracy, tested, run)


def _test_counts(run: Run) -> np.ndarray:
    """Number of test samples of each class: int64 [classes]; empty if no data were loaded."""
    return run.file(run.first).get("partition/test_counts", np.zeros(0, np.int64))[:]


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


def _write_overlay(group: Group, run: Run) -> None:
    first = run.file(run.first)
    recorded = first["overlay/cycle"][: run.first.committed["views"]]
    group.scale("cycle", recorded[recorded <= run.last_cycle])
    group.count("node", run.nodes)
    group.count("slot", run.attrs["view_size"])
    _fill(group, [group.create(VIEWS)], run, (VIEWS,))


def _fill(group: Group, made: Sequence[h5py.Dataset], run: Run, columns: Sequence[Column]) -> None:
    """Copy the rows of all parts, one block at a time."""
    digests = [integrity.begin(table) for table in made]
    ranges, missing = list(row_ranges(made)), [column.missing for column in columns]
    for (start, _), blocks in zip(ranges, of_all_nodes(run, made, missing, ranges), strict=True):
        reserve(made[0].file, sum(block.nbytes for block in blocks))
        for table, block, digest in zip(made, blocks, digests, strict=True):
            if block.size:
                write_rows(table, start, block)
            digest.update(block.data)
    for column, digest in zip(columns, digests, strict=True):
        group.known(column.name).sha256 = digest.hexdigest()


# Reports of hub groups and faults, ordered by cycle, attempt and node.


def _write_groups(group: Group, run: Run) -> None:
    group.attrs["outcomes"] = list(GROUP_OUTCOMES)
    values, order = _ordered(run, "groups", GROUP_COLUMNS)
    group.count("report", len(order))
    group.count("member", max(run.attrs["hub_count"], int(values["size"].max(initial=0))))
    for column in GROUP_COLUMNS:
        group.put(column, values[column.name])
    table, lists = group.create("members"), _member_lists(run, order)
    for start, stop in row_ranges([table]):
        block = np.full((stop - start, table.shape[1]), -1, np.int32)
        for row, members in zip(block, lists[start:stop], strict=True):
            row[: len(members)] = members
        reserve(group.file, block.nbytes)
        table[start:stop] = block


def _write_faults(group: Group, run: Run) -> None:
    group.attrs["scenario"] = run.attrs["scenario"]
    values, order = _ordered(run, "faults", FAULT_COLUMNS)
    group.count("fault", len(order))
    for column in FAULT_COLUMNS:
        group.put(column, values[column.name])


def _ordered(
    run: Run, source: str, columns: Sequence[Column]
) -> tuple[dict[str, np.ndarray], np.ndarray]:
    """The rows of all parts up to the last common cycle, sorted.

    Also returns the original index of each row in the concatenated parts.
    """
    found: dict[str, list[np.ndarray]] = {column.name: [] for column in columns}
    # The first part gives the types, even if no part has a row.
    for part in [run.first, *(one for one in run.parts[1:] if one.committed[source])]:
        file = run.file(part)
        for name, pieces in found.items():
            pieces.append(member_of(file, f"{source}/{name}")[: part.committed[source]])
    values = {name: np.concatenate(pieces) for name, pieces in found.items()}
    # This order does not depend on which rank hosts which node.
    order = np.lexsort([values[key] for key in ("node", "attempt", "cycle") if key in values])
    order = order[values["cycle"][order] <= run.last_cycle]
    return {name: column[order] for name, column in values.items()}, order


def _member_lists(run: Run, order: np.ndarray) -> list[np.ndarray]:
    lists: list[np.ndarray] = []
    for part in run.parts:
        if part.committed["groups"]:
            file = run.file(part)
            sizes = file["groups/size"][: part.committed["groups"]]
            flat = file["groups/members"][: part.committed["members"]]
            lists += np.split(flat, np.cumsum(sizes)[:-1])
    return [lists[index] for index in order]


# Data sets and models of the nodes.


def _write_partition(group: Group, run: Run) -> None:
    sizes, classes = np.zeros(run.nodes, np.int64), 0
    for part in run.parts:
        if part.has_partition:
            source = run.file(part)
            sizes[part.nodes] = np.diff(source["partition/node_offsets"][:])
            classes = max(classes, source["partition/label_counts"].shape[1])
    offsets = np.concatenate([[0], np.cumsum(sizes)])
    group.count("node", run.nodes)
    group.count("label", classes)
    group.count("boundary", run.nodes + 1)
    group.count("sample", int(offsets[-1]))
    group.put("node_offsets", offsets)
    group.put("test_counts", _test_counts(run))
    counts, indices = group.create("label_counts"), group.create("sample_indices")
    for part in run.with_nodes:
        if not part.has_partition:
            continue
        source = run.file(part)
        found = source["partition/sample_indices"][:]
        reserve(group.file, 2 * found.nbytes + 8 * part.count * classes)
        for nodes in _runs(part.hosted):
            start, stop = offsets[nodes.start], offsets[nodes.stop]
            indices[start:stop], found = found[: stop - start], found[stop - start :]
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
    digests, size = np.zeros(run.nodes, f"S{DIGEST_BYTES}"), 0
    for part in run.parts:
        if part.state != FINISHED:
            continue
        source = run.file(part)
        if "models/sha256" in source:
            digests[part.nodes] = source["models/sha256"][:]
        size = max(size, part.model_size)
    group.put("sha256", digests)
    if size:
        group.count("parameter", size)
        # One chunk per model, since the blocks of parts can end at any node.
        _fill_models(group.create("parameters", most_rows=1), run)


def _fill_models(table: h5py.Dataset, run: Run) -> None:
    step = max(1, BLOCK_BYTES // (4 * table.shape[1]))
    for part in run.with_nodes:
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
