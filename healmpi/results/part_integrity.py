"""Finds how much of a rank's part is undamaged.

A chain of SHA-256 covers the start of the file, each flush, and the end.

    flushes       int64 [1 + flushes, 9], growing. A row holds the counts of `committed` after a
                  flush, and the 32 bytes of its SHA-256 as four numbers. The first row describes
                  the start; its counts are 0
    committed     int64 [9]: copy of the last valid row of `flushes`, written after everything else
                  is on disk
    end_sha256    text attribute of the root: SHA-256 of what is written at the end. A part is
                  finished only if it has this attribute and `finished`

Each digest is the SHA-256 of these lines, in this order. Every line ends with a newline.

    the start     attribute / NAME VALUE          each root attribute except `finished` and
                                                  `end_sha256`, by name
                  dataset start DIGEST            see part_texts.py
                  dataset partition DIGEST        if it exists, see packing.py
                  table NAME TYPE WIDTH           the growing tables, ordered as in packing.PACKED
    a flush       the 32 bytes of the previous row, then for each growing table, in the same order:
                  table NAME TYPE WIDTH START STOP
                  and, without a newline, its rows START to STOP - 1, which are those between the
                  counts of the previous row and of this row
    the end       flush HEX                       the last row of `flushes`, 72 bytes
                  dataset end DIGEST
                  dataset models/parameters DIGEST    if it exists

Up to schema 1.23, each column was a dataset with a line of its own, ordered as in schema.PART_TABLES.
In place of `start` there were the attributes of the groups `config` and `provenance`. In place of
`end` there were END_ATTRIBUTES of the root, which the start leaves out, and those of the group `facts`.

VALUE and DIGEST are defined in integrity.py. TYPE is numpy's dtype.str. WIDTH is the shape of a
row: lengths joined by x, or `scalar`. Numbers are little-endian.

A part is used up to its first damaged flush, as if the rank had been killed before that flush. Rows
of `flushes` after the one in `committed` are ignored: the rank was killed between the two writes,
or the run was resumed from a checkpoint. If `committed` equals no row, `committed` itself is
damaged. The part is then used as far as the chain is correct.

Growing tables have no fletcher32 checksums. Each flush rewrites the last, partly filled chunk. If a
SIGKILL interrupts this, the rows of earlier flushes are unchanged, but the checksum of the chunk
would be wrong, and HDF5 would not return them.
"""

import hashlib
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from . import Damage
from .integrity import FAULTS, FixedGroup, digest, first_line, row_bytes, shape_text, value_text
from .packing import PACKED, PARTITION
from .part_file import PartFile
from .part_texts import END, END_ATTRIBUTES, START
from .schema import COMMITTED, GROWING, PART_TABLES

FLUSHES, END_DIGEST = "flushes", "end_sha256"

_ENTRIES = {
    **{path: COMMITTED.index(column.in_parts) for path, column in GROWING.items()},
    **{path: COMMITTED.index(kind) for kind, path in PACKED.items()},
}
"""For the growing tables of all versions, by path, the index of the entry that counts the rows."""

_AT_START = (START, PARTITION, *(f"partition/{one.name}" for one in PART_TABLES["partition"]))
_AT_END = (END, *(f"models/{one.name}" for one in PART_TABLES["models"]))
"""The datasets of all versions that are written once."""

ROW = len(COMMITTED) + 4
"""Length of a row of `flushes`."""

AHEAD_BYTES = 1024 * 1024
"""Size of the rows of a growing table that are read at a time; at least one row."""

Rows = Callable[[str, int, int], Iterable[np.ndarray]]
"""Function that returns rows START to STOP - 1 of a growing table, in pieces and in its type."""

Found = Mapping[str, Any]
"""All objects of a part by path, as in PART_TABLES; the file itself is ''."""

type Table = h5py.Dataset | np.ndarray
"""A growing table, or an array with its type and the shape of its rows."""

Head = tuple[str, int, str]
"""Describes a growing table.

The entries are its path, the index of its entry in COMMITTED, and its line in a digest without
START and STOP.
"""


# Compute digests. When a part is written, its data are still in memory and are passed in.


def first_row(
    file: h5py.Group, digests: Mapping[str, str], tables: Mapping[str, Table]
) -> np.ndarray:
    """The first row of `flushes`, for the start: int64 [ROW].

    - digests: those of the datasets that are written at the start, by path
    - tables: the growing tables, see `growing`
    """
    leave_out = {*END_ATTRIBUTES, END_DIGEST, "finished"}
    root = _fixed(file)
    lines = _attributes("/", root, sorted(root.attributes.keys() - leave_out))
    for name in () if START in digests else ("config", "provenance"):
        lines += _attributes(name, root.member(name))
    lines += _datasets(_AT_START, digests)
    lines += [_table(name, table) for name, table in tables.items()]
    return _row(
        np.zeros(len(COMMITTED), np.int64), hashlib.sha256("\n".join([*lines, ""]).encode())
    )


def heads(tables: Mapping[str, Table]) -> list[Head]:
    """The `Head` of each growing table, which is the same in every flush."""
    return [(name, _ENTRIES[name], _table(name, table)) for name, table in tables.items()]


def next_row(
    before: np.ndarray, counts: Sequence[int], tables: Sequence[Head], rows: Rows
) -> np.ndarray:
    """The row of `flushes` for a flush: int64 [ROW].

    - before: the previous row
    - counts: the counts of `committed` after the flush
    - tables: the growing tables, see `heads`
    - rows: function that returns rows of these tables
    """
    found = hashlib.sha256(before[len(COMMITTED) :].tobytes())
    known = before.tolist()
    for name, entry, head in tables:
        start, stop = known[entry], counts[entry]
        found.update(f"{head} {start} {stop}\n".encode())
        for piece in rows(name, start, stop):
            found.update(np.ascontiguousarray(piece).data)
    return _row(np.array(counts), found)


def chain_again(file: h5py.File, last: int) -> None:
    """Recompute the digests of the start and of `last` flushes, after the start has changed."""
    tables = growing(file)
    known, read = heads(tables), _Ahead(tables)
    rows = [first_row(file, _digests(file, _AT_START), tables)]
    for counts in file[FLUSHES][1 : last + 1, : len(COMMITTED)].tolist():
        rows.append(next_row(rows[-1], counts, known, read))
    file[FLUSHES][: len(rows)] = np.stack(rows)
    file["committed"][...] = rows[-1]


def end_digest(file: h5py.Group, last: np.ndarray, digests: Mapping[str, str]) -> str:
    """SHA-256 of the end, in hexadecimal digits.

    - last: the last row of `flushes`
    - digests: those of the datasets that are written at the end, by path
    """
    root, lines = _fixed(file), [f"flush {last.tobytes().hex()}"]
    if END not in digests:
        lines += _attributes("/", root, END_ATTRIBUTES)
        lines += _attributes("facts", root.member("facts"))
    lines += _datasets(_AT_END, digests)
    return hashlib.sha256("\n".join([*lines, ""]).encode()).hexdigest()


def growing(file: h5py.File | Found) -> dict[str, h5py.Dataset]:
    """The existing growing tables, by path, in their fixed order."""
    return {name: file[name] for name in _ENTRIES if name in file}


def _fixed(file: h5py.Group) -> FixedGroup:
    return file if isinstance(file, FixedGroup) else FixedGroup(file.id)


def _attributes(where: str, group: FixedGroup, names: Sequence[str] = ()) -> list[str]:
    """The lines of the attributes with these names; by default of all."""
    values = group.attributes
    return [
        f"attribute {where} {name} {value_text(group, values[name])}"
        for name in names or sorted(values)
    ]


def _datasets(paths: Sequence[str], digests: Mapping[str, str]) -> list[str]:
    return [f"dataset {path} {digests[path]}" for path in paths if path in digests]


def _table(name: str, table: Table) -> str:
    return f"table {name} {table.dtype.str} {shape_text(table.shape[1:])}"


def _row(counts: np.ndarray, found: Any) -> np.ndarray:
    return np.concatenate([counts.astype("<i8"), np.frombuffer(found.digest(), "<i8")])


# Check digests.


def last_cycle(file: PartFile, cycles: int) -> int | None:
    """The cycle number in row `cycles` - 1 of the part; None if `cycles` is 0."""
    return int(file["cycles/cycle"][cycles - 1]) if cycles else None


def undamaged(found: Found, path: Path) -> tuple[np.ndarray, Damage | None]:
    """The last row of `flushes` up to which everything is undamaged.

    Also returns the damage after that row, or None. Raises Damage if the part's start is damaged.
    """
    flushes, committed = found[FLUSHES], found["committed"][:]
    rows = flushes[: rows_there(flushes)]
    rows = rows[: np.flatnonzero(rows.any(axis=1)).max(initial=0) + 1]
    tables = growing(found)
    digests = _digests(found, _AT_START)
    if not np.array_equal(rows[0], first_row(found[""], digests, tables)):
        start = "the data written at the start (configuration, provenance, partition)"
        raise Damage(path, "/", f"fails the SHA-256 check of {start}")
    fitting = np.flatnonzero((rows == committed).all(axis=1))
    last = int(fitting[0]) if fitting.size else len(rows) - 1
    good, why = _follow(tables, rows[: last + 1])
    if fitting.size and good == last:
        return rows[good], None
    cycle = last_cycle(PartFile(None, found), int(rows[good, 0]))
    if not fitting.size:
        table, why = "committed", "does not match any row of the table 'flushes'"
    else:
        start = "the first cycle" if cycle is None else f"cycle {cycle + 1}"
        table, why = FLUSHES, f"from {start} onward {why}"
    return rows[good], Damage(path, table, f"{why}; {good_to(cycle)}")


def good_to(cycle: int | None) -> str:
    """Say in words up to which cycle a part is undamaged."""
    return "no cycle is good" if cycle is None else f"good to cycle {cycle}"


def _follow(tables: Mapping[str, h5py.Dataset], rows: np.ndarray) -> tuple[int, str]:
    """The index of the last correct row of the chain, and what is wrong with the next one."""
    read, known, number = _Ahead(tables), heads(tables), 0
    there = [rows_there(table) for table in tables.values()]
    try:
        for number, (before, row) in enumerate(itertools.pairwise(rows)):
            counts = row[: len(COMMITTED)].tolist()
            ascends = counts[0] > before[0] and (counts >= before[: len(COMMITTED)]).all()
            if not ascends or any(
                counts[entry] > most for (_, entry, _), most in zip(known, there, strict=True)
            ):
                return number, "claim more rows than the tables have"
            if not np.array_equal(row, next_row(before, counts, known, read)):
                return number, "fail their SHA-256 check"
    except FAULTS as error:
        return number, f"cannot be read ({first_line(error)})"
    return len(rows) - 1, ""


def rows_there(table: Table) -> int:
    """Largest number of rows that can be on disk. The shape alone may be wrong."""
    if isinstance(table, np.ndarray):
        return len(table)
    return min(len(table), table.id.get_storage_size() // row_bytes(table))


def _digests(found: h5py.File | Found, paths: Sequence[str]) -> dict[str, str]:
    """Digests of the datasets that there are at these paths."""
    there = {path: found[path] for path in paths if path in found}
    return {path: digest(one) for path, one in there.items() if not isinstance(one, h5py.Group)}


def check_end(found: Found, path: Path, last: np.ndarray) -> Damage | None:
    """Check what was written at the end. Returns the damage, or None."""
    try:
        root = found[""]
        expected = end_digest(root, last, _digests(found, _AT_END)).encode()
        holds = root.attributes["finished"] == 1 and root.attributes[END_DIGEST] == expected
        why = "fail their SHA-256 check"
    except FAULTS as error:
        holds, why = False, f"cannot be read ({first_line(error)})"
    if holds:
        return None
    good = good_to(last_cycle(PartFile(None, found), int(last[0])))
    why = f"and other data written at the end (models, audit) {why}; {good}"
    return Damage(path, "facts", why)


class _Ahead:
    """Reads rows of tables in ascending order, in large blocks.

    A flush consists of a few rows of many tables, which would be slow to read one by one.
    """

    def __init__(self, tables: Mapping[str, h5py.Dataset]):
        self._tables = tables
        self._known = {name: (0, np.zeros(0)) for name in tables}
        self._step = {
            name: max(1, AHEAD_BYTES // row_bytes(table)) for name, table in tables.items()
        }

    def __call__(self, name: str, start: int, stop: int) -> Iterator[np.ndarray]:
        table, step = self._tables[name], self._step[name]
        while start < stop:
            first, block = self._known[name]
            if not first <= start < first + len(block):
                first, block = self._known[name] = start, self._read(table, start, stop, step)
            yield block[start - first : stop - first]
            start = min(stop, first + len(block))

    @staticmethod
    def _read(table: h5py.Dataset, start: int, stop: int, step: int) -> np.ndarray:
        try:
            return table[start : start + step]
        except FAULTS:
            # Later rows may be damaged although those of this flush are not.
            return table[start : min(stop, start + step)]
