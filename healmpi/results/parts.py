"""Reads the parts of a run: checks each of them, and finds their common cycles.

    check_part(path)         describes a good part, for `healmpi verify`
    collect(folder)          returns the run whose parts are in the folder

A part is used up to its first damaged flush, see part_integrity.py. Parts before schema 1.5 have no
digests, so their numbers are checked instead.
"""

import contextlib
import math
import os
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from ..files import locks
from . import Damage, ResultsError, Unreachable, hosting, validation
from .integrity import FAULTS, SMALL_BYTES, Wrong, damage_of, plain_attributes, plain_objects
from .packing import PACKED, PARTITION
from .part_copies import Copies
from .part_file import PartFile
from .part_integrity import (
    FLUSHES,
    ROW,
    Found,
    check_end,
    good_to,
    last_cycle,
    undamaged,
)
from .part_texts import END_ATTRIBUTES, shared
from .reader import check_schema, closed_on_error, once, open_apart
from .schema import (
    COMMITTED,
    PART_ATTRIBUTES,
    PART_COLUMNS,
    PART_FILES,
    PART_SCHEMA,
    RANK_STATES,
    SCHEMA_VERSION,
    SEALED_SINCE,
    Column,
    minor_of,
)

FINISHED, UNFINISHED, MISSING, UNREADABLE = range(len(RANK_STATES))

MOST_HUBS = 2**16
"""Largest `hub_count` above the number of nodes, which a custom topology may declare."""


@dataclass(frozen=True, slots=True)
class Part:
    """A readable part.

    - attrs: attributes of the root as plain values, arrays as tuples; END_ATTRIBUTES are included
      only if the part is finished
    - hosted: ids of its nodes, ascending
    - facts: facts about the rank
    - committed: number of valid rows for each entry of COMMITTED
    - last_cycle: number of the last valid cycle; None: there is none
    - finished: whether the part is complete and undamaged
    - damage: what is wrong with the rest of the part; a damaged part counts as unfinished
    - alike: values that must be equal in all parts of a run, keyed by their name in error messages
    - model_size: number of floats in its final models; 0 without them
    - written: whether a run is writing the part
    - file: the open file; None: it is opened when it is needed
    """

    path: Path
    attrs: dict[str, Any]
    hosted: Sequence[int]
    facts: dict[str, str | int | float]
    committed: dict[str, int]
    last_cycle: int | None
    finished: bool
    damage: Damage | None
    alike: dict[str, Any]
    model_size: int
    written: bool = False
    file: PartFile | None = None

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


# Open parts.


def part_files(folder: Path) -> list[Path]:
    """The existing part files in a folder, by rank. Raises OSError."""
    try:
        return sorted(path for path in folder.iterdir() if path.match(PART_FILES))
    except FileNotFoundError, NotADirectoryError:
        return []


def rank_of(path: Path) -> int | None:
    """The rank that a part file belongs to; None if it has another name."""
    name = re.fullmatch(r"rank-(\d{5,9})\.h5", path.name)
    return int(name[1]) if name and path.name == f"rank-{int(name[1]):05d}.h5" else None


CACHE_BYTES = 64 * 1024
"""HDF5's cache for each table. From a larger chunk, it reads only the column that is asked for."""


def open_part(path: Path) -> PartFile:
    """Open a part that has been examined, for reading. Raises ResultsError."""
    return PartFile(open_apart(path, rdcc_nbytes=CACHE_BYTES))


def _keep_index(file: h5py.File) -> None:
    """Have HDF5 keep its index of the tables in memory, for a part that a run may be writing.

    The index on disk changes as the part grows, but existing rows stay where they are.
    """
    config = file.id.get_mdc_config()
    config.evictions_enabled = False
    config.incr_mode = config.flash_incr_mode = config.decr_mode = 0
    file.id.set_mdc_config(config)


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
    part, file = _open_and_examine(path, verify, reading)
    if reading:
        return replace(part, file=file)
    file.close()
    return part


def _open_and_examine(
    path: Path, verify: bool = True, reading: bool = False
) -> tuple[Part, PartFile]:
    """Like `examine`. Also returns the open file."""
    stored = open_apart(path, rdcc_nbytes=CACHE_BYTES)
    with closed_on_error(stored), damage_of(path):
        if reading:
            _keep_index(stored)
        check_schema(path, stored, PART_SCHEMA)
        if not reading and path.is_symlink():
            raise Damage(path, "the file", "is a symbolic link; a part must be a regular file")
        found = plain_objects(stored, path, with_attributes=True)
        if not reading:
            _load_small_tables(found)
        file = PartFile(stored, found)
        # A reader has all parts open, and each of their open tables would take memory.
        return _examined(file, found, path, verify), PartFile(stored) if reading else file


def _load_small_tables(found: dict[str, Any]) -> None:
    """Replace small packed tables by their values, which would be read several times."""
    for path in (PARTITION, *PACKED.values()):
        table = found.get(path)
        if isinstance(table, h5py.Dataset) and math.prod(table.shape) <= SMALL_BYTES:
            with contextlib.suppress(*FAULTS):  # the checks find out how many rows can be read
                found[path] = table[:]


_MODELS = {path: one for path, one in PART_COLUMNS.items() if path.startswith("models/")}
_BEFORE_END = {path: one for path, one in PART_COLUMNS.items() if path not in _MODELS}
_PLAIN_NUMBERS = {path: one for path, one in _BEFORE_END.items() if path != "groups/members"}
"""In parts with digests, a member can also stand for an earlier list, see schema.MEMBERS."""

_COUNTS = {"committed": Column("committed", "i8", ("count",), "1", 0, "")}
_CHAIN = {FLUSHES: Column(FLUSHES, "i8", ("flush", "count"), "1", 0, "")}

_SAME = (
    "ranks", "total_nodes", "view_size", "hub_count", "kinds", "kinds_carrying_models", "config_hash", "schema_version", "run_id",
)  # fmt: skip
"""Attributes that must be equal in all parts of a run."""


def _examined(file: PartFile, found: Found, path: Path, verify: bool) -> Part:
    attrs = file.attrs
    provenance = validation.check_attributes(file, attrs, PART_ATTRIBUTES)["provenance"]
    # Wrong numbers of nodes are reported before the tables that have them.
    _hosted(attrs, provenance)
    sealed = minor_of(attrs["schema_version"]) >= SEALED_SINCE
    as_declared = set(filter(file.has_todays_layout, COMMITTED))
    columns = {path: one for path, one in _BEFORE_END.items() if one.in_parts not in as_declared}
    columns |= _COUNTS | (_CHAIN if sealed else {})
    lengths = file.lengths | {"count": ROW if sealed else len(COMMITTED)}
    validation.check_tables(file, columns, lengths, growing=True)
    chained = verify and sealed
    rows, damage = found["committed"][:], None
    if chained:
        rows, damage = once(path, "flushes", lambda: undamaged(found, path))
    committed = dict(zip(COMMITTED, rows.tolist(), strict=False))
    if not chained:
        nodes, checked = attrs["total_nodes"], _PLAIN_NUMBERS if sealed else _BEFORE_END
        once(path, "numbers", lambda: validation.check_numbers(file, checked, nodes, committed))
    finished = bool(attrs.get("finished")) and damage is None
    if finished and chained:
        damage = once(path, "end", lambda: check_end(found, path, rows))
        finished = damage is None
    if finished:
        validation.check_tables(file, _MODELS, lengths)
    return _part(path, file, committed, finished, damage)


def as_written(path: Path, found: Found, committed: dict[str, int]) -> Part:
    """A part that this process has just finished, from its contents in memory. Nothing is checked."""
    file = PartFile(None, found)
    return replace(_part(path, file, committed, True, None), file=file)


def _part(
    path: Path, file: PartFile, committed: dict[str, int], finished: bool, damage: Damage | None
) -> Part:
    attrs, provenance = file.attrs, plain_attributes(file["provenance"])
    alike = {name: attrs[name] for name in _SAME}
    alike |= shared({hosting.RANK_OF_NODES: provenance.get(hosting.RANK_OF_NODES)})
    alike["test_counts"] = file["partition/test_counts"][:].tolist()
    at_start = {name: one for name, one in attrs.items() if name not in END_ATTRIBUTES}
    return Part(
        path=path,
        attrs=at_start | (file.end.root if finished else {}),
        hosted=_hosted(attrs, provenance),
        facts=file.end.facts if finished else {},
        committed=committed,
        last_cycle=last_cycle(file, committed["cycles"]),
        finished=finished,
        damage=damage,
        alike=alike,
        model_size=file["models/parameters"].shape[1] if finished else 0,
    )


def _hosted(attrs: Mapping[str, Any], provenance: Mapping[str, Any]) -> Sequence[int]:
    """The nodes of a part. Raises Wrong if its numbers of ranks, nodes and hubs do not fit."""
    names = "rank", "ranks", "first_node", "node_count", "total_nodes", "hub_count"
    rank, ranks, first, count, total, hubs = (attrs[name] for name in names)
    recorded = hosting.recorded(provenance, total, ranks)
    # With blocks, each rank hosts at least one node, and at most twice as many as another.
    is_block = 0 <= first <= total - count and ranks <= total <= 2 * ranks * count
    if rank >= ranks or hubs > max(total, MOST_HUBS) or not (recorded or is_block):
        numbers = ", ".join(f"{name} = {attrs[name]}" for name in names)
        raise Wrong("/", f"has attributes that do not fit together: {numbers}")
    return recorded[rank] if recorded else range(first, first + count)


# Find the parts of a run that belong together.

MOST_OPEN = 32
"""Largest number of parts that are open at a time.

Each takes memory, and a rank needs most of its `ulimit -n` for the connections of MPI.
"""


class Files:
    """Keeps the parts of a run readable, without opening them again if that is possible.

    On some file systems, opening a file takes longer than reading what is needed of it. Up to
    MOST_OPEN parts stay open. If there are more, their data are copied, as far as the disk has room.

    - parts: those that have a file keep it
    """

    def __init__(self, parts: Sequence[Part]) -> None:
        self._open = {part.path: part.file for part in parts if part.file is not None}
        self._copies: Copies | None = None
        self._copied: dict[Path, PartFile] = {}

    def __call__(self, part: Part) -> PartFile:
        """The open file of a part, or its copy. Raises ResultsError."""
        file = self._copied.get(part.path) or self._open.get(part.path)
        return file or self._keep_open(part, open_part(part.path))

    def copy_into(self, folder: Path) -> None:
        """Copy the parts that are added from now on. Raises OSError."""
        self._copies = Copies(folder)

    def add(self, part: Part, file: PartFile) -> None:
        """Take over the open file of a part. Raises integrity.FAULTS."""
        with closed_on_error(file):
            if self._copies is not None and self._copies.has_room_for(part.path):
                self._copied[part.path] = self._copies.add(file, part.committed, part.finished)
                file.close()
            else:
                self._keep_open(part, file)

    def _keep_open(self, part: Part, file: PartFile) -> PartFile:
        if len(self._open) >= MOST_OPEN:
            # The parts are read round-robin, so the one that was opened last is the last to be
            # needed again.
            self._open.popitem()[1].close()
        self._open[part.path] = file
        return file

    def close(self) -> None:
        """Close all files."""
        while self._open:
            self._open.popitem()[1].close()
        if self._copies is not None:
            self._copies.close()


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


def collect(folder: Path, known: Part | None = None) -> Run:
    """Collect the parts in a folder into a run, for merging. known: one that need not be read.

    Raises ResultsError if no part can be read, if they do not belong together, or if they are of
    a later version, whose additions would be lost. Raises integrity.FAULTS if they cannot be copied.
    """
    paths = part_files(folder)
    parts = [known] if known is not None and known.path in paths else []
    errors: dict[Path, ResultsError] = {}
    files = Files(parts)
    with closed_on_error(files):
        if len(paths) > MOST_OPEN:
            files.copy_into(folder.parent)
        for path in [path for path in paths if not parts or path != parts[0].path]:
            try:
                part, file = _open_and_examine(path)
            except ResultsError as error:
                errors[path] = error
                continue
            with closed_on_error(file):
                _check_not_later(part)
            files.add(part, file)
            parts.append(part)
        return _run(folder, parts, errors, files)


def _check_not_later(part: Part) -> None:
    version = part.attrs["schema_version"]
    if minor_of(version) > minor_of(SCHEMA_VERSION):
        raise ResultsError(
            f"{part.path} has schema version {version}, but this version of healmpi merges "
            f"only parts up to {SCHEMA_VERSION}"
        )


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
        return _run(folder, parts, errors, Files(parts))
    except BaseException:
        Files(parts).close()
        raise


def _run(folder: Path, parts: list[Part], errors: dict[Path, ResultsError], files: Files) -> Run:
    """The run that consists of these parts.

    - errors: the error of each unusable part, by path
    """
    if not parts:
        raise ResultsError(f"{folder} contains no readable part: {next(iter(errors.values()))}")
    parts.sort(key=lambda part: part.rank)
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
        states[part.rank] = FINISHED if part.finished else UNFINISHED
        if part.damage is not None:
            damage[part.rank] = part.path, _without(part.path, part.damage)
    return Run(parts, states, _common_cycles(parts, files), damage, nobodys, files)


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


def _cycles(part: Part, file: PartFile, common: int) -> tuple[np.ndarray, np.ndarray]:
    """The numbers of the first `common` cycles, and of those among them that have views."""
    cycles, views = file["cycles/cycle"][:common], file["overlay/cycle"][: part.committed["views"]]
    return cycles, views[views <= cycles[-1]] if common else views[:0]


def _check_same_run(parts: Sequence[Part]) -> None:
    first = parts[0]
    for part in parts[1:]:
        for name, mine in part.alike.items():
            theirs = first.alike[name]
            if mine != theirs:
                raise ResultsError(
                    f"{part.path} and {first.path} belong to different runs: {name} is "
                    f"{mine!s:.100} in the first and {theirs!s:.100} in the second"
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
