"""Opens results files, and reports in one sentence why a file cannot be used.

    open_results(path)       opens a merged file after all checks
    open_file(path, mode)    opens any HDF5 file without checks

Files are opened without HDF5's locks. Each file has only one writer, many parallel file systems
have no locks, and a killed writer must not prevent others from reading.

Digests only show that a file has not changed since it was written. So attributes, types and shapes
are compared with those of its schema version, too. Files before version 1.5 have no digests. For
these files the ranges of all numbers are checked. Each check is a generator that yields (table,
what is wrong with it). Only the first problem is reported.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import math
import os
import re
import resource
import stat
import time
from collections.abc import Callable, Collection, Hashable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import h5py
import numpy as np

from . import Damage, ResultsError, TooManyOpen, Unreachable, hosting, integrity, printable
from .integrity import Wrong, damage_of
from .schema import (
    PART_SCHEMA,
    PEER_SCHEMA,
    PHASES,
    SCHEMA,
    SCHEMA_VERSION,
    SEALED_SINCE,
    SIMULATED,
    SINCE,
    STEPS,
    TABLES,
    Column,
    minor_of,
)

_SIGNATURE = b"\x89HDF\r\n\x1a\n"

Made = TypeVar("Made")


def open_file(path: Path, mode: str, **options: Any) -> h5py.File:
    """Open an HDF5 file without locks, if this version of HDF5 supports that.

    - options: further arguments of h5py.File

    Raises OSError.
    """
    try:
        return h5py.File(path, mode, locking=False, **options)
    except (TypeError, ValueError):
        return h5py.File(path, mode, **options)
    except OSError as error:
        # This process has already opened the file with locks, and HDF5 requires the same setting
        # again.
        if "locking flag" not in str(error):
            raise
        return h5py.File(path, mode, **options)


def open_results(
    path: Path, verify: bool = True, *, later: Collection[str] = (), ranges: bool = True
) -> h5py.File:
    """Open a merged results file for reading, and check it. An unchanged file is checked once.

    - verify: whether to check the SHA-256 of all data
    - later: tables whose digests the caller checks while it reads them, see `integrity.Passed`
    - ranges: whether to check the ranges of numbers if the file has no digests; if not, the caller
      can use `check_range`

    Raises ResultsError.
    """
    file, longest = open_unchecked(path)
    try:
        with damage_of(path):
            check_schema(path, file, SCHEMA)
        if not is_known(path, CHECKED[verify]):
            found = integrity.check(file, path, longest, verify, later)
            with damage_of(path):
                for table, why in _problems(found, verify and ranges):
                    raise Wrong(table, why)
            if not later:
                once(path, CHECKED[verify], lambda: None)
    except BaseException:
        file.close()
        raise
    return file


def open_unchecked(
    path: Path, opening: Callable[[Path], h5py.File] | None = None
) -> tuple[h5py.File, int]:
    """Open an HDF5 file with any content.

    - opening: opens the file; None: `open_file`

    Also returns the length of its longest text, see `integrity.check_heaps`. Raises ResultsError.
    """
    check_signature(path)
    try:
        longest = once(path, "heaps", lambda: integrity.check_heaps(path))
        return opening(path) if opening else open_file(path, "r"), longest
    except integrity.FAULTS as error:
        if isinstance(error, OSError) and error.errno in _ACCESS:
            raise unreachable(path, error) from None
        why = f"HDF5 cannot open it ({integrity.first_line(error)})"
        raise Damage(path, "", why) from None


_ACCESS = (errno.EMFILE, errno.ENFILE, errno.EACCES, errno.EPERM)


def check_signature(path: Path) -> None:
    """Raise ResultsError if the file does not begin like an HDF5 file."""
    start = _start(path)
    if not start:
        raise ResultsError(f"{path} is empty")
    if start != _SIGNATURE:
        raise ResultsError(f"{path} is not an HDF5 file")


def has_signature(path: Path) -> bool:
    """Whether the file begins like an HDF5 file. Raises Unreachable."""
    return _start(path) == _SIGNATURE


def _start(path: Path) -> bytes:
    try:
        # Opening a pipe or device could block.
        if not stat.S_ISREG(path.stat().st_mode):
            raise Unreachable(f"{path} is not a regular file")
        with path.open("rb") as stream:
            return stream.read(len(_SIGNATURE))
    except OSError as error:
        raise unreachable(path, error) from None


def allow_open_files(wanted: int) -> None:
    """Raise this process's limit of open files to `wanted`, or as far as the hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))


def unreachable(path: Path, error: OSError) -> Unreachable:
    """The error for a file that this process cannot open."""
    if error.errno in (errno.EMFILE, errno.ENFILE):
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        return TooManyOpen(
            f"{path} cannot be opened: this process has reached its limit of {limit} open files "
            "(`ulimit -n`)"
        )
    return Unreachable(f"{path} cannot be read ({error.strerror or error})")


def schema_of(path: Path) -> str:
    """The attribute `schema` of a file; empty for an HDF5 file without that attribute.

    Raises ResultsError, and integrity.FAULTS if the file is damaged.
    """
    check_signature(path)
    try:
        with open_file(path, "r") as file:
            # Other files may be very large, so they are not searched.
            if "schema" not in file.attrs:
                return ""
            integrity.check_heaps(path)
            return integrity.root_text(file, "schema")
    except OSError as error:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            raise unreachable(path, error) from None
        raise


def only_a_log(path: Path) -> str:
    return (
        f"{path} is the log of a peer, not of a run; `healmpi-report` draws such logs on their own"
    )


def check_schema(path: Path, file: h5py.File, schema: str) -> None:
    """Raise ResultsError if the file has another schema, or a version that cannot be read."""
    found, version = (integrity.root_text(file, name) for name in ("schema", "schema_version"))
    if schema == SCHEMA and found == PART_SCHEMA:
        raise ResultsError(
            f"{path} is the part file of a single rank; `healmpi merge` creates a results file from all "
            f"parts, and `healmpi-report {path.parent}` shows them"
        )
    if found == PEER_SCHEMA:
        raise ResultsError(only_a_log(path))
    if found != schema or not version:
        why = (
            f"its 'schema' attribute is not {schema!r}"
            if found != schema
            else "its 'schema_version' attribute is missing, empty or not a string"
        )
        raise ResultsError(f"{path} is an HDF5 file, but not a healmpi results file ({why})")
    known = SCHEMA_VERSION.partition(".")[0]
    major, _, minor = version.partition(".")
    if major != known or not minor.isdecimal():
        raise ResultsError(
            f"{path} has schema version {printable(version)}, but this version of healmpi reads "
            f"only {known}.x"
        )


# Remember what was checked. A report opens each file several times.

CHECKED = {True: "checked with digests", False: "checked without digests"}
"""The key under which `once` records a checked merged file, with and without digests."""

_known: dict[tuple, Any] = {}
"""Cached results of `once`, by the key from `_key`."""

_SETTLED_NS = 2 * 10**9
"""A file that changed within this time may change again without getting a later timestamp."""


def once(path: Path, what: Hashable, work: Callable[[], Made]) -> Made:
    """The result of `work`, which is called only once per unchanged file. Raises OSError."""
    key, settled = _key(path, what)
    if key in _known:
        return _known[key]
    made = work()
    if settled:
        _known[key] = made
    return made


def is_known(path: Path, what: Hashable) -> bool:
    """Whether `once` has cached a result for this file. Raises OSError."""
    return _key(path, what)[0] in _known


def _key(path: Path, what: Hashable) -> tuple[tuple, bool]:
    """A cache key that changes with the file, and whether the file is older than _SETTLED_NS."""
    now, found = time.time_ns(), os.stat(path)
    changed_ns = max(found.st_mtime_ns, found.st_ctime_ns)
    key = (what, found.st_dev, found.st_ino, found.st_size, changed_ns)
    return key, now - changed_ns > _SETTLED_NS


# Check whether a merged file has the attributes, types and shapes of its schema version.

Problems = Iterator[tuple[str, str]]
Found = dict[str, Any]
"""All objects by path; the root is '/'."""

LONGEST_NUMBER = 2**31 - 1

_OPTIONAL_GROUPS = {"summary"}
_FACTS = {"state", "survivors_finished", "first_node", "node_count", "cycles"}
"""Tables that always exist in /ranks."""

_COUNTS = {
    "complete": (0, 1), "audited": (0, 1), "nodes": (1, LONGEST_NUMBER), "ranks": (1, LONGEST_NUMBER), "view_size": (0, LONGEST_NUMBER),
    "hub_count": (0, LONGEST_NUMBER),
}  # fmt: skip
_TEXTS = (
    ("/", "schema"),
    ("/", "schema_version"),
    *(("/config", name) for name in ("json", "toml", "hash")),
    ("/summary", "verdict"),
)
_LISTS = (
    ("/", "audit_reasons"),
    ("/summary", "reasons"),
    ("/groups", "outcomes"),
    ("/ranks", "states"),
)


def _problems(found: Found, ranges: bool) -> Problems:
    """Everything that is wrong with a file.

    - ranges: whether to check the ranges of all numbers if the file has no digests
    """
    sealed = integrity.is_sealed(found["/"])
    if not sealed and minor_of(found["/"].attrs["schema_version"]) >= SEALED_SINCE:
        yield (
            "/",
            f"lacks the attribute {integrity.ROOT_DIGEST!r}, which its schema version requires",
        )
    for name in ("config", "provenance", *TABLES):
        if not isinstance(found.get(f"/{name}"), h5py.Group):
            yield f"/{name}", "is missing or not a group"
    yield from _attributes(found)
    yield from configuration(
        "/config", found["/config"].attrs["json"], found["/config"].attrs["hash"]
    )
    yield from _tables(found)
    if ranges and not sealed:
        yield from _values(found)
    yield from _orders(found)


def _attributes(found: Found) -> Problems:
    root = found["/"].attrs
    for name, (least, most) in _COUNTS.items():
        value = root.get(name)
        if not isinstance(value, np.integer) or not least <= value <= most:
            yield "/", f"attribute {name!r} is not an integer from {least} to {most}"
    if root["ranks"] > root["nodes"]:
        yield "/", "attribute 'ranks' is larger than attribute 'nodes'"
    for table, name in _TEXTS:
        if not isinstance(found[table].attrs.get(name), str):
            yield table, f"attribute {name!r} is missing or not a string"
    for table, name in _LISTS:
        if not _is_list(found[table].attrs.get(name)):
            yield table, f"attribute {name!r} is missing or not a list of strings"
    for table, name in (("/", "title"), ("/", "run_id"), ("/faults", "scenario")):
        if not isinstance(found[table].attrs.get(name, ""), str | bytes):
            yield table, f"attribute {name!r} is not a string"
    verdict, reasons = (found["/summary"].attrs[name] for name in ("verdict", "reasons"))
    if verdict not in ("VALID", "INVALID"):
        yield "/summary", f"has the verdict {verdict!r}, which is neither VALID nor INVALID"
    if (verdict == "VALID") != (len(reasons) == 0):
        yield "/summary", f"has the verdict {verdict}, but lists {len(reasons)} reasons for INVALID"


def _is_list(value: Any) -> bool:
    return (
        isinstance(value, np.ndarray)
        and value.ndim == 1
        and all(isinstance(one, str) for one in value)
    )


# Check a configuration.

_WHOLE = (("run", "seed"), ("run", "cycles"), ("run", "nodes"), ("rule", "fanout"))
"""Options that must be whole numbers, since the analysis computes with them."""

_LARGEST_OPTION = 2**63 - 1


def configuration(place: str, text: Any, expected_hash: str) -> Problems:
    """Check the configuration in a merged file or part.

    - place: the group that contains it
    - text: its JSON
    - expected_hash: see `Config.hash`
    """
    if not isinstance(text, str):
        yield place, "attribute 'json' is missing or not a string"
    found = hashlib.sha256(text.encode()).hexdigest()[:16]
    if found != expected_hash:
        yield place, f"attribute 'json' has the hash {found}; expected {expected_hash}"
    try:
        config = integrity.table_of(text)
    except (ValueError, RecursionError) as error:
        why = integrity.first_line(error)
        yield place, f"attribute 'json' is not a valid configuration: {why}"
    plan = config.get("faults", {}).get("plan", [])
    if not isinstance(plan, list) or not all(isinstance(event, dict) for event in plan):
        yield place, "attribute 'json' is invalid: faults.plan is not a list of tables"
    numbers = [(name, config.get(section, {}).get(name, 0)) for section, name in _WHOLE]
    wrong = [one for one in numbers if not isinstance(one[1], int)]
    for fields in (config.get("faults", {}), *plan):
        numbers += [one for one in fields.items() if re.search("cycle$|fraction$", one[0])]
    wrong += [
        one
        for one in numbers
        if not isinstance(one[1], int | float) or abs(one[1]) > _LARGEST_OPTION
    ]
    for name, value in wrong:
        yield place, f"attribute 'json' contains an invalid value: {name} = {value!r:.40}"


# Check types and shapes of tables.


def _tables(found: Found) -> Problems:
    root = found["/"].attrs
    minor = minor_of(root["schema_version"])
    lengths = {
        "node": root["nodes"],
        "rank": root["ranks"],
        "slot": root["view_size"],
        "boundary": root["nodes"] + 1,
        "phase": len(PHASES),
    }
    for group, columns in TABLES.items():
        for column in columns:
            path = f"/{group}/{column.name}"
            if path in found:
                yield from _table(path, found, column, lengths)
            elif _is_needed(group, column, minor):
                yield path, "is missing"
    for path, fact in found.items():
        if path.startswith("/ranks/") and (
            not isinstance(fact, h5py.Dataset) or fact.shape != (root["ranks"],)
        ):
            yield path, f"does not have a value for each of {root['ranks']} ranks"


def _is_needed(group: str, column: Column, minor: int) -> bool:
    if group in _OPTIONAL_GROUPS or "parameter" in column.dims:
        return False
    if group == "ranks" and not column.is_scale:
        return column.name in _FACTS
    return SINCE.get(f"{group}/{column.name}", 0) <= minor


def _table(path: str, found: Found, column: Column, lengths: dict[str, int]) -> Problems:
    """Check one table.

    - lengths: lengths of dimensions that follow from the root's attributes; other dimensions have
      the length of their own dataset
    """
    table = found[path]
    if not isinstance(table, h5py.Dataset):
        yield path, "is not a table"
    if not has_type(table, column):
        yield path, f"contains {table.dtype}, not {np.dtype(column.dtype)}"
    if table.ndim != len(column.dims):
        yield path, f"has {table.ndim} dimensions, not {len(column.dims)}"
    for dim, length in zip(column.dims, table.shape, strict=True):
        scale = found.get(f"{path.rpartition('/')[0]}/{dim}")
        there = len(scale) if isinstance(scale, h5py.Dataset) else None
        if length != (expected := lengths.get(dim, there)):
            yield path, f"has a length of {length} along {dim}, not {expected}"
    if not column.dims and not isinstance(table.attrs.get("unit"), str):
        yield path, "has no unit"


def has_type(table: h5py.Dataset, column: Column) -> bool:
    """Whether a table contains whole numbers, other numbers, or texts, as declared.

    The size of the numbers may differ. Since version 1.4 texts have variable length.
    """
    dtype, expected = table.dtype, np.dtype(column.dtype)
    if expected.kind == "S":
        return integrity.is_text(table) or (
            dtype.kind == "S" and dtype.itemsize <= integrity.LONGEST_TEXT_BYTES
        )
    return dtype.kind == expected.kind or {dtype.kind, expected.kind} == {"i", "u"}


# Check the numbers in tables.

_ROUNDING = 1e-3
"""Rounding can make a weighted mean of accuracies slightly larger than 1."""

_LONGEST_S = 1e12

_LIMITS = {
    "bool": (0, 1),
    "message": (0, math.inf),
    "B": (0, math.inf),
    "s": (-_LONGEST_S, _LONGEST_S),
}
"""Smallest and largest allowed value, by unit."""

_LIMITS_OF = {
    **dict.fromkeys(("accuracy", "averaged_accuracy", "own_accuracy", "class_accuracy", "backdoor_success"), (0.0, 1.0 + _ROUNDING)),
    **dict.fromkeys(SIMULATED, (-_LONGEST_S, _LONGEST_S)), "incarnation": (0, math.inf), "staleness": (-1, math.inf),
    **dict.fromkeys(STEPS, (-1, math.inf)), "consensus_distance": (0, math.inf),
    "private_steps": (-1, math.inf), "sampling_rate": (0.0, 1.0), "models_averaged": (-1, math.inf), "global_share": (0, math.inf),
}  # fmt: skip
"""Smallest and largest allowed value, by column. These take precedence over _LIMITS."""


def check_range(place: str, column: Column, block: np.ndarray) -> np.ndarray:
    """Check the range of a block of a table's rows, and return the block.

    - place: path of the table

    Raises Wrong. NaN is allowed if it is the value for missing data.
    """
    limits = _LIMITS_OF.get(column.name, _LIMITS.get(column.unit))
    may_be_nan = isinstance(column.missing, float) and math.isnan(column.missing)
    return block if limits is None else within(place, block, *limits, may_be_nan)


def within(
    place: str, values: np.ndarray, low: float, high: float, nan: bool = False
) -> np.ndarray:
    """Return the values if all are from `low` to `high`. Otherwise raise Wrong.

    - nan: whether NaN is allowed
    """
    if not values.size:
        return values
    with np.errstate(invalid="ignore"):
        least = (np.fmin if nan else np.minimum).reduce(values, axis=None)
        reduce = (np.fmax if nan else np.maximum).reduce
        most = least if high == math.inf else reduce(values, axis=None)
    if not (low <= least and most <= high) and not (nan and np.isnan(least)):
        limits = f"at least {low}" if high == math.inf else f"{low} to {high}"
        raise Wrong(place, f"contains numbers from {least} to {most}; expected {limits}")
    return values


def _values(found: Found) -> Problems:
    """Check the range of all tables, block by block."""
    nodes = int(found["/"].attrs["nodes"])
    for group, columns in TABLES.items():
        for column in columns:
            path = f"/{group}/{column.name}"
            for block in integrity.blocks(found[path]) if path in found else ():
                check_range(path, column, block)
                if column.unit == "node" and column.dims:
                    within(path, block, -1, nodes)
                if column.unit == "index":
                    within(path, block, 0, len(found[f"/{group}"].attrs[f"{column.name}s"]) - 1)
    yield from ()


def _orders(found: Found) -> Problems:
    """Check numbers that are used as indices."""
    cycles = found["/cycles/cycle"][:].astype(np.int64)
    if (np.diff(cycles) != 1).any():
        yield "/cycles/cycle", "does not increase in steps of 1"
    recorded = found["/overlay/cycle"][:].astype(np.int64)
    if (np.diff(recorded) <= 0).any():
        yield "/overlay/cycle", "does not ascend"
    if len(cycles):
        for path in ("/overlay/cycle", "/faults/cycle"):
            within(path, found[path][:], int(cycles[0]), int(cycles[-1]))
    offsets, samples = found["/partition/node_offsets"][:], len(found["/partition/sample_indices"])
    if offsets[0] != 0 or offsets[-1] != samples or (np.diff(offsets) < 0).any():
        yield "/partition/node_offsets", f"does not ascend from 0 to {samples}"
    nodes, ranks = int(found["/"].attrs["nodes"]), found["/ranks"]
    within("/faults/node", found["/faults/node"][:], -1, nodes - 1)
    within("/ranks/state", ranks["state"][:], 0, len(ranks.attrs["states"]) - 1)
    first, count = (ranks[name][:].astype(np.int64) for name in ("first_node", "node_count"))
    there = count > 0
    ends = first[there] + count[there]
    hosted = hosting.recorded(found["/provenance"].attrs, nodes, len(first))
    if hosted is not None:
        if any(count[rank] != len(hosted[rank]) for rank in np.flatnonzero(there)):
            yield "/ranks/node_count", f"does not match provenance/{hosting.RANK_OF_NODES}"
    elif (first[there] < 0).any() or (ends > nodes).any() or (first[there][1:] < ends[:-1]).any():
        yield "/ranks/first_node", "and node_count do not assign a block of nodes to each rank"
    width = found["/groups/members"].shape[1]
    if (found["/groups/size"][:] > width).any():
        why = f"contains a size above {width}, the width of groups/members"
        yield "/groups/size", why
