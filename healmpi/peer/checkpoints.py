"""Keeps the state of a team in a folder, so that it outlives all members (docs/formats.md).

    team-00000041.npz   the checkpoint before the newest
    team-00000042.npz   the newest; the number counts the saves in this folder
    team.lock           locked by the process that saves

A file gets its name only when it is whole and on the disk, and never changes after that. So readers
need no lock. Hubs use this module, so it imports no torch.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import io
import json
import logging
import os
import re
import secrets
import struct
import threading
import time
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np

from healmpi.nesting import parse_json
from healmpi.peer.terms import Terms
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

FORMAT = "healmpi-team"
VERSION = 1

HEAD = "head.json"
MODEL = "model.npy"
MOMENTUM = "momentum.npy"
CARRIED = "carried.bin"
FLOAT = np.dtype("<f4")

NO_COMMENT = bytes(2)
"""How a zip archive without a comment ends."""

BLOCK_BYTES = 2**22
"""So many bytes are read at a time."""

NAME = re.compile(r"team-([0-9]{8,})\.npz")
TEMPORARY_NAME = re.compile(r"team-[0-9a-f]{16}\.tmp")
LOCK_NAME = "team.lock"

LOCK_WAIT_S = 5.0
"""A killed process keeps its lock until its last write has ended and its memory is freed."""

LOCK_POLL_S = 0.05


class Snapshot(NamedTuple):
    """The state of a team.

    - progress: the steps of all peers together
    - fragments: the model, as float32 and cut as `terms.layout().fragments`; read-only if loaded
    - momentum: that of the outer optimizer, cut likewise; empty without one
    - carried: the records of learning/carried.py
    - digests: those of the frozen parameters
    - origin: the fingerprint of the team's first model, or ''
    """

    terms: Terms
    progress: int
    round: int
    fragments: Sequence[np.ndarray]
    momentum: Sequence[np.ndarray]
    carried: bytes
    digests: Mapping[str, str]
    origin: str


class _Damaged(Exception):
    """A file is not as it was saved. The text says how."""


class _LaterVersion(Exception):
    """A later healmpi has saved a file. The text is the version of its format."""


# The folder.


class Folder:
    """The checkpoints of one member. Makes the folder and locks it. Raises UsageError.

    - argument: the name by which errors refer to the path
    - path: absolute, since the loop may change the working directory
    """

    def __init__(self, path: Path, argument: str = "checkpoint"):
        self.path = path.absolute()
        self._argument = argument
        self._last_saved: _Stamp | None = None
        try:
            with contextlib.ExitStack() as undo:
                _make_folder(self.path)
                self._lock = _Lock(self.path / LOCK_NAME)
                undo.callback(self._lock.release)
                self._temporary().touch()  # shows that the folder is writable
                self._remove_temporaries()
                undo.pop_all()
        except _Taken:
            why = "another peer or hub is using this folder; give each its own"
            raise UsageError(argument, str(path), why) from None
        except OSError as error:
            why = f"expected a folder that can be written ({error.strerror})"
            raise UsageError(argument, str(path), why) from None

    def load(self) -> Snapshot | None:
        """The newest checkpoint that opens; None if there is no file yet. Raises UsageError."""
        return _newest(self.path, self._argument)

    def save(self, snapshot: Snapshot) -> None:
        """Add a checkpoint, and keep the last good one beside it. Raises OSError.

        Any thread may call this, one at a time. The arrays must not change until it returns.
        """
        self._check_open()
        older = _checkpoints_in(self.path)
        number = _number_of(older[0]) + 1 if older else 1
        path = self.path / f"team-{number:08d}.npz"
        temporary = self._temporary()
        try:
            with temporary.open("xb") as file:
                _write(file, snapshot)
                file.flush()
                os.fsync(file.fileno())
            self._check_open()
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)
        _sync_folder(self.path)
        self._keep_last_good(older)
        self._last_saved = _Stamp.of(path)

    def close(self) -> None:
        """Let others use the folder. A save that is still writing fails."""
        self._lock.release()

    def _check_open(self) -> None:
        if not self._lock.is_held:
            raise OSError(errno.EBADF, "the folder of checkpoints is closed", str(self.path))

    def _temporary(self) -> Path:
        # Without locks two processes may save here, and they must not write the same file.
        return self.path / f"team-{secrets.token_hex(8)}.tmp"

    def _remove_temporaries(self) -> None:
        for path in self.path.iterdir():
            if TEMPORARY_NAME.fullmatch(path.name) and path.is_file():
                path.unlink(missing_ok=True)

    def _keep_last_good(self, newest_first: list[Path]) -> None:
        has_good = False
        for path in newest_first:
            # The new checkpoint is safe by now. What cannot be judged or removed stays.
            with contextlib.suppress(OSError, _LaterVersion):
                if not has_good and self._is_good(path):
                    has_good = True
                else:
                    _remove(path)

    def _is_good(self, path: Path) -> bool:
        """Reads the file, unless it is untouched since the last save."""
        if _Stamp.of(path) == self._last_saved:
            return True
        try:
            _read(path, keeps_values=False)
        except _Damaged:
            return False
        return True


class _Stamp(NamedTuple):
    """What differs after a file has been written to."""

    name: str
    size_bytes: int
    modified_ns: int

    @staticmethod
    def of(path: Path) -> _Stamp:
        status = path.stat()
        return _Stamp(path.name, status.st_size, status.st_mtime_ns)


def read_latest(path: Path, argument: str) -> Snapshot:
    """The newest checkpoint in a folder that opens, also while a member saves. Raises UsageError."""
    snapshot = _newest(path, argument)
    if snapshot is None:
        why = "expected a folder with the checkpoint of a team; this one has none"
        raise UsageError(argument, str(path), why)
    return snapshot


def _newest(folder: Path, argument: str) -> Snapshot | None:
    try:
        # This repeats only if a member has saved twice between the listing and the reading.
        while paths := _checkpoints_in(folder):
            try:
                return _first_that_opens(paths, argument)
            except OSError:
                if _checkpoints_in(folder) == paths:
                    raise
    except OSError as error:
        raise UsageError(argument, str(folder), f"it cannot be read ({error})") from None
    return None


def _first_that_opens(paths: list[Path], argument: str) -> Snapshot:
    folder = str(paths[0].parent)
    faults = []
    for path in paths:
        try:
            snapshot = _read(path)
        except _Damaged as damage:
            faults.append(f"{path.name} is damaged ({damage})")
        except _LaterVersion as version:
            why = f"{path.name} has format {version}, and this healmpi reads format {VERSION}"
            raise UsageError(argument, folder, f"{why}; install a later healmpi") from None
        else:
            if faults:
                text = "in %s, %s; using the earlier %s, with %d steps"
                LOG.warning(text, folder, ", ".join(faults), path.name, snapshot.progress)
            return snapshot
    why = f"none of its checkpoints opens: {', '.join(faults)}"
    raise UsageError(argument, folder, f"{why}; restore a copy, or name another folder")


def _checkpoints_in(folder: Path) -> list[Path]:
    """The newest comes first."""
    paths = [path for path in folder.iterdir() if NAME.fullmatch(path.name)]
    return sorted(paths, key=_number_of, reverse=True)


def _number_of(path: Path) -> int:
    return int(path.stem.removeprefix("team-"))


def _remove(path: Path) -> None:
    """Raises _LaterVersion instead of removing what this version cannot judge."""
    with contextlib.suppress(_Damaged), _opened(path) as (_, archive):
        _parse_head(archive.read(HEAD))
    path.unlink()


def _make_folder(path: Path) -> None:
    missing = [folder for folder in (path, *path.parents) if not folder.exists()]
    path.mkdir(parents=True, exist_ok=True)
    for folder in missing:
        _sync_folder(folder.parent)


def _sync_folder(path: Path) -> None:
    """Make the names in a folder survive a loss of power."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # some file systems sync only files
            raise
    finally:
        os.close(descriptor)


# The lock.


class _Taken(Exception):
    """Somebody else has the lock."""


_held: set[tuple[int, int, int]] = set()
"""Process, device and inode of each lock. lockf does not keep a process from locking twice."""

_taking = threading.Lock()


class _Lock:
    """Uses lockf: unlike flock, a DataLoader's workers do not inherit it. Raises _Taken, OSError."""

    def __init__(self, path: Path):
        with _taking:
            # Look before opening: closing any descriptor of the file would end the first lock.
            if path.exists() and _key_of(path.stat()) in _held:
                raise _Taken
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
            self._key = _key_of(os.fstat(self._descriptor))
            _held.add(self._key)
        self.is_held = True
        try:
            self._wait()
        except BaseException:
            self.release()
            raise

    def _wait(self) -> None:
        deadline = time.monotonic() + LOCK_WAIT_S
        while not self._try():
            if time.monotonic() >= deadline:
                raise _Taken
            time.sleep(LOCK_POLL_S)

    def _try(self) -> bool:
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            # Any other error says that the file system has no locks.
            return error.errno not in (errno.EACCES, errno.EAGAIN)
        return True

    def release(self) -> None:
        """The file stays, since another process may be waiting with it open."""
        if self.is_held:
            self.is_held = False
            os.close(self._descriptor)
            _held.discard(self._key)


def _key_of(status: os.stat_result) -> tuple[int, int, int]:
    return os.getpid(), status.st_dev, status.st_ino


# Writing a file.


class _Summing(io.RawIOBase):
    """Passes bytes on, and keeps their CRC-32. It cannot seek, so zipfile writes each byte once."""

    def __init__(self, file: IO[bytes]):
        self._file = file
        self.checksum = 0

    def write(self, data: Any) -> int:
        self.checksum = zlib.crc32(data, self.checksum)
        return self._file.write(data)


def _write(file: IO[bytes], snapshot: Snapshot) -> None:
    """Copies no array. Summing and writing both release the GIL."""
    head = _head_of(snapshot)
    _parse_head(head)  # or a file that cannot be read would replace those that can
    members: dict[str, Iterable[Any]] = {HEAD: [head], CARRIED: [snapshot.carried]}
    members[MODEL] = _vector_parts(snapshot.fragments, snapshot.terms)
    if len(snapshot.momentum):
        members[MOMENTUM] = _vector_parts(snapshot.momentum, snapshot.terms)

    summing = _Summing(file)
    with zipfile.ZipFile(summing, "w") as archive:
        for name, parts in members.items():
            with archive.open(zipfile.ZipInfo(name), "w", force_zip64=True) as member:
                for part in parts:
                    member.write(part)

    # An archive ends with the length of its comment. The checksum becomes that comment.
    file.seek(-len(NO_COMMENT), os.SEEK_END)
    file.write(_ending(summing.checksum))


def _ending(checksum: int) -> bytes:
    comment = b"%08x" % checksum
    return struct.pack("<H", len(comment)) + comment


def _head_of(snapshot: Snapshot) -> bytes:
    fields = {
        "format": FORMAT,
        "version": VERSION,
        "progress": int(snapshot.progress),
        "round": int(snapshot.round),
        "origin": snapshot.origin,
        "digests": dict(snapshot.digests),
        "terms": json.loads(snapshot.terms.as_json()),
    }
    return json.dumps(fields).encode()


def _vector_parts(fragments: Sequence[np.ndarray], terms: Terms) -> Iterator[bytes | memoryview]:
    yield _npy_header(terms.size)
    for fragment, (start, stop) in zip(fragments, terms.layout().fragments, strict=True):
        assert fragment.shape == (stop - start,), (fragment.shape, start, stop)
        yield np.ascontiguousarray(fragment, FLOAT).view(np.uint8).data


def _npy_header(size: int) -> bytes:
    """128 bytes. They are compared and not parsed, so they must not depend on numpy's version."""
    fields = f"{{'descr': '<f4', 'fortran_order': False, 'shape': ({size},), }}"
    line = f"{fields:<117}\n".encode()
    return b"\x93NUMPY\x01\x00" + struct.pack("<H", len(line)) + line


# Reading a file.


def _read(path: Path, keeps_values: bool = True) -> Snapshot:
    """Raises _Damaged, _LaterVersion and OSError.

    - keeps_values: if false, the vectors are only checked, and take no memory
    """
    with _opened(path) as (file, archive):
        # The head comes first, since a later version may end in another way.
        head = _parse_head(archive.read(HEAD))
        _check_sum(file)
        names = {*archive.namelist()}
        if names - {MOMENTUM} != {HEAD, MODEL, CARRIED}:
            raise ValueError("it does not have the expected members")
        vectors: dict[str, list[np.ndarray]] = {MODEL: [], MOMENTUM: []}
        for name in vectors.keys() & names:
            for fragment in _fragments(archive, name, head.terms):
                if keeps_values:
                    vectors[name].append(fragment)
        return head._replace(
            fragments=vectors[MODEL], momentum=vectors[MOMENTUM], carried=archive.read(CARRIED)
        )


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[tuple[IO[bytes], zipfile.ZipFile]]:
    """A file and its archive. Errors that their content causes become _Damaged."""
    try:
        with path.open("rb") as file, zipfile.ZipFile(file) as archive:
            _check_directory(archive, os.fstat(file.fileno()).st_size)
            yield file, archive
    except (zipfile.BadZipFile, ValueError, EOFError, RuntimeError, struct.error) as error:
        raise _Damaged(str(error)[:200] or "it ends too early") from None
    except OSError as error:
        # These are a bad sector and an absurd offset. After others the file may well be whole.
        if error.errno in (errno.EIO, errno.EINVAL):
            raise _Damaged(error.strerror) from None
        raise


def _check_directory(archive: zipfile.ZipFile, size_bytes: int) -> None:
    """After this, no member takes more memory than the file has bytes."""
    for member in archive.infolist():
        if member.compress_type != zipfile.ZIP_STORED or member.compress_size != member.file_size:
            raise ValueError("a member is compressed")
        if not 0 <= member.header_offset <= size_bytes - member.file_size:
            raise ValueError("a member lies outside the file")
    if HEAD not in archive.namelist():
        raise ValueError(f"it has no {HEAD}")


def _check_sum(file: IO[bytes]) -> None:
    """Check the CRC-32 of the whole archive. Those of its members leave out zip's own fields."""
    end = file.seek(-len(_ending(0)), os.SEEK_END)
    file.seek(0)
    checksum = 0
    for start in range(0, end, BLOCK_BYTES):
        checksum = zlib.crc32(file.read(min(BLOCK_BYTES, end - start)), checksum)
    if file.read() != _ending(zlib.crc32(NO_COMMENT, checksum)):
        raise ValueError("its checksum is wrong")


def _parse_head(text: bytes) -> Snapshot:
    """A snapshot without vectors and records. Raises ValueError and _LaterVersion."""
    fields = parse_json(text)
    if type(fields) is not dict or fields.get("format") != FORMAT:
        raise ValueError("it is no checkpoint of a team")
    if _is_count(fields.get("version")) and fields["version"] > VERSION:
        raise _LaterVersion(fields["version"])
    is_allowed = (
        all(_is_count(fields.get(name)) for name in ("version", "progress", "round"))
        and fields["version"] == VERSION
        and type(fields.get("origin")) is str
        and type(fields.get("digests")) is dict
        and all(type(digest) is str for digest in fields["digests"].values())
    )
    if not is_allowed:
        raise ValueError(f"{HEAD} has a value that is not allowed")
    return Snapshot(
        terms=Terms.from_json(json.dumps(fields.get("terms"))),
        progress=fields["progress"],
        round=fields["round"],
        fragments=(),
        momentum=(),
        carried=b"",
        digests=fields["digests"],
        origin=fields["origin"],
    )


def _is_count(value: Any) -> bool:
    return type(value) is int and 0 <= value < 2**63


def _fragments(archive: zipfile.ZipFile, name: str, terms: Terms) -> Iterator[np.ndarray]:
    """Each is read-only and has its own memory, so that it can be freed alone."""
    header = _npy_header(terms.size)
    size_bytes = len(header) + terms.size * FLOAT.itemsize
    with archive.open(name) as member:
        if archive.getinfo(name).file_size != size_bytes or member.read(len(header)) != header:
            raise ValueError(f"{name} does not have {terms.size} values of float32")
        for start, stop in terms.layout().fragments:
            yield np.frombuffer(member.read((stop - start) * FLOAT.itemsize), FLOAT)
