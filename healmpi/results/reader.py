"""Opens results files, and reports in one sentence why a file cannot be used.

    open_results(path)       opens a merged file after all checks
    open_file(path, mode)    opens any HDF5 file without checks

Files are opened without HDF5's locks. Each file has only one writer, many parallel file systems
have no locks, and a killed writer must not prevent others from reading.
"""

import contextlib
import errno
import io
import os
import resource
import shlex
import stat
import time
from collections.abc import Callable, Collection, Hashable, Iterator
from pathlib import Path
from typing import Any

import h5py

from . import (
    Damage,
    ResultsError,
    TooManyOpen,
    Unreachable,
    file_digest,
    integrity,
    printable,
    validation,
)
from .integrity import FixedGroup, Wrong, damage_of
from .schema import (
    ATTRIBUTES,
    LONG_LISTS,
    PART_SCHEMA,
    PEER_SCHEMA,
    PHASES,
    SCHEMA,
    SCHEMA_VERSION,
    SEALED_SINCE,
    SINCE,
    TABLES,
    Column,
    minor_of,
)

_SIGNATURE = b"\x89HDF\r\n\x1a\n"


def open_file(path: Path, mode: str, **options: Any) -> h5py.File:
    """Open an HDF5 file without locks.

    - options: further arguments of h5py.File

    Raises OSError.
    """
    try:
        return h5py.File(path, mode, locking=False, **options)
    except OSError as error:
        # This process has already opened the file with locks, and HDF5 requires the same setting
        # again.
        if "locking flag" not in str(error):
            raise
        return h5py.File(path, mode, **options)


def open_results(path: Path, verify: bool = True) -> h5py.File:
    """Open a merged results file for reading, and check it. An unchanged file is checked once.

    - verify: whether to check the SHA-256 of all data

    Raises ResultsError.
    """
    file = open_unchecked(path)
    with closed_on_error(file):
        checked_root(path, file, verify)
    return file


def checked_root(
    path: Path, file: h5py.File, verify: bool, later: Collection[str] = ()
) -> FixedGroup:
    """Make the checks of `open_results`. Returns the root, with all that they have opened and read.

    - later: tables whose digests the caller checks while it reads them, see `integrity.Passed`

    Raises ResultsError.
    """
    with damage_of(path):
        check_schema(path, file, SCHEMA)
        if is_known(path, CHECKED[verify]):
            return FixedGroup(file.id)
        found = integrity.check(file, path, verify, later)
        _validate(found)
        if not later:
            once(path, CHECKED[verify], lambda: None)
    return found[""]


def root_as_written(path: Path, file: h5py.File) -> FixedGroup | None:
    """The root of a merged file that is exactly as it was written; None: use `checked_root`.

    Digests can be forged, so the root still checks each object that is opened through it.

    Raises ResultsError.
    """
    with damage_of(path):
        if not once(path, "bytes", lambda: file_digest.matches(path)):
            return None
        check_schema(path, file, SCHEMA)
        return FixedGroup(file.id, file.id.get_filesize())


@contextlib.contextmanager
def closed_on_error(thing: Any) -> Iterator[None]:
    """Context manager: close a file, or anything else with `close`, if the block raises."""
    try:
        yield
    except BaseException:
        thing.close()
        raise


def open_unchecked(path: Path) -> h5py.File:
    """Open an HDF5 file with any content. Raises ResultsError."""
    check_signature(path)
    with _opening(path):
        once(path, "heaps", lambda: integrity.check_heaps(path))
        return open_file(path, "r")


class _Apart(io.FileIO):
    """A file object that HDF5 treats as different from all other open files.

    Otherwise HDF5 would reuse what it has cached about the structure, which changes when a run
    writes more.
    """

    def __del__(self) -> None:
        self.close()


def open_apart(path: Path, **options: Any) -> h5py.File:
    """Like `open_unchecked`, but the file system is asked only once to open the file.

    - options: further arguments of h5py.File
    """
    with _reaching(path):
        stream = _Apart(path)
    with closed_on_error(stream), _opening(path):
        _check_start(path, stream.read(len(_SIGNATURE)))
        once(path, "heaps", lambda: integrity.check_heaps_in(stream))
        return h5py.File(stream, "r", **options)


@contextlib.contextmanager
def _opening(path: Path) -> Iterator[None]:
    """Context manager: convert the errors of opening a file with HDF5 to ResultsError."""
    try:
        yield
    except integrity.FAULTS as error:
        if isinstance(error, OSError) and error.errno in _ACCESS:
            raise unreachable(path, error) from None
        why = f"HDF5 cannot open it ({integrity.first_line(error)})"
        raise Damage(path, "", why) from None


_ACCESS = (errno.EMFILE, errno.ENFILE, errno.EACCES, errno.EPERM)


def check_signature(path: Path) -> None:
    """Raise ResultsError if the file does not begin like an HDF5 file."""
    _check_start(path, _start(path))


def _check_start(path: Path, start: bytes) -> None:
    if not start:
        raise ResultsError(f"{path} is empty")
    if start != _SIGNATURE:
        raise ResultsError(f"{path} is not an HDF5 file")


def has_signature(path: Path) -> bool:
    """Whether the file begins like an HDF5 file. Raises Unreachable."""
    return _start(path) == _SIGNATURE


def _start(path: Path) -> bytes:
    with _reaching(path), path.open("rb") as stream:
        return stream.read(len(_SIGNATURE))


@contextlib.contextmanager
def _reaching(path: Path) -> Iterator[None]:
    """Context manager: raise Unreachable if this is no regular file, or for an OSError."""
    try:
        # Opening a pipe or device could block.
        if not stat.S_ISREG(path.stat().st_mode):
            raise Unreachable(f"{path} is not a regular file")
        yield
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
            once(path, "heaps", lambda: integrity.check_heaps(path))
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
            f"parts, and `healmpi-report {shlex.quote(str(path.parent))}` shows them"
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


def once[Made](path: Path, what: Hashable, work: Callable[[], Made]) -> Made:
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


def marks_of(path: Path) -> list[tuple]:
    """What this process knows of the checks of a merged file, for `adopt` in another one."""
    try:
        keys = [_key(path, what)[0] for what in CHECKED.values()]
    except OSError:
        return []  # parts that have been merged in the meantime
    return [key for key in keys if key in _known]


def adopt(marks: list[tuple]) -> None:
    """Do not repeat the checks of another process, unless the file has changed since."""
    _known.update(dict.fromkeys(marks))


def _key(path: Path, what: Hashable) -> tuple[tuple, bool]:
    """A cache key that changes with the file, and whether the file is older than _SETTLED_NS."""
    now, found = time.time_ns(), os.stat(path)
    changed_ns = max(found.st_mtime_ns, found.st_ctime_ns)
    key = (what, found.st_dev, found.st_ino, found.st_size, changed_ns)
    return key, now - changed_ns > _SETTLED_NS


# Check a merged file.

_FACTS = {"state", "survivors_finished", "first_node", "node_count", "cycles"}
"""Tables that always exist in /ranks."""


def _validate(found: dict[str, Any]) -> None:
    """Raise Wrong if a file is not as its schema version declares. found: its objects by path."""
    root = integrity.plain_attributes(found[""])
    sealed, minor = integrity.is_sealed(found[""]), minor_of(root["schema_version"])
    if not sealed and minor >= SEALED_SINCE:
        why = f"lacks the attribute {integrity.ROOT_DIGEST!r}, which its schema version requires"
        raise Wrong("/", why)
    summary = validation.check_attributes(found, root, ATTRIBUTES)["summary"]
    verdict, reasons = summary["verdict"], summary["reasons"]
    if verdict != ("INVALID" if reasons else "VALID"):
        raise Wrong("/summary", f"has the verdict {verdict!r} with {len(reasons)} reasons")
    columns = {
        f"{group}/{one.name}": one
        for group, declared in TABLES.items()
        for one in declared
        if f"{group}/{one.name}" in found or _is_needed(group, one, minor)
    }
    nodes = root["nodes"]
    lengths = {"node": nodes, "boundary": nodes + 1, "phase": len(PHASES)}
    lengths |= {"rank": root["ranks"], "slot": root["view_size"]}
    validation.check_tables(found, columns, lengths)
    if not sealed:
        validation.check_numbers(found, columns, nodes)


def _is_needed(group: str, column: Column, minor: int) -> bool:
    if group == "summary" or "parameter" in column.dims or column in LONG_LISTS:
        return False
    if group == "ranks" and not column.is_scale:
        return column.name in _FACTS
    return SINCE.get(f"{group}/{column.name}", 0) <= minor
