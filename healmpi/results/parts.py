"""Reads the parts of a run: checks each of them, and finds their common cycles.

    check_part(path)         describes a good part, for `healmpi verify`
    collect(folder)          returns the run whose parts are in the folder

A part is used up to its first damaged flush, see part_integrity.py. Digests only reveal changes
since the file was written, so attributes, shapes and indices are also checked before use. Contents
that healmpi never writes then lead to an error message instead of exhausted memory or a full disk.

Parts of earlier versions have fewer tables, and before schema 1.5 no digests.
"""

from __future__ import annotations

import io
import os
import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from ..files import locks
from . import Damage, ResultsError, Unreachable, hosting
from .integrity import BLOCK_BYTES, Opened, Wrong, damage_of, is_utf8, plain_objects, storable
from .part_integrity import (
    END_ATTRIBUTES,
    FLUSHES,
    Found,
    check_end,
    good_to,
    last_cycle,
    row_bytes,
    rows_there,
    undamaged,
)
from .reader import (
    check_range,
    check_schema,
    configuration,
    has_type,
    once,
    open_unchecked,
    within,
)
from .schema import (
    COMMITTED,
    GROUP_OUTCOMES,
    GROWING,
    KIND_BYTES,
    ONCE,
    PART_FILES,
    PART_SCHEMA,
    PART_TABLES,
    PHASES,
    RANK_STATES,
    SCHEMA_VERSION,
    SEALED_SINCE,
    SINCE,
    Column,
    fact_column,
    minor_of,
)
from .upgrade import EARLIER_KINDS

FINISHED, UNFINISHED, MISSING, UNREADABLE = range(len(RANK_STATES))

MOST_RANKS = 2**24
WIDEST_VIEW = 2**16
"""Largest width of a view. A custom topology may declare wider views than there are nodes."""

MOST_KINDS = 255
"""Largest number of message kinds, as in messages.py."""

_PARTITION, _MODEL_SIZE = "a partition", "floats per model"
"""Keys of `Part.alike`."""


@dataclass(frozen=True, slots=True)
class Part:
    """A readable part.

    - attrs: attributes of the root as plain values, arrays as tuples; END_ATTRIBUTES are included
      only if the part is finished
    - hosted: ids of its nodes, ascending
    - facts: facts about the rank
    - sources: SHA-256 of custom files
    - committed: number of valid rows for each entry of COMMITTED
    - last_cycle: number of the last valid cycle; None: there is none
    - finished: whether the part is complete and undamaged
    - damage: what is wrong with the rest of the part; a damaged part counts as unfinished
    - alike: values that must be equal in all parts of a run, keyed by their name in error messages
    - written: whether a run is writing the part
    - file: the open file; None: it is opened when it is needed
    """

    path: Path
    attrs: dict[str, Any]
    hosted: Sequence[int]
    facts: dict[str, str | int | float]
    sources: dict[str, str]
    committed: dict[str, int]
    last_cycle: int | None
    finished: bool
    damage: Damage | None
    alike: dict[str, Any]
    written: bool = False
    file: h5py.File | None = None

    @property
    def rank(self) -> int:
        """The rank that wrote it."""
        return self.attrs["rank"]

    @property
    def first(self) -> int:
        """The first hosted node; -1 if there is none."""
        return self.attrs["first_node"]

    @property
    def count(self) -> int:
        """Number of hosted nodes."""
        return self.attrs["node_count"]

    @property
    def nodes(self) -> slice | list[int]:
        """The hosted nodes as an index of rows."""
        return hosting.as_index(self.hosted)

    @property
    def has_partition(self) -> bool:
        """Whether it says which samples its nodes have. Only for this schema version."""
        return bool(self.alike[_PARTITION])

    @property
    def model_size(self) -> int:
        """Number of floats in its final models; 0 without them. Only for this schema version."""
        return int(self.alike.get(_MODEL_SIZE, 0))

    @property
    def state(self) -> int:
        """FINISHED or UNFINISHED."""
        return FINISHED if self.finished else UNFINISHED


# Open parts.


def part_files(folder: Path) -> list[Path]:
    """The existing part files in a folder, by rank. Raises OSError."""
    return sorted(folder.glob(PART_FILES)) if folder.is_dir() else []


def rank_of(path: Path) -> int | None:
    """The rank that a part file belongs to; None if it has another name."""
    name = re.fullmatch(r"rank-(\d{5,9})\.h5", path.name)
    return int(name[1]) if name and path.name == f"rank-{int(name[1]):05d}.h5" else None


def open_part(path: Path) -> h5py.File:
    """Open the part of a rank for reading, finished or not. Raises ResultsError."""
    file = open_unchecked(path)[0]
    _check_schema(path, file)
    return file


def _check_schema(path: Path, file: h5py.File) -> None:
    try:
        with damage_of(path):
            check_schema(path, file, PART_SCHEMA)
    except BaseException:
        file.close()
        raise


class _Apart(io.FileIO):
    """A file object that HDF5 treats as different from all other open files.

    Otherwise HDF5 would reuse what it has cached about the structure, which changes when a run
    writes more.
    """

    def __del__(self) -> None:
        self.close()


def _open_growing(path: Path) -> h5py.File:
    """Open a part that a run may be writing.

    HDF5 is set up to keep its index of the tables in memory. The index on disk changes as the part
    grows, but existing rows stay where they are.
    """
    file = h5py.File(_Apart(path), "r")
    config = file.id.get_mdc_config()
    config.evictions_enabled = False
    config.incr_mode = config.flash_incr_mode = config.decr_mode = 0
    file.id.set_mdc_config(config)
    return file


OWN_FILE = os.O_NOFOLLOW | os.O_NONBLOCK
"""Flags for opening a file of a folder OUT.h5.parts.

They reject links, which could lead to any file, and keep pipes from blocking.
"""


def is_locked(lock: Path) -> bool:
    """Whether a run holds this lock file. On file systems without locks: False."""
    try:
        number = os.open(lock, os.O_RDONLY | OWN_FILE)
    except OSError:
        return False
    try:
        return not locks.acquire(number, locks.Kind.SHARED)
    finally:
        os.close(number)


# Examine a part.


def check_part(path: Path) -> str:
    """Describe a good part in one sentence.

    Raises Damage, with the last good cycle, if the part is damaged. Raises ResultsError if the file
    is not a part.
    """
    found = examine_written(path)
    if found.damage is not None:
        raise found.damage
    if found.written:
        cycle = found.last_cycle
        return f"being written, {'no cycle yet' if cycle is None else good_to(cycle)}"
    if found.finished:
        return f"good, finished, {found.committed['cycles']} cycles"
    if found.last_cycle is None:
        return "good, unfinished, no cycle recorded"
    return f"good to cycle {found.last_cycle}, unfinished"


PAUSES_S = (0.0, 0.1, 0.4, 1.6)
"""Pauses before each attempt to read a part that is being written."""


def examine_written(path: Path, verify: bool = True, reading: bool = False) -> Part:
    """Like `examine`, for a part that a run may be writing.

    If the run flushes while the part is read, the contents do not match and seem damaged. So the
    part counts as damaged only if later attempts get no further. Raises ResultsError.
    """
    known = -1
    for pause_s in PAUSES_S:
        time.sleep(pause_s)
        before, found, error = _changed(path), None, None
        try:
            found = examine(path, verify, reading)
        except Unreachable:
            raise
        except ResultsError as fault:
            error = fault
        written = is_locked(path.parent / "lock") or _changed(path) != before
        if found is None:
            if written:
                continue
            break
        if not written or found.damage is None:
            break
        if 0 <= known < found.committed["cycles"]:
            found = replace(found, damage=None)
            break
        known = found.committed["cycles"]
        if found.file is not None and pause_s != PAUSES_S[-1]:
            found.file.close()
    if found is None:
        assert error is not None
        raise error
    return replace(found, written=written and not found.finished)


def _changed(path: Path) -> tuple[int, int]:
    """Values that change when the file is written to."""
    try:
        found = path.stat()
    except OSError:
        return 0, 0  # reading the file reports the error
    return found.st_mtime_ns, found.st_size


def examine(path: Path, verify: bool = True, reading: bool = False) -> Part:
    """Examine a part.

    - verify: whether to check digests
    - reading: keep the file open for reading, which is possible while a run writes it. Otherwise
      the part is to be merged and removed, so it must not be a link

    Raises ResultsError if it cannot be read at all.
    """
    file, longest = open_unchecked(path, _open_growing if reading else None)
    _check_schema(path, file)
    try:
        if path.is_symlink() and not reading:
            raise Damage(path, "the file", "is a symbolic link; a part must be a regular file")
        objects = plain_objects(file, path, longest)
        found = {name.lstrip("/") or "/": one for name, one in objects.items()}
        with damage_of(path):
            part = _examined(found, path, verify)
    except BaseException:
        file.close()
        raise
    if reading:
        return replace(part, file=file)
    file.close()
    return part


def _examined(found: Found, path: Path, verify: bool) -> Part:
    file, attrs = found["/"], plain_attributes(found["/"])
    exact, minor = attrs["schema_version"] == SCHEMA_VERSION, minor_of(attrs["schema_version"])
    _add_earlier_attributes(found, attrs, minor)
    provenance = plain_attributes(file["provenance"])
    hosted = _hosted(attrs, provenance)
    _check_attributes(attrs, exact)
    config = plain_attributes(file["config"])
    for place, why in configuration("config", config.get("json"), attrs["config_hash"]):
        raise Wrong(place, why)
    if not isinstance(config.get("toml"), str):
        raise Wrong("config", "attribute 'toml' is missing or not a string")
    if exact:
        _check_facts("provenance", provenance)
    _check_tables(found, attrs, exact, minor)
    chained = verify and minor >= SEALED_SINCE
    rows, damage = found["committed"][:], None
    if chained:
        rows, damage = once(path, "flushes", lambda: undamaged(found, path))
    committed = dict(zip(COMMITTED, rows.tolist(), strict=False))
    if not chained:
        _check_committed(found, committed)
    _check_rows(found, attrs, committed)
    if not chained:
        once(path, "ranges", lambda: _check_ranges(found, committed))
    finished = bool(attrs.get("finished")) and damage is None
    if finished and chained:
        damage = once(path, "end", lambda: check_end(found, path, rows))
        finished = damage is None
    if finished and exact:
        _check_end(found, attrs)
    facts = plain_attributes(file["facts"]) if finished else {}
    _check_facts("facts", facts)
    return Part(
        path=path,
        attrs={name: one for name, one in attrs.items() if finished or name not in END_ATTRIBUTES},
        hosted=hosted,
        facts=facts,
        sources={name: str(one) for name, one in provenance.items() if name.endswith("_sha256")},
        committed=committed,
        last_cycle=last_cycle(found, committed["cycles"]),
        finished=finished,
        damage=damage,
        alike=_alike(found, attrs, provenance, finished) if exact else {},
    )


def plain_attributes(one: h5py.Group) -> dict[str, Any]:
    """The attributes as plain Python values, arrays as tuples.

    Bytes that are not UTF-8 are escaped. In parts with digests they count as damage.
    """
    found = {}
    for name, value in Opened(one).attrs.items():
        plain = value.tolist() if isinstance(value, np.ndarray | np.generic) else value
        found[name] = tuple(map(storable, plain)) if isinstance(plain, list) else storable(plain)
    return found


def _alike(
    found: Found, attrs: dict[str, Any], provenance: Mapping[str, Any], finished: bool
) -> dict[str, Any]:
    alike = {name: attrs[name] for name in ("title", "scenario")}
    alike[hosting.RANK_OF_NODES] = provenance.get(hosting.RANK_OF_NODES)
    alike[_PARTITION] = "partition" in found
    if "partition" in found:
        tested = found["partition/test_counts"][:].tolist()
        alike["test samples per class"] = tuple(tested)
    if finished:
        models = found.get("models/parameters")
        alike[_MODEL_SIZE] = 0 if models is None else models.shape[1]
    return alike


SCORE_ATTRIBUTES = ("scores", "score_units", "scores_to_maximize")
"""Attributes of a part: names and units of its scores, and the scores where higher is better."""

MOST_SCORES = 1000


def _add_earlier_attributes(found: Found, attrs: dict[str, Any], minor: int) -> None:
    """Add attributes that parts of earlier versions do not have, or have in other places."""
    if minor == 0:
        attrs.setdefault("run_id", "")
    if minor < SINCE["cycles/scores"]:
        attrs |= dict.fromkeys(SCORE_ATTRIBUTES, ())
    if "scenario" in found["faults"].attrs:
        attrs["scenario"] = found["faults"].attrs["scenario"]
    if minor < SINCE["cycles/carries_model"]:
        width = found["cycles/messages_out"].shape[2] if "cycles/messages_out" in found else 0
        names = [*EARLIER_KINDS, *(f"kind_{number}" for number in range(len(EARLIER_KINDS), width))]
        attrs["kinds"] = tuple(names[:width])
        attrs["kinds_carrying_models"] = tuple(
            name for name in attrs["kinds"] if EARLIER_KINDS.get(name)
        )


# Check attributes. These functions raise Wrong.


def _hosted(attrs: Mapping[str, Any], provenance: Mapping[str, Any]) -> Sequence[int]:
    """Check the attributes about ranks and nodes. Returns the nodes of the part."""
    total = _whole(attrs, "total_nodes", 1, 2**31 - 1)
    if hosting.RANK_OF_NODES in provenance:
        ranks = _whole(attrs, "ranks", 1, MOST_RANKS)
        nodes = (hosting.recorded(provenance, total, ranks) or [])[
            _whole(attrs, "rank", 0, ranks - 1)
        ]
        for name, value in ("first_node", nodes[0] if nodes else -1), ("node_count", len(nodes)):
            _whole(attrs, name, value, value)
        return nodes
    ranks = _whole(attrs, "ranks", 1, min(MOST_RANKS, total))  # each rank hosts at least one node
    _whole(attrs, "rank", 0, ranks - 1)
    first = _whole(attrs, "first_node", 0, total - 1)
    count = _whole(attrs, "node_count", 1, total - first)
    # No rank hosts more than twice as many nodes as another. So a part shows how many nodes the run
    # can have.
    if total > 2 * ranks * count:
        raise Wrong(
            "/", f"attribute 'node_count' is {count}, too small for {total} nodes on {ranks} ranks"
        )
    return range(first, first + count)


def _check_attributes(attrs: Mapping[str, Any], exact: bool) -> None:
    """Check the other attributes of the root.

    - exact: whether the part is of this schema version
    """
    for name in ("view_size", "hub_count"):
        _whole(attrs, name, 0, max(attrs["total_nodes"], WIDEST_VIEW))
    needed = ("title", "scenario") if exact else ()
    for name in {"config_hash", "run_id", *needed, *({"title", "scenario"} & attrs.keys())}:
        if not isinstance(attrs.get(name), str):
            raise Wrong("/", f"attribute {name!r} is {attrs.get(name)!r:.60}; expected a string")
    kinds, carrying = (attrs.get(name, 0) for name in ("kinds", "kinds_carrying_models"))
    if not (_are_names(kinds) and _are_names(carrying) and set(carrying) <= set(kinds)):
        raise Wrong(
            "/", "attribute 'kinds' or 'kinds_carrying_models' is not a valid list of message kinds"
        )

    given: list[Any] = [attrs.get(name) for name in SCORE_ATTRIBUTES]
    if not all(isinstance(one, tuple) and len(set(one)) <= MOST_SCORES for one in given):
        raise Wrong(
            "/",
            f"attributes {', '.join(SCORE_ATTRIBUTES)} must be lists of at most {MOST_SCORES} items",
        )
    scores, units, higher = given
    if (
        not all(isinstance(one, str) for one in (*scores, *units))
        or len(units) != len(scores)
        or not set(higher) <= set(scores)
        or len(set(scores)) < len(scores)
    ):
        raise Wrong("/", f"attributes {', '.join(SCORE_ATTRIBUTES)} are invalid or inconsistent")


def _whole(attrs: Mapping[str, Any], name: str, low: int, high: int) -> int:
    value = attrs.get(name)
    if type(value) is not int or not low <= value <= high:
        raise Wrong(
            "/", f"attribute {name!r} is {value!r:.60}; expected an integer from {low} to {high}"
        )
    return value


def _are_names(value: Any) -> bool:
    if not isinstance(value, tuple) or len(value) > MOST_KINDS or len(set(value)) < len(value):
        return False
    return all(
        isinstance(one, str) and one.isascii() and one.isprintable() and 0 < len(one) <= KIND_BYTES
        for one in value
    )


def _check_facts(group: str, found: Mapping[str, Any]) -> None:
    """Check that facts are texts or numbers, and can be names of tables."""
    for name, value in found.items():
        number = type(value) is float or (type(value) is int and abs(value) < 2**63)
        if not name.isidentifier() or not (isinstance(value, str) or number):
            raise Wrong(
                group, f"attribute {name!r:.60} has an invalid name, or is not a string or number"
            )
        kind = np.dtype(fact_column(name, [value]).dtype).kind
        if group == "facts" and (
            isinstance(value, str) != (kind == "S") or (kind == "i" and type(value) is not int)
        ):
            raise Wrong(group, f"attribute {name!r} has the wrong type: {value!r:.60}")


# Check tables. These functions raise Wrong.


def _check_tables(found: Found, attrs: Mapping[str, Any], exact: bool, minor: int) -> None:
    """Check the types and shapes of tables. For growing tables, only the shape of a row matters.

    - exact: whether the part is of this schema version; otherwise numbers can have another size
    - minor: the minor schema version of the part
    """
    count = attrs["node_count"]
    classes = 0
    if "partition" in found:
        classes = _partition(found, count) if exact else found["partition/label_counts"].shape[1]
    widths = {"node": count, "phase": len(PHASES), "kind": len(attrs["kinds"])}
    widths |= {"slot": attrs["view_size"], "label": classes, "score": len(attrs["scores"])}
    for name, one in GROWING.items():
        row = growing_shape(one, widths)
        if 0 in row and name in found and exact:
            raise Wrong(name, "should not exist, since its rows would be empty")
        if 0 in row or (name not in found and SINCE.get(name, 0) > minor):
            continue
        if (there := _dataset(found, name, one, 1 + len(row), exact).shape[1:]) != row:
            raise Wrong(name, f"has rows of shape {there}, not {row}")
    numbers, whole = len(COMMITTED), Column("", "i8", (), "", 0, "")
    if minor >= SEALED_SINCE:
        numbers += 4
        flushes = _dataset(found, FLUSHES, whole, 2, exact).shape
        if flushes[1] != numbers or not flushes[0]:
            raise Wrong(
                FLUSHES, f"has the shape {flushes}; expected one or more rows of {numbers} numbers"
            )
    committed = _dataset(found, "committed", whole, 1, exact).shape
    if committed != (numbers,):
        raise Wrong("committed", f"has the shape {committed}, not ({numbers},)")


def growing_shape(one: Column, widths: Mapping[str, int]) -> tuple[int, ...]:
    """The shape of a row.

    Dimensions without a known width are left out, since lists of members are concatenated.
    """
    return tuple(widths[dim] for dim in one.dims[1:] if dim in widths)


def _partition(found: Found, count: int) -> int:
    """Check the partition. Returns the number of classes."""
    parts = {one.name: _once(found, "partition", one) for one in PART_TABLES["partition"]}
    offsets, classes = parts["node_offsets"], len(parts["test_counts"])
    expected = {"node_offsets": (count + 1,), "label_counts": (count, classes)}
    for name, shape in expected.items():
        if parts[name].shape != shape:
            raise Wrong(f"partition/{name}", f"has the shape {parts[name].shape}, not {shape}")
    places, samples = offsets[:], len(parts["sample_indices"])
    if places[0] != 0 or (np.diff(places) < 0).any() or places[-1] != samples:
        why = f"does not ascend from 0 to {samples}, the length of sample_indices"
        raise Wrong("partition/node_offsets", why)
    for name in ("sample_indices", "label_counts", "test_counts"):
        within(f"partition/{name}", parts[name][:], 0, 2**62)
    return classes


def _check_end(found: Found, attrs: Mapping[str, Any]) -> None:
    """Check what is written at the end of a run."""
    for name in ("audited", "survivors_finished"):
        _whole(attrs, name, 0, 1)
    audit = attrs.get("audit")
    if not (isinstance(audit, tuple) and all(isinstance(one, str) for one in audit)):
        raise Wrong("/", "attribute 'audit' is not a list of strings")
    for one in PART_TABLES["models"]:
        if one.name == "sha256" or f"models/{one.name}" in found:
            table = _once(found, "models", one)
            if len(table) != attrs["node_count"] or 0 in table.shape[1:]:
                raise Wrong(
                    f"models/{one.name}",
                    f"has the shape {table.shape}, but there are {attrs['node_count']} nodes",
                )


def _once(found: Found, group: str, one: Column) -> h5py.Dataset:
    """Return a table that is written in one piece, and check that all of it is on disk."""
    assert one.in_parts == ONCE
    table = _dataset(found, f"{group}/{one.name}", one, len(one.dims), True)
    if table.nbytes > (stored := table.id.get_storage_size()):
        raise Wrong(
            f"{group}/{one.name}", f"declares {table.nbytes} bytes, but stores only {stored}"
        )
    return table


def _dataset(found: Found, name: str, one: Column, dims: int, exact: bool) -> h5py.Dataset:
    table = found.get(name)
    if not isinstance(table, h5py.Dataset):
        raise Wrong(name, "is missing")
    expected = np.dtype(one.dtype)
    if table.ndim != dims or not (table.dtype == expected if exact else has_type(table, one)):
        there = f"type {table.dtype} and {table.ndim} dimensions"
        raise Wrong(name, f"has {there}; expected type {expected} and {dims} dimensions")
    if exact and table.id.get_create_plist().get_nfilters():
        raise Wrong(name, "uses an HDF5 filter, which is not allowed in a part file")
    return table


# Check numbers. These functions raise Wrong.


def _check_committed(found: Found, committed: Mapping[str, int]) -> None:
    """Check that tables have all committed rows. Needed only if no digests are checked."""
    for name, one in GROWING.items():
        rows = committed[one.in_parts]
        if name in found and not 0 <= rows <= rows_there(found[name]):
            raise Wrong(
                "committed",
                f"records {rows} rows for {name}, but that table has {len(found[name])}",
            )


def _check_ranges(found: Found, committed: Mapping[str, int]) -> None:
    """Check the range of all numbers. Needed only if no digests are checked."""
    for name, one in GROWING.items():
        if name in found:
            step = max(1, BLOCK_BYTES // row_bytes(found[name]))
            rows = committed[one.in_parts]
            for start in range(0, rows, step):
                check_range(name, one, found[name][start : min(rows, start + step)])


def _check_rows(found: Found, attrs: Mapping[str, Any], committed: Mapping[str, int]) -> None:
    """Check numbers that are used as indices."""
    nodes = attrs["total_nodes"]
    cycles = found["cycles/cycle"][: committed["cycles"]]
    recorded = found["overlay/cycle"][: committed["views"]]
    if (np.diff(cycles) != 1).any():
        raise Wrong("cycles/cycle", "does not increase in steps of 1")
    if len(recorded) and not (
        len(cycles)
        and cycles[0] <= recorded[0]
        and recorded[-1] <= cycles[-1]
        and (np.diff(recorded) > 0).all()
    ):
        raise Wrong(
            "overlay/cycle", "does not ascend, or contains cycles that are not in cycles/cycle"
        )
    most = {"node": nodes - 1, "coordinator": nodes - 1, "outcome": len(GROUP_OUTCOMES) - 1}
    for name, high in {**most, "size": nodes}.items():
        rows = within(f"groups/{name}", found[f"groups/{name}"][: committed["groups"]], 0, high)
    members = rows.sum(dtype=np.int64)
    if members != committed["members"]:
        why = f"adds up to {members}, but groups/members has {committed['members']} entries"
        raise Wrong("groups/size", why)
    within("groups/members", found["groups/members"][: committed["members"]], 0, nodes - 1)
    count = committed["faults"]
    within("faults/node", found["faults/node"][:count], -1, nodes - 1)
    if len(cycles):
        within("faults/cycle", found["faults/cycle"][:count], int(cycles[0]), int(cycles[-1]))
    for name in ("kind", "detail"):
        for value in set(found[f"faults/{name}"][:count].tolist()):
            if not is_utf8(value):
                raise Wrong(f"faults/{name}", f"has {value!r:.60}, which is not UTF-8")


# Find the parts of a run that belong together.

_SAME = (
    "ranks",
    "total_nodes",
    "view_size",
    "hub_count",
    "kinds",
    "kinds_carrying_models",
    "config_hash",
    "schema_version",
    "run_id",
)
"""Attributes that must be equal in all parts of a run."""


class EarlierVersion(ResultsError):
    """All parts of a run are of an earlier schema version, see merge.py."""


MOST_OPEN = 32
"""Largest number of parts that are open at a time.

Each takes memory, and a rank needs most of its `ulimit -n` for the connections of MPI.
"""


class Files:
    """Keeps the parts of a run open.

    On some file systems, opening a file takes longer than reading what is needed of it.
    """

    def __init__(self, parts: Sequence[Part]) -> None:
        self._open = {part.path: part.file for part in parts if part.file is not None}

    def __call__(self, part: Part) -> h5py.File:
        """The open file of a part. Raises ResultsError."""
        if part.path not in self._open:
            if len(self._open) >= MOST_OPEN:
                # The parts are read round-robin, so the one that was opened last is the last to be
                # needed again.
                self._open.popitem()[1].close()
            self._open[part.path] = open_part(part.path)
        return self._open[part.path]

    def close(self) -> None:
        """Close all files."""
        while self._open:
            self._open.popitem()[1].close()


@dataclass(frozen=True, slots=True)
class Run:
    """All parts of a run, in the order of ranks.

    - states: state of each rank's part
    - cycles: numbers of the cycles that all parts contain
    - damage: for each rank with a damaged part, its path and what is wrong
    - nobodys: path and problem of each unusable part file whose name matches no rank of the run
    - file: returns the open file of a part; must be closed at the end
    """

    parts: list[Part]
    states: np.ndarray
    cycles: np.ndarray
    damage: dict[int, tuple[Path, str]]
    nobodys: list[tuple[Path, str]]
    file: Files

    @property
    def attrs(self) -> dict[str, Any]:
        """Attributes of the first part. Most are equal in all parts."""
        return self.parts[0].attrs

    @property
    def nodes(self) -> int:
        """Number of nodes of the run, including those of missing parts."""
        return int(self.attrs["total_nodes"])

    @property
    def first(self) -> Part:
        """The part with the lowest rank."""
        return self.parts[0]

    @property
    def with_nodes(self) -> list[Part]:
        """The parts that have nodes. The others lack the tables with a value for each node."""
        return [part for part in self.parts if part.count]

    @property
    def last_cycle(self) -> int:
        """Number of the last cycle that all parts contain; a very small number if there is none."""
        return int(self.cycles[-1]) if len(self.cycles) else int(np.iinfo(np.int32).min)


def read_parts(paths: Sequence[Path]) -> tuple[list[Part], dict[Path, ResultsError]]:
    """The readable parts, and the errors of the others by path."""
    parts: list[Part] = []
    errors: dict[Path, ResultsError] = {}
    for path in paths:
        try:
            parts.append(examine(path))
        except ResultsError as error:
            errors[path] = error
    return parts, errors


def collect(folder: Path) -> Run:
    """Collect the parts in a folder into a run, for merging.

    Raises ResultsError if no part can be read, if they do not belong together, or if they are of
    another version.
    """
    parts, errors = read_parts(part_files(folder))
    return _run(folder, _of_this_version(parts, errors), errors)


def collect_for_reading(folder: Path, verify: bool) -> Run:
    """Collect the parts in a folder into a run, with open files. They may still be growing.

    - verify: whether to check digests

    Raises ResultsError like `collect`, but parts can be of any version. Raises Unreachable if this
    process cannot open a part, since skipping that part would make its nodes appear dead.
    """
    parts: list[Part] = []
    errors: dict[Path, ResultsError] = {}
    try:
        for path in part_files(folder):
            try:
                parts.append(examine_written(path, verify, reading=True))
            except Unreachable:
                raise
            except ResultsError as error:
                errors[path] = error
        return _run(folder, parts, errors)
    except BaseException:
        Files(parts).close()
        raise


def _run(folder: Path, parts: list[Part], errors: dict[Path, ResultsError]) -> Run:
    """The run that consists of these parts.

    - errors: the error of each unusable part, by path
    """
    if not parts:
        raise ResultsError(f"{folder} contains no readable part: {next(iter(errors.values()))}")
    parts.sort(key=lambda part: part.rank)
    files = Files(parts)
    parts = _alike_ones(parts, errors)
    _check_same_run(parts)
    _check_places(parts)
    states = np.full(parts[0].attrs["ranks"], MISSING, np.int8)
    damage, nobodys = {}, []
    for path, error in errors.items():
        rank, what = rank_of(path), (path, _without(path, error))
        if rank is None or rank >= len(states):
            nobodys.append(what)
        else:
            states[rank], damage[rank] = UNREADABLE, what
    for part in parts:
        states[part.rank] = part.state
        if part.damage is not None:
            damage[part.rank] = part.path, _without(part.path, part.damage)
    return Run(parts, states, _common_cycles(parts, files), damage, nobodys, files)


def _of_this_version(parts: list[Part], errors: dict[Path, ResultsError]) -> list[Part]:
    """The parts of this schema version. The others are added to `errors`.

    Raises ResultsError if all parts are of another version.
    """
    kept = [part for part in parts if part.attrs["schema_version"] == SCHEMA_VERSION]
    others = [part for part in parts if part.attrs["schema_version"] != SCHEMA_VERSION]
    for part in others:
        errors[part.path] = ResultsError(
            f"{part.path} has schema version {part.attrs['schema_version']}, but this version of "
            f"healmpi merges only parts of {SCHEMA_VERSION}"
        )
    if others and not kept:
        known = minor_of(SCHEMA_VERSION)
        earlier = all(minor_of(part.attrs["schema_version"]) < known for part in others)
        raise (EarlierVersion if earlier else ResultsError)(str(errors[others[0].path]))
    return kept


def _alike_ones(parts: list[Part], errors: dict[Path, ResultsError]) -> list[Part]:
    """The parts that agree with the majority. The others are added to `errors`."""
    kept = list(parts)
    for name in dict.fromkeys(name for part in parts for name in part.alike):
        counts = Counter(part.alike[name] for part in kept if name in part.alike)
        usual = counts.most_common(1)[0][0] if counts else None
        for part in [one for one in kept if one.alike.get(name, usual) != usual]:
            errors[part.path] = ResultsError(
                f"{part.path} does not match the other parts: {name} = "
                f"{part.alike[name]!r:.60}, not {usual!r:.60}"
            )
            kept.remove(part)
    return kept


def _without(path: Path, error: ResultsError) -> str:
    """The error message without the path of the file."""
    return str(error).removeprefix(f"{path} ")


def _common_cycles(parts: Sequence[Part], files: Files) -> np.ndarray:
    """The numbers of the cycles that all parts contain, int32.

    Raises ResultsError if parts have different cycles or views.
    """
    common = min(part.committed["cycles"] for part in parts)
    first, first_views = _cycles(parts[0], files(parts[0]), common)
    for part in parts[1:]:
        cycles, views = _cycles(part, files(part), common)
        if not (np.array_equal(cycles, first) and np.array_equal(views, first_views)):
            raise ResultsError(
                f"{part.path} and {parts[0].path} belong to different runs: their cycles differ"
            )
    return first


def _cycles(part: Part, file: h5py.File, common: int) -> tuple[np.ndarray, np.ndarray]:
    """The numbers of the first `common` cycles, and of those among them that have views."""
    cycles, views = file["cycles/cycle"][:common], file["overlay/cycle"][: part.committed["views"]]
    return cycles, views[views <= cycles[-1]] if common else views[:0]


def _check_same_run(parts: Sequence[Part]) -> None:
    first = parts[0]
    for part in parts[1:]:
        for name in _SAME:
            mine, theirs = part.attrs.get(name), first.attrs.get(name)
            if mine != theirs:
                raise ResultsError(
                    f"{part.path} and {first.path} belong to different runs: {name} is "
                    f"{mine} in the first and {theirs} in the second"
                )


def _check_places(parts: Sequence[Part]) -> None:
    """Check that ranks and their blocks of nodes ascend without overlap."""
    end, rank = 0, -1
    for part in parts:
        is_recorded = not isinstance(part.hosted, range)
        if not (rank < part.rank and (is_recorded or end <= part.first)):
            place = f"nodes {part.first} to {part.first + part.count - 1} as rank {part.rank}"
            raise ResultsError(f"{part.path} hosts {place}, which does not match the other parts")
        end, rank = part.first + part.count, part.rank
