"""Writes the part file of one rank. It remains readable after a SIGKILL.

    static facts, partition | block of cycles | block of cycles | ... | final facts, `finished`
                            ^ flushed         ^ flushed               ^ flushed

Columns are packed into a few tables (packing.py), and attributes into two texts (part_texts.py).
Datasets are longer than the recorded data, see `Growing`. The dataset `committed` contains the
number of valid rows and is written after the rows are on disk. All data are part of a chain of
SHA-256 (part_integrity.py). HDF5's own checksums would reject intact rows after a kill during a
flush.
"""

import contextlib
import errno
import functools
import json
import math
import os
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from h5py import h5d, h5p, h5s

from healmpi.files.atomic import replacing
from healmpi.files.stored_options import hash_of
from healmpi.messages import Kind
from healmpi.results.hosting import RANK_OF_NODES
from healmpi.results.integrity import (
    FAULTS,
    Damage,
    digest,
    first_line,
    space_of,
    storable,
    types_of,
)
from healmpi.results.new_group import NewGroup, NewTable
from healmpi.results.packing import PACKED, PARTITION, Layout, layouts_of, parsed, single_row
from healmpi.results.part_integrity import (
    END_DIGEST,
    FLUSHES,
    ROW,
    chain_again,
    end_digest,
    first_row,
    growing,
    heads,
    next_row,
)
from healmpi.results.part_texts import END, START, End, Start
from healmpi.results.parts import Part, as_written, examine, open_part
from healmpi.results.reader import open_file
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.schema import (
    CLASS_HITS,
    COMMITTED,
    CYCLE_COLUMNS,
    FAULT_COLUMNS,
    GROUP_COLUMNS,
    OF_ALL,
    PART_SCHEMA,
    PHASES,
    SCHEMA_VERSION,
    SIMULATED,
    Column,
    bounded,
    column,
    fixed,
)

__all__ = ["CycleRows", "FaultRow", "GroupRow", "PartWriter"]

CHUNK_BYTES = 32 * 1024
"""Size of a chunk of cycles or of views, unless a single row is larger."""

SMALL_CHUNK_BYTES = 8 * 1024
"""The same for the other growing tables, which have few rows in most parts."""

LONGEST_CHUNK_BYTES = 8 * 1024 * 1024

HELD_BYTES = 4 * 1024 * 1024
"""A part with at most so much data is kept in memory too, so that the merge need not read it."""

Cycle = tuple[CycleRows, Sequence[GroupRow], Sequence[FaultRow]]
"""The arguments of `append`."""

Partition = tuple[Sequence[np.ndarray], np.ndarray, np.ndarray]
"""The training samples of the hosted nodes.

The entries are:

- the sample indices of each node
- int [nodes, classes]: each node's number of samples of each class
- int [classes]: the number of test samples of each class
"""


# Write to HDF5 files. merged_file.py uses these functions, too.

METADATA_BYTES = 512 * 1024
"""Space for HDF5's own structures when a file grows: indices of all tables, object headers."""

PART_METADATA_BYTES = 64 * 1024
"""The same for a part, which has few tables."""

BLOCK_BYTES = 64 * 1024 * 1024
"""Amount of table data that is held in memory at a time."""


def row_ranges(tables: Sequence[h5py.Dataset]) -> Iterator[tuple[int, int]]:
    """Split tables of equal length into ranges of rows.

    A range holds about BLOCK_BYTES, summed over all tables. It consists of whole chunks, so that
    each chunk is compressed only once.
    """
    row_bytes = sum(math.prod(table.shape[1:]) * table.dtype.itemsize for table in tables)
    rows = tables[0].shape[0]
    if rows and 2 * rows * row_bytes <= BLOCK_BYTES:
        yield 0, rows  # whatever the chunks are, which take long to look up
        return
    # A small table is a single chunk, which stays in memory.
    longest = max(table.chunks[0] if getattr(table, "compression", None) else 1 for table in tables)
    step = max(1, BLOCK_BYTES // max(1, row_bytes) // longest) * longest
    for start in range(0, rows, step):
        yield start, min(rows, start + step)


class InMemory(h5py.File):
    """A file that is made in memory, and then stored at once. HDF5 would write a thousand pieces."""


def reserve(file: h5py.File, growth_bytes: int, metadata_bytes: int = METADATA_BYTES) -> None:
    """Reserve disk space before the file grows.

    Raises OSError if the disk is full or a quota or size limit is reached. Without the reservation,
    the write would fail inside HDF5. The file would then claim a length that it does not have and
    could no longer be opened, and the process might crash when it exits.
    """
    if isinstance(file, InMemory):
        return
    size = file.id.get_filesize()
    try:
        os.posix_fallocate(
            file.id.get_vfd_handle(), size, growth_bytes + growth_bytes // 64 + metadata_bytes
        )
    except OSError as error:
        raise OSError(error.errno, error.strerror, file.filename) from None


_END_AT = {0: 40, 1: 44, 2: 28, 3: 28}
"""Where a superblock of each version stores the file's length (HDF5 specification, II.A)."""


def close_trimmed(file: h5py.File, path: Path) -> None:
    """Flush and close the file, and release reserved space that was not needed. Raises OSError."""
    file.flush()
    file.close()
    with path.open("rb") as stream:
        start = stream.read(64)
    os.truncate(path, int.from_bytes(start[_END_AT[start[8]] :][:8], "little"))


def create_table(
    group: h5py.Group,
    name: str,
    dtype: np.dtype,
    shape: tuple[int, ...],
    chunk: tuple[int, ...] | None = None,
    missing: float | bytes | None = None,
    filters: int = 0,
    grows: bool = False,
) -> h5py.Dataset:
    """Like `group.create_dataset`, but twice as fast.

    - chunk, missing, filters: see `_creation`
    - grows: whether rows can be appended
    """
    space = h5s.create_simple(shape, (h5s.UNLIMITED, *shape[1:])) if grows else space_of(shape)
    creation = _creation(chunk, missing, filters)
    made = h5d.create(group.id, name.encode(), types_of(dtype)[0], space, creation)
    return h5py.Dataset(made) if grows else NewTable(made, shape, dtype)


def write_rows(table: h5py.Dataset | np.ndarray, start: int, block: np.ndarray) -> None:
    """Like `table[start : start + len(block)] = block`, but faster. Raises OSError.

    - block: whole rows in C order
    """
    if isinstance(table, np.ndarray):
        table[start : start + len(block)] = block
        return
    stored = table.id
    space = stored.get_space()
    space.select_hyperslab((start, *(0 for _ in block.shape[1:])), block.shape)
    stored.write(space_of(block.shape), space, block, types_of(block.dtype)[1])


CHECKED, COMPRESSED = 1, 2


@functools.cache
def _creation(
    chunk: tuple[int, ...] | None, missing: float | bytes | None, filters: int
) -> h5p.PropDCID:
    """The HDF5 property list that determines how a table is stored.

    - chunk: shape of a chunk; None: the table is stored in one piece
    - missing: value of rows that are not written; None: 0 or an empty text
    - filters: CHECKED, with a checksum (fletcher32); COMPRESSED; or the sum of both
    """
    found = h5p.create(h5p.DATASET_CREATE)
    found.set_obj_track_times(False)
    if chunk is not None:
        found.set_chunk(chunk)
    if filters & COMPRESSED:
        found.set_shuffle()
        found.set_deflate(1)
    if filters & CHECKED:
        found.set_fletcher32()
    if missing is not None:
        found.set_fill_value(np.array(missing))
    return found


def text_array(texts: Sequence[str]) -> np.ndarray:
    """Texts as an attribute: an array of strings of any length."""
    return np.array([storable(text) for text in texts], dtype=h5py.string_dtype())


def reason_array(reasons: Sequence[str]) -> np.ndarray:
    """Sentences for the user as an attribute, limited in number and length."""
    return text_array(bounded(reasons))


class Growing:
    """Appends rows to a table of a part file.

    Tables grow by whole chunks, so that most flushes do not change HDF5's own structures. Properties
    of the table are cached, since HDF5 takes longer to return a shape than to write a few rows.

    - table: an open dataset with chunks. dtype, shape, chunks: its properties
    - no_rows: an empty array of its type, with the shape of its rows
    """

    def __init__(
        self, table: h5py.Dataset, dtype: np.dtype, shape: Sequence[int], chunks: Sequence[int]
    ):
        self.table, self._id, self._dtype = table, table.id, dtype
        (self._length, *row), (self._chunk, *pieces) = shape, chunks
        self._row = tuple(row)
        self.no_rows = np.zeros((0, *row), dtype)
        whole = (-(-length // piece) * piece for length, piece in zip(row, pieces, strict=True))
        self._chunk_bytes = self._chunk * math.prod(whole) * self._dtype.itemsize

    @classmethod
    def opened(cls, table: h5py.Dataset) -> Growing:
        return cls(table, table.dtype, table.shape, table.chunks)

    @classmethod
    def created(
        cls, file: h5py.File, path: str, dtype: np.dtype, width: int, chunk_bytes: int
    ) -> Growing:
        """An empty table with rows of `width` numbers."""
        size = width * dtype.itemsize
        # HDF5 and other readers load whole chunks. So a very long row is split.
        pieces = -(-size // LONGEST_CHUNK_BYTES)
        shape, chunks = (0, width), (max(1, chunk_bytes // size), -(-width // pieces))
        return cls(create_table(file, path, dtype, shape, chunks, grows=True), dtype, shape, chunks)

    def growth_bytes(self, start: int, rows: int) -> int:
        """Number of bytes by which the file grows if `rows` rows are written at row `start`."""
        return (
            max(0, -(-(start + rows) // self._chunk) - self._length // self._chunk)
            * self._chunk_bytes
        )

    def put(self, start: int, block: np.ndarray) -> None:
        """Write a block of rows in C order, beginning at row `start`. Raises OSError."""
        stop = start + len(block)
        if stop > self._length:
            self._length = -(-stop // self._chunk) * self._chunk
            self._id.set_extent((self._length, *self._row))
        if len(block):
            write_rows(self.table, start, block)


# Write a part.


class PartWriter:
    """Writes the part file of a rank."""

    _buffered: list[Cycle]
    _last_cycle: int | None
    # The first report with each list of members that the last flush has had.
    _first_reports: dict[tuple[int, ...], int]
    # The blocks of each table by its path; None if they are too large, or the part was reopened.
    _held: dict[str, list[np.ndarray]] | None

    def __init__(
        self,
        path: Path,
        *,
        rank: int,
        ranks: int,
        nodes: Sequence[int],
        total_nodes: int,
        config_json: str,
        config_toml: str,
        config_hash: str,
        title: str,
        scenario: str,
        kinds: Sequence[Kind],
        view_size: int,
        hub_count: int,
        flush_every: int,
        provenance: Mapping[str, str | int | float],
        partition: Partition | None = None,
        run_id: str = "",
        config_changed: str = "{}",
        scores: Sequence[tuple[str, str, bool]] = (),
        numbers: Sequence[str] = (),
    ):
        """Create the file, write everything that is known before the first cycle, and flush it.

        - nodes: ids of the hosted nodes; consecutive, unless `provenance` has hosting.RANK_OF_NODES
        - total_nodes: number of nodes of the run
        - title: name of the run
        - scenario: its faults in one sentence
        - kinds: message kinds of the run, in the order of the last axis of CycleRows
        - flush_every: number of cycles between flushes
        - partition: the training samples of the nodes; None: nothing is learned
        - run_id: id that all parts of a run share
        - config_changed: options that differ from their defaults, as canonical JSON
        - scores: name, unit and `higher_is_better` of each score in CycleRows.scores
        - numbers: names of those in CycleRows.rule_numbers

        Raises ValueError if the nodes are not consecutive, FileExistsError if the part exists, and
        OSError if it cannot be written.
        """
        first = nodes[0] if nodes else -1
        if RANK_OF_NODES not in provenance and [*nodes] != [*range(first, first + len(nodes))]:
            raise ValueError(f"the nodes of a rank must have consecutive ids, not {list(nodes)}")
        path.parent.mkdir(exist_ok=True)
        self._count, self._flush_every = len(nodes), flush_every
        self._begin(path, "x")
        self._held = {}
        classes = 0 if partition is None else len(partition[2])
        lengths = {"node": len(nodes), "phase": len(PHASES), "kind": len(kinds), "slot": view_size}
        lengths |= {"label": classes, "score": len(scores), "number": len(numbers)}
        self._layouts = layouts_of(lengths)
        attrs = {"rank": rank, "ranks": ranks, "first_node": first, "node_count": len(nodes), "total_nodes": total_nodes,
                 "view_size": view_size, "hub_count": hub_count, "config_hash": config_hash, "run_id": run_id,
                 "title": title, "scenario": scenario, "kinds": [kind.name for kind in kinds],
                 "kinds_carrying_models": [kind.name for kind in kinds if kind.carries_model],
                 "scores": [name for name, _, _ in scores], "score_units": [unit for _, unit, _ in scores],
                 "scores_to_maximize": [name for name, _, higher in scores if higher],
                 "numbers": [*numbers]}  # fmt: skip
        texts = {"json": config_json, "toml": config_toml, "changed": config_changed}
        columns = {kind: layout.text for kind, layout in self._layouts.items()}
        tables: dict[str, np.ndarray] = {}
        if partition is not None:
            layout, tables[PARTITION] = single_row(_partition_columns(partition, len(nodes)))
            columns[PARTITION] = layout.text
        tables[START] = Start(attrs, texts, dict(provenance), columns).stored()
        try:
            self._reserve(SMALL_CHUNK_BYTES + sum(one.size for one in tables.values()))
        except OSError:
            self._file.close()
            self._path.unlink()
            raise
        self._root.set({"schema": PART_SCHEMA, "schema_version": SCHEMA_VERSION})
        self._create_tables(self._store(tables))
        self._file.flush()

    @classmethod
    def reopen(
        cls,
        path: Path,
        nodes: Sequence[int],
        flush_every: int,
        done: Mapping[str, int],
        last_cycle: int,
        config: Mapping[str, str] | None = None,
    ) -> PartWriter:
        """Open the part of a run that is resumed.

        - done, last_cycle: as `mark` returned them; later data are overwritten
        - config: attributes of the group /config, if they may have changed

        Raises OSError, and Damage if the part cannot be read or has no flush with these numbers of
        rows.
        """
        writer = cls.__new__(cls)
        try:
            writer._count, writer._flush_every = len(nodes), flush_every
            writer._open_again(path, done, last_cycle)
            start = Start.read(writer._file[START])
            if config is not None and not config.items() <= start.config.items():
                writer._configure(start._replace(config=start.config | dict(config)))
        except FAULTS as error:
            if hasattr(writer, "_file"):
                writer._file.close()
            raise Damage(path, "/", f"cannot be read ({first_line(error)})") from error
        return writer

    def progress(self) -> dict[str, int]:
        """Flush, and return the number of rows of each kind. `reopen` needs them.

        Raises OSError.
        """
        self.flush()
        return dict(self._done)

    def mark(self) -> tuple[dict[str, int], int | None]:
        """Flush, and return the current position for `write_again`. Raises OSError."""
        return self.progress(), self._last_cycle

    def write_again(self, mark: tuple[dict[str, int], int | None], cycles: Iterable[Cycle]) -> None:
        """Replace everything written since `mark` with `cycles`. Raises OSError."""
        self.flush()
        with self._copied() as copy:
            self._open_again(copy, *mark)
            for rows, groups, faults in cycles:
                self.append(rows, groups, faults)
            self.flush()

    def _configure(self, start: Start) -> None:
        """Replace the dataset `start` by one with another configuration. Raises OSError."""
        root = start.root | {"config_hash": hash_of(start.config["json"])}
        with self._copied() as copy, open_file(copy, "r+") as file:
            del file[START]
            file[START] = start._replace(root=root).stored()
            chain_again(file, self._flushed)

    @contextlib.contextmanager
    def _copied(self) -> Iterator[Path]:
        """Context manager: yield a copy of the part, which replaces the part on exit.

        If the process is killed meanwhile, the part has either the old or the new contents.
        """
        place = self._path
        self._file.close()
        with replacing(place) as copy:
            shutil.copyfile(place, copy)
            yield copy
            self._file.close()
        self._open_again(place, self._done, self._last_cycle)

    def _open_again(self, path: Path, done: Mapping[str, int], last_cycle: int | None) -> None:
        """Open the part and roll it back to the row counts in `done`."""
        self._begin(path, "r+")
        self._done, self._last_cycle = dict(done), last_cycle
        self._go_back()

    def append(
        self, rows: CycleRows, groups: Sequence[GroupRow], faults: Sequence[FaultRow]
    ) -> None:
        """Add a cycle. It is on disk after at most `flush_every` cycles. Raises OSError."""
        assert self._last_cycle is None or rows.cycle > self._last_cycle, (
            f"cycle {rows.cycle} after {self._last_cycle}"
        )
        self._last_cycle = rows.cycle
        self._buffered.append((rows, [*groups], [*faults]))
        if len(self._buffered) >= self._flush_every:
            self.flush()

    def flush(self) -> None:
        """Write buffered cycles.

        Raises OSError. After any exception, also one from a signal handler, the part is as after a
        kill: all that was committed is readable, and the writer can only be closed.
        """
        # Empty the buffer first, or `close` would write the cycles of an interrupted flush again.
        cycles, self._buffered = self._buffered, []
        self._check_place()
        if not cycles:
            return
        blocks, counts = _new_rows(cycles, self._members_of(cycles))
        packed = {
            PACKED[kind]: _packed(self._layouts[kind], count, blocks)
            for kind, count in counts.items()
            if count
        }
        places = {path: self._done[kind] for kind, path in PACKED.items()}
        growth = (
            self._tables[path].growth_bytes(places[path], len(packed[path])) for path in packed
        )
        self._reserve(SMALL_CHUNK_BYTES + sum(growth))
        for path, rows in packed.items():
            self._tables[path].put(places[path], rows)
        self._commit(packed, counts)
        self._hold(packed)

    def _members_of(self, cycles: Sequence[Cycle]) -> list[int]:
        """The concatenated lists of members, see schema.MEMBERS."""
        members: list[int] = []
        before, self._first_reports = self._first_reports, {}
        groups = (group for _, of_cycle, _ in cycles for group in of_cycle)
        for row, group in enumerate(groups, self._done["groups"]):
            first = self._first_reports.setdefault(group.members, before.get(group.members, row))
            members += group.members if first == row or group.size < 2 else [first - row]
        return members

    def sync(self) -> None:
        """Wait until all that was flushed is on the disk, or on the file server. Raises OSError."""
        os.fdatasync(self._file.id.get_vfd_handle())

    def finish(
        self,
        *,
        model_digests: Sequence[str],
        models: np.ndarray | None,
        rank_facts: Mapping[str, int | float | str],
        audit: Sequence[str],
        audited: bool,
        survivors_finished: bool,
    ) -> None:
        """Write what is known at the end, then mark the part as finished.

        - model_digests: SHA-256 of each hosted node's model in hexadecimal digits; empty: nothing
          was learned
        - models: float32 [nodes, parameters]; None: they are not stored
        - rank_facts: facts about the rank
        - audit: errors that the audit found; only on rank 0
        - audited: whether averages were audited
        - survivors_finished: whether all nodes that had not crashed finished the run

        Raises OSError.
        """
        self.flush()
        digests = model_digests or [""] * self._count
        assert len(digests) == self._count, (
            f"there are {len(digests)} digests for {self._count} models"
        )
        ending = {"audit": bounded(audit), "audited": int(audited)}
        ending |= {"survivors_finished": int(survivors_finished)}
        tables = {END: End(ending, dict(rank_facts), {"sha256": [*digests]}).stored()}
        if models is not None:
            tables["models/parameters"] = np.ascontiguousarray(models, np.float32)
        self._reserve(sum(one.nbytes for one in tables.values()))
        if models is not None:
            self._file.create_group("models")
        root, written = self._root, self._store(tables)
        root.set({END_DIGEST: np.bytes_(end_digest(root, self._last_row, written))})
        self._file.flush()
        root.set({"finished": 1})
        self._file.flush()

    def close(self) -> None:
        """Write buffered cycles and close the file. Can be called twice. Raises OSError."""
        if not self._file:
            return
        try:
            self.flush()
        finally:
            # If another file has this name now, do not change it.
            if self._is_in_place():
                close_trimmed(self._file, self._path)
            else:
                self._file.close()

    def as_written(self) -> Part | None:
        """The finished part with its contents in memory; None if it must be read from its file."""
        if self._held is None or "finished" not in self._root.attributes:
            return None
        tables = {path: np.concatenate(blocks) for path, blocks in self._held.items()}
        return as_written(self._path, {"": self._root} | tables, self._done)

    def _hold(self, blocks: Mapping[str, np.ndarray]) -> None:
        self._held_bytes += sum(block.nbytes for block in blocks.values())
        if self._held is None or self._held_bytes > HELD_BYTES:
            self._held = None
            return
        for path, block in blocks.items():
            self._held.setdefault(path, []).append(block)

    # Create or open the file.

    def _begin(self, path: Path, mode: str) -> None:
        self._path = path
        self._done = dict.fromkeys(COMMITTED, 0)
        self._last_cycle = None
        self._buffered, self._first_reports = [], {}
        self._held, self._held_bytes = None, 0
        # Disable HDF5's chunk cache of 8 MB per table: flushes write only new rows, and nothing is
        # read again.
        self._file = open_file(path, mode, rdcc_nbytes=0)
        self._root = NewGroup(self._file.id)

    def _is_in_place(self) -> bool:
        """Whether the path still refers to the open file.

        If it does not, everything written to the file is lost on closing.
        """
        here = os.fstat(self._file.id.get_vfd_handle())
        try:
            there = os.stat(self._path)
        except FileNotFoundError, NotADirectoryError:
            return False
        except OSError:  # this error does not mean that the name is gone
            return here.st_nlink > 0
        return (here.st_dev, here.st_ino) == (there.st_dev, there.st_ino)

    def _check_place(self) -> None:
        if not self._is_in_place():
            text = (
                "the file was removed or replaced during the run, and everything written "
                "to it would be lost"
            )
            raise FileNotFoundError(errno.ENOENT, text, str(self._path))

    def _reserve(self, growth_bytes: int) -> None:
        try:
            reserve(self._file, growth_bytes, PART_METADATA_BYTES)
        except OSError as error:
            text = (
                f"{error.strerror}; the data written so far are kept, and `healmpi "
                "merge` creates a results file from them"
            )
            raise OSError(error.errno, text, str(self._path)) from None

    def _store(self, tables: Mapping[str, np.ndarray]) -> dict[str, str]:
        """Write datasets that do not grow. Returns their digests by path."""
        for path, array in tables.items():
            table = create_table(self._file, path, array.dtype, array.shape)
            table.id.write(h5s.ALL, h5s.ALL, array, types_of(array.dtype)[1])
        self._hold(tables)
        return {path: digest(array) for path, array in tables.items()}

    def _create_tables(self, digests: Mapping[str, str]) -> None:
        """Create the growing tables.

        - digests: those of the datasets that are there, by path
        """
        tables = {}
        for kind, path in PACKED.items():
            size = CHUNK_BYTES if kind in ("cycles", "views") else SMALL_CHUNK_BYTES
            width = self._layouts[kind].width
            tables[path] = Growing.created(self._file, path, np.dtype(np.uint8), width, size)
        flushes = Growing.created(self._file, FLUSHES, np.dtype("<i8"), ROW, SMALL_CHUNK_BYTES)
        empty = {name: table.no_rows for name, table in tables.items()}
        self._file["committed"] = self._last_row = first_row(self._root, digests, empty)
        self._hold(empty)
        self._keep_tables_open(tables, flushes)
        self._put_flush(0)

    def _keep_tables_open(self, tables: Mapping[str, Growing], flushes: Growing) -> None:
        # Looking up a dataset takes as long as writing it.
        self._tables, self._flushes = tables, flushes
        self._heads = heads({name: table.no_rows for name, table in tables.items()})
        self._committed = self._file["committed"]

    def _go_back(self) -> None:
        """Return to the flush with the numbers of rows in `_done`. Later flushes become invalid.

        Raises KeyError if there is no such flush.
        """
        columns = Start.read(self._file[START]).columns
        self._layouts = {kind: parsed(columns[kind]) for kind in COMMITTED}
        tables = {name: Growing.opened(table) for name, table in growing(self._file).items()}
        self._keep_tables_open(tables, Growing.opened(self._file[FLUSHES]))
        rows, counts = self._file[FLUSHES][:], [self._done[name] for name in COMMITTED]
        numbers = np.flatnonzero((rows[:, : len(counts)] == counts).all(axis=1))
        if not numbers.size:
            raise KeyError(f"it has no flush after {counts[0]} cycles")
        self._flushed, self._last_row = int(numbers[0]), rows[numbers[0]]
        # A run that was killed after finishing but before merging has left its final data. Delete
        # them; `finish` writes them again.
        for name in ("models", END):
            if name in self._file:
                del self._file[name]
        for name in ("finished", END_DIGEST):
            if name in self._file.attrs:
                del self._file.attrs[name]
        self._write_committed()
        # If `committed` is damaged later, these rows must not be used instead.
        self._file[FLUSHES][self._flushed + 1 :] = 0
        self._file.flush()

    # Mark written rows as valid.

    def _commit(self, blocks: Mapping[str, np.ndarray], new_rows: Mapping[str, int]) -> None:
        for name, count in new_rows.items():
            self._done[name] += count
        counts = [self._done[name] for name in COMMITTED]

        def rows(name: str, start: int, stop: int) -> list[np.ndarray]:
            return [blocks[name]] if stop > start else []

        self._last_row = next_row(self._last_row, counts, self._heads, rows)
        self._put_flush(self._flushed + 1)
        self._write_committed()

    def _put_flush(self, number: int) -> None:
        self._flushes.put(number, self._last_row[None])
        self._flushed = number

    def _write_committed(self) -> None:
        self._file.flush()
        write_rows(self._committed, 0, self._last_row)
        self._file.flush()


def _partition_columns(partition: Partition, nodes: int) -> dict[str, np.ndarray]:
    indices, label_counts, test_counts = partition
    assert len(indices) == len(label_counts) == nodes
    columns: dict[str, Any] = {
        "partition/node_offsets": np.cumsum([0, *map(len, indices)]),
        "partition/sample_indices": np.concatenate(indices) if indices else [],
        "partition/label_counts": label_counts,
        "partition/test_counts": test_counts,
    }
    return {path: np.asarray(values, column(path).dtype) for path, values in columns.items()}


# Collect the new rows of each table.


def _new_rows(
    cycles: Sequence[Cycle], members: Sequence[int]
) -> tuple[dict[str, np.ndarray], dict[str, int]]:
    """The block of each column, and the number of rows of each kind in COMMITTED."""
    rows = [row for row, _, _ in cycles]
    groups = [group for _, of_cycle, _ in cycles for group in of_cycle]
    faults = [fault for _, _, of_cycle in cycles for fault in of_cycle]
    views = {row.cycle: row.views for row in rows if row.views is not None}

    names = ("cycle", *OF_ALL, *(one.name for one in CYCLE_COLUMNS), CLASS_HITS.name)
    blocks = {f"cycles/{name}": np.stack([row.column(name) for row in rows]) for name in names}
    if views:
        blocks["overlay/cycle"] = np.array([*views])
        blocks["overlay/views"] = np.stack([*views.values()])
    if groups:
        blocks |= _column_blocks("groups", GROUP_COLUMNS, groups)
        blocks["groups/members"] = np.array(members, np.int32)
    if faults:
        blocks |= _column_blocks("faults", FAULT_COLUMNS, faults)
    counts = map(len, (rows, views, groups, members, faults))
    return blocks, dict(zip(COMMITTED, counts, strict=True))


def _packed(layout: Layout, count: int, blocks: Mapping[str, np.ndarray]) -> np.ndarray:
    # numpy would broadcast values to fit another shape, and cut numbers that are too large.
    for path, field in layout.fields.items():
        block = blocks[path]
        assert block.shape[1:] == field.shape, (
            f"/{path}: rows have the shape {block.shape[1:]} instead of {field.shape}"
        )
        if field.dtype == np.int32 and block.dtype == np.int64:
            assert abs(block).max() < 2**31, f"/{path}: {abs(block).max()} does not fit"
    return layout.pack(count, blocks)


def _column_blocks(
    group: str, columns: Iterable[Column], rows: Sequence[GroupRow] | Sequence[FaultRow]
) -> dict[str, np.ndarray]:
    blocks = {}
    for one in columns:
        values = [getattr(row, one.name) for row in rows]
        if one.dtype.startswith("S"):
            values = [fixed(value, int(one.dtype[1:])) for value in values]
        blocks[f"{group}/{one.name}"] = np.array(values)
    return blocks


# Complete the part of a rank that has died.


class DeadPart:
    """The part of a rank that has died. Raises ResultsError if it cannot be read, and OSError.

    Cycles after the argument `last_cycle` are removed. Attributes:

    - last_cycle: the last cycle that remains
    - live_nodes: its nodes that were alive at the end of that cycle
    - rows: its number of rows of each kind, see PartWriter.progress
    """

    def __init__(self, path: Path, last_cycle: int):
        # A rank that was only cut off may still have the file open. It must not write to ours.
        with replacing(path) as copy:
            shutil.copyfile(path, copy)
        part = examine(path)
        self._path, self._nodes = path, part.hosted
        with open_part(path) as file:
            first = 1 - json.loads(file.config["json"])["run"]["warmup_cycles"]
            wanted = min(part.committed["cycles"], max(0, last_cycle - first + 1))
            counts = file[FLUSHES][:, : len(COMMITTED)].tolist()
            self.rows = dict(
                zip(COMMITTED, max(one for one in counts if one[0] <= wanted), strict=True)
            )
            kept = self.rows["cycles"]
            alive = file["cycles/alive"][kept - 1] if kept and part.count else np.ones(part.count)
        self.last_cycle = first + kept - 1
        self.live_nodes = [node for node, is_up in zip(self._nodes, alive, strict=True) if is_up]

    def _reopened(self, flush_every: int = 1) -> contextlib.closing[PartWriter]:
        return contextlib.closing(
            PartWriter.reopen(self._path, self._nodes, flush_every, self.rows, self.last_cycle)
        )

    def fill(self, cycles: Sequence[CycleRows], faults: Sequence[FaultRow]) -> None:
        """Add the missing cycles, in which its nodes count as crashed. Raises OSError.

        - cycles: the cycles of the run, as a surviving rank recorded them
        - faults: added to the first missing cycle
        """
        missing = [row for row in cycles if row.cycle > self.last_cycle]
        with self._reopened(len(cycles)) as writer:
            for row in missing:
                writer.append(
                    _crashed(row, len(self._nodes)), [], faults if row is missing[0] else []
                )
            self.rows, self.last_cycle = writer.progress(), cycles[-1].cycle

    def finish(
        self,
        facts: Mapping[str, int | float | str],
        audit: Sequence[str],
        audited: bool,
        model_size: int,
    ) -> None:
        """Mark the part as finished, after `fill`. Raises OSError.

        - facts: facts about the rank
        - audit, audited: result of the audit, needed if this is rank 0
        - model_size: number of floats in a final model; 0: models are not stored
        """
        shape = len(self._nodes), model_size
        with self._reopened() as writer:
            writer.finish(
                model_digests=[],
                models=np.full(shape, np.nan, np.float32) if model_size else None,
                rank_facts=facts,
                audit=audit,
                audited=audited,
                survivors_finished=True,
            )


def _crashed(row: CycleRows, count: int) -> CycleRows:
    """The rows of a cycle for `count` crashed nodes.

    - row: the same cycle on another rank
    """
    columns: dict[str, Any] = {
        one.name: np.full((count, *row.column(one.name).shape[1:]), one.missing, one.dtype)
        for one in CYCLE_COLUMNS
    }
    return replace(
        row,
        simulated={name: columns.pop(name) for name in SIMULATED},
        class_hits=np.zeros_like(row.class_hits),
        views=None if row.views is None else np.full((count, row.views.shape[1]), -1, np.int32),
        **columns,
    )
